"""The Python programs of docs/clients/services.md, under APScheduler and pytest. `system` installs
those, and runs this."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from support import CLIENT, TIMEOUT, Daemon, eventually, examples, program

import distrilock

ONCE, LEADER, FIXTURE = examples("docs/clients/services.md")

#: Makes the scheduler say when a job has returned.
LOGGING = "import logging, sys; logging.basicConfig(level=logging.INFO, stream=sys.stdout)\n"


class SchedulersTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.server = f"unix:{self.folder}/socket"
        self.variables = {**os.environ, "PYTHONPATH": str(CLIENT), "PYTHONDONTWRITEBYTECODE": "1"}

    def start_daemon(self):
        daemon = Daemon("--tcp", self.server)
        self.addCleanup(daemon.stop)
        return daemon

    def start(self, name, code):
        """Starts a host. Returns its process, and what reads all that it has printed."""
        log = self.folder / name
        variables = {**self.variables, "DISTRILOCK_SERVER": self.server}
        with log.open("w") as output:
            process = subprocess.Popen([sys.executable, "-uc", code], env=variables, stdout=output, stderr=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process, log.read_text

    def test_of_two_hosts_one_runs_the_daily_job(self):
        """Its trigger fires each second here. Midnight may pass meanwhile."""
        self.start_daemon()
        code = ONCE.replace("hour=3", 'second="*"')
        logs = [self.start(name, LOGGING + code)[1] for name in "ab"]
        eventually("both have fired twice", lambda: all(log().count("executed successfully") > 1 for log in logs))
        reports = [line for log in logs for line in log().splitlines() if line.startswith("report for 2")]
        self.assertTrue(reports)
        self.assertEqual(len(reports), len(set(reports)))

    def test_one_host_leads_at_a_time(self):
        """The second waits until the first is killed, and leads again at a new daemon."""
        daemon = self.start_daemon()
        first, first_log = self.start("a", LEADER)
        eventually("the first polls", lambda: "polling" in first_log())
        _, log = self.start("b", LEADER)
        with distrilock.Client(self.server) as client:
            eventually("the second waits", lambda: client.peek("scheduler").get("waiters"))
        self.assertEqual(log(), "")
        first.kill()
        eventually("the second polls", lambda: "polling" in log())
        daemon.process.terminate()
        daemon.process.wait(TIMEOUT)
        self.start_daemon()
        eventually("it polls again", lambda: "polling" in log().partition("waiting for the lock")[2])

    def test_the_fixture_starts_a_daemon(self):
        """pytest passes the page's test."""
        (self.folder / "test_page.py").write_text(FIXTURE)
        variables = {**self.variables, "PATH": f"{Path(program('distrilockd')).parent}:{os.environ['PATH']}"}
        command = [sys.executable, "-m", "pytest", "-W", "error", f"--basetemp={self.folder}/tests"]
        ended = subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, check=False)
        self.assertEqual((ended.returncode, "1 passed" in ended.stdout), (0, True), ended.stdout)


if __name__ == "__main__":
    unittest.main()
