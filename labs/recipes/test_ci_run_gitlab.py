"""Copies of the script ci-run keep working under GitLab."""

import ci
import test_gitlab
import test_gitlab_more


class Cancelling(ci.WithScript, test_gitlab.Deployment):
    pass


class Deployment(ci.WithScript, test_gitlab_more.Deployment):
    pass


class OpenTofu(ci.WithScript, test_gitlab_more.OpenTofu):
    pass


class WithoutSu(ci.WithScript, test_gitlab_more.WithoutSu):
    pass
