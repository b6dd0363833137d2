"""The recipe for GitHub Actions, in the real act."""

import shutil
import unittest

import ci
import real_runners


@unittest.skipUnless(shutil.which("act"), "act is not installed")
class Deployment(ci.Cancelling):
    runner = real_runners.Act
    heading = "GitHub Actions"


class InsideAScript(ci.InsideAScript, Deployment):
    pass
