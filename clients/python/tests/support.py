"""The real daemon for the tests, and where things are."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from typing import Callable, List, Optional

# A shell ignores Ctrl-C for what it runs in the background, and programs pass that on. What is
# caught here is at its default in the programs of the tests.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

PROJECT = Path(__file__).parents[3]
CLIENT = PROJECT / "clients/python"
CONFORMANCE = PROJECT / "clients/conformance"

sys.path[:0] = [str(CLIENT), str(CONFORMANCE)]

#: How long something may take that has to happen. It is generous, since a loaded machine must not
#: fail a test.
TIMEOUT = 30.0


def program(name: str) -> str:
    """A program of the project: that in the variable of its name, or the one that cargo has
    built."""
    return os.environ.get(name.upper()) or str(PROJECT / "target/debug" / name)


def examples(page: str) -> List[str]:
    """The Python programs that a page of the project prints, as blocks or in command lines."""
    text = (PROJECT / page).read_text()
    blocks = re.findall(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    return blocks + re.findall(r"python3 -c '(import distrilock.*)'", text)


class Daemon:
    """The real daemon over a directory of its own, or over that of another one."""

    def __init__(self, *flags: str, directory: Optional[Path] = None) -> None:
        self._scratch = tempfile.TemporaryDirectory()
        self.directory = directory or Path(self._scratch.name)
        command = [
            program("distrilockd"),
            "-d",
            str(self.directory),
            "--tcp",
            "127.0.0.1:0",
            "--audit",
            "off",
            "--log",
            "error",
            *flags,
        ]
        # Nobody else can use its Unix sockets, so it takes their clients for administrators.
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, umask=0o077)
        assert self.process.stdout
        # It is ready when it has printed all of its addresses.
        addresses = [self.process.stdout.readline().split() for flag in command if flag == "--tcp"]
        self.server = f"tcp://{addresses[0][1]}"

    def stop(self) -> None:
        """Kills it. Its keeper goes first, or it would outlive the test. The two share their
        sockets, which listen until both are gone."""
        keepers: List[int] = []
        if self.process.poll() is None:
            # Otherwise it might log the death of its keeper.
            self.process.send_signal(signal.SIGSTOP)
            for children in Path(f"/proc/{self.process.pid}/task").glob("*/children"):
                with suppress(OSError):  # Threads come and go.
                    for keeper in children.read_text().split():
                        os.kill(int(keeper), signal.SIGKILL)
                        keepers.append(int(keeper))
        eventually("its keeper ends", lambda: all(_has_ended(keeper) for keeper in keepers))
        self.process.kill()
        self.process.wait()
        if self.process.stdout:
            self.process.stdout.close()
        self._scratch.cleanup()


def _has_ended(pid: int) -> bool:
    """Whether a process is gone, or is a zombie, which has closed its files."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True
    return stat.rpartition(")")[2].split()[0] == "Z"


def eventually(what: str, holds: Callable[[], object]) -> None:
    """Waits until something holds."""
    until = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < until, f"it does not happen: {what}"
        time.sleep(0.005)
