"""Scenarios in which a lock is lost while a call is under way."""

from __future__ import annotations

import threading

from scripted import TIMEOUT, Message, line, reply
from stage import LATE, Stage

LOST = {"event": "lost", "lock": "a", "reason": "deleted by hand"}
REVOKE = {"event": "revoke", "after_ms": 200, "reason": "maintenance", "by": "root@db1"}


def _during(stage: Stage, op: str) -> Message:
    """Lets the client hold the lock and begin a call. Returns the unanswered request."""
    if op == "verify":
        stage.client.needs("verify")
    stage.hold()
    stage.client.tell(op)
    return stage.peer.expect(op)


def a_verify_asks_the_daemon(stage: Stage) -> None:
    """A verify waits for the daemon's answer."""
    request = _during(stage, "verify")
    stage.client.quiet()
    stage.peer.yes(request, lock="a")
    stage.client.answer("held")


def lost_by_a_verify(stage: Stage) -> None:
    """A verify finds the loss. The lock counts as lost before the event arrives."""
    request = _during(stage, "verify")
    stage.peer.no(request, "lost")
    stage.client.answer("lost")
    stage.client.do("check", "lost")
    stage.peer.say(LOST)
    stage.client.lost(LATE)
    stage.client.quiet()


def lost_during_a_verify(stage: Stage) -> None:
    """A verify crosses the event, so it is refused as `not_held`. To the program, that is a loss."""
    request = _during(stage, "verify")
    stage.peer.say(LOST)
    stage.peer.no(request, "not_held")
    stage.client.answer("lost")
    stage.client.lost(LATE)


def revoked_during_a_verify(stage: Stage) -> None:
    """The daemon confirms a lock that it has just revoked. A lost lock stays lost."""
    request = _during(stage, "verify")
    stage.peer.say({"event": "revoke", "after_ms": 60_000, "reason": "maintenance", "by": "root@db1"}, LOST)
    stage.peer.yes(request, lock="a")
    stage.client.answer("lost")
    stage.client.do("check", "lost")


def lost_during_a_release(stage: Stage) -> None:
    """A release crosses the event. The program learns that its work was not guarded to the end, and
    can acquire the name again."""
    request = _during(stage, "release")
    stage.peer.say(LOST)
    stage.peer.no(request, "not_held")
    stage.client.answer("lost")
    stage.peer.yes(stage.acquire(), lock="a")
    stage.client.answer("held")


def one_of_several_is_lost_during_a_release(stage: Stage) -> None:
    """The daemon releases none of several locks if one is lost. The other one must not stay held."""
    stage.client.needs("several")
    stage.begin()
    stage.client.tell("acquire", locks=["a", "b"])
    stage.peer.yes(stage.peer.expect("acquire"), locks=[{"lock": "a"}, {"lock": "b"}])
    stage.client.answer("held")
    stage.client.tell("release")
    first = stage.peer.expect("release")
    stage.peer.say(LOST)
    freed = threading.Event()

    def release(request: Message) -> None:
        if "a" in request.get("locks", [request.get("lock")]):
            stage.peer.no(request, "not_held", lock="a")
        else:
            stage.peer.yes(request, lock="b")
            freed.set()

    release(first)
    with stage.answering(release):
        stage.client.answer("lost")
        assert freed.wait(TIMEOUT), "the client keeps the lock b"


def lost_before_the_program_has_it(stage: Stage) -> None:
    """A grant with `valid_ms` was waited for, and is lost during the heartbeat that renews it."""
    stage.begin(directory="nfs4", stop_ms=10_000, valid_ms_min=40_000)
    stage.peer.yes(stage.acquire(wait_ms=None), lock="a", valid_ms=40_000)
    ping = stage.peer.expect("ping")
    stage.peer.say(LOST)
    stage.peer.yes(ping, valid_ms=40_000)
    with stage.answering(lambda request: stage.peer.no(request, "not_held")):
        stage.client.answer("lost")


def the_connection_ends_during_a_verify(stage: Stage) -> None:
    """The connection ends just before the end of a reply, which therefore confirms nothing."""
    request = _during(stage, "verify")
    stage.peer.send(line(reply(request, True, lock="a"))[:-2])
    stage.peer.close()
    stage.client.answer("lost", "failed")
    stage.client.lost(LATE)


def the_connection_ends_during_a_release(stage: Stage) -> None:
    """The connection ends in place of the answer. The daemon may have given the lock to
    another long ago, so the call does not succeed. Later ones fail."""
    _during(stage, "release")
    stage.peer.close()
    stage.client.answer("lost", "failed")
    stage.client.do("acquire", "failed", lock="a")


def a_release_comes_too_late(stage: Stage) -> None:
    """The network has stalled. After the release it delivers a revocation and the end of the
    connection, both long past: a rival may have had the lock during the work."""
    _during(stage, "release")
    stage.peer.say(REVOKE, LOST)
    stage.peer.close()
    stage.client.answer("lost")


def a_release_crosses_a_revoke(stage: Stage) -> None:
    """The daemon stops just as the work has ended. It confirms the release, so the lock was held
    throughout."""
    request = _during(stage, "release")
    stage.peer.say(REVOKE, LOST, reply(request, True, lock="a"))
    stage.peer.close()
    stage.client.answer("released")


SCENARIOS = [
    a_verify_asks_the_daemon,
    lost_by_a_verify,
    lost_during_a_verify,
    revoked_during_a_verify,
    lost_during_a_release,
    one_of_several_is_lost_during_a_release,
    lost_before_the_program_has_it,
    the_connection_ends_during_a_verify,
    the_connection_ends_during_a_release,
    a_release_comes_too_late,
    a_release_crosses_a_revoke,
]
