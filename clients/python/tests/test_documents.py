"""What the documents say, and what other files of the project say about the client."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import unittest

from support import CLIENT, TIMEOUT, PROJECT, Daemon, examples

import distrilock
from distrilock._keywords import options_of


class DocumentsTest(unittest.TestCase):
    def test_the_program_stops_when_its_lock_is_lost(self) -> None:
        """The example that ends a program with its child processes does so, also where the program
        leads a session, as under systemd."""
        example = next(each for each in examples("docs/clients/python.md") if "killpg" in each)
        program = example.replace('["sleep", "0.1"]', '["sh", "-c", "echo begun; sleep 60 & wait"]')
        self.assertNotEqual(program, example)
        for leads in False, True:
            daemon = Daemon()
            environment = {**os.environ, "PYTHONPATH": str(CLIENT), "DISTRILOCK_SERVER": daemon.server}
            command = [sys.executable, "-c", program]
            with subprocess.Popen(
                command, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=leads
            ) as running:
                assert running.stdout
                self.assertEqual(running.stdout.readline(), "begun\n")
                daemon.stop()
                # The output ends when nobody is left who could write to it.
                self.assertIn("are lost", running.communicate(timeout=TIMEOUT)[0])
                self.assertEqual(running.returncode, -signal.SIGKILL)

    def test_every_argument_and_error_is_documented(self) -> None:
        """The manual names each error and each argument of lock() and Client()."""
        manual = "".join((PROJECT / "docs/clients" / page).read_text() for page in ("python.md", "libraries.md"))
        arguments = options_of(distrilock.Client.__init__, distrilock.Client.lock)
        self.assertGreater(len(arguments), 15)
        for name in arguments:
            self.assertRegex(manual, rf"`{name}[`=]|, {name}=\w+`", name)

    def test_the_version_is_that_of_the_project(self) -> None:
        """The package has the version in Cargo.toml, in both of its places."""
        version = re.search(r'^version = "(.+)"$', (PROJECT / "Cargo.toml").read_text(), re.MULTILINE)
        assert version
        self.assertEqual(distrilock.__version__, version[1])
        self.assertIn(f'\nversion = "{version[1]}"\n', (CLIENT / "pyproject.toml").read_text())


if __name__ == "__main__":
    unittest.main()
