"""Stories: the programs for Python that run under `-W error`, so that a warning is a result.

No seed chooses them. They have each combination, and a comparison plays them all. So what it finds
does not depend on the machine's speed."""

from __future__ import annotations

import itertools
from dataclasses import replace

from programs import Enter, Kick, Leave, Look, Restart, Stamp, Step, Stop, WarningsAreErrors

DAY_MS = 86_400_000


def _stamps() -> list[Step]:
    """A job reads the stamp of two names. Each has none, a new one, or one of yesterday."""
    steps: list[Step] = []
    for number, ages_ms in enumerate(itertools.product((None, 0, DAY_MS), repeat=2)):
        names = (f"db{number}", f"web{number}")
        steps += [Stamp((name,), age_ms) for name, age_ms in zip(names, ages_ms, strict=True) if age_ms is not None]
        steps.append(Stamp(names))
    return steps


def _holds(is_apart: bool) -> list[Enter]:
    """A lock for each way to hold and to watch it."""
    holds: list[Enter] = []
    for is_block in False, True:
        for watch in None, "poll", "listen":
            holds.append(Enter(len(holds), f"lock{len(holds)}", is_apart=is_apart, is_block=is_block, watch=watch))
    return holds


def _ending(hold: Enter) -> list[Step]:
    return [Look(hold.id), Leave(hold.id)] if hold.watch == "poll" else [Leave(hold.id)]


def _kicks() -> list[Step]:
    steps: list[Step] = []
    for hold in _holds(is_apart=True):
        steps += [hold, Kick(hold.id), *_ending(hold)]
    # One kick ends all locks of the shared connection.
    shared = [replace(hold, id=hold.id + len(steps)) for hold in _holds(is_apart=False)]
    return [*steps, *shared, Kick(shared[0].id), *(step for hold in shared for step in _ending(hold))]


def _stops(has_listener: bool) -> list[Step]:
    """The daemon stops under each hold, perhaps while the program listens on another lock."""
    steps: list[Step] = []
    for hold in _holds(is_apart=False):
        if steps:
            steps.append(Restart())
        if has_listener:
            steps.append(Enter(100 + hold.id, "leader", is_apart=True, watch="listen"))
        steps += [hold, Stop(), *_ending(hold)]
        if has_listener:
            steps.append(Leave(100 + hold.id))
    return steps


def stories() -> dict[str, list[Step]]:
    """Each story by its name."""
    programs = {
        "stamps": _stamps(),
        "kicks": _kicks(),
        "stops": _stops(has_listener=False),
        "listener": _stops(has_listener=True),
    }
    return {name: [WarningsAreErrors(), *steps] for name, steps in programs.items()}
