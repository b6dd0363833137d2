"""Jobs with the real daemon: sequence numbers, the roles of names, and an enclosing run."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Dict, List

from support import CLIENT, TIMEOUT, Daemon, eventually, program

import distrilock
from distrilock import BadNameError, BusyError, Client, ReplacedError, Wanted, aio


class JobsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)
        daemon = Daemon()
        self.addCleanup(daemon.stop)
        self.server, self.other = daemon.server, Client(daemon.server)
        self.addCleanup(self.other.close)
        self.lock = partial(distrilock.lock, server=daemon.server)

    def waited_for(self, name: str) -> None:
        eventually(f"somebody waits for {name}", lambda: self.other.peek(name)["waiters"])

    def test_sequence_numbers_hold_in_the_queue(self) -> None:
        """Tasks queue for a name. The one with a lower number than an earlier grant does not run."""

        async def deploy(sequence: int) -> object:
            try:
                async with aio.lock("site", sequence=sequence, server=self.server):
                    return sequence
            except ReplacedError:
                return "replaced"

        async def main() -> List[object]:
            return await asyncio.gather(*map(deploy, (0, 5, 3, 7, 7)))

        self.assertEqual(asyncio.run(main()), [0, 5, "replaced", 7, 7])

    def test_an_outdated_try_is_not_just_busy(self) -> None:
        """Another thread waits for the name, which would answer a try without a number."""
        with self.other.lock("site", sequence=5):
            waiter = self.threads.submit(self.lock, "site")
            self.waited_for("site")
            self.assertRaises(ReplacedError, self.lock, "site", wait=0, sequence=4)
            self.assertRaises(BusyError, self.lock, "site", wait=0, sequence=5)
        waiter.result(TIMEOUT).release()

    def test_a_job_waits_for_its_resource_but_not_for_its_name(self) -> None:
        """The second call is busy while the first one waits. The resource gets no stamp."""
        job = partial(self.lock, "nightly", "tape", no_wait=["nightly"], resources="tape")
        with self.other.lock("tape"):
            first = self.threads.submit(job)
            self.waited_for("tape")
            self.assertRaises(BusyError, self.threads.submit(job).result, TIMEOUT)
        with first.result(TIMEOUT) as held:
            held.stamp(0)
        for name, is_stamped in ("nightly", True), ("tape", False):
            with self.other.lock(name) as held:
                self.assertEqual(held.stamp() is not None, is_stamped, name)

    def test_a_resource_has_no_number_and_replaces_nobody(self) -> None:
        """Two branches use one pool of slots."""
        deploy = partial(self.lock, resources=["pool"], replace="all")
        with deploy("main", Wanted("pool", slots=2), sequence=9) as main:
            deploy("topic", Wanted("pool", slots=2), sequence=1).release()
            main.verify()

    def test_a_cycle_through_the_run_is_reported(self) -> None:
        """Another job waits for the run's lock. The program may still share that lock, but must not
        wait for the other job's."""
        code = "import distrilock; print(flush=True); input(); distrilock.lock('a', shared=True).release()\n"
        command = [program("distrilock"), "run", "-q", "-s", "a", "--", sys.executable, "-c"]
        environment = {**os.environ, "PYTHONPATH": str(CLIENT), "DISTRILOCK_SERVER": self.server}
        pipes: Dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self.other.lock("c"):
            run = subprocess.Popen([*command, code + "distrilock.lock('b', 'c')"], env=environment, text=True, **pipes)
            self.addCleanup(run.kill)
            assert run.stdout
            run.stdout.readline()
            waiter = self.threads.submit(self.other.lock, "a")
            self.waited_for("a")
            self.assertIn("DeadlockError", run.communicate("\n", TIMEOUT)[1])
            waiter.result(TIMEOUT).release()

    def test_wrong_arguments_are_refused_by_name(self) -> None:
        """Each is refused with its name."""
        wrong: Dict[str, List[Any]] = {
            "sequence": [-1, 2**53, True, "7", 1.5],
            "resources": [["c"], ["a", "b"], "ab"],
            "no_wait": [["c"], ["a", "b"]],
        }
        for argument, values in wrong.items():
            for value in values:
                with self.subTest(value), self.assertRaisesRegex((TypeError, ValueError), f"^{argument}="):
                    self.other.lock("a", "b", **{argument: value})
        for text in "", "a\ud800", b"a":
            self.assertRaises(BadNameError, distrilock.name_of_text, text)


if __name__ == "__main__":
    unittest.main()
