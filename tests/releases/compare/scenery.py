"""What a story needs beside the programs: the library that sets their clocks, and certificates."""

from __future__ import annotations

import struct
import subprocess
import threading
import time
from pathlib import Path

from programs import DAY, Certificate

#: Each story begins at 12:10 UTC on Wednesday, 12 June 2030, far from the end of a period.
BEGINNING_S = 1_907_496_600

#: The lifetime of the certificates that a story is not about.
LONG_DAYS = 3650

#: Longer than a daemon keeps its reading of the directory's clock.
SLEEP_MS = 61_000

#: Of the commands of OpenSSL 3.0, only `ca` takes a certificate's dates.
AUTHORITY = """\
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha256
policy = policy
[policy]
commonName = supplied
[req]
distinguished_name = policy
[authority]
basicConstraints = critical, CA:TRUE
keyUsage = keyCertSign
[daemon]
subjectAltName = IP:127.0.0.1
[client]
subjectAltName = DNS:client
"""


class Clock:
    """The file from which tests/support/src/story.c reads the time."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.slept_ms = 0
        path.touch()

    def set(self, after_s: int) -> None:
        self.slept_ms += SLEEP_MS
        # The daemon has mapped the file, so it must not be truncated.
        with self.path.open("r+b") as file:
            file.write(struct.pack("qqq", 0, self.slept_ms, (BEGINNING_S + after_s) * 1000))


class Scenery:
    """All plays share it. Each file is made when a play first needs it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.mutex = threading.RLock()
        (folder / "openssl.cnf").write_text(AUTHORITY)
        (folder / "index").touch()

    def _make(self, name: str, *command: str) -> str:
        with self.mutex:
            if not (self.folder / name).exists():
                done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
                if done.returncode != 0:
                    raise RuntimeError(f"cannot make {name}: {done.stderr}")
        return str(self.folder / name)

    def library(self) -> str:
        source = Path(__file__).resolve().parents[2] / "support/src/story.c"
        return self._make("story.so", "cc", "-O1", "-shared", "-fPIC", "-o", "story.so", str(source), "-ldl")

    def key(self, owner: str) -> str:
        name = f"{owner}.key"
        curve = "ec_paramgen_curve:P-256"
        return self._make(name, "openssl", "genpkey", "-algorithm", "EC", "-pkeyopt", curve, "-out", name)

    def authority(self) -> str:
        return self._issue("authority", LONG_DAYS, "-selfsign")

    def certificate(self, owner: str, of_story: Certificate) -> str:
        days = of_story.days if owner == of_story.owner else LONG_DAYS
        return self._issue(owner, days, "-cert", self.authority())

    def _issue(self, owner: str, days: int, *issuer: str) -> str:
        """It is valid from the beginning of the stories."""
        request = f"{owner}.csr"
        flags = ["-config", "openssl.cnf", "-key", self.key(owner), "-subj", f"/CN={owner}"]
        self._make(request, "openssl", "req", "-new", *flags, "-out", request)
        name = f"{owner}-{days}.pem"
        flags = ["-config", "openssl.cnf", "-extensions", owner, "-keyfile", self.key("authority"), *issuer]
        for flag, time_s in ("-startdate", BEGINNING_S), ("-enddate", BEGINNING_S + days * DAY):
            flags += [flag, time.strftime("%y%m%d%H%M%SZ", time.gmtime(time_s))]
        return self._make(name, "openssl", "ca", "-batch", "-notext", *flags, "-in", request, "-out", name)
