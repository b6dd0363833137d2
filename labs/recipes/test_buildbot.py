"""The recipe for Buildbot, in the real Buildbot."""

import ci
import real_runners


def setUpModule() -> None:
    real_runners.Master.start()


class Rig(ci.Cancelling):
    runner = real_runners.Buildbot
    heading = "Buildbot"
    lock = "test-rig"
    program = "test.sh"


class WithTerminalInsideAScript(ci.InsideAScript, Rig):
    runner = real_runners.BuildbotWithTerminal
