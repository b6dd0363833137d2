"""A bash with a directory of its own, which runs one line at a time."""

import os
import select
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from messages import ROOT

PROGRAMS = Path(os.environ.get("DISTRILOCK_PROGRAMS", ROOT / "target/debug")).resolve()
# A line may compile a program, or print 100,000 rows, on a busy machine.
HANGS_AFTER_S = 600


@dataclass(frozen=True)
class Outcome:
    # None if the line hangs, or has ended the shell.
    status: int | None
    out: str
    err: str


class Shell:
    def __init__(self, bash: subprocess.Popen[str], home: Path) -> None:
        self.bash = bash
        self.home = home

    def run(self, line: str) -> Outcome:
        assert self.bash.stdin and self.bash.stdout
        out = self.home / ".out"
        err = self.home / ".err"
        # What an earlier line has left in the background keeps the old files.
        out.unlink(missing_ok=True)
        err.unlink(missing_ok=True)
        print(f"eval {shlex.quote(line)} </dev/null >~/.out 2>~/.err; echo $?", file=self.bash.stdin, flush=True)
        status = None
        if select.select([self.bash.stdout], [], [], HANGS_AFTER_S)[0] and (answer := self.bash.stdout.readline()):
            status = int(answer)
        return Outcome(status, out.read_text("utf-8", "replace"), err.read_text("utf-8", "replace"))


@contextmanager
def new_shell() -> Iterator[Shell]:
    # A process that was killed in a slow file call may still create a file.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        environment = {
            "HOME": home,
            "PYTHON": sys.executable,
            "ROOT": str(ROOT),
            "PATH": f"{PROGRAMS}:{os.environ['PATH']}:/usr/sbin:/sbin",
            "GOCACHE": os.environ.get("GOCACHE", str(Path.home() / ".cache/go-build")),
            "BASH_ENV": str(Path(__file__).with_name("functions.sh")),
        }
        pipe = subprocess.PIPE
        # In the background, we inherit an ignored SIGINT, and Ctrl-C would do nothing.
        command = ["env", "--default-signal", "bash"]
        with subprocess.Popen(
            command, stdin=pipe, stdout=pipe, cwd=home, env=environment, encoding="utf-8", start_new_session=True
        ) as bash:
            try:
                yield Shell(bash, Path(home))
            finally:
                # Its trap stops the holders and the daemons in order.
                bash.terminate()
                with suppress(subprocess.TimeoutExpired):
                    bash.wait(HANGS_AFTER_S)
                with suppress(ProcessLookupError):
                    os.killpg(bash.pid, signal.SIGKILL)
