"""Compares the libraries of a release with this tree's by generated programs, and shrinks those that
differ."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import sys
import tempfile
import time
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

import adapters
from player import Outcome, Situation, play
from programs import Step, generate, smaller
from stories import stories

#: A difference counts if it shows this often in a row. Others come from a machine that has stalled.
CONFIRMATIONS = 5

#: The libraries that play the stories.
PYTHON = ("python", "asyncio")


@dataclass(frozen=True)
class Difference:
    """Two are equal if they are of one kind, at whichever step."""

    call: str
    when: Situation
    was: str
    now: str
    index: int = field(default=0, compare=False)

    def __str__(self) -> str:
        return f"{self.call} was: {self.was}; now: {self.now}; when {self.when.value}"


def corrections(release: str, allows_breaks: bool) -> set[Difference]:
    entries = tomllib.loads(Path(__file__).with_name("corrected.toml").read_text()).get(release, [])
    clients = adapters.PROJECT / "clients"
    tests = "".join(
        path.read_text() for path in [*clients.glob("conformance/*.py"), *clients.glob("python/tests/*.py")]
    )
    for entry in entries:
        if f"def {entry['test']}(" not in tests:
            sys.exit(f"corrected.toml: neither clients/conformance nor clients/python/tests has {entry['test']}")
    if not allows_breaks:
        entries = [entry for entry in entries if not entry.get("is_break")]
    return {Difference(each["call"], Situation(each["when"]), each["was"], each["now"]) for each in entries}


class Comparison:
    """That of one library."""

    def __init__(self, library: str, options: argparse.Namespace, scratch: Path) -> None:
        self.library = library
        self.options = options
        self.old = adapters.command(library, options.release, scratch)
        self.new = adapters.command(library, options.instead, scratch)
        self.corrections = corrections(options.release, allows_breaks=not options.breaks)
        self.found: set[Difference] = set()
        self.programs = 0
        self.steps = 0
        self.corrected = 0
        self.unsteady = 0

    def outcomes(self, command: list[str], steps: list[Step]) -> list[Outcome]:
        return asyncio.run(play(self.library, command, self.options.daemon, steps))

    def differences(self, steps: list[Step]) -> list[Difference]:
        """A step that is stuck counts even if it is so with both libraries."""
        found = []
        for index, (step, was, now) in enumerate(
            zip(steps, self.outcomes(self.old, steps), self.outcomes(self.new, steps), strict=False)
        ):
            if was.text != now.text or now.is_stuck:
                found.append(Difference(type(step).__name__.lower(), was.situation, was.text, now.text, index))
        return found

    def shrunk(self, steps: list[Step], found: Difference) -> list[Step]:
        steps = steps[: found.index + 1]
        # With a step that is stuck, each attempt would take long.
        if self.options.quick or self.options.no_shrinking or "stuck" in found.was + found.now:
            return steps
        tried = 0
        while less := next(itertools.islice(smaller(steps), tried, None), None):
            if found in self.differences(less):
                steps = less
            else:
                tried += 1
        return steps

    def play(self, steps: list[Step], selection: str) -> None:
        """`selection` has the options that play only this program."""
        differences = self.differences(steps)
        self.programs += 1
        self.steps += len(steps)
        self.corrected += sum(each in self.corrections for each in differences)
        found = next((each for each in differences if each not in self.corrections), None)
        if found is None or found in self.found:
            return
        repetitions = 0 if self.options.quick else CONFIRMATIONS - 1
        if not all(found in self.differences(steps) for _ in range(repetitions)):
            self.unsteady += 1
            print(f"{self.library}: {selection} differed only at times: {steps[found.index]}: {found}", flush=True)
            return
        self.found.add(found)
        repeat = f"--release {self.options.release} --only {self.library} {selection}"
        if self.options.breaks:
            repeat += " --breaks"
        if self.options.instead:
            repeat += f" --instead {self.options.instead}"
        lines = [f"FAILED: {self.library}: {found}", *(f"    {step}" for step in self.shrunk(steps, found))]
        print(*lines, f"  to repeat it: tests/releases/calls/run {repeat}\n", sep="\n", flush=True)

    def __str__(self) -> str:
        return (
            f"{self.library}: {self.programs} programs with {self.steps} steps compared with {self.options.release}: "
            f"{len(self.found)} kinds of difference, {self.corrected} corrected results, "
            f"and {self.unsteady} that did not repeat"
        )


def commit(name: str) -> str:
    return adapters.run("git", "rev-parse", "--short=7", f"{name}^{{commit}}")


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests/releases/calls/run")
    add = parser.add_argument
    add("daemon", type=Path, help=argparse.SUPPRESS)
    add("--release", type=commit, metavar="COMMIT", help="what to compare with (the latest recorded release)")
    add("--instead", type=commit, metavar="COMMIT", help="take its libraries in place of this tree's")
    add("--only", action="append", choices=adapters.LIBRARIES, help="a library; repeat it for several (all)")
    add("--seconds", type=float, default=60, help="for how long seeds are begun, after the builds (60)")
    add("--seed", type=int, help="that of the first program, which leaves the stories out (0)")
    add("--story", choices=stories(), help="play only this story")
    add("--count", type=int, default=sys.maxsize, help="how many seeds at most")
    add("--rest", type=float, default=0, metavar="FACTOR", help="sleep this many times as long as each seed took (0)")
    add("--no-shrinking", action="store_true", help="print a program that differs as it is")
    add("--quick", action="store_true", help="neither confirm a difference nor shrink its program")
    add("--breaks", action="store_true", help="also report the breaks that corrected.toml lists")
    options = parser.parse_args()
    options.release = options.release or adapters.run("tests/releases/list").split()[0]
    return options


def play_stories(comparisons: list[Comparison], only: str | None) -> None:
    for comparison, (name, steps) in itertools.product(comparisons, stories().items()):
        if comparison.library in PYTHON and only in (None, name):
            comparison.play(steps, f"--story {name}")


def main() -> int:
    options = parse()
    with tempfile.TemporaryDirectory() as scratch:
        libraries = options.only or (PYTHON if options.story else adapters.LIBRARIES)
        comparisons = [Comparison(library, options, Path(scratch)) for library in libraries]
        end = time.monotonic() + options.seconds
        if options.seed is None:
            play_stories(comparisons, options.story)
        for seed in itertools.islice(itertools.count(options.seed or 0), 0 if options.story else options.count):
            began = time.monotonic()
            for comparison in comparisons:
                comparison.play(generate(seed), f"--seed {seed} --count 1")
            now = time.monotonic()
            time.sleep(max(min(options.rest * (now - began), end - now), 0))
            if time.monotonic() >= end:
                break
    print(*comparisons, sep="\n")
    return int(any(each.found or not each.programs for each in comparisons))


if __name__ == "__main__":
    sys.exit(main())
