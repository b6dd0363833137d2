"""The recipe for GitLab CI, with the runner as packaged."""

import ci
import runners
from lab import until


class Deployment(ci.Cancelling):
    runner = runners.GitLab
    heading = "GitLab CI"

    def test_a_job_that_is_cancelled_during_an_earlier_line_never_asks(self) -> None:
        self.line = f"until [ -e go ]; do sleep 0.1; done\n{self.line}"
        step = self.step()
        shell = step.shell
        step.cancel()
        until(lambda: not runners.exists(shell))
        (self.folder / "go").touch()
        step.status()
        self.assertEqual(self.jobs(), [])


class WithoutExec(Deployment):
    def setUp(self) -> None:
        super().setUp()
        self.line = self.line.removeprefix("exec ")
