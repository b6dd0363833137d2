"""Scenarios in which the daemon is restarted, or the program ends.

A hand-over keeps the connection. All that a client sees of it is a pause, which may fall into the
middle of a line."""

from __future__ import annotations

import time

from scripted import TIMEOUT, line, reply
from stage import DEAD_AFTER_MS, LATE, Stage

#: How many seconds pass between two processes of the daemon.
PAUSE = 1.5


def a_restart_hands_the_lock_over(stage: Stage) -> None:
    """One process of the daemon begins a line, and the next one ends it. The lock stays held."""
    stage.hold()
    event = line({"event": "held", "lock": "a"})
    stage.peer.send(event[:10])
    time.sleep(PAUSE)
    stage.client.do("check", "held")
    stage.peer.send(event[10:])
    stage.client.tell("release")
    request = stage.peer.expect("release")
    stage.client.quiet()
    stage.peer.yes(request, lock="a")
    stage.client.answer("released")


def a_restart_hands_the_wait_over(stage: Stage) -> None:
    """The limit of a wait passes during a hand-over, and the grant was already on its way. The
    program gets the lock, or the client gives it back."""
    stage.begin()
    grant = line(reply(stage.acquire(wait_ms=1000), True, lock="a"))
    stage.peer.send(grant[:10])
    time.sleep(PAUSE)
    stage.peer.send(grant[10:])
    if stage.client.answer("held", "refused", "failed")["result"] == "held":
        stage.client.quiet()
        stage.client.do("check", "held")
        return
    while (request := stage.peer.request()) and request["op"] not in ("release", "bye"):
        stage.peer.yes(request, cancelled=False)


def a_restart_ends_the_session(stage: Stage) -> None:
    """The daemon is restarted without a hand-over. The client does not connect again in secret, and
    a new client of the same program gets the lock."""
    stage.hold()
    stage.peer.close()
    stage.client.lost(LATE)
    stage.client.do("release", "lost")
    stage.client.do("acquire", "failed", lock="a")
    assert not stage.daemons[0].is_called(), "the client has connected again"
    stage.hold()
    stage.client.do("check", "held")


def _await_exit(stage: Stage) -> None:
    status = stage.client.process.wait(TIMEOUT)
    assert status == 0, f"the program ends with status {status}"


def the_program_ends(stage: Stage) -> None:
    """The program ends while it holds a lock. Neither the process nor its connection stays."""
    stage.client.needs("exit")
    stage.hold()
    stage.client.tell("exit")
    stage.peer.end()
    _await_exit(stage)


def the_program_ends_unanswered(stage: Stage) -> None:
    """The program ends while it holds a lock, and the daemon answers nothing."""
    stage.client.needs("exit")
    stage.hold(dead_after_ms=DEAD_AFTER_MS)
    stage.client.tell("exit")
    _await_exit(stage)
    stage.peer.end()


SCENARIOS = [
    the_program_ends_unanswered,
    a_restart_hands_the_lock_over,
    a_restart_hands_the_wait_over,
    a_restart_ends_the_session,
    the_program_ends,
]
