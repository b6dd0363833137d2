"""Starts the daemon, and measures it from outside: in /proc, and in the lock directory."""

import os
import re
import statistics
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from judge import FILE_BYTES_MAX, RECORD_BYTES_MAX, Sample
from wire import PATIENCE_S, Session, expect

# With a limit, the daemon keeps a quota for each identity, and so for each new certificate.
RULES = """
[[rule]]
who = ["local", "cert:*"]
may = ["lock", "kick", "admin", "configure"]

[[limit]]
who = ["cert:*"]
sessions = 1000
"""


@dataclass(frozen=True)
class Daemon:
    pid: int
    home: Path
    # The addresses, by transport: tcp, unix, ws and tls.
    servers: dict[str, str]


@contextmanager
def started(home: Path, history_bytes: int) -> Iterator[Daemon]:
    unix = f"unix:{home}/socket"
    os.environ["DISTRILOCK_SERVER"] = unix
    for words in ["ca", "tls"], ["host", "tls", "localhost"]:
        subprocess.run(["distrilock", "cert", *words, "--quiet"], cwd=home, check=True)
    (home / "locks").mkdir()
    (home / "access.toml").touch(0o600)
    (home / "access.toml").write_text(RULES)
    command = ["distrilockd", "--directory=locks", "--access=access.toml", f"--history-bytes={history_bytes}"]
    command += [f"--tcp={unix}", "--tcp=127.0.0.1:0", "--ws=127.0.0.1:0", "--tls=127.0.0.1:0"]
    command += ["--tls-cert=tls/cert.pem", "--tls-key=tls/key.pem", "--tls-client-ca=tls/ca.pem"]
    path = home / "log"
    with path.open("w") as log, subprocess.Popen(command, cwd=home, stdout=log, stderr=log) as process:
        try:
            deadline = time.monotonic() + PATIENCE_S
            while "serving the lock directory" not in path.read_text():
                expect(process.poll() is None and time.monotonic() < deadline, "the daemon did not start")
                time.sleep(0.02)
            ports = re.findall(r"^(tcp|ws|tls) 127\.0\.0\.1:(\d+)$", path.read_text(), re.MULTILINE)
            servers = {"unix": unix}
            for transport, port in ports:
                host = "localhost" if transport == "tls" else "127.0.0.1"
                servers[transport] = f"{transport}://{host}:{port}"
            with Session(unix) as session:
                session.ask("ping")
            yield Daemon(process.pid, home, servers)
            expect(process.poll() is None, "the daemon has ended")
        except BaseException:
            subprocess.run(["tail", "-n", "20", path], check=False)
            raise
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_S)
            finally:
                process.kill()


def keeper_of(daemon: Daemon) -> int:
    """The daemon does not wait until its keeper has taken that name, so this does."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        for path in Path("/proc").glob("[0-9]*/stat"):
            with suppress(OSError):
                if re.match(rf"\d+ \(lock-keeper\) \S {daemon.pid} ".encode(), path.read_bytes()):
                    return int(path.parent.name)
        time.sleep(0.05)
    raise LookupError("the daemon has no keeper")


def descriptors_of(pid: int) -> list[str]:
    """Returns what each descriptor refers to."""
    targets = []
    for number in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):
            targets.append(os.readlink(f"/proc/{pid}/fd/{number}"))
    return targets


def measure_process(who: str, pid: int) -> Sample:
    status = dict(re.findall(r"^(\w+):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE))
    descriptors = descriptors_of(pid)
    lock_files = sum(".lck" in target for target in descriptors)
    return {
        # The pages of the program's file are left out, since the kernel drops them as it likes.
        f"{who}: memory": 1024 * sum(int(status[field]) for field in ("RssAnon", "RssShmem", "VmSwap")),
        f"{who}: threads": int(status["Threads"]),
        f"{who}: open lock files": lock_files,
        f"{who}: other descriptors": len(descriptors) - lock_files,
    }


def measure_directory(root: Path) -> Sample:
    sample: Counter[str] = Counter()
    for directory, _, names in os.walk(root):
        folder = os.path.basename(directory)
        for name in names:
            try:
                size = os.lstat(f"{directory}/{name}").st_size
            except FileNotFoundError:
                continue
            sample["directory: files"] += 1
            sample["directory: bytes"] += size
            kind = name.partition("-")[0] if name.startswith("board-") else name
            if name.endswith(".lck"):
                sample["lock files"] += 1
            elif folder == "history":
                sample["history: files"] += 1
                sample["history: bytes"] += size
            elif folder in RECORD_BYTES_MAX:
                sample[f"{folder}: files"] += 1
                sample[f"{folder}: largest"] = max(sample[f"{folder}: largest"], size)
            elif kind in FILE_BYTES_MAX:
                sample["other files"] += 1
                sample[f"{kind}: bytes"] += size
            else:
                sample["other files"] += 1
                sample["other files: bytes"] += size
    return dict(sample)


def measure(daemon: Daemon, keeper: int) -> Sample:
    processes = measure_process("daemon", daemon.pid) | measure_process("keeper", keeper)
    return processes | measure_directory(daemon.home / "locks")


def measure_grants(session: Session) -> Sample:
    """Times grants of new names, each beside a ping, which the machine's load slows as well."""
    pings = []
    grants = []
    for _ in range(50):
        name = f"probe-{session.last_id}"
        start = time.perf_counter()
        session.ask("ping")
        middle = time.perf_counter()
        session.acquire(name)
        grants.append(time.perf_counter() - middle)
        pings.append(middle - start)
        session.ask("release", lock=name)
    grant = statistics.median(grants)
    return {"grant: microseconds": grant * 1e6, "grant: pings": grant / statistics.median(pings)}
