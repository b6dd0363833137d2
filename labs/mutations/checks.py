"""The tests of `tests/run`, one by one: how long each takes, and which mutations it reaches."""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from weave import Program

# These look at the sources or the manual, or only start programs that are listed here themselves.
LEFT_OUT = {"tidy", "docs", "simulation", "campaign", "distrilock_testing", "distrilock_simulation"}

# The programs without a harness.
WHOLE = {"conformance", "fight"}

# As in tests/simulation/tests.rs.
SEEDS = range(200)


@dataclass
class Check:
    name: str
    command: list[str]
    directory: Path
    seconds: float = 0.0
    reaches: set[int] = field(default_factory=set)

    def passes(self, variables: dict[str, str], seconds_max: float) -> bool:
        """Runs it, and ends all that it leaves behind in its process group."""
        with subprocess.Popen(
            self.command,
            cwd=self.directory,
            env=os.environ | {"DISTRILOCK_FIGHT_GRANTS": "250"} | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=0,
        ) as process:
            try:
                return process.wait(seconds_max) == 0
            except subprocess.TimeoutExpired:
                return False
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def measure(self) -> bool:
        """Runs it without a mutation. Returns whether it passes."""
        with tempfile.NamedTemporaryFile("r") as reached:
            # Some tests run daemons as other users.
            os.chmod(reached.name, 0o666)
            began = time.monotonic()
            has_passed = self.passes({"MUTATION": "none", "MUTATIONS_REACHED": reached.name}, 300)
            self.seconds = time.monotonic() - began
            self.reaches = {int(line) for line in reached}
        # A test with a limit of file sizes cannot write the list of what it reaches.
        return has_passed or self.passes({"MUTATION": "none"}, 300)

    def kills(self, number: int) -> bool:
        """A test that hangs has noticed, too."""
        return not self.passes({"MUTATION": str(number)}, 15 + 5 * self.seconds)


def simulation(tree: Path, target: Path) -> list[Check]:
    return [Check(f"simulation {seed}", [str(target / "debug/simulate"), str(seed)], tree) for seed in SEEDS]


def tests(tree: Path, programs: list[Program]) -> list[Check]:
    slow = set((tree / "tests/slow").read_text().splitlines())
    checks = []
    for program in programs:
        path = str(program.path)
        if program.name in WHOLE:
            checks.append(Check(program.name, [path], program.directory))
        elif program.name not in LEFT_OUT:
            for test in sorted(listed(path) - listed(path, "--ignored") - slow):
                checks.append(Check(f"{program.name} {test}", [path, "--exact", test], program.directory))
    return checks


def listed(program: str, *options: str) -> set[str]:
    lines = subprocess.run([program, "--list", *options], check=True, stdout=subprocess.PIPE, text=True).stdout
    return {line.removesuffix(": test") for line in lines.splitlines() if line.endswith(": test")}
