"""Leaves out each step of steps/*.toml, and checks that the test that it names then fails."""

import argparse
import os
import shutil
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import checks
import mutations
import weave
from checks import Check
from failures import Intermittent, Kill
from main import ROOT, TOGETHER, described, report
from mutations import Mutation

# The test programs that are the unit tests of a crate.
LIBRARIES = {"distrilock": "distrilock", "distrilock_client": "distrilock-client"}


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
        "texts", nargs="*", metavar="TEXT", help="play only steps with one of these in their list, file or name"
    )
    return parser.parse_args()


def read_steps() -> list[Step]:
    steps = []
    for path in sorted((mutations.HERE / "steps").glob("*.toml")):
        for entry in tomllib.loads(path.read_text())["mutation"]:
            program, test = entry["test"].split(" ", 1)
            steps.append(Step(path.name, mutations.from_entry(ROOT, entry), program, test))
    return steps


def is_chosen(step: Step, texts: list[str]) -> bool:
    return not texts or any(text in f"{step.list_name} {step.mutation.name}" for text in texts)


def build(tree: Path, steps: dict[int, Step], program_names: set[str]) -> dict[str, weave.Program]:
    """Weaves in all steps, so that another choice needs no other build. Returns the named test programs."""
    lines = weave.weave_tree(ROOT, tree, {number: step.mutation for number, step in steps.items()})
    for number, step in steps.items():
        if number not in lines:
            sys.exit(f"this is not inside a function: {step.mutation.name}")
    arguments = [f"--package={package}" for package in LIBRARIES.values()]
    arguments += [f"--test={name}" for name in sorted(program_names - LIBRARIES.keys())]
    if program_names & LIBRARIES.keys():
        arguments.append("--lib")
    errors, programs = weave.cargo(tree, "test", "--no-run", *arguments)
    if errors:
        sys.exit("the tree does not compile:\n" + "".join(dict.fromkeys(text for _, _, text in errors)))
    return {program.name: program for program in programs}


def play(number: int, step: Step, program: weave.Program, failures: Path) -> tuple[bool, list[str]]:
    """Returns whether the step's test notices, and the lines that say how."""
    name = f"{step.program} {step.test}"
    if step.test not in checks.listed(str(program.path)):
        return False, [f"there is no test {name}"]
    check = Check(name, [str(program.path), "--include-ignored", "--exact", step.test], program.directory)
    failure = check.measure()
    if failure is not None:
        return False, [f"{name} fails without the mutation", *described(failure, failures, "none")]
    if number not in check.reaches:
        return False, [f"{name} does not reach it; it is MUTATION={number}"]
    outcome = check.try_against(number)
    if isinstance(outcome, Kill):
        return True, [f"by {name}", *described(outcome.failure, failures, str(number))]
    if isinstance(outcome, Intermittent):
        return False, [f"{name} {outcome.why}", *described(outcome.failure, failures, str(number))]
    return False, [f"{name} passes; it is MUTATION={number}"]


def main() -> int:
    options = parse_options()
    target = Path(os.environ["CARGO_TARGET_DIR"])
    failures = target / "failures"
    shutil.rmtree(failures, ignore_errors=True)
    steps = dict(enumerate(read_steps()))
    chosen = {number: step for number, step in steps.items() if is_chosen(step, options.texts)}
    if not chosen:
        sys.exit("no step has such a text")
    programs = build(target / "tree", steps, {step.program for step in chosen.values()})

    survivors = 0
    with ThreadPoolExecutor(TOGETHER) as pool:
        results = {
            number: pool.submit(play, number, step, programs[step.program], failures) for number, step in chosen.items()
        }
        for number, result in results.items():
            is_killed, details = result.result()
            if not is_killed:
                survivors += 1
            report("killed" if is_killed else "SURVIVED", chosen[number].mutation.name, details)
    print(f"{len(chosen)} steps: {len(chosen) - survivors} killed, {survivors} SURVIVED")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
