"""Copies of the script ci-run keep working: by itself, and under Jenkins and GitHub."""

import ci
import test_github
import test_jenkins
from lab import Recipe


class Script(Recipe):
    heading = "Cancelling a CI job"
    lock = "name"
    program = "unused"

    def assert_runs(self, arguments: str, status: int) -> None:
        self.assert_status(self.spawn("sh", "-c", f"exec ci-run $$ TERM distrilock run {arguments}"), status)

    def test_arguments_output_and_status_arrive_unchanged(self) -> None:
        self.assert_runs("""name -- sh -c 'printf "<%s>" "$@" >&2; exit 7' - 'a  b' '' '*' --""", 7)
        self.assertIn("<a  b><><*><-->", self.log())

    def test_mistakes_fail_the_step(self) -> None:
        self.assert_runs("name true", 64)
        self.assertIn("no command after --", self.log())
        self.assert_runs("name -- ./missing", 127)
        self.assert_runs("--misspelt name -- true", 64)
        self.assert_runs("name --", 64)

    def test_the_command_can_catch_int_although_the_runner_ignores_it(self) -> None:
        line = "trap '' INT; exec ci-run $$ INT distrilock run name -- sh -c 'kill -INT $$'"
        self.assert_status(self.spawn("sh", "-c", line), 130)


class JenkinsRig(ci.WithScript, test_jenkins.Rig):
    pass


class JenkinsDeployment(ci.WithScript, test_jenkins.Deployment):
    pass


class JenkinsOpenTofu(ci.WithScript, test_jenkins.OpenTofu):
    pass


class GitHubDeployment(ci.WithScript, test_github.Deployment):
    pass


class GitHubOpenTofu(ci.WithScript, test_github.OpenTofu):
    pass
