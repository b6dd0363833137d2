"""Scenarios in which one call connects and acquires, without waiting for the reply to hello."""

from __future__ import annotations

from typing import List

from scripted import WELCOME, Message, reply
from stage import LATE, RUN_KEY, Stage

OFFERS: Message = {"lock_delay_ms": 60_000, "jobs": True, "both_ends": True}


def _first_flight(stage: Stage, **members: object) -> List[Message]:
    """All that the client sends up to its acquire, while the daemon says nothing."""
    stage.client.needs("pipeline")
    daemon = stage.listen(agrees=True, **OFFERS)
    stage.client.tell("connect_and_acquire", server=daemon.server, lock="a", **members)
    stage.peer = daemon.accept()
    flight: List[Message] = []
    while not flight or flight[-1]["op"] != "acquire":
        request = stage.peer.request()
        assert request, f"the client waits for a reply to {flight}"
        flight.append(request)
    assert (flight[0]["op"], flight[-2]["op"]) == ("hello", "timing"), f"the client sends {flight}"
    assert flight[-1].get("if_agreed") is True, f"the client asks {flight[-1]}"
    return flight


def _replies(flight: List[Message], agreed: bool, **welcome: object) -> List[Message]:
    """The replies to all but the acquire."""
    hello, *others, timing, _ = flight
    return [
        reply(hello, True, **{**WELCOME, **OFFERS, **welcome}),
        *(reply(each, True) for each in others),
        reply(timing, True, direct=False, **({"agreed": True} if agreed else {})),
    ]


def _refusal(request: Message, error: str = "bad_request") -> Message:
    return reply(request, False, error=error, message="a reason to refuse")


def _grant_the_second_request(stage: Stage) -> None:
    request = stage.peer.expect("acquire")
    assert "if_agreed" not in request, f"the client asks {request}"
    stage.peer.yes(request, lock="a")
    stage.client.answer("held")


def pipelined_requests_take_one_round_trip(stage: Stage) -> None:
    """The daemon speaks once, and the program has its lock."""
    flight = _first_flight(stage, wait_ms=None)
    stage.peer.say(*_replies(flight, True), reply(flight[-1], True, lock="a"))
    stage.client.answer("held")
    stage.client.tell("release")
    stage.peer.yes(stage.peer.expect("release"), lock="a")
    with stage.answering(stage.peer.yes):
        stage.client.answer("released")


def the_job_is_pipelined(stage: Stage) -> None:
    """The daemon learns of the enclosing run before the acquire."""
    stage.client.needs("job")
    flight = _first_flight(stage)
    assert [each["within"] for each in flight if each["op"] == "job"] == [[RUN_KEY]], f"the client sends {flight}"


def a_pipelined_grant_has_the_times_of_the_welcome(stage: Stage) -> None:
    """The program needs 10 s to stop, of which the daemon assumes none. So a grant that is certain
    for 13 s lasts 3 s, although it comes in one piece with the reply to hello."""
    flight = _first_flight(stage)
    grant = reply(flight[-1], True, lock="a", valid_ms=13_000)
    stage.peer.say(*_replies(flight, True, directory="nfs4", stop_ms=0, valid_ms_min=40_000), grant)
    if stage.client.answer("held", "lost")["result"] == "held":
        stage.client.lost(3 + LATE)


def pipelined_times_that_do_not_fit_are_sent_again(stage: Stage) -> None:
    """The daemon gives a silent client up early. The client fits its times before it asks again."""
    flight = _first_flight(stage)
    stage.peer.say(*_replies(flight, False, dead_after_ms=25_000), _refusal(flight[-1]))
    _grant_the_second_request(stage)
    timing = [each for each in stage.peer.requests if each["op"] == "timing"][-1]
    assert timing["silence_ms"] + timing["stop_ms"] < 25_000, f"the client says {timing}"


def an_earlier_daemon_refuses_what_is_pipelined(stage: Stage) -> None:
    """It knows only the hello. The client asks again on the same connection, in the earlier way."""
    flight = _first_flight(stage)
    unknown = [_refusal(each, "unknown_op") for each in flight[1:-1]]
    stage.peer.say(reply(flight[0], True, **WELCOME), *unknown, _refusal(flight[-1]))
    _grant_the_second_request(stage)
    later = {each["op"] for each in stage.peer.requests[len(flight) :]}
    assert later <= {"acquire", "ping"}, f"the client sends {later}"


def nothing_pipelined_is_repeated_after_a_refused_token(stage: Stage) -> None:
    """A second acquire would be one of an anonymous session."""
    flight = _first_flight(stage, token="not-a-known-token")
    stage.peer.say(_refusal(flight[0], "denied"), *_replies(flight, False)[1:], _refusal(flight[-1]))
    stage.peer.end(but="acquire")
    stage.client.answer("refused", "failed")


SCENARIOS = [
    pipelined_requests_take_one_round_trip,
    the_job_is_pipelined,
    a_pipelined_grant_has_the_times_of_the_welcome,
    pipelined_times_that_do_not_fit_are_sent_again,
    an_earlier_daemon_refuses_what_is_pipelined,
    nothing_pipelined_is_repeated_after_a_refused_token,
]
