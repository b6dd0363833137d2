"""Scenarios about priorities and replacing."""

from __future__ import annotations

from stage import LATE, Stage


def a_priority_is_sent(stage: Stage) -> None:
    """A priority reaches the daemon, with its sign."""
    stage.client.needs("priority")
    stage.begin()
    request = stage.acquire(wait_ms=None, priority=-7)
    assert request.get("priority") == -7, f"the client asks {request}"
    stage.peer.yes(request, lock="a")
    stage.client.answer("held")


def a_priority_of_zero_is_left_out(stage: Stage) -> None:
    """An ordinary acquire has none of the members that daemons up to 0.3.0 refuse."""
    stage.client.needs("priority")
    stage.begin()
    request = stage.acquire(wait_ms=None, priority=0)
    assert not {"priority", "replace", "stop_ms"} & set(request), f"the client asks {request}"


def a_waiter_is_replaced(stage: Stage) -> None:
    """A newer request replaces this one. The client does not ask again, which would replace the
    newer one."""
    stage.client.needs("replace")
    stage.begin()
    request = stage.acquire(wait_ms=None, replace="waiting")
    assert request.get("replace") == "waiting", f"the client asks {request}"
    stage.peer.no(request, "replaced")
    with stage.answering():
        said = stage.client.answer("refused")
        assert said["error"] == "replaced", f"the client says {said}"
        stage.client.quiet()


def a_holder_is_replaced(stage: Stage) -> None:
    """A newer request replaces the holder. The client reports the loss, and keeps the lock from the
    successor until the program releases it."""
    stage.client.needs("replace")
    stage.begin()
    request = stage.acquire(wait_ms=None, replace="all")
    assert request.get("replace") == "all", f"the client asks {request}"
    stage.peer.yes(request, lock="a")
    stage.client.answer("held")
    stage.peer.say(
        {"event": "revoke", "after_ms": 60_000, "reason": "replaced", "by": "ci@web2", "replaced": True},
        {"event": "lost", "lock": "a", "reason": "replaced by ci@web2"},
    )
    with stage.answering():
        stage.client.lost(LATE)
        stage.client.quiet()
    stage.client.tell("release")
    stage.peer.yes(stage.peer.expect("release"), lock="a")
    stage.client.answer("released", "lost")


SCENARIOS = [a_priority_is_sent, a_priority_of_zero_is_left_out, a_waiter_is_replaced, a_holder_is_replaced]
