"""The recipe for GitHub Actions, and OpenTofu's in a step."""

import ci
import runners


class Deployment(ci.Cancelling, ci.Deploying):
    runner = runners.GitHub
    heading = "GitHub Actions"


class OpenTofu(ci.Saving):
    runner = runners.GitHub


class WithoutExec(ci.Pipeline):
    runner = runners.GitHub
    heading = "GitHub Actions"

    def test_a_cancel_that_the_shell_hides_still_prevents_the_start(self) -> None:
        holder, job = self.step(), self.job(1)
        self.line = self.line.removeprefix("exec ")
        self.cancel_meanwhile(self.waiting_step())
        job.end()
        self.assert_step(holder, 0)
        self.until_free()
        self.job(1)
        step = self.step(3)
        self.job(2).end()
        self.assert_step(step, 0)
