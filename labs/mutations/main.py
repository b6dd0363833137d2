"""Plays mutations against the tests. README.md says how."""

import argparse
import os
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import checks
import mutations
import weave
from checks import Check
from failures import Failure, Intermittent, Kill
from mutations import Mutation

ROOT = Path(__file__).resolve().parents[2]

# Some of the sample do not compile, so more are woven in than are played.
SPARE_SHARE = 0.3

# A test of less than this is worth a try in any case.
INSTANT_SECONDS = 0.03

# Most tests wait more than they compute.
TOGETHER = 2 * len(os.sched_getaffinity(0))


@dataclass
class Result:
    """What the tests have made of one mutation."""

    reaching: int
    tried: int = 0
    kill: Kill | None = None
    intermittent: list[Intermittent] = field(default_factory=list)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="labs/mutations/run", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="chooses the sample (default: 1)")
    parser.add_argument("--count", type=int, default=100, help="the size of the sample (default: 100)")
    parser.add_argument("--only", default="", metavar="TEXT", help="play only mutations with this in their name")
    parser.add_argument("--simulation", action="store_true", help="try only the seeds of the simulation")
    parser.add_argument(
        "--seconds",
        type=float,
        default=float("inf"),
        help="for each mutation, try only the first tests, which take this long together (default: all)",
    )
    return parser.parse_args()


def described(failure: Failure, directory: Path, prefix: str) -> list[str]:
    """Saves a failure's output, and returns the lines that lead to it."""
    return [failure.message(), f"its output is in {failure.save(directory, prefix)}"]


def report(title: str, subject: str, details: list[str]) -> None:
    print(f"{title:<9}{subject}", *details, sep="\n" + " " * 9, flush=True)


def measured(all_checks: list[Check], failures: Path) -> list[Check]:
    """Those that pass without a mutation, the cheapest first."""
    with ThreadPoolExecutor(TOGETHER) as pool:
        results = list(pool.map(Check.measure, all_checks))
    passing = []
    for check, failure in zip(all_checks, results, strict=True):
        if failure is None:
            passing.append(check)
        else:
            report("left out", f"{check.name}, since it fails in the lab's tree", described(failure, failures, "none"))
    return sorted(passing, key=lambda check: check.seconds)


def likeliest_first(mutation: Mutation, reaching: list[Check]) -> list[Check]:
    """Tests that share a word with the mutation's file or function, then the seeds, then the rest."""
    place = Path(mutation.file).with_suffix("").parts[-2:]
    function = re.findall(r"(\w+)(?: ->.*| with .*| \(\d+\))?$", mutation.name)
    words = {word.rstrip("s") for word in re.findall("[a-z]{4,}", " ".join([*place, *function]))}

    def rank(check: Check) -> int:
        if check.seconds < INSTANT_SECONDS or any(word in check.name for word in words):
            return 0
        return 1 if check.name.startswith("simulation ") else 2

    # The order by time stays within each rank.
    return sorted(reaching, key=rank)


def play(number: int, mutation: Mutation, cheapest_first: list[Check], seconds_max: float) -> Result:
    """Tries the tests that reach a mutation, until one kills it."""
    reaching = likeliest_first(mutation, [check for check in cheapest_first if number in check.reaches])
    result = Result(len(reaching))
    seconds = 0.0
    for check in reaching:
        if seconds >= seconds_max:
            break
        outcome = check.try_against(number)
        if isinstance(outcome, Kill):
            result.kill = outcome
            break
        if outcome is not None:
            result.intermittent.append(outcome)
        result.tried += 1
        seconds += check.seconds
    return result


def details_of(number: int, result: Result, failures: Path) -> list[str]:
    if result.kill is None:
        lines = [f"{result.tried} of the {result.reaching} tests that reach it; it is MUTATION={number}"]
    else:
        lines = [f"by {result.kill.failure.test}", *described(result.kill.failure, failures, str(number))]
    for it in result.intermittent:
        lines.append(f"not counted: {it.failure.test} {it.why}")
        lines += described(it.failure, failures, str(number))
    return lines


def main() -> int:
    options = parse_options()
    target = Path(os.environ["CARGO_TARGET_DIR"])
    tree = target / "tree"
    failures = target / "failures"
    shutil.rmtree(failures, ignore_errors=True)
    by_hand = mutations.by_hand(ROOT)
    sample = mutations.sample(ROOT, options.seed, round(options.count * (1 + SPARE_SHARE)))
    compiled, programs = weave.build(ROOT, tree, dict(enumerate(by_hand + sample)))
    for number, mutation in enumerate(by_hand):
        if number not in compiled:
            sys.exit(f"this mutation of by-hand.toml does not compile: {mutation.name}")
    numbers = sorted(compiled)[: len(by_hand) + options.count]
    numbers = [number for number in numbers if options.only in compiled[number].name]

    all_checks = checks.simulation(tree, target)
    if not options.simulation:
        all_checks += checks.tests(tree, programs)
    print(f"measuring {len(all_checks)} tests", flush=True)
    cheapest_first = measured(all_checks, failures)

    reasons = mutations.harmless()
    counts = {"killed": 0, "harmless": 0, "SURVIVED": 0}
    with ThreadPoolExecutor(TOGETHER) as pool:
        results = {}
        for number in numbers:
            if compiled[number].name not in reasons:
                results[number] = pool.submit(play, number, compiled[number], cheapest_first, options.seconds)
        for number in numbers:
            name = compiled[number].name
            if name in reasons:
                verdict = "harmless"
                details = [reasons[name]]
            else:
                result = results[number].result()
                verdict = "killed" if result.kill else "SURVIVED"
                details = details_of(number, result, failures)
            counts[verdict] += 1
            report(verdict, name, details)
    print(f"{len(numbers)} mutations: " + ", ".join(f"{count} {verdict}" for verdict, count in counts.items()))
    return 1 if counts["SURVIVED"] else 0


if __name__ == "__main__":
    sys.exit(main())
