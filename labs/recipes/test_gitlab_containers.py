"""The recipe for GitLab CI, with the executors that run a job in a container."""

import ci
import runners


class Docker(ci.Cancelling):
    runner = runners.GitLabDocker
    heading = "GitLab CI"


class Kubernetes(ci.InsideAScript, ci.Cancelling):
    runner = runners.GitLabKubernetes
    heading = "GitLab CI"
