"""The tests of `tests/run`, one by one: how long each takes, and which mutations it reaches."""

import contextlib
import os
import signal
import subprocess
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from failures import Failure, Intermittent, Kill
from weave import Program

# These have no tests, or only start programs that are listed here themselves.
LEFT_OUT = {"simulation", "distrilock_testing", "distrilock_simulation"}

# The programs without a harness.
WHOLE = {"conformance", "fight"}

# As in tests/simulation/tests.rs.
SEEDS = range(80)
HAND_OVERS = [str(seed) for seed in range(78)]
HAND_OVERS += ["2 --stride 1", "1 --stride 1", "25 --count 4 --stride 60", "0 --stride 40"]


@dataclass
class Check:
    name: str
    command: list[str]
    directory: Path
    seconds: float = 0.0
    reaches: set[int] = field(default_factory=set)

    def run(self, variables: dict[str, str], seconds_max: float) -> Failure | None:
        """Runs it, and ends all that it leaves behind."""
        # A pipe would stay open for as long as any process that the test has started.
        with (
            tempfile.TemporaryFile("w+", errors="replace") as output,
            subprocess.Popen(
                self.command,
                cwd=self.directory,
                env=os.environ | {"DISTRILOCK_FIGHT_GRANTS": "250"} | variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                process_group=0,
            ) as process,
        ):
            try:
                status = process.wait(seconds_max)
                if status == 0:
                    return None
                ending = f"it ended with status {status}"
            except subprocess.TimeoutExpired:
                ending = f"it had not ended after {seconds_max:.0f} s"
                kill_marked(process.pid)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            output.seek(0)
            return Failure(self.name, ending, output.read())

    def measure(self) -> Failure | None:
        """Runs it without a mutation."""
        with tempfile.NamedTemporaryFile("r") as reached:
            # Some tests run daemons as other users.
            os.chmod(reached.name, 0o666)
            began = time.monotonic()
            failure = self.run({"MUTATION": "none", "MUTATIONS_REACHED": reached.name}, 300)
            self.seconds = time.monotonic() - began
            self.reaches = {int(line) for line in reached}
        if failure is None:
            return None
        # A test with a limit of file sizes cannot write the list of what it reaches.
        return self.run({"MUTATION": "none"}, 300)

    def try_against(self, number: int) -> Kill | Intermittent | None:
        """Returns None if it passes with this mutation. A test that hangs has noticed, too."""
        seconds_max = 15 + 5 * self.seconds
        failure = self.run({"MUTATION": str(number)}, seconds_max)
        if failure is None:
            return None
        # This run comes between the other two, so that a busy minute cannot fail only those.
        unprovoked = self.run({"MUTATION": "none"}, seconds_max)
        if unprovoked is not None:
            return Intermittent(unprovoked, "fails without the mutation too")
        if self.run({"MUTATION": str(number)}, seconds_max) is None:
            return Intermittent(failure, "failed only once in two runs")
        return Kill(failure)


def kill_marked(test_pid: int) -> None:
    """Kills the commands of a test that has hung. They leave its group, but keep the mark of its `Tree`."""
    mark = f"\0DISTRILOCK_TEST_MARK={test_pid}-".encode()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if mark in b"\0" + (process / "environ").read_bytes():
                os.kill(int(process.name), signal.SIGKILL)


def simulation(tree: Path, target: Path) -> list[Check]:
    program = str(target / "debug/simulate")
    commands = [str(seed) for seed in SEEDS] + [f"{arguments} --hand-over" for arguments in HAND_OVERS]
    return [Check(f"simulation {command}", [program, *command.split()], tree) for command in commands]


def tests(tree: Path, programs: list[Program]) -> list[Check]:
    slow = set((tree / "tests/slow").read_text().splitlines())
    slow_programs = {line.split()[-1] for line in slow if line.startswith("--")}
    checks = []
    for program in programs:
        path = str(program.path)
        if program.name in WHOLE:
            checks.append(Check(program.name, [path], program.directory))
        elif program.name not in LEFT_OUT | slow_programs:
            for test in sorted(listed(path) - listed(path, "--ignored") - slow):
                checks.append(Check(f"{program.name} {test}", [path, "--exact", test], program.directory))
    return checks


def listed(program: str, *options: str) -> set[str]:
    lines = subprocess.run([program, "--list", *options], check=True, stdout=subprocess.PIPE, text=True).stdout
    return {line.removesuffix(": test") for line in lines.splitlines() if line.endswith(": test")}
