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

#: A difference counts if it shows this often in a row. Others come from a machine that has stalled.
CONFIRMATIONS = 5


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


def corrections(release: str) -> set[Difference]:
    entries = tomllib.loads(Path(__file__).with_name("corrected.toml").read_text()).get(release, [])
    scenarios = "".join(path.read_text() for path in adapters.PROJECT.glob("clients/conformance/*.py"))
    for entry in entries:
        if f"def {entry['test']}(" not in scenarios:
            sys.exit(f"corrected.toml: clients/conformance has no scenario {entry['test']}")
    return {Difference(each["call"], Situation(each["when"]), each["was"], each["now"]) for each in entries}


class Comparison:
    """That of one library."""

    def __init__(self, library: str, options: argparse.Namespace, scratch: Path) -> None:
        self.library = library
        self.options = options
        self.old = adapters.command(library, options.release, scratch)
        self.new = adapters.command(library, options.instead, scratch)
        self.corrections = corrections(options.release)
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
        if self.options.no_shrinking or "stuck" in found.was + found.now:
            return steps
        tried = 0
        while less := next(itertools.islice(smaller(steps), tried, None), None):
            if found in self.differences(less):
                steps = less
            else:
                tried += 1
        return steps

    def play(self, seed: int) -> None:
        steps = generate(seed)
        differences = self.differences(steps)
        self.programs += 1
        self.steps += len(steps)
        self.corrected += sum(each in self.corrections for each in differences)
        found = next((each for each in differences if each not in self.corrections), None)
        if found is None or found in self.found:
            return
        if not all(found in self.differences(steps) for _ in range(CONFIRMATIONS - 1)):
            self.unsteady += 1
            print(f"{self.library}: seed {seed} differed only at times: {steps[found.index]}: {found}", flush=True)
            return
        self.found.add(found)
        repeat = f"--release {self.options.release} --only {self.library} --seed {seed} --count 1"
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
    add("--seed", type=int, default=0, help="that of the first program (0)")
    add("--count", type=int, default=sys.maxsize, help="how many seeds at most")
    add("--rest", type=float, default=0, metavar="FACTOR", help="sleep this many times as long as each seed took (0)")
    add("--no-shrinking", action="store_true", help="print a program that differs as it is")
    options = parser.parse_args()
    options.release = options.release or adapters.run("tests/releases/list").split()[0]
    return options


def main() -> int:
    options = parse()
    with tempfile.TemporaryDirectory() as scratch:
        comparisons = [Comparison(library, options, Path(scratch)) for library in options.only or adapters.LIBRARIES]
        end = time.monotonic() + options.seconds
        for seed in itertools.islice(itertools.count(options.seed), options.count):
            began = time.monotonic()
            for comparison in comparisons:
                comparison.play(seed)
            now = time.monotonic()
            time.sleep(max(min(options.rest * (now - began), end - now), 0))
            if time.monotonic() >= end:
                break
    print(*comparisons, sep="\n")
    return int(any(each.found or not each.programs for each in comparisons))


if __name__ == "__main__":
    sys.exit(main())
