"""Scenarios in which a daemon stops while the program has several of its locks.

A program that learns of the stop from one lock may end the work of any other early. So a release is
a success only if the program has learnt of it from none."""

from __future__ import annotations

from delay import DELAY_MS, LOST, REVOKE
from functions import Script
from scripted import Daemon, Message, Peer, reply
from stage import Stage


def _begin(stage: Stage, **outer: object) -> None:
    """Lets the client connect, and enter the lock 0."""
    stage.client.needs("nest")
    stage.begin(lock_delay_ms=DELAY_MS, directory_id="d-1")
    _enter(stage, 0, **outer)


def _enter(stage: Stage, ident: int, **members: object) -> None:
    stage.client.tell("enter", id=ident, lock=f"a{ident}", **members)
    stage.peer.yes(stage.peer.expect("acquire"), lock=f"a{ident}")
    stage.client.answer("held")


def _enter_apart(stage: Stage, ident: int, daemon: Daemon) -> Peer:
    """Enters a lock on a connection of its own."""
    stage.client.tell("enter", id=ident, lock=f"a{ident}", server=daemon.server)
    peer = daemon.accept()
    peer.yes(peer.expect("acquire"), lock=f"a{ident}")
    stage.client.answer("held")
    return peer


def _stop(peer: Peer, ident: int) -> None:
    """Says that the daemon stops, and waits until the client has read that."""
    peer.say(REVOKE, {**LOST, "lock": f"a{ident}"})
    peer.yes(peer.expect("stopping"))


def _leave(stage: Stage, peer: Peer, ident: int, expected: str) -> None:
    """Answers the release as a daemon that stops does."""
    stage.client.tell("leave", id=ident)
    peer.say(_confirmation(peer.expect("release")))
    stage.client.answer(expected)


def _confirmation(release: Message) -> Message:
    return reply(release, False, error="lost", message="the daemon stops")


def a_stop_that_nobody_sees_is_a_success(stage: Stage) -> None:
    """The program watches none of its locks, so their work is complete."""
    _begin(stage)
    _enter(stage, 1)
    _stop(stage.peer, 0)
    _leave(stage, stage.peer, 1, "released")
    _leave(stage, stage.peer, 0, "released")


def a_stop_is_seen_on_the_outer_lock(stage: Stage) -> None:
    """The work of the inner lock polls the outer one, and ends early."""
    _begin(stage, watch="poll")
    _enter(stage, 1)
    _stop(stage.peer, 0)
    stage.client.do("look", "lost", id=0)
    _leave(stage, stage.peer, 1, "lost")


def a_stop_is_seen_on_a_lock_that_is_released(stage: Stage) -> None:
    """The program listens to the inner lock only. That is released before the outer one."""
    _begin(stage)
    _enter(stage, 1, watch="listen", block=True)
    _stop(stage.peer, 0)
    stage.client.lost(id=1)
    _leave(stage, stage.peer, 1, "lost")
    _leave(stage, stage.peer, 0, "lost")


def a_stop_is_seen_on_another_connection(stage: Stage) -> None:
    """The two locks have a connection each, to different addresses of one daemon."""
    _begin(stage, watch="listen")
    inner = _enter_apart(stage, 1, stage.listen(lock_delay_ms=DELAY_MS, directory_id="d-1"))
    _stop(stage.peer, 0)
    _stop(inner, 1)
    stage.client.lost(id=0)
    _leave(stage, inner, 1, "lost")


def a_stop_is_seen_before_the_other_connection_has_it(stage: Stage) -> None:
    """The work ends so quickly that its release crosses the revocation, and the daemon confirms
    it."""
    _begin(stage, watch="listen")
    inner = _enter_apart(stage, 1, stage.daemons[0])
    _stop(stage.peer, 0)
    stage.client.lost(id=0)
    stage.client.tell("leave", id=1)
    release = inner.expect("release")
    inner.say(REVOKE, {**LOST, "lock": "a1"}, reply(release, True, lock="a1"))
    stage.client.answer("lost")


def a_run_has_failed_if_a_stop_is_seen_before_its_connection_has_it(stage: Stage) -> None:
    """The function of a scheduled job may have ended early for that, so it must not be recorded as a
    success. The revocation comes only before the next reply."""
    stage.client.needs("once")
    _begin(stage, watch="listen")
    outer = stage.peer
    daemon = stage.listen(lock_delay_ms=DELAY_MS, directory_id="d-1", once=True)
    stage.client.tell("once", server=daemon.server, locks=["a"], key="v42", join=True)
    stage.peer = daemon.accept()
    script = Script(stage)

    def revoke_first(request: Message) -> None:
        stage.peer.say(REVOKE, LOST)
        stage.peer.no(request, "lost")

    script.answers["verify"] = revoke_first
    with stage.answering(script):
        stage.client.answer("working")
        _stop(outer, 0)
        stage.client.lost(id=0)
        stage.client.do("finish", "lost")
    assert script.last_steps() == [("end", "a", 1)], script.requests


def a_stop_says_nothing_about_other_daemons(stage: Stage) -> None:
    """The program has seen one daemon stop. Another daemon of that directory stops unseen, and so
    does the next process of the first."""
    _begin(stage, watch="poll")
    other = _enter_apart(stage, 1, stage.listen(lock_delay_ms=DELAY_MS, directory_id="d-1", node="db2"))
    _stop(stage.peer, 0)
    stage.client.do("look", "lost", id=0)
    later = _enter_apart(stage, 2, stage.daemons[0])
    stage.client.do("look", "lost", id=0)
    for ident, peer in (1, other), (2, later):
        _stop(peer, ident)
        _leave(stage, peer, ident, "released")


def a_replacement_is_no_stop(stage: Stage) -> None:
    """A newer client that calls itself "the daemon" replaces one lock. The program sees that, and
    knows nothing of the stop that follows."""
    _begin(stage, watch="poll")
    inner = _enter_apart(stage, 1, stage.daemons[0])
    stage.peer.say({**REVOKE, "reason": "replaced by a newer request", "replaced": True})
    stage.peer.yes(stage.peer.expect("stopping"))
    stage.client.do("look", "lost", id=0)
    _stop(inner, 1)
    _leave(stage, inner, 1, "released")


def _leave_unseen(stage: Stage, revoke: Message, refusal: Message, expected: str) -> None:
    """Revokes a lock that the program does not watch, and answers its release with `lost`."""
    _begin(stage)
    stage.peer.say({**REVOKE, **revoke}, {**LOST, "lock": "a0"})
    stage.peer.yes(stage.peer.expect("stopping"))
    stage.client.tell("leave", id=0)
    stage.peer.say({**_confirmation(stage.peer.expect("release")), **refusal})
    stage.client.answer(expected)


def flags_show_a_stop_in_other_words(stage: Stage) -> None:
    """Only `stop` and `released` say that the daemon stops, and has confirmed the release."""
    _leave_unseen(stage, {"stop": True, "by": "db1"}, {"released": True, "message": "it shuts down"}, "released")


def a_flag_denies_a_stop(stage: Stage) -> None:
    """The revocation has the words of a stop, but `stop` is false."""
    _leave_unseen(stage, {"stop": False}, {"released": True}, "lost")


def a_flag_denies_a_release(stage: Stage) -> None:
    """The refusal has the words of a confirmation, but `released` is false."""
    _leave_unseen(stage, {"stop": True}, {"released": False}, "lost")


SCENARIOS = [
    a_stop_that_nobody_sees_is_a_success,
    a_stop_is_seen_on_the_outer_lock,
    a_stop_is_seen_on_a_lock_that_is_released,
    a_stop_is_seen_on_another_connection,
    a_stop_is_seen_before_the_other_connection_has_it,
    a_run_has_failed_if_a_stop_is_seen_before_its_connection_has_it,
    a_stop_says_nothing_about_other_daemons,
    a_replacement_is_no_stop,
    flags_show_a_stop_in_other_words,
    a_flag_denies_a_stop,
    a_flag_denies_a_release,
]
