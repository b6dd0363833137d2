"""Each Python example of the manual and the READMEs runs as it is printed: alone, and beside a
competitor that holds its lock."""

from __future__ import annotations

import os
import select
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import ExitStack, contextmanager
from typing import Iterator, NamedTuple, Optional, Union
from unittest import mock

from support import CLIENT, TIMEOUT, Daemon, eventually, examples
from support import program as path_of

import distrilock
from distrilock import Change, Pool, filelock

PAGES = "README.md", "clients/python/README.md", "docs/clients/python.md", "docs/operating/install.md"
PROGRAMS = {program for page in PAGES for program in examples(page)}
INDEX = filelock.name_of_path("/tmp/index.lock")


class Case(NamedTuple):
    #: Words that only this example has.
    words: str
    #: What the competitor holds.
    lock: Union[str, Pool]
    #: A pattern for what the example prints when it gets its lock.
    output: str
    #: What it prints beside the competitor, if it does not wait.
    without_waiting: Optional[str] = None


CASES = [
    Case("print(held)", "report", "report: held>$"),
    Case("writing page", "report", "page 9$"),
    Case("working on part", "nightly", "part 9$"),
    Case("killpg", "nightly", "^$"),
    Case("deploying", "deploy", "deploying to web2$"),
    Case("customers", "customers", "'customers', 'orders'"),
    Case("customers", "orders", "'customers', 'orders'"),
    Case("watch()", "nightly", r"^\[\] free", without_waiting=r"^\['nightly'\] free"),
    Case("backup for", "nightly", r"^backup for \d{4}-\d\d-\d\d$"),
    Case("migrating", "migrate", "^migrating\nserving$"),
    Case("for tenant", "report-acme", r"^report for acme \S+\nreport for globex \S+$"),
    Case("Pool", "deploy.web", "^testing on /dev/ttyUSB0\nfrozen: ", without_waiting="\nfrozen: "),
    Case("Pool", Pool("rig"), "^testing on /dev/ttyUSB0\nfrozen: "),
    Case("asyncio", "nightly", "^$"),
    Case("asyncio", "orders", "^$"),
    Case("FileLock", INDEX, "^the index is ours$"),
]


def example(words: str) -> str:
    (program,) = (each for each in PROGRAMS if words in each)
    return program


@contextmanager
def new_competitor() -> Iterator[distrilock.Client]:
    """A client of a new daemon. It uses the Unix socket, whose clients may change the settings."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        server = f"unix:{folder}/socket"
        stack.callback(Daemon("--tcp", server).stop)
        yield stack.enter_context(distrilock.Client(server, name="competitor"))


class ExamplesTest(unittest.TestCase):
    def start(self, program: str, competitor: distrilock.Client) -> subprocess.Popen[str]:
        environment = {**os.environ, "PYTHONPATH": str(CLIENT), "DISTRILOCK_SERVER": competitor.server}
        command = [sys.executable, "-u", "-W", "error", "-c", program]
        running = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.addCleanup(running.wait)
        self.addCleanup(running.kill)
        return running

    def prints(self, running: subprocess.Popen[str], pattern: str) -> None:
        output, errors = running.communicate(timeout=TIMEOUT)
        self.assertEqual((running.returncode, errors), (0, ""))
        self.assertRegex(output, pattern)

    def waits(self, running: subprocess.Popen[str], competitor: distrilock.Client, name: str) -> None:
        eventually("the example waits", lambda: competitor.peek(name).get("waiters") or running.poll() is not None)
        if running.poll() is not None:
            self.fail(f"it has not waited: {running.communicate()}")
        assert running.stdout
        self.assertFalse(select.select([running.stdout], [], [], 0)[0], "it works without the lock")

    def test_every_example_has_a_case(self) -> None:
        """A new example needs a row in CASES."""
        self.assertEqual({example(case.words) for case in CASES}, PROGRAMS)

    def test_each_example_works_with_a_new_daemon(self) -> None:
        """Each example works with a daemon that nobody has used."""
        for words, output in {case.words: case.output for case in CASES}.items():
            with self.subTest(words), new_competitor() as competitor:
                self.prints(self.start(example(words), competitor), output)

    def test_beside_a_holder(self) -> None:
        """Each example waits and then works, or ends without an error."""
        for case in CASES:
            with self.subTest(case), new_competitor() as competitor:
                competitor.configure(Change.members("rig", {"rig1": {"board": "rpi4"}}))
                with competitor.lock(case.lock) as held:
                    if case.words == "watch()":
                        self.wait_until_watched(competitor)
                    running = self.start(example(case.words), competitor)
                    if case.without_waiting:
                        self.prints(running, case.without_waiting)
                        continue
                    self.waits(running, competitor, held.names[0])
                self.prints(running, case.output)

    def wait_until_watched(self, competitor: distrilock.Client) -> None:
        """A watch leaves out a lock until it has lasted a second."""
        with competitor.watch() as watch:
            eventually("a watch shows the lock", lambda: (changes := watch.next(TIMEOUT)) and changes.locks)

    def test_work_that_is_done_is_not_repeated(self) -> None:
        """A second host runs the daily job and the migration. It is about noon in their time zone."""
        at_noon = mock.patch.dict(os.environ, TZ=f"NOON{time.gmtime().tm_hour - 12}")
        with new_competitor() as competitor, at_noon:
            for words, first, second in ("backup for", "^backup", "^$"), ("migrating", "^migrating", "^serving$"):
                self.prints(self.start(example(words), competitor), first)
                self.prints(self.start(example(words), competitor), second)

    def test_the_newest_deployment_wins(self) -> None:
        """Two copies of the example wait for the lock, and only the second deploys."""
        with new_competitor() as competitor:
            with competitor.lock("deploy"):
                older = self.start(example("deploying"), competitor)
                self.waits(older, competitor, "deploy")
                newer = self.start(example("deploying"), competitor)
                self.prints(older, "^not begun: .*$")
            self.prints(newer, "deploying to web2$")

    def test_the_first_examples_stop_at_a_kick(self) -> None:
        """Each is kicked during its first step, which lasts until the loss, and takes no second."""
        slow_steps = (
            "import builtins, time\n"
            "def print(*words):\n"
            "    builtins.print(*words)\n"
            "    while not held.lost: time.sleep(0.01)\n"
        )
        for page, lock in (PAGES[0], "report"), (PAGES[1], "nightly"), (PAGES[2], "nightly"):
            with self.subTest(page), new_competitor() as competitor:
                running = self.start(slow_steps + examples(page)[0], competitor)
                assert running.stdout
                self.assertRegex(running.stdout.readline(), " 0$")
                kick = [path_of("distrilock"), "--server", competitor.server, "kick", lock, "--reason", "maintenance"]
                subprocess.run(kick, check=True, capture_output=True)
                self.assertEqual((running.wait(TIMEOUT), running.stdout.read()), (1, ""))
                self.assertRegex(running.communicate()[1], "RevokedError.*maintenance")

    def test_time_limits_run_out(self) -> None:
        """The competitor never releases. The limits are shortened, so that this takes no minute."""
        with new_competitor() as competitor, competitor.lock("report", INDEX):
            program = example("FileLock").replace("timeout=10", "timeout=0.1")
            self.prints(self.start(program, competitor), "^somebody else is at it$")
            program = example("writing page").replace("wait=60", "wait=0.1")
            catching = f"try: exec({program!r})\nexcept TimeoutError: print('too late')"
            self.prints(self.start(catching, competitor), "^too late$")


if __name__ == "__main__":
    unittest.main()
