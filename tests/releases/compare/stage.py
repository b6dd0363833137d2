"""Plays a program with the daemon and the command of one release, on a fresh directory."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import IO, Any

from programs import Kind, Scene, Step
from scenery import Clock, Scenery

#: How many seconds a command may take on a busy machine before it counts as hung.
TIMEOUT = 60

#: The history has the holds of more than a second. Holders get older than that before it is read.
HISTORY_FROM = 2.5

#: The seconds between two questions whether a job waits.
POLL = 0.05

JOBS = {
    Kind.COMMAND: [],
    Kind.JOB: ["--", "env"],
    Kind.FAILING_JOB: ["--", "sh", "-c", "env; exit 3"],
    Kind.HOLDER: ["--", "sh", "-c", "env; echo holds; exec sleep 1000"],
}

#: After these verbs the settings are compared, so that a difference shows at its cause.
CHANGES_SETTINGS = {("pause",), ("resume",), ("pool", "set"), ("pool", "rm"), ("pool", "apply")}

AS_DB1 = ["unshare", "--map-root-user", "--uts", "--mount", "sh", "-c"]
AS_DB1 += ['hostname db1 && mount --bind "$0" /etc/hosts && exec "$@"']


@cache
def can_be_another_host() -> bool:
    """Whether a command can get a host name and an /etc/hosts of its own."""
    with suppress(FileNotFoundError):
        return subprocess.run([*AS_DB1, "/dev/null", "true"], capture_output=True, check=False).returncode == 0
    return False


@dataclass
class Outcome:
    """What a program can observe of one step."""

    status: int | str = 0
    errors: str = ""
    #: The variables of distrilock that the job got.
    variables: dict[str, str] = field(default_factory=dict)
    #: The lines of JSON that it has printed.
    rows: list[Any] = field(default_factory=list)
    #: The rows of `pool ls` after a step that changes them.
    settings: list[Any] = field(default_factory=list)
    #: The same before a step that changes them or depends on a pool. They are not compared.
    settings_before: list[Any] = field(default_factory=list)
    #: The labels of the waiters, in the order in which they started.
    order: list[str] = field(default_factory=list)
    #: How each waiter ended, by its label.
    waiters: dict[str, Outcome] = field(default_factory=dict)


@dataclass
class Waiter:
    """A run in the background that has no time limit."""

    label: str
    process: subprocess.Popen[str]
    errors: IO[str]


def _outcome(status: int | str, printed: str, errors: str) -> Outcome:
    outcome = Outcome(status, errors)
    for line in printed.splitlines():
        if line.startswith("DISTRILOCK_"):
            name, _, value = line.partition("=")
            outcome.variables[name] = value
        elif line.startswith(("{", "[{", "[]")):
            outcome.rows.append(json.loads(line))
    return outcome


def _end(process: subprocess.Popen[str]) -> None:
    process.terminate()
    try:
        process.wait(TIMEOUT)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        if process.stdout:
            process.stdout.close()


class Stage:
    def __init__(self, programs: Path, folder: Path) -> None:
        self.folder = folder
        self.environment = {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "HOME": str(folder),
            "XDG_RUNTIME_DIR": str(folder),
            "DISTRILOCK_SERVER": f"unix:{folder}/socket",
        }
        self.daemon: subprocess.Popen[str] | None = None
        self.tls_flags: list[str] = []
        self.clock = Clock(folder / "clock")
        self.holders: list[subprocess.Popen[str]] = []
        self.waiters: list[Waiter] = []
        (folder / "order").touch()
        (folder / "locks").mkdir()
        (folder / "pools.toml").write_text('rig.members = ["web2"]\nperf.members = ["web1"]\n')

    def begin_story(self, scenery: Scenery, scene: Scene) -> None:
        """Call it before the daemon starts."""
        self.clock.set(scene.after_s)
        self.environment |= {"LD_PRELOAD": scenery.library(), "STORY_CLOCK": str(self.clock.path), "TZ": "UTC"}
        # Otherwise a command records no end if the machine delays it for 3 seconds.
        self.environment["DISTRILOCK_TEST_PATIENCE"] = "5"
        if scene.certificate:
            self.tls_flags = ["--tls", "127.0.0.1:0", "--tls-client-ca", scenery.authority()]
            self.tls_flags += ["--tls-cert", scenery.certificate("daemon", scene.certificate)]
            self.tls_flags += ["--tls-key", scenery.key("daemon")]
            self.environment["DISTRILOCK_CA"] = scenery.authority()
            self.environment["DISTRILOCK_CERT"] = scenery.certificate("client", scene.certificate)
            self.environment["DISTRILOCK_KEY"] = scenery.key("client")

    def _start(self, command: list[str], errors: int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            command,
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            text=True,
            start_new_session=True,
            umask=0o077,
        )

    def start(self) -> None:
        listeners = self.tls_flags or ["--tcp", self.environment["DISTRILOCK_SERVER"]]
        self.daemon = self._start(["distrilockd", "-d", "locks", *listeners], subprocess.DEVNULL)
        # It prints its address when it is ready.
        if not self.daemon.stdout or not (ready := self.daemon.stdout.readline()):
            raise RuntimeError(f"the daemon does not start: {self.environment['PATH'].partition(':')[0]}")
        if self.tls_flags:
            self.environment["DISTRILOCK_SERVER"] = "tls://" + re.findall(r"127\.0\.0\.1:\d+", ready)[0]

    def _end_holders(self) -> None:
        while self.holders:
            _end(self.holders.pop())

    def stop(self) -> None:
        while self.waiters:
            waiter = self.waiters.pop()
            _end(waiter.process)
            waiter.errors.close()
        self._end_holders()
        if self.daemon:
            _end(self.daemon)
            self.daemon = None

    def _run(self, command: list[str], is_holder: bool = False) -> tuple[int | str, str, str]:
        with tempfile.TemporaryFile("w+") as errors:
            process = self._start(command, errors.fileno())
            printed = ""
            status: int | str
            while is_holder and process.stdout and (line := process.stdout.readline()):
                if line == "holds\n":
                    self.holders.append(process)
                    status = "holds"
                    break
                printed += line
            else:
                try:
                    printed += process.communicate(timeout=TIMEOUT)[0]
                    status = process.returncode
                except subprocess.TimeoutExpired:
                    _end(process)
                    status = "hangs"
            errors.seek(0)
            return status, printed.replace(str(self.folder), "FOLDER"), errors.read()

    def _rows(self, *words: str) -> list[Any]:
        return _outcome(*self._run(["distrilock", *words, "--json"])).rows

    def _is_queued(self, script: str) -> bool:
        waiters = [waiter for row in self._rows("ls") for waiter in row.get("waiters", [])]
        return any(script in waiter.get("command", "") for waiter in waiters)

    def _enqueue(self, step: Step) -> Outcome:
        """Starts a waiter, and returns when it is in a queue or has ended. Which of the two is not
        recorded: a job may be seen in the queue just before it starts."""
        errors = (self.folder / f"errors-{step.label}").open("w+")
        script = f"echo {step.label} >>order"
        process = self._start(["distrilock", *step.words(), "--", "sh", "-c", script], errors.fileno())
        self.waiters.append(Waiter(step.label, process, errors))
        end = time.monotonic() + TIMEOUT
        while time.monotonic() < end:
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL)
            if process.returncode is not None or self._is_queued(script):
                return Outcome()
        raise RuntimeError(f"this job neither ends nor is listed as a waiter: {step}")

    def _unblock(self) -> Outcome:
        """Takes every obstacle away, and returns the order in which the waiters have started."""
        outcome = Outcome(settings_before=self._rows("pool", "ls"))
        self._end_holders()
        # A holder that is ended may still have paused its member.
        for row in self._rows("pool", "ls"):
            for member in dict.fromkeys(pause.get("member") for pause in row.get("pauses", [])):
                self._run(["distrilock", "resume", row["name"], *([member] if member else [])])
        end = time.monotonic() + TIMEOUT
        for waiter in self.waiters:
            status: int | str
            try:
                status = waiter.process.wait(end - time.monotonic())
            except subprocess.TimeoutExpired:
                status = "hangs"
            waiter.errors.seek(0)
            outcome.waiters[waiter.label] = Outcome(status, waiter.errors.read())
        outcome.order = (self.folder / "order").read_text().split()
        return outcome

    def play(self, step: Step) -> Outcome:
        if step.scene:
            self.clock.set(step.scene.after_s)
            self.environment["STORY_HOST_AHEAD_S"] = str(step.scene.ahead_s)
        if step.kind == Kind.WAITER:
            return self._enqueue(step)
        if step.kind == Kind.UNBLOCK:
            return self._unblock()
        if step.kind == Kind.EXPORT:
            status, printed, errors = self._run(["distrilock", "pool", "export"])
            (self.folder / "pools.toml").write_text(printed)
            return Outcome(status, errors)
        if step.kind in (Kind.RESTART, Kind.RESET):
            self.stop()
            for name in ("settings", "settings.copy") if step.kind == Kind.RESET else ():
                (self.folder / "locks/.distrilock" / name).unlink(missing_ok=True)
            self.start()
            status, printed, errors = self._run(["distrilock", "pool", "ls", "--json"])
            return _outcome(status, printed, errors)
        command = ["distrilock", *step.words(), *JOBS[step.kind]]
        if step.domain and can_be_another_host():
            (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 db1.{step.domain} db1\n")
            command = [*AS_DB1, "hosts", *command]
        settings_before = []
        if step.verb in CHANGES_SETTINGS or step.values("--pool"):
            settings_before = self._rows("pool", "ls")
        outcome = _outcome(*self._run(command, step.kind == Kind.HOLDER))
        outcome.settings_before = settings_before
        if step.verb in CHANGES_SETTINGS:
            outcome.settings = self._rows("pool", "ls")
        return outcome


def play(programs: Path, steps: list[Step], scenery: Scenery) -> list[Outcome]:
    """The outcome of each step."""
    with tempfile.TemporaryDirectory(prefix="distrilock-compare-", ignore_cleanup_errors=True) as folder:
        stage = Stage(programs, Path(folder))
        outcomes = []
        try:
            if steps and steps[0].scene:
                stage.begin_story(scenery, steps[0].scene)
            stage.start()
            for index, step in enumerate(steps):
                outcomes.append(stage.play(step))
                if outcomes[-1].status == "holds" and any(later.verb == ("history",) for later in steps[index:]):
                    time.sleep(HISTORY_FROM)
        finally:
            stage.stop()
        return outcomes
