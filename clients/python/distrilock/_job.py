"""The `distrilock run`s that enclose this process, as their variables describe them
(docs/reference/protocol.md, the request `job`)."""

from __future__ import annotations

import io
import os
import re
from itertools import takewhile
from typing import Any, Iterator, List, Mapping, NamedTuple, Sequence

#: No process has more ancestors than that.
ANCESTORS_MAX = 4096

#: The daemon takes this many keys.
KEYS_MAX = 32

_ENTRY = re.compile(r"([0-9a-f]{32}):([0-9]{1,10})(:.*)?")

#: SIGINT in a mask of signals.
_SIGINT = 2


class OuterRun(NamedTuple):
    """A `distrilock run` around this process, as its environment describes it."""

    names: List[str]
    session: str


class Process(NamedTuple):
    """A process, as proc_pid_stat(5) describes it."""

    pid: int
    group: int = 0
    session: int = 0
    ignores_interrupt: bool = False


def outer_runs() -> List[OuterRun]:
    """All of them, the innermost first. An environment is inherited by processes that a run does
    not wait for, so the daemon has to confirm it."""
    variable = os.environ.get
    runs = []
    if variable("DISTRILOCK_HELD") == "1":
        runs.append(OuterRun(variable("DISTRILOCK_LOCK", "").split(","), variable("DISTRILOCK_SESSION", "")))
    for text in variable("DISTRILOCK_OUTER", "").split():
        names, _, rest = text.partition("/")
        runs.append(OuterRun(names.split(","), rest.partition("/")[0]))
    return runs


def runs_holding(names: Sequence[str]) -> List[OuterRun]:
    """The runs that list one of these names."""
    return [run for run in outer_runs() if any(name in run.names for name in names)]


def keys() -> List[str]:
    """The keys of the runs that wait for this process, and then once more those of the runs whose
    command it is. Other processes inherit the variable too."""
    entries = [found for text in _entries() if (found := _ENTRY.fullmatch(text))]
    line = list(_lineage()) if entries else []
    waiting = []
    around_command = []
    for entry in entries:
        key, run, words = entry.groups("")
        closes = ":close:" in f"{words}:"
        if waits_for(int(run), closes, line):
            waiting.append(key)
            if ":run=" not in words and _is_command(int(run), closes, line):
                around_command.append(key)
    return (waiting + around_command)[:KEYS_MAX]


def _is_command(run: int, closes: bool, line: List[Process]) -> bool:
    """Whether the first process of a line is the command of a `run -F` or a `run --close`."""
    generations_up = 1 if closes else 0
    return len(line) > generations_up and line[generations_up].pid == run


def waits_for(run: int, closes: bool, line: List[Process]) -> bool:
    """Whether a run waits for the first process of a line of ancestors. With `--close`, it does not
    wait for one that has a session of its own, or that a shell has put in the background."""
    below = list(takewhile(lambda each: each.pid != run, line))
    if len(below) == len(line):
        return False
    if not closes or not below:
        return True
    command = below[-1]
    if command.group != command.pid:
        return False
    for child, parent in zip(below, below[1:]):
        # A shell makes its background commands ignore SIGINT.
        is_in_background = child.ignores_interrupt and not parent.ignores_interrupt
        if is_in_background or child.session != parent.session:
            return False
    return True


def _entries() -> List[str]:
    return os.environ.get("DISTRILOCK_JOB", "").split()


def has_jobs(welcome: Mapping[str, Any]) -> bool:
    """Whether a daemon knows the request `job`."""
    return welcome.get("jobs") is True


def knows_all_runs(welcome: Mapping[str, Any]) -> bool:
    """Whether a daemon can tell by itself what the enclosing runs hold."""
    return has_jobs(welcome) and len(_entries()) >= len(outer_runs())


def is_job_deadlock(reply: Mapping[str, Any]) -> bool:
    """Whether a refusal reports a cycle through an enclosing run. That is real whichever thread or
    task waits."""
    return reply.get("error") == "deadlock" and reply.get("job") is True


def ancestors() -> Iterator[int]:
    """This process, which the run has become under `run -F`, and those above it as far as /proc
    shows them."""
    return (each.pid for each in _lineage())


def _lineage() -> Iterator[Process]:
    pid = os.getpid()
    try:
        # It may be the /proc of another PID namespace (pid_namespaces(7)).
        for _ in range(ANCESTORS_MAX if os.readlink("/proc/self") == str(pid) else 0):
            with io.open(f"/proc/{pid}/stat", "rb") as file:  # as in _config.read_text
                # The name of the process can contain anything.
                fields = file.read().rpartition(b")")[2].split()
            yield Process(pid, int(fields[2]), int(fields[3]), bool(int(fields[30]) & _SIGINT))
            pid = int(fields[1])
            if pid == 0:
                return
    except (OSError, IndexError):
        pass  # There is no /proc, or it hides the processes of others.
    yield Process(pid)
