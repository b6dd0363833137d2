"""What every test has: a directory, a daemon, and stand-ins for the user's programs."""

import json
import os
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import page

HERE = Path(__file__).parent
TIMEOUT_S = 45
LOST = 74
Process = subprocess.Popen[bytes]

if HERE != Path("/lab/labs/recipes"):
    raise SystemExit("these tests write to /etc: start them with labs/recipes/run, which boots a container")


def until(condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition did not hold within {timeout_s} s")
        time.sleep(0.03)


def words(file: Path) -> list[str]:
    """The words in a file; none if it, or its process in /proc, does not exist."""
    try:
        return file.read_text().split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def children(pid: int) -> list[int]:
    stats = (words(Path("/proc", name, "stat")) for name in os.listdir("/proc") if name.isdigit())
    return [int(stat[0]) for stat in stats if stat[3:4] == [str(pid)]]


def write_script(file: Path, line: str) -> None:
    file.write_text(f"#!/bin/sh\n{line}\n")
    file.chmod(0o755)


@dataclass
class Job:
    """One process of stand_in.py."""

    folder: Path
    pid: int

    def noted(self, what: str) -> list[str]:
        return words(self.folder / f"{self.pid}.{what}")

    def belongs_to(self, holder: dict[str, Any]) -> bool:
        environment = Path(f"/proc/{self.pid}/environ").read_text().split("\0")
        return f"DISTRILOCK_SESSION={holder['session']}" in environment

    def alive(self) -> bool:
        return bool(words(Path(f"/proc/{self.pid}/cmdline")))

    def end(self, status: int = 0) -> None:
        # A link appears together with its contents.
        (self.folder / f"{self.pid}.status").symlink_to(str(status))


class Recipe(unittest.TestCase):
    """The tests of the section `heading`, which runs `program` under `lock`."""

    heading: str
    lock: str
    program: str
    block = 0

    def setUp(self) -> None:
        self.blocks = page.recipes().get(self.heading, [])
        self.folder = Path(tempfile.mkdtemp())
        self.addCleanup((self.folder / "over").touch)
        self.server = f"unix:{self.folder}/socket"
        self.env = {**os.environ, "DISTRILOCK_SERVER": self.server}
        (self.folder / "locks").mkdir()
        (self.folder / "yes").write_text("yes\n")
        self.start_daemon()
        self.stand_in(self.program)

    def start_daemon(self) -> None:
        self.daemon = self.spawn("distrilockd", "--directory", "locks", "--tcp", self.server)
        until(lambda: self.spawn("distrilock", "ping", "-q").wait() == 0)

    def spawn(self, *command: str) -> Process:
        """Starts a process group. Its input says yes, and its output goes to the test's log."""
        with open(self.folder / "log", "ab") as log, open(self.folder / "yes") as yes:
            process = subprocess.Popen(
                command, cwd=self.folder, env=self.env, stdin=yes, stdout=log, stderr=log, start_new_session=True
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def start(self) -> Process:
        return self.spawn("sh", "-c", self.blocks[self.block])

    def output(self, *command: str) -> str:
        return subprocess.check_output(command, cwd=self.folder, env=self.env, text=True, timeout=TIMEOUT_S)

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def stand_in(self, program: str) -> None:
        file = self.folder / program
        write_script(file, f"exec python3 -IS {HERE}/stand_in.py {self.folder} {file.name}")

    def jobs(self, program: str = "") -> list[Job]:
        name = Path(program or self.program).name
        return [Job(self.folder, int(pid)) for pid in words(self.folder / f"{name}.started")]

    def job(self, count: int, program: str = "") -> Job:
        """Waits until the program has started exactly so often, and returns its latest process."""
        try:
            until(lambda: len(self.jobs(program)) >= count)
        finally:
            self.assertEqual(len(self.jobs(program)), count, self.log())
        return self.jobs(program)[-1]

    def listed(self, whom: str) -> list[dict[str, Any]]:
        """The lock's "holders" or "waiters"."""
        lines = self.output("distrilock", "ls", "--here", "--json", self.lock).splitlines()
        return [session for line in lines for session in json.loads(line).get(whom, [])]

    def queue(self) -> Process:
        """Starts the recipe, which has to wait."""
        before = len(self.listed("waiters"))
        process = self.start()
        until(lambda: len(self.listed("waiters")) > before)
        return process

    def signal_holder(self, number: signal.Signals) -> None:
        """Signals the process that the recipe started: the parent of the one that `ls` shows."""
        guard = self.listed("holders")[0]["pid"]
        os.kill(int(words(Path(f"/proc/{guard}/stat"))[3]), number)

    def kick(self) -> None:
        self.spawn("distrilock", "kick", "--reason", "test", "--after", "1m", self.listed("holders")[0]["session"])

    def assert_status(self, process: Process, status: int) -> None:
        self.assertEqual(process.wait(TIMEOUT_S), status, self.log())

    def cancel(self, job: Job) -> None:
        """Cancels the holder, whose job then ends with status 3."""
        self.signal_holder(signal.SIGTERM)
        self.assert_cleans_up(job)

    def assert_cleans_up(self, job: Job) -> None:
        """The job gets TERM, and still has the lock; then it ends with status 3."""
        until(lambda: "SIGTERM" in job.noted("signals"))
        self.assertTrue(any(map(job.belongs_to, self.listed("holders"))))
        job.end(3)

    def kill(self, job: Job) -> None:
        self.signal_holder(signal.SIGKILL)
        until(lambda: not job.alive())

    def lose(self, job: Job) -> None:
        """Takes the lock from a job, which reports success when it is told to stop."""
        self.kick()
        until(lambda: "SIGTERM" in job.noted("signals"))
        job.end(0)

    def mishaps(self) -> list[tuple[Callable[[Job], None], int]]:
        """The ways to cut a job short, each with the status that a shell then reports."""
        return [(self.cancel, 3), (self.kill, 137), (self.lose, LOST)]

    def assert_passes_on(self, mishaps: Sequence[tuple[Callable[[Job], None], int]]) -> Job:
        """Each mishap ends `self.holder`, and only then does a waiter start. Returns the last job."""
        self.holder = self.start()
        job = self.job(1)
        for count, (mishap, status) in enumerate(mishaps, 2):
            waiter = self.queue()
            mishap(job)
            previous, job = job, self.job(count)
            self.assertFalse(previous.alive())
            self.assert_status(self.holder, status)
            self.holder = waiter
        return job
