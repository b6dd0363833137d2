"""Plays a program with the daemon and the command of one release, on a fresh directory."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from programs import Kind, Step

#: How many seconds a command may take on a busy machine before it counts as hung.
PATIENCE = 60

#: The history has the holds of more than a second. Holders get older than that before it is read.
HISTORY_FROM = 2.5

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
    rows: list[object] = field(default_factory=list)
    settings: list[object] = field(default_factory=list)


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
        process.wait(PATIENCE)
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
        self.holders: list[subprocess.Popen[str]] = []
        (folder / "locks").mkdir()
        (folder / "pools.toml").write_text('rig.members = ["web2"]\nperf.members = ["web1"]\n')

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
        command = ["distrilockd", "-d", "locks", "--tcp", self.environment["DISTRILOCK_SERVER"]]
        self.daemon = self._start(command, subprocess.DEVNULL)
        # It prints its address when it is ready.
        if not self.daemon.stdout or not self.daemon.stdout.readline():
            raise RuntimeError(f"the daemon does not start: {self.environment['PATH'].partition(':')[0]}")

    def stop(self) -> None:
        while self.holders:
            _end(self.holders.pop())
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
                    printed += process.communicate(timeout=PATIENCE)[0]
                    status = process.returncode
                except subprocess.TimeoutExpired:
                    _end(process)
                    status = "hangs"
            errors.seek(0)
            return status, printed.replace(str(self.folder), "FOLDER"), errors.read()

    def play(self, step: Step) -> Outcome:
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
        outcome = _outcome(*self._run(command, step.kind == Kind.HOLDER))
        if step.verb in CHANGES_SETTINGS:
            outcome.settings = _outcome(*self._run(["distrilock", "pool", "ls", "--json"])).rows
        return outcome


def play(programs: Path, steps: list[Step]) -> list[Outcome]:
    """The outcome of each step."""
    with tempfile.TemporaryDirectory(prefix="distrilock-compare-", ignore_cleanup_errors=True) as folder:
        stage = Stage(programs, Path(folder))
        outcomes = []
        try:
            stage.start()
            for index, step in enumerate(steps):
                outcomes.append(stage.play(step))
                if outcomes[-1].status == "holds" and any(later.verb == ("history",) for later in steps[index:]):
                    time.sleep(HISTORY_FROM)
        finally:
            stage.stop()
        return outcomes
