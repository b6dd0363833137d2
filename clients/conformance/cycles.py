"""Scenarios in which the daemon keeps seeing a cycle through a client that tasks share."""

from __future__ import annotations

import time

from serving import Serving, served, serving
from stage import Stage

#: A cycle that lasts this many seconds is a deadlock.
DEADLOCK_AFTER = 10.0


def _in_a_cycle(stage: Stage, *wanted: str) -> Serving:
    """The client holds `a`, and a task of it is refused `b` for as long as it does."""
    daemon = serving(stage, "cycles", "b")
    with daemon.changed:
        daemon.lasting_cycles.add("b")
        daemon.wanted.update(wanted)
    stage.client.do("connect", "connected", server=daemon.server)
    stage.client.do("acquire", "held", lock="a")
    stage.client.do("start_tasks", "started", lock="b", priorities=[0])
    return daemon


def a_cycle_that_lasts_is_reported(stage: Stage) -> None:
    """The holder may be waiting for the task. After ten seconds, the task gets the error, and the
    holder keeps its lock."""
    began = time.monotonic()
    daemon = _in_a_cycle(stage, "a")
    said = stage.client.do("join_tasks", "refused")
    assert said["error"] == "deadlock", f"the client says {said}"
    assert time.monotonic() - began >= DEADLOCK_AFTER, "the holder had no time to finish"
    assert len(daemon.acquires) < 100, f"the client asks {len(daemon.acquires)} times"
    stage.client.do("check", "held")


def a_cycle_that_ends_is_not_reported(stage: Stage) -> None:
    """The task is refused several times. Then the holder releases, and the task gets its lock."""
    daemon = _in_a_cycle(stage, "a")
    daemon.until("the task asks again", lambda: len(daemon.acquires) > 3)
    stage.client.do("release", "released")
    assert served(stage, daemon, "b") == [0]


def a_lock_that_nobody_wants_makes_no_cycle_last(stage: Stage) -> None:
    """The client holds a lock throughout, as a leader does, but the cycles are not about that one.
    The task goes on waiting."""
    daemon = _in_a_cycle(stage)
    daemon.until("the task asks", lambda: len(daemon.acquires) > 1)
    time.sleep(DEADLOCK_AFTER)
    count = len(daemon.acquires)
    daemon.until("the task still asks", lambda: len(daemon.acquires) > count + 1)
    stage.client.do("release", "released")
    assert served(stage, daemon, "b") == [0]


SCENARIOS = [
    a_cycle_that_lasts_is_reported,
    a_lock_that_nobody_wants_makes_no_cycle_last,
    a_cycle_that_ends_is_not_reported,
]
