"""Compares a release with this tree by generated programs, and shrinks those that differ."""

from __future__ import annotations

import argparse
import itertools
import os
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatch
from pathlib import Path

import differences
import stage
import vocabulary
from differences import Correction, Difference
from programs import Kind, Step, generate
from scenery import Scenery
from stories import stories

#: A difference counts if it shows this often in a row. Others come from the machine's speed.
CONFIRMATIONS = 5

#: The same for waiters. Two that become ready at once may start in either order, in both releases.
#: At worst, a play then shows the same difference by a chance of a quarter.
CONFIRMATIONS_OF_ORDER = 12


def smaller(steps: list[Step]) -> Iterator[list[Step]]:
    """The same program with one thing less."""
    for index in reversed(range(len(steps))):
        yield steps[:index] + steps[index + 1 :]
    for index, step in enumerate(steps):
        for simpler in step.simpler():
            yield [*steps[:index], simpler, *steps[index + 1 :]]


class Comparison:
    def __init__(self, release: str, old: Path, new: Path, corrections: list[Correction], scenery: Scenery) -> None:
        self.release = release
        self.old = old
        self.new = new
        self.corrections = corrections
        self.scenery = scenery
        self.mutex = threading.Lock()
        self.kinds: set[object] = set()
        self.programs = 0
        self.steps = 0
        self.unsteady = 0

    def difference(self, steps: list[Step]) -> Difference | None:
        old = stage.play(self.old, steps, self.scenery)
        new = stage.play(self.new, steps, self.scenery)
        return differences.first(steps, old, new, self.corrections)

    def shows(self, steps: list[Step], wanted: Difference) -> bool:
        found = self.difference(steps)
        return found is not None and found.kind() == wanted.kind()

    def shrunk(self, steps: list[Step], found: Difference) -> list[Step]:
        while less := next((each for each in smaller(steps) if self.shows(each, found)), None):
            steps = less
        return steps

    def play(self, steps: list[Step], selection: str, is_quick: bool) -> None:
        """`selection` has the options that play only this program."""
        found = self.difference(steps)
        with self.mutex:
            self.programs += 1
            self.steps += len(steps)
            if found is None or found.kind() in self.kinds:
                return
        confirmations = CONFIRMATIONS_OF_ORDER if found.step.kind == Kind.UNBLOCK else CONFIRMATIONS
        is_steady = is_quick or all(self.shows(steps, found) for _ in range(confirmations - 1))
        with self.mutex:
            if not is_steady:
                self.unsteady += 1
                print(f"{selection} differed only at times: {found.step}: {found.text}", flush=True)
            if not is_steady or found.kind() in self.kinds:
                return
            self.kinds.add(found.kind())
        steps = steps[: next(index for index, step in enumerate(steps) if step is found.step) + 1]
        if not is_quick:
            steps = self.shrunk(steps, found)
        lines = [f"FAILED: {found.text}", *(f"    {step}" for step in steps)]
        lines += [f"    # it says: {line}" for line in found.errors.splitlines()[:2]]
        lines.append(f"  to repeat it: tests/releases/compare/run --release {self.release} {selection}\n")
        print("\n".join(lines), flush=True)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/releases/compare/run [--release COMMIT]")
    parser.add_argument("release", help=argparse.SUPPRESS)
    parser.add_argument("old", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("new", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--seconds", type=float, default=60, help="for how long programs are begun (60)")
    parser.add_argument("--seed", type=int, help="that of the first program, which leaves the stories out (0)")
    parser.add_argument("--story", metavar="PATTERN", help="play only these stories, such as 'clock/day/*'")
    parser.add_argument("--count", type=int, default=sys.maxsize, help="how many seeds at most")
    parser.add_argument("--jobs", type=int, default=2 * (os.cpu_count() or 1), help="how many at a time")
    parser.add_argument("--breaks", action="store_true", help="also report the breaks that corrected.toml lists")
    parser.add_argument("--quick", action="store_true", help="neither confirm a difference nor shrink its program")
    return parser.parse_args()


def programs(options: argparse.Namespace) -> Iterator[tuple[list[Step], str]]:
    """All stories, and then seeds for the rest of the time. Each comes with the options that select it."""
    end = time.monotonic() + options.seconds
    if options.seed is None:
        for name, steps in stories(options.release).items():
            if fnmatch(name, options.story or "*"):
                yield steps, f"--story {name}"
    if options.story:
        return
    verbs = vocabulary.read(options.old / "distrilock")
    for seed in itertools.islice(itertools.count(options.seed or 0), options.count):
        yield generate(seed, verbs), f"--seed {seed} --count 1"
        if time.monotonic() >= end:
            return


def main(scratch: Path) -> int:
    options = parse()
    corrections = differences.corrections(options.release)
    if options.breaks:
        corrections = [entry for entry in corrections if not entry.is_break]
    comparison = Comparison(options.release, options.old, options.new, corrections, Scenery(scratch))
    if not stage.can_be_another_host():
        print("NOT RUN: the comparison on other hosts, which needs user namespaces")
    remaining = programs(options)

    def take() -> tuple[list[Step], str] | None:
        with comparison.mutex:
            return next(remaining, None)

    def work() -> None:
        while program := take():
            comparison.play(*program, is_quick=options.quick)

    with ThreadPoolExecutor(options.jobs) as threads:
        for worker in [threads.submit(work) for _ in range(options.jobs)]:
            worker.result()
    print(
        f"{comparison.programs} programs with {comparison.steps} steps compared with {options.release}: "
        f"{len(comparison.kinds)} kinds of difference, and {comparison.unsteady} that did not repeat"
    )
    return int(bool(comparison.kinds) or not comparison.programs)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        sys.exit(main(Path(folder)))
