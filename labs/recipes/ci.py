"""What must hold in every CI system. test_jenkins.py and its siblings apply it to their runners."""

import os
import re
import shutil
import threading
import time
import unittest

import runners
import yaml
from lab import LOST, Recipe, until, write_script
from state_server import StateServer
from test_tools import CONFIGURATION

OUTDATED = 79
SITE = "https://ci.example.com/a b"
NOTE = f"{SITE}/shop/actions/runs/7"
BRANCH = "feature/größe,1"


def step_line(block: str) -> str:
    """The shell line in a block of Groovy, Python, YAML or shell."""
    if groovy := re.search(r"\bsh '+([^']+)'", block):
        return groovy[1].replace("\\\n", "")
    if python := re.search(r'\bcommand="([^"]+)"', block):
        return python[1]
    match yaml.safe_load(block):
        case {"deploy": {"script": [str(line)]}} | {"jobs": {"deploy": {"steps": [_, {"run": str(line)}]}}}:
            return line
    return block


def variables(number: int, branch: str) -> dict[str, str]:
    """What the three systems tell a build."""
    return (
        {"CI": "true", "JOB_NAME": f"shop/{branch}"}
        | dict.fromkeys(["BUILD_NUMBER", "CI_PIPELINE_ID", "GITHUB_RUN_NUMBER"], str(number))
        | dict.fromkeys(["CI_PROJECT_PATH", "GITHUB_REPOSITORY"], "shop")
        | dict.fromkeys(["CI_COMMIT_REF_NAME", "GITHUB_REF_NAME"], branch)
    )


def address(runner: type[runners.Step]) -> dict[str, str]:
    """The variables in which this runner gives NOTE as the build's address."""
    if runner is runners.GitHub:
        return {"GITHUB_SERVER_URL": SITE, "GITHUB_RUN_ID": "7"}
    if runner is runners.Jenkins:
        return {"BUILD_URL": NOTE}
    if runner.__name__.startswith("GitLab"):
        return {"CI_JOB_URL": NOTE}
    return {}


class Pipeline(Recipe):
    """A recipe whose steps `runner` starts."""

    runner: type[runners.Step]
    lock = f"name:shop/{BRANCH}"
    program = "deploy.sh"

    def setUp(self) -> None:
        # GitLab's jobs run as a user of their own.
        self.addCleanup(os.umask, os.umask(0))
        super().setUp()
        self.line = step_line(self.blocks[self.block])
        self.folder.chmod(0o777)
        (self.folder / "socket").chmod(0o666)

    def step(self, number: int = 1, branch: str = BRANCH) -> runners.Step:
        step = self.runner(self.line, self.folder, self.env | variables(number, branch) | address(self.runner))
        self.addCleanup(step.close)
        return step

    def waiting_step(self, number: int = 2, branch: str = BRANCH) -> runners.Step:
        before = len(self.listed("waiters"))
        step = self.step(number, branch)
        until(lambda: len(self.listed("waiters")) > before)
        return step

    def cancel_meanwhile(self, step: runners.Step) -> None:
        thread = threading.Thread(target=step.cancel)
        thread.start()
        self.addCleanup(thread.join)
        self.addCleanup((self.folder / "over").touch)

    def assert_step(self, step: runners.Step, status: int) -> None:
        self.assertEqual(step.status(), status, self.log())

    def until_free(self) -> None:
        until(lambda: not self.listed("waiters") and not self.listed("holders"))


class WithScript(Pipeline):
    """The recipe as release 0.4 had it, with a copy of ci-run."""

    def setUp(self) -> None:
        super().setUp()
        _, options = self.line.split("distrilock run --ci ")
        signal = "INT" if "--term-signal INT" in options else "TERM"
        self.line = f"exec ci-run $$ {signal} distrilock run --note '{NOTE}' {options}"


class InsideAScript(Pipeline):
    """The step calls a script, which has the recipe's line without `exec`."""

    def setUp(self) -> None:
        super().setUp()
        write_script(self.folder / "release.sh", f"{self.line.strip().removeprefix('exec ')}\nexit $?")
        self.line = f"{self.folder}/release.sh\nexit $?"


class Cancelling(Pipeline):
    def test_a_cancelled_job_gets_one_signal_and_keeps_the_lock_while_it_saves(self) -> None:
        step, job = self.step(), self.job(1)
        self.assertEqual(self.listed("holders")[0]["note"], step.note or NOTE)
        following = self.waiting_step()
        step.cancel()
        until(lambda: job.noted("signals"))
        self.assertTrue(any(map(job.belongs_to, self.listed("holders"))))
        job.end(3)
        self.job(2).end(5)
        self.assertEqual((job.noted("signals"), job.noted("saved")), (["SIGTERM"], ["3"]))
        self.assert_step(following, 5)
        self.assertIn("working", self.log())

    def test_a_job_that_is_cancelled_just_before_its_turn_never_starts(self) -> None:
        holder, job = self.step(), self.job(1)
        waiter = self.waiting_step()
        shell, began = waiter.shell, time.monotonic()
        self.cancel_meanwhile(waiter)
        if self.runner is runners.GitLab:
            job.end()
        until(lambda: not runners.exists(shell))
        if self.runner is runners.GitLab and time.monotonic() - began >= 3:
            self.skipTest("su was more than a second late, which the page excludes")
        if self.runner is not runners.GitLab:
            job.end()
        self.assert_step(holder, 0)
        self.until_free()
        self.job(1)

    def test_a_cancelled_job_leaves_the_queue_and_a_lost_or_killed_one_fails(self) -> None:
        holder, job = self.step(), self.job(1)
        self.waiting_step().cancel()
        until(lambda: not self.listed("waiters"))
        self.lose(job)
        self.assert_step(holder, LOST)
        holder = self.step()
        self.kill(self.job(2))
        self.assert_step(holder, 137)


class Deploying(Pipeline):
    def test_only_the_newest_build_deploys(self) -> None:
        holder, job = self.step(9), self.job(1)
        older, newest = self.waiting_step(10), self.step(12)
        self.assert_step(older, OUTDATED)
        self.assertRegex(self.log(), f"replaced by .*{NOTE}")
        self.assert_step(self.step(11), OUTDATED)
        job.end()
        self.assert_step(holder, 0)
        self.job(2).end()
        self.assert_step(newest, 0)
        self.assert_step(self.step(10), OUTDATED)
        self.job(2)


class Sharing(Pipeline):
    """What "Deploying the newest build" adds, which is the same in every system."""

    def test_a_build_may_be_retried_and_an_older_one_after_a_reset(self) -> None:
        for count, number in enumerate([2, 2, 1], 1):
            if number == 1:
                self.output("distrilock", "sequence", "--reset", self.lock)
            step = self.step(number)
            self.job(count).end()
            self.assert_step(step, 0)

    def test_branches_with_a_lease_take_turns_whatever_their_numbers(self) -> None:
        self.line = self.line.replace("distrilock run", "distrilock run --lease prod")
        self.lock = "prod"
        steps = [self.step(3, "a")]
        self.job(1)
        steps += [self.waiting_step(1, "b"), self.waiting_step(2, "c")]
        for count in 1, 2, 3:
            self.job(count).end()
        for step in steps:
            self.assert_step(step, 0)


@unittest.skipUnless(shutil.which("tofu"), "OpenTofu is not installed")
class Applying(Pipeline):
    """The real OpenTofu in the middle of an `apply`, with a backend that is slow to save."""

    heading = "Terraform and OpenTofu"
    lock = "tf-prod"
    program = "provision"
    block = 1

    def setUp(self) -> None:
        super().setUp()
        self.backend = StateServer()
        self.addCleanup(self.backend.close)
        (self.folder / "main.tf").write_text(CONFIGURATION + self.backend.configuration())
        self.output("tofu", "init")


class Saving(Applying):
    def test_a_cancelled_apply_saves_its_state(self) -> None:
        step, provisioner = self.step(), self.job(1)
        step.cancel()
        until(self.backend.asked_to_save.is_set)
        self.assertTrue(self.listed("holders"))
        self.backend.may_save.set()
        self.until_free()
        self.assertFalse(provisioner.alive())
        self.assertEqual(self.backend.resources(), ["quick", "slow"])
        self.assertNotIn("Two interrupts", self.log())
