"""Scenarios with a program that keeps a lost lock. A library cannot stop the work, so it logs one
error when the stop time is over, and nothing if the program stops in time."""

from __future__ import annotations

import socket
import time
from typing import List

from scripted import TIMEOUT, Message
from stage import QUIET, Stage

LOCK = "ledger"

#: The library may look at its clock only this often, in seconds.
COARSE = 1.0


def _hold(stage: Stage) -> float:
    """Lets the client hold the lock, and returns its stop time, which a short lease makes short."""
    stage.client.needs("overdue")
    stage.begin(lock_delay_ms=45_000, directory="nfs4", stop_ms=3000, valid_ms_min=4000)
    stage.peer.yes(stage.acquire(lock=LOCK), lock=LOCK)
    stage.client.answer("held")
    (timing,) = (request for request in stage.peer.requests if request["op"] == "timing")
    return float(timing["stop_ms"]) / 1000


def _kick(stage: Stage, seconds: float) -> None:
    stage.peer.say({"event": "revoke", "after_ms": int(seconds * 1000), "reason": "maintenance", "by": "root"})
    stage.peer.yes(stage.peer.expect("stopping"))


def _errors(text: str) -> List[str]:
    return [line for line in text.splitlines() if "stop time is over" in line]


def _logs_once(stage: Stage, earliest: float) -> None:
    """The error comes by itself, no sooner than this, and the program lives on."""
    stage.client.lost()
    until = earliest + TIMEOUT
    with stage.answering():
        while not _errors(stage.client.errors_so_far()):
            assert time.monotonic() < until, "the stop time is over, and the client logs nothing"
            time.sleep(0.02)
        # The client's times are whole milliseconds.
        assert time.monotonic() > earliest - 0.01, "the client logs an error before the stop time is over"
        time.sleep(COARSE + QUIET)
        stage.client.do("check", "lost")
    errors = _errors(stage.client.logged())
    assert len(errors) == 1, f"the client logs {len(errors)} errors"
    assert LOCK in errors[0] and "release" in errors[0], f"the error lacks the lock or the remedy: {errors[0]}"


def _logs_nothing(stage: Stage, seconds: float) -> None:
    with stage.answering():
        time.sleep(seconds + COARSE + QUIET)
    errors = _errors(stage.client.logged())
    assert not errors, f"the program is not late, and the client logs {errors}"


def overdue_after_a_kick(stage: Stage) -> None:
    """The program ignores a kick, and the connection stays open."""
    stop = _hold(stage)
    earliest = time.monotonic() + stop
    _kick(stage, stop)
    _logs_once(stage, earliest)


def overdue_after_a_kick_and_the_end(stage: Stage) -> None:
    """The program ignores a kick, and then the end of the connection. That is one loss."""
    stop = _hold(stage)
    earliest = time.monotonic() + stop
    _kick(stage, stop)
    stage.peer.stream.shutdown(socket.SHUT_WR)
    _logs_once(stage, earliest)


def overdue_after_the_end(stage: Stage) -> None:
    """The program ignores the end of the connection."""
    stop = _hold(stage)
    earliest = time.monotonic() + stop
    stage.peer.stream.shutdown(socket.SHUT_WR)
    _logs_once(stage, earliest)


def overdue_after_the_loss_of_one_lock(stage: Stage) -> None:
    """The program ignores the event lost, and the session goes on."""
    stop = _hold(stage)
    earliest = time.monotonic() + stop
    stage.peer.say({"event": "lost", "lock": LOCK, "reason": "its file was removed"})
    _logs_once(stage, earliest)


def not_overdue_after_a_release(stage: Stage) -> None:
    """The program releases its lost lock in time. Another lock then keeps the client's timers going."""

    def answer(request: Message) -> None:
        if request["op"] == "acquire":
            stage.peer.yes(request, lock="a")
        else:
            stage.peer.no(request, "not_held")

    stop = _hold(stage)
    stage.peer.say({"event": "lost", "lock": LOCK, "reason": "its file was removed"})
    stage.client.lost()
    with stage.answering(answer):
        stage.client.do("release", "lost")
        stage.client.do("acquire", "held", lock="a")
    _logs_nothing(stage, stop)


def not_overdue_after_a_close(stage: Stage) -> None:
    """The program closes its client in time, without a release."""
    stage.client.needs("close")
    stop = _hold(stage)
    stage.peer.stream.shutdown(socket.SHUT_WR)
    stage.client.lost()
    # A client may report that its connection had ended before.
    stage.client.do("close", "closed", "failed")
    time.sleep(stop + COARSE + QUIET)
    errors = _errors(stage.client.logged())
    assert not errors, f"the program has closed its client, which logs {errors}"


def not_overdue_within_the_time_of_a_kick(stage: Stage) -> None:
    """A kick gives the program more than its stop time, and the program uses that."""
    stop = _hold(stage)
    _kick(stage, 600)
    stage.client.lost()
    _logs_nothing(stage, stop)


SCENARIOS = [
    overdue_after_a_kick,
    overdue_after_a_kick_and_the_end,
    overdue_after_the_end,
    overdue_after_the_loss_of_one_lock,
    not_overdue_after_a_release,
    not_overdue_after_a_close,
    not_overdue_within_the_time_of_a_kick,
]
