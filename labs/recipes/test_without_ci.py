"""What the page says of a plain `distrilock run`: the same lines without --ci go wrong."""

import ci
import runners
from lab import until


class Plain(ci.Pipeline):
    def setUp(self) -> None:
        super().setUp()
        self.line = self.line.removeprefix("exec ").replace(" --ci ", " ")


class GitLab(Plain):
    runner = runners.GitLab
    heading = "GitLab CI"

    def test_a_job_that_was_cancelled_while_it_waited_deploys(self) -> None:
        holder, job = self.step(), self.job(1)
        waiter = self.waiting_step()
        waiter.cancel()
        job.end()
        self.assert_step(holder, 0)
        cancelled = self.job(2)
        cancelled.end()
        waiter.status()
        self.assertEqual((cancelled.noted("signals"), cancelled.noted("saved")), ([], ["0"]))


class GitHub(Plain, ci.Applying):
    runner = runners.GitHub

    def test_opentofu_loses_its_state(self) -> None:
        self.line = f"exec {self.line}"
        step = self.step()
        self.job(1)
        step.cancel()
        self.until_free()
        self.assertEqual(self.backend.resources(), [])


class Jenkins(Plain, ci.Applying):
    runner = runners.Jenkins

    def test_opentofu_gets_a_second_signal_and_loses_its_state(self) -> None:
        step, provisioner = self.step(), self.job(1)
        self.cancel_meanwhile(step)
        until(lambda: provisioner.noted("signals"))
        provisioner.end(1)
        until(lambda: "Two interrupts" in self.log())
        self.until_free()
        self.assertEqual(self.backend.resources(), [])
