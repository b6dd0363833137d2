"""The steps of a program, and the program of a seed."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

DEPTH_MAX = 4


@dataclass(frozen=True)
class Kick:
    """An administrator kicks the holder of a lock."""

    id: int

    def __str__(self) -> str:
        return f"kick {self.id}"


@dataclass(frozen=True)
class Stop:
    """The daemon gets SIGTERM."""

    def __str__(self) -> str:
        return "stop the daemon"


@dataclass(frozen=True)
class Restart:
    """The program releases what is left. Then a new daemon starts, and the program connects to it."""

    def __str__(self) -> str:
        return "restart the daemon, and connect"


@dataclass(frozen=True)
class Enter:
    """The program acquires a lock; see `enter` in clients/conformance/README.md."""

    id: int
    lock: str
    mode: Literal["exclusive", "shared", "slots"] = "exclusive"
    is_apart: bool = False
    is_block: bool = False
    watch: Literal["poll", "listen"] | None = None
    #: None waits without a limit.
    wait_ms: int | None = 0
    #: Another client holds the lock, until the program waits without a limit or has given up.
    has_rival: bool = False
    #: What happens during such a wait.
    meanwhile: Kick | Stop | None = None

    def __str__(self) -> str:
        words = [f"enter {self.id}: {self.lock}", self.mode]
        words.append("waiting" if self.wait_ms is None else f"waiting {self.wait_ms} ms")
        if self.is_apart:
            words.append("on its own connection")
        if self.is_block:
            words.append("as a block")
        if self.watch:
            words.append(f"to {self.watch}")
        if self.has_rival:
            words.append("behind a rival")
        if self.meanwhile:
            words.append(f"meanwhile {self.meanwhile}")
        return ", ".join(words)


@dataclass(frozen=True)
class Look:
    """The program checks a lock for a loss."""

    id: int

    def __str__(self) -> str:
        return f"look at {self.id}"


@dataclass(frozen=True)
class Leave:
    """The program releases a lock, or ends its block."""

    id: int

    def __str__(self) -> str:
        return f"leave {self.id}"


@dataclass(frozen=True)
class Stamp:
    """The program acquires some names, stamps them or reads their stamp, and releases them."""

    locks: tuple[str, ...]
    #: None reads the stamp.
    age_ms: int | None = None

    def __str__(self) -> str:
        names = ", ".join(self.locks)
        return f"read the stamp of {names}" if self.age_ms is None else f"stamp {names}, {self.age_ms} ms ago"


@dataclass(frozen=True)
class WarningsAreErrors:
    """As the first step, this starts Python with `-W error`."""

    def __str__(self) -> str:
        return "python3 -W error"


Step = Enter | Look | Leave | Kick | Stop | Restart | Stamp | WarningsAreErrors


def generate(seed: int) -> list[Step]:
    """A program has up to three rounds, each with a daemon of its own."""
    chance = random.Random(seed)
    steps = round_of(chance, 0)
    for _ in range(chance.randrange(3)):
        steps.append(Restart())
        steps += round_of(chance, len(steps))
    return steps


def round_of(chance: random.Random, first_id: int) -> list[Step]:
    steps: list[Step] = []
    entered: list[Enter] = []
    length = chance.randint(4, 12)
    faults = chance.sample(range(1, length), chance.choice([0, 1, 1, 1, 2]))
    for index in range(length):
        polled = [each for each in entered if each.watch]
        if index in faults:
            steps.append(fault(chance, entered))
        if polled and chance.random() < 0.3:
            steps.append(Look(chance.choice(polled).id))
        elif not entered or (len(entered) < DEPTH_MAX and chance.random() < 0.7):
            entered.append(entering(chance, first_id + len(steps), entered))
            steps.append(entered[-1])
        else:
            # Most programs release in the reverse order.
            position = -1 if chance.random() < 0.8 else chance.randrange(len(entered))
            steps.append(Leave(entered.pop(position).id))
    return steps + [Leave(each.id) for each in reversed(entered)]


def fault(chance: random.Random, entered: list[Enter]) -> Kick | Stop:
    if entered and chance.random() < 0.35:
        return Kick(chance.choice(entered).id)
    return Stop()


def entering(chance: random.Random, id: int, entered: list[Enter]) -> Enter:
    step = Enter(id, f"lock{id}", is_apart=chance.random() < 0.4, is_block=chance.random() < 0.5)
    step = replace(step, watch=chance.choice([None, None, "poll", "listen"]))
    if entered and chance.random() < 0.1:
        return replace(step, lock=chance.choice(entered).lock)
    step = replace(step, mode=chance.choice(["exclusive", "exclusive", "shared", "slots"]))
    if step.mode == "slots" or chance.random() < 0.7:
        return replace(step, wait_ms=chance.choice([0, 60_000, None]))
    step = replace(step, has_rival=True, wait_ms=chance.choice([0, 50, None, None]))
    if step.wait_ms is None and chance.random() < 0.4:
        return replace(step, meanwhile=fault(chance, entered))
    return step


def smaller(steps: list[Step]) -> Iterator[list[Step]]:
    """The same program with one thing less."""
    for index in reversed(range(len(steps))):
        yield steps[:index] + steps[index + 1 :]
    for index, step in enumerate(steps):
        if isinstance(step, Enter):
            for simpler in (
                replace(step, has_rival=False, meanwhile=None, wait_ms=0),
                replace(step, mode="exclusive"),
                replace(step, is_apart=False),
                replace(step, is_block=False),
                replace(step, watch=None),
            ):
                if simpler != step:
                    yield [*steps[:index], simpler, *steps[index + 1 :]]
