"""Leaves out each step of steps/*.toml, and checks that the test that it names then fails."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import checks
import libraries
import mutations
import weave
from checks import Check
from failures import Intermittent, Kill
from libraries import BuildError, Copies, LibraryCheck
from main import ROOT, TOGETHER, described, report
from mutations import Mutation

# The test programs that are the unit tests of a crate.
CRATES = {"distrilock": "distrilock", "distrilock_client": "distrilock-client"}

LISTS = mutations.HERE / "steps"

# "killed", "SURVIVED" or "ERROR", and the lines that say how.
Verdict = tuple[str, list[str]]


@dataclass(frozen=True)
class Step:
    """A mutation that leaves out a step, and the test that has to notice."""

    list_name: str
    mutation: Mutation
    program: str
    test: str


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="labs/mutations/run steps", description=__doc__)
    parser.add_argument(
        "texts",
        nargs="*",
        metavar="TEXT",
        help="play only steps with one of these in their list, file or name. They choose among the steps in Rust, "
        f"or among those of the libraries whose lists are named too: {', '.join(libraries.BY_LIST)}",
    )
    return parser.parse_args()


def read_steps(list_names: list[str]) -> dict[int, Step]:
    steps = []
    for name in list_names:
        for entry in tomllib.loads((LISTS / name).read_text())["mutation"]:
            program, test = entry["test"].split(" ", 1)
            steps.append(Step(name, mutations.from_entry(ROOT, entry), program, test))
    return dict(enumerate(steps))


def choose(steps: dict[int, Step], texts: list[str]) -> dict[int, Step]:
    if not texts:
        return steps
    return {
        number: step
        for number, step in steps.items()
        if any(text in f"{step.list_name} {step.mutation.name}" for text in texts)
    }


def build(tree: Path, steps: dict[int, Step], program_names: set[str]) -> dict[str, weave.Program]:
    """Weaves in all steps, so that another choice needs no other build. Returns the named test programs."""
    # The copy is built without the network.
    subprocess.run(["cargo", "fetch", "--locked", "--quiet"], cwd=ROOT, check=True)
    lines = weave.weave_tree(ROOT, tree, {number: step.mutation for number, step in steps.items()})
    for number, step in steps.items():
        if number not in lines:
            sys.exit(f"this is not inside a function: {step.mutation.name}")
    arguments = [f"--package={package}" for package in CRATES.values()]
    arguments += [f"--test={name}" for name in sorted(program_names - CRATES.keys())]
    if program_names & CRATES.keys():
        arguments.append("--lib")
    errors, programs = weave.cargo(tree, "test", "--no-run", *arguments)
    if errors:
        sys.exit("the tree does not compile:\n" + "".join(dict.fromkeys(text for _, _, text in errors)))
    return {program.name: program for program in programs}


def judge(number: int, check: Check, failures: Path) -> Verdict:
    """Plays a mutation against a test that has passed without it."""
    outcome = check.try_against(number)
    if isinstance(outcome, Kill):
        return "killed", [f"by {check.name}", *described(outcome.failure, failures, str(number))]
    if isinstance(outcome, Intermittent):
        return "SURVIVED", [f"{check.name} {outcome.why}", *described(outcome.failure, failures, str(number))]
    return "SURVIVED", [f"{check.name} passes; it is MUTATION={number}"]


def play_in_rust(number: int, step: Step, program: weave.Program, failures: Path) -> Verdict:
    name = f"{step.program} {step.test}"
    if step.program == "conformance":
        # The test is one scenario of the suite, and the program is its adapter.
        command = [sys.executable, "clients/conformance/conform", f"--only={step.test}", str(program.path), "--adapter"]
    elif step.test in checks.listed(str(program.path)):
        command = [str(program.path), "--include-ignored", "--exact", step.test]
    else:
        return "ERROR", [f"there is no test {name}"]
    check = Check(name, command, program.directory)
    failure = check.measure()
    if failure is not None:
        return "ERROR", [f"{name} fails without the mutation", *described(failure, failures, "none")]
    # It is played even if it seems out of reach: a daemon with a limit of file sizes cannot note
    # what it reaches.
    verdict, lines = judge(number, check, failures)
    if verdict == "SURVIVED" and number not in check.reaches:
        lines.append("the test does not seem to reach it")
    return verdict, lines


def play_rust(texts: list[str], target: Path) -> Iterator[tuple[Step, Verdict]]:
    steps = read_steps(sorted(path.name for path in LISTS.glob("*.toml") if path.name not in libraries.BY_LIST))
    chosen = choose(steps, texts)
    if not chosen:
        return
    programs = build(target / "tree", steps, {step.program for step in chosen.values()})

    def play(number: int, step: Step) -> tuple[Step, Verdict]:
        return step, play_in_rust(number, step, programs[step.program], target / "failures")

    with ThreadPoolExecutor(TOGETHER) as pool:
        yield from pool.map(play, chosen.keys(), chosen.values())


def real_programs(target: Path) -> Path:
    """The directory with a daemon and a command that have no mutations."""
    if given := os.environ.get("DISTRILOCK_PROGRAMS"):
        return Path(given).resolve()
    subprocess.run(["cargo", "build", "--locked", "--bins", f"--target-dir={target.parent}"], cwd=ROOT, check=True)
    return target.parent / "debug"


def play_in_copy(number: int, step: Step, check: LibraryCheck, failures: Path) -> Verdict:
    try:
        check.copies.add(number, step.mutation, step.program)
        return judge(number, check, failures)
    except BuildError as error:
        return "ERROR", ["the library does not compile with it", *str(error).splitlines()]
    finally:
        check.copies.remove(number)


def play_library(list_name: str, texts: list[str], target: Path) -> Iterator[tuple[Step, Verdict]]:
    chosen = choose(read_steps([list_name]), texts)
    if not chosen:
        return
    programs = real_programs(target)
    failures = target / "failures" / Path(list_name).stem
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(TOGETHER) as pool:
        try:
            copies = Copies(libraries.BY_LIST[list_name], ROOT, Path(directory))
        except BuildError as error:
            sys.exit(f"the library of {list_name} does not compile:\n{error}")
        # Many steps name the same test.
        tests = {(it.program, it.test): LibraryCheck(copies, it.program, it.test, programs) for it in chosen.values()}
        unprovoked = dict(zip(tests, pool.map(Check.measure, tests.values()), strict=True))

        def play(number: int, step: Step) -> tuple[Step, Verdict]:
            check = tests[step.program, step.test]
            failure = unprovoked[step.program, step.test]
            if failure is None:
                return step, play_in_copy(number, step, check, failures)
            return step, ("ERROR", [f"{check.name} fails without the mutation", *described(failure, failures, "none")])

        yield from pool.map(play, chosen.keys(), chosen.values())


def play_all(arguments: list[str], target: Path) -> Iterator[tuple[Step, Verdict]]:
    named = [name for name in libraries.BY_LIST if name in arguments]
    texts = [text for text in arguments if text not in named]
    if not named:
        yield from play_rust(texts, target)
    for list_name in named if arguments else libraries.BY_LIST:
        yield from play_library(list_name, texts, target)


def main() -> int:
    options = parse_options()
    target = Path(os.environ["CARGO_TARGET_DIR"])
    shutil.rmtree(target / "failures", ignore_errors=True)
    counts = Counter({"killed": 0, "SURVIVED": 0})
    for step, (title, details) in play_all(options.texts, target):
        counts[title] += 1
        report(title, step.mutation.name, details)
    if counts.total() == 0:
        sys.exit("no step has such a text")
    print(f"{counts.total()} steps: " + ", ".join(f"{count} {title}" for title, count in counts.items()))
    return 0 if counts["killed"] == counts.total() else 1


if __name__ == "__main__":
    sys.exit(main())
