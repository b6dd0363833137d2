"""Containers of runc, started from an unpacked image as an engine would start them."""

import json
import os
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import TestCase

Json = dict[str, Any]
TIMEOUT_S = 120


def output(*command: str | Path) -> str:
    """What a command prints. It has to succeed."""
    return subprocess.check_output(command, text=True, timeout=TIMEOUT_S)


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"never happened: {what}"
        time.sleep(0.05)


def folder(parent: Path, mode: int, user: int = 0, group: int = 0) -> Path:
    """A new directory, for a volume."""
    path = Path(tempfile.mkdtemp(dir=parent))
    os.chown(path, user, group)
    path.chmod(mode)
    return path


class Container:
    """What umoci makes of an image, with a read-only root, no capabilities and its own network."""

    def __init__(self, bundle: Path, scratch: Path) -> None:
        self.folder = folder(scratch, 0o700)
        self.name = f"distrilock-{uuid.uuid4().hex[:12]}"
        self.runc = ["runc", "--root", str(self.folder / "state")]
        self.spec: Json = json.loads((bundle / "config.json").read_text())
        self.spec.update(hostname=self.name, root={"path": str(bundle / "rootfs"), "readonly": True})
        self.spec["process"].update(terminal=False, capabilities={}, noNewPrivileges=True)
        # umoci puts a tmpfs on each volume, which would hide that a manifest lacks a mount.
        of_the_kernel = ("/dev", "/proc")
        self.spec["mounts"] = [each for each in self.spec["mounts"] if each["destination"].startswith(of_the_kernel)]

    def mount(self, source: Path, destination: str, read_only: bool = False) -> None:
        options = ["bind", "ro" if read_only else "rw"]
        self.spec["mounts"].append({"source": str(source), "destination": destination, "options": options})

    def join_network_of(self, pid: int) -> None:
        (network,) = (each for each in self.spec["linux"]["namespaces"] if each["type"] == "network")
        network["path"] = f"/proc/{pid}/ns/net"

    def start(self, test: TestCase) -> None:
        """Starts the container, which is removed when the test ends."""
        (self.folder / "config.json").write_text(json.dumps(self.spec))
        with (self.folder / "log").open("w") as log:
            command = [*self.runc, "run", "--pid-file", "pid", self.name]
            self.process = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        test.addCleanup(self.remove)

    def remove(self) -> None:
        subprocess.run([*self.runc, "delete", "--force", self.name], capture_output=True, check=False)
        self.wait()

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for something while the container runs. A failure shows its log."""
        try:
            eventually(what, lambda: self.process.poll() is not None or condition())
            assert self.process.poll() is None, f"the container ended before this: {what}"
        except AssertionError as error:
            error.add_note(self.log())
            raise

    def pid(self) -> int:
        self.until("it has a process", (self.folder / "pid").exists)
        return int((self.folder / "pid").read_text())

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Runs another process in the container."""
        self.pid()
        whole = [*self.runc, "exec", self.name, *command]
        return subprocess.run(whole, input="", capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    def stop(self, signal: str | None = None) -> int:
        """Sends a signal, by default the image's stop signal, and returns the exit status."""
        output(*self.runc, "kill", self.name, signal or self.spec["annotations"]["org.opencontainers.image.stopSignal"])
        return self.wait()

    def wait(self) -> int:
        return self.process.wait(TIMEOUT_S)
