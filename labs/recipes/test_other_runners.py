"""The line for other CI systems, with imitations of three."""

import ci
import runners


class Other(ci.Cancelling):
    heading = "Other CI systems"
    lock = "test-rig"
    program = "test.sh"


class Azure(Other):
    runner = runners.Azure


class Buildkite(ci.InsideAScript, Other):
    runner = runners.Buildkite


class Woodpecker(ci.InsideAScript, Other):
    runner = runners.Woodpecker


# It has no runner, so unittest must not find it.
del Other
