"""The blocking client against the real daemon."""

from __future__ import annotations

import gc
import os
import signal
import subprocess
import sys
import tempfile
import threading
import unittest
import warnings
from contextlib import ExitStack, suppress
from typing import List
from unittest import mock

from support import CLIENT, TIMEOUT, Daemon, eventually

import distrilock
from distrilock import Client, Wanted
from distrilock import _idle
from distrilock._timing import clock


class ClientTest(unittest.TestCase):
    daemon: Daemon
    server: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        cls.server = cls.daemon.server

    @classmethod
    def tearDownClass(cls) -> None:
        cls.daemon.stop()

    def is_free(self, name: str) -> bool:
        with Client(self.server) as client:
            return not client.peek(name)["locked"]

    def test_a_lock_excludes_others(self) -> None:
        """While one holds a lock, another one is refused, or waits in vain. The errors name the
        server and the holder."""
        with distrilock.lock("a", server=self.server, name="backup@db1") as held:
            held.check()
            self.assertTrue(10 < held.valid_for <= 20)
            with self.assertRaises(distrilock.BusyError) as busy:
                distrilock.lock("a", wait=0, server=self.server)
            self.assertIn("backup@db1", str(busy.exception))
            self.assertIn(self.server, str(busy.exception))
            with self.assertRaises(TimeoutError) as late:
                distrilock.lock("a", wait=0.05, server=self.server)
            self.assertIsInstance(late.exception, distrilock.BusyError)
            # On a busy machine, the client may notice the timeout before the daemon answers.
            self.assertRegex(str(late.exception), r"\(timeout\); waited 0.05 s for a$|a was not granted within 0.05 s")
        self.assertTrue(self.is_free("a"))
        eventually("its connection is closed", lambda: held._client.ended)

    def test_a_wait_ends_with_the_release(self) -> None:
        """One waits without limit, and is granted the lock when the other one leaves its block by
        an exception."""
        got: List[str] = []

        def wait() -> None:
            with distrilock.lock("waited", server=self.server) as held:
                got.extend(held.names)

        waiter = threading.Thread(target=wait)
        with self.assertRaises(KeyError), distrilock.lock("waited", server=self.server), Client(self.server) as watch:
            waiter.start()
            eventually("it waits", lambda: watch.peek("waited")["waiters"] == 1)
            self.assertEqual(got, [])
            raise KeyError
        waiter.join(TIMEOUT)
        self.assertEqual(got, ["waited"])

    def test_threads_exclude_each_other(self) -> None:
        """Threads of one program count up, each with a lock of its own connection: no count is
        missed."""
        counter = [0]

        def count() -> None:
            for _ in range(20):
                with distrilock.lock("counter", server=self.server):
                    seen = counter[0]
                    threading.Event().wait(0.0001)
                    counter[0] = seen + 1

        threads = [threading.Thread(target=count) for _ in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(TIMEOUT)
        self.assertEqual(counter, [120])

    def test_what_a_grant_contains(self) -> None:
        """Fences increase, slots are counted, shared locks are shared, and several names are
        acquired together."""
        with Client(self.server) as client, Client(self.server) as other:
            with client.lock("ledger", fence=True) as held:
                first = held.fence
            with client.lock("ledger", fence=True) as held:
                self.assertGreater(held.fence or 0, first or 0)
            with client.lock("gpu", slots=4, take=2) as two, other.lock("gpu", slots=4) as one:
                self.assertEqual((two.slots, one.slot), ((0, 1), 2))
                with self.assertRaises(distrilock.MismatchError):
                    Client(self.server).lock("gpu", slots=3)
            with client.lock("config", shared=True), other.lock("config", shared=True):
                self.assertEqual(len(client.peek("config")["holders"]), 2)
            with client.lock("x", Wanted("y", slots=2)) as both:
                self.assertEqual([lock.slots for lock in both.locks], [(), (0,)])
                self.assertEqual([each["lock"] for each in other.ls()], ["x", "y"])
                with self.assertRaises(distrilock.BusyError) as busy:
                    other.lock("w", "x", wait=False)
                self.assertEqual(busy.exception.lock, "x")
                self.assertFalse(other.peek("w")["locked"])

    def test_one_client_holds_a_lock_once(self) -> None:
        """A client that holds a lock is told so when it asks again, instead of waiting for
        itself."""
        with Client(self.server) as client, client.lock("once"):
            with self.assertRaises(distrilock.AlreadyHeldError) as error:
                client.lock("once")
            self.assertEqual(error.exception.lock, "once")

    def test_a_deadlock_is_refused(self) -> None:
        """Two clients wait for each other: one of them is refused."""
        with Client(self.server) as one, Client(self.server) as other:
            with one.lock("left"), other.lock("right"):
                waiter = threading.Thread(target=lambda: one.lock("right", wait=TIMEOUT).release())
                waiter.start()
                eventually("one waits", lambda: other.peek("right")["waiters"] == 1)
                with self.assertRaises(distrilock.DeadlockError):
                    other.lock("left")
            waiter.join(TIMEOUT)

    def test_stamps_outlive_their_lock(self) -> None:
        """A stamp outlives the lock, and has the age that it was given."""
        with distrilock.lock("daily", server=self.server) as held:
            self.assertIsNone(held.stamp())
            self.assertEqual(held.stamp(60), 60)
        with distrilock.lock("daily", server=self.server) as held:
            self.assertTrue(60 <= (held.stamp() or 0) < 60 + TIMEOUT)

    def test_records_show_how_a_run_goes(self) -> None:
        """Others see how a run goes: that it has begun, and how it ended. The next run finds the
        stamp."""
        with Client(self.server) as client, client.lock("job") as held:
            held.record(period=3600)
            (job,) = client.ls(runs=True)
            self.assertNotIn("status", job["attempt"])
            held.record(3, age=12, period=3600)
            (job,) = client.ls(runs=True)
            self.assertEqual((job["attempt"]["status"], job["attempt"]["took_ms"]), (3, 12000))
            self.assertEqual(job["run"]["period_ms"], 3_600_000)
            self.assertTrue(12 <= (held.stamp() or 0) < 12 + TIMEOUT)

    def test_a_lock_file_is_deleted(self) -> None:
        """Somebody deletes the lock file by hand. verify() finds that, on_lost is called once, and
        the block's end raises it."""
        reported: List[distrilock.LostError] = []
        with self.assertRaises(distrilock.LostError) as lost:
            with distrilock.lock("deleted", server=self.server, on_lost=reported.append) as held:
                held.verify()
                (self.daemon.directory / "deleted.lck").unlink()
                with self.assertRaises(distrilock.LostError):
                    held.verify()
                with self.assertRaises(distrilock.LostError):
                    held.check()
                self.assertIsNotNone(held.wait_lost())
                eventually("on_lost is called", lambda: reported)
        self.assertEqual(lost.exception.lock, "deleted")
        self.assertEqual(len(reported), 1)

    def test_the_daemon_dies(self) -> None:
        """The daemon is killed: what is held is lost, what waits fails, and a new lock finds no
        server."""
        daemon = Daemon()
        client, other = Client(daemon.server), Client(daemon.server)
        held = client.lock("a")
        failed: List[BaseException] = []

        def wait() -> None:
            try:
                other.lock("a")
            except ConnectionError as error:
                failed.append(error)

        waiter = threading.Thread(target=wait)
        waiter.start()
        eventually("it waits", lambda: client.peek("a")["waiters"] == 1)
        daemon.stop()
        self.assertIsNotNone(held.wait_lost(TIMEOUT))
        waiter.join(TIMEOUT)
        self.assertIsInstance(failed[0], distrilock.DisconnectedError)
        with self.assertRaises(distrilock.LostError):
            held.release()
        held.release()
        with self.assertRaises(distrilock.ConnectError) as error:
            distrilock.lock("a", server=daemon.server)
        self.assertIn("systemctl start distrilock.socket", str(error.exception))

    def test_an_administrator_takes_the_lock_away(self) -> None:
        """The holder is told at once. If it releases the lock in time, all is well; if not, it is
        told that it has lost it."""
        with tempfile.TemporaryDirectory() as folder:
            daemon = Daemon("--tcp", f"unix:{folder}/socket")
            self.addCleanup(daemon.stop)
            with Client(f"unix:{folder}/socket") as administrator:
                for after_ms, in_time in ((60_000, True), (10, False)):
                    reported: List[distrilock.LostError] = []
                    held = distrilock.lock("a", server=daemon.server, on_lost=reported.append)
                    administrator._ask("kick", lock="a", reason="maintenance", after_ms=after_ms).result()
                    eventually("on_lost is called", lambda: reported)
                    self.assertIsInstance(reported[0], distrilock.RevokedError)
                    # The daemon counts from when it was asked.
                    self.assertLessEqual(reported[0].time_left, after_ms / 1000)
                    self.assertGreater(reported[0].time_left, after_ms / 1000 - 10)
                    self.assertRaises(distrilock.RevokedError, held.check)
                    if in_time:
                        held.release()
                    else:
                        eventually("the session ends", lambda: held._client.ended)
                        self.assertRaises(distrilock.RevokedError, held.release)
                    self.assertFalse(administrator.peek("a")["locked"])

    def test_errors_keep_nothing_open(self) -> None:
        """A program keeps the errors that it gets, and with them their frames: neither a descriptor
        nor a thread stays."""
        with distrilock.lock("kept", server=self.server):
            _idle.close_all(TIMEOUT)
            threads, files = threading.active_count(), len(os.listdir("/dev/fd"))
            errors: List[BaseException] = []
            for wait in (0, 0.01, None):
                for server in (self.server, "unix:/nonexistent/socket"):
                    try:
                        distrilock.lock("kept", wait=wait, server=server)
                    except distrilock.DistrilockError as error:
                        errors.append(error)
            self.assertEqual(len(errors), 6)
            eventually("the threads end", lambda: threading.active_count() <= threads)
            eventually("the descriptors are closed", lambda: len(os.listdir("/dev/fd")) <= files)

    def test_a_lock_that_nobody_keeps(self) -> None:
        """The result of lock() is not kept: the lock is released, with a warning, since the program
        does not mean that."""
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            distrilock.lock("dropped", server=self.server)
        self.assertEqual([warning.category for warning in caught], [RuntimeWarning])
        eventually("it is free", lambda: self.is_free("dropped"))

    def test_a_lock_that_nobody_keeps_any_more(self) -> None:
        """A function has entered a lock by hand, or has caught an error, and returns: its lock is
        released without a garbage collection, and with the warning."""

        def by_hand() -> None:
            held = distrilock.lock("dropped", server=self.server)
            held.__enter__()

        def in_a_stack() -> None:
            ExitStack().enter_context(distrilock.lock("dropped", server=self.server))

        def after_an_error() -> None:
            held = distrilock.lock("dropped", server=self.server)
            with suppress(distrilock.BusyError):
                distrilock.lock(*held.names, server=self.server, wait=0)

        gc.disable()
        self.addCleanup(gc.enable)
        for drop in by_hand, in_a_stack, after_an_error:
            with self.subTest(drop.__name__), warnings.catch_warnings(record=True) as caught:
                warnings.simplefilter("always", RuntimeWarning)
                drop()
                self.assertEqual([warning.category for warning in caught], [RuntimeWarning])
                eventually("it is free", lambda: self.is_free("dropped"))

    def test_the_program_ends(self) -> None:
        """A program that holds a lock ends, in one way or another: the lock is free, and nothing
        else is said."""
        lock = f"held = distrilock.lock('ended', server='{self.server}', wait=30)"
        begin = f"import distrilock, os, sys; {lock}; print(held.slot)"
        for end, status in (("", 0), ("sys.exit(3)", 3), ("os._exit(4)", 4), ("1 / 0", 1), ("os.abort()", -6)):
            command = [sys.executable, "-W", "error", "-c", f"{begin}\nsys.stdout.flush()\n{end}"]
            environment = {**os.environ, "PYTHONPATH": str(CLIENT)}
            ended = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=TIMEOUT)
            self.assertEqual((ended.returncode, ended.stdout), (status, "None\n"), ended.stderr)
            self.assertEqual(ended.stderr != "", status == 1, ended.stderr)

    def test_the_program_leaves_a_fork(self) -> None:
        """A program that holds a lock forks and ends. The lock is free, although the child, which
        never looks at it, lives on."""
        lock = f"held = distrilock.lock('forked', server='{self.server}')"
        program = f"import distrilock, os, time; {lock}; print(os.fork() or time.sleep(60), flush=True); os._exit(0)"
        environment = {**os.environ, "PYTHONPATH": str(CLIENT)}
        # Newer versions of Python warn of every fork with threads.
        with subprocess.Popen(
            [sys.executable, "-W", "ignore", "-c", program], stdout=subprocess.PIPE, env=environment
        ) as parent:
            assert parent.stdout
            child = int(parent.stdout.readline())
            try:
                eventually("the lock is free", lambda: self.is_free("forked"))
                os.kill(child, 0)
            finally:
                os.kill(child, signal.SIGKILL)

    def test_the_thread_is_late(self) -> None:
        """The deadline passes, and the thread that drives the connection has not run: check() knows
        all the same, and what was lost once stays lost."""
        reported: List[distrilock.LostError] = []
        with Client(self.server) as client:
            held = client.lock("late", on_lost=reported.append)
            held.check()
            with mock.patch("distrilock._base.clock", return_value=clock() + 21):
                self.assertRaises(distrilock.LostError, held.check)
            client.ping()
            self.assertRaises(distrilock.LostError, held.check)
            eventually("on_lost is called", lambda: reported)
            self.assertRaises(distrilock.LostError, held.release)
            eventually("it is released", lambda: self.is_free("late"))

    def test_there_are_no_more_threads(self) -> None:
        """No thread can be started when a lock is lost: on_lost is called all the same, and may
        release the lock. A lock whose loss nobody could report is not acquired."""
        reported: List[distrilock.LostError] = []

        def stop(lost: distrilock.LostError) -> None:
            self.assertRaises(distrilock.LostError, held.release)
            reported.append(lost)

        with Client(self.server) as client:
            held = client.lock("crowded", on_lost=stop)
            with mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread")):
                self.assertRaises(RuntimeError, client.lock, "silent", on_lost=stop)
                (self.daemon.directory / "crowded.lck").unlink()
                self.assertRaises(distrilock.LostError, held.verify)
                eventually("on_lost is called", lambda: reported)
            eventually("it is free", lambda: self.is_free("silent"))

    def test_a_list_in_several_parts_is_whole(self) -> None:
        """A list that comes in several parts is whole."""
        with Client(self.server) as client, Client(self.server) as other:
            held = [client.lock(*(f"many-{part:02}-{each:02}" for each in range(60))) for part in range(8)]
            names = [each["lock"] for each in other.ls() if each["lock"].startswith("many-")]
            self.assertEqual((len(names), names), (480, sorted(names)))
            for each in held:
                each.release()

    def test_what_is_wrong_with_the_arguments(self) -> None:
        """Mistakes are found before anything is sent, and are errors of the kind that Python
        programs expect."""
        with Client(self.server) as client:
            for wrong in ("", "a/b", "x" * 252, "\N{SNOWMAN}"):
                self.assertRaises(distrilock.BadNameError, client.lock, wrong)
            for wait in (-1, float("nan")):
                self.assertRaises(ValueError, client.lock, "a", wait=wait)
            with self.assertRaisesRegex(TypeError, "a number of seconds, as in wait=300"):
                client.lock("a", wait="5 min")  # type: ignore[arg-type]
            self.assertRaises(ValueError, client.lock)
            self.assertRaises(ValueError, client.lock, "a", "a")
        self.assertRaises(distrilock.DisconnectedError, client.lock, "a")


if __name__ == "__main__":
    unittest.main()
