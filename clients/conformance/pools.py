"""Scenarios about acquiring from a pool."""

from __future__ import annotations

from scripted import Message, reply
from stage import Stage

#: A client that renames the members of replies must leave the names of labels alone.
WHERE = {"board_type": "rpi4"}
RIG1: Message = {"name": "rig1", "labels": {**WHERE, "serial_port": "/dev/ttyUSB0"}}
RIG2: Message = {"name": "rig2", "labels": WHERE}


def members_of_a_pool_are_granted(stage: Stage) -> None:
    """The program asks for two members by a label, beside a lock of its own, and learns their names
    and all their labels."""
    stage.client.needs("pool", "several")
    stage.begin()
    stage.client.tell("acquire", locks=["a", "rig"], mode="pool", take=2, where=WHERE)
    request = stage.peer.expect("acquire")
    own, pool = request["locks"]
    assert own in ("a", {"lock": "a"}) and "mode" not in request, f"the client asks {request}"
    assert pool == {"lock": "rig", "mode": "pool", "take": 2, "where": WHERE}, f"the client asks {request}"
    stage.peer.yes(request, locks=[{"lock": "a"}, {"lock": "rig", "mode": "pool", "take": 2, "members": [RIG1, RIG2]}])
    said = stage.client.answer("held")
    assert said["members"] == [RIG1, RIG2], f"the client says {said}"


def slots_of_a_pool_are_granted(stage: Stage) -> None:
    """The program takes the highest weight, and gets it in two ranges."""
    stage.client.needs("pool")
    stage.begin()
    request = stage.acquire(mode="pool", take=1_000_000)
    asked = (request.get("mode"), request.get("take"), "where" in request)
    assert asked == ("pool", 1_000_000, False), f"the client asks {request}"
    ranges = [[0, 70_000], [80_000, 930_000]]
    stage.peer.yes(request, lock="a", mode="pool", take=1_000_000, ranges=ranges)
    said = stage.client.answer("held")
    assert said["ranges"] == ranges, f"the client says {said}"


def a_grant_of_another_part_of_a_pool(stage: Stage) -> None:
    """Grants have too few slots or members, a member twice, a member without the label, slots in
    place of members, or another mode. The client takes none for what it wanted."""
    stage.client.needs("pool")
    labelled: Message = {"where": WHERE}
    wrong: list[tuple[Message, Message]] = [
        ({}, {"ranges": [[0, 1]]}),
        ({}, {"members": [RIG1]}),
        ({}, {"members": [RIG1, RIG1]}),
        (labelled, {"members": [RIG1, {"name": "rig3", "labels": {"board_type": "rpi3"}}]}),
        (labelled, {"ranges": [[0, 2]]}),
        ({}, {"ranges": [[0, 2]], "mode": "shared"}),
    ]
    for asked, granted in wrong:
        stage.begin()
        request = stage.acquire(mode="pool", take=2, **asked)
        stage.peer.yes(request, **{"lock": "a", "mode": "pool", "take": 2, **granted})
        stage.client.answer("failed", "refused")


def an_older_daemon_has_no_pools(stage: Stage) -> None:
    """A daemon up to 0.3 refuses a pool in one of three ways. The client says that it is too old,
    and does not ask again in another mode."""
    stage.client.needs("pool", "several")
    stage.begin()
    refusals: list[tuple[Message, str]] = [
        ({"lock": "a"}, '"mode" is "pool"; it can be "exclusive" or "shared"'),
        ({"lock": "a", "where": WHERE}, "unknown field `where`, expected one of `id`, `op`"),
        ({"locks": ["a", "rig"], "where": WHERE}, "data did not match any variant of untagged enum Entry"),
    ]
    for asked, message in refusals:
        stage.client.tell("acquire", mode="pool", **asked)
        stage.peer.say(reply(stage.peer.expect("acquire"), False, error="bad_request", message=message))
        said = stage.client.answer("refused")
        assert said["error"] == "bad_request" and "too old" in said["why"], f"the client says {said}"


def members_of_a_pool_are_selected(stage: Stage) -> None:
    """The program chooses by name, leaves some out, and asks for two kinds. Names and labels stay
    as labs have them. The client takes no grant of other members, or in another order of kinds."""
    stage.client.needs("select")
    phone: Message = {"name": "lab/Pixel 7:5555", "labels": {"plc:S7/a-b": "true"}}
    cases: list[tuple[list[Message], Message, list[Message], list[Message]]] = [
        ([{"take": 1, "members": [phone["name"], "rig1"]}], {"@member": "lab/Pixel 7:5555,rig1"}, [phone], [RIG2]),
        ([{"take": 1, "where": WHERE, "except": ["rig1"]}], {**WHERE, "@except": "rig1"}, [RIG2], [RIG1]),
        (
            [{"take": 2, "except": ["rig3"]}, {"take": 1, "where": phone["labels"]}],
            {"1/@take": "2", "1/@except": "rig3", "2/@take": "1", "2/plc:S7/a-b": "true"},
            [RIG1, RIG2, phone],
            [phone, RIG1, RIG2],
        ),
    ]
    for kinds, where, right, wrong in cases:
        stage.begin()
        for lock, members in ("a", right), ("b", wrong):
            request = stage.acquire(lock=lock, mode="pool", kinds=kinds)
            assert (request.get("take", 1), request.get("where")) == (len(right), where), f"the client asks {request}"
            stage.peer.yes(request, lock=lock, mode="pool", take=len(right), members=members)
            if members is wrong:
                stage.client.answer("failed", "refused")
                continue
            said = stage.client.answer("held")
            assert said["members"] == right, f"the client says {said}"
            stage.client.tell("release")
            stage.peer.yes(stage.peer.expect("release"), lock=lock)
            stage.client.answer("released")


def the_outcome_of_a_job_is_reported(stage: Stage) -> None:
    """A daemon takes the report, an older one does not know the request, and a third cannot write
    the resulting pause. Only the last is an error, and the lock stays held."""
    stage.client.needs("report", "pool")
    stage.begin()
    stage.peer.yes(stage.acquire(mode="pool"), lock="a", mode="pool", take=1, members=[RIG1])
    stage.client.answer("held")
    for status, error, result in (0, "", "reported"), (3, "unknown_op", "reported"), (255, "storage", "refused"):
        stage.client.tell("report", status=status)
        request = stage.peer.expect("report")
        assert (request.get("lock"), request.get("status")) == ("a", status), f"the client asks {request}"
        stage.peer.no(request, error) if error else stage.peer.yes(request)
        stage.client.answer(result)
    stage.client.do("check", "held")


SCENARIOS = [
    members_of_a_pool_are_selected,
    the_outcome_of_a_job_is_reported,
    members_of_a_pool_are_granted,
    slots_of_a_pool_are_granted,
    a_grant_of_another_part_of_a_pool,
    an_older_daemon_has_no_pools,
]
