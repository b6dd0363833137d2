"""FileLock, and side by side with that of the package filelock, if it is installed. $WITH_FILELOCK
makes sure that it is."""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from typing import Any, List
from unittest import mock

from support import TIMEOUT, Daemon, eventually, program

import distrilock.filelock

try:
    import filelock
except ImportError:
    if "WITH_FILELOCK" in os.environ:
        raise
    filelock = None  # type: ignore[assignment]


def try_in_child(lock: Any, result: Any) -> None:
    """Tries a lock that the parent made, and whether it holds it."""
    was_locked = lock.is_locked
    try:
        type(lock)(lock.lock_file).acquire(blocking=False)
        result.put((was_locked, "acquired"))
    except TimeoutError:
        result.put((was_locked, "busy"))


class Behaviour:
    """What programs that use filelock rely on."""

    module: Any

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)  # type: ignore[attr-defined]
        self.path = str(Path(folder.name).resolve() / "a_b c.lock")

    def lock(self, *arguments: Any, **options: Any) -> Any:
        return self.module.FileLock(self.path, *arguments, **options)

    def test_it_is_reentrant(self: Any) -> None:
        """One instance is acquired several times, and free after as many releases, or a forced
        one."""
        lock = self.lock()
        self.assertEqual((lock.is_locked, lock.lock_counter, str(lock.lock_file)), (False, 0, self.path))
        with lock as entered:
            self.assertIs(entered, lock)
            with lock.acquire() as acquired:
                self.assertIs(acquired, lock)
                self.assertEqual((lock.is_locked, lock.lock_counter), (True, 2))
            self.assertEqual((lock.is_locked, lock.lock_counter), (True, 1))
        self.assertEqual((lock.is_locked, lock.lock_counter), (False, 0))
        lock.acquire()
        lock.acquire()
        lock.release(force=True)
        self.assertFalse(lock.is_locked)
        lock.release()
        with self.lock(timeout=0):
            pass

    def test_instances_exclude_each_other(self: Any) -> None:
        """Another instance gets a Timeout, whichever way it says that it does not wait for long."""
        with self.lock():
            for arguments, params in (
                ({"timeout": 0.05}, {}),
                ({}, {"timeout": 0}),
                ({"timeout": 100}, {"timeout": 0.05}),
                ({}, {"blocking": False}),
            ):
                other = self.lock(**arguments)
                with self.assertRaises(self.module.Timeout) as late:
                    other.acquire(**params)
                self.assertIsInstance(late.exception, TimeoutError)
                self.assertEqual(late.exception.lock_file, self.path)
                self.assertEqual(str(late.exception), f"The file lock '{self.path}' could not be acquired.")
                self.assertFalse(other.is_locked)

    def test_the_timeout_can_be_changed(self: Any) -> None:
        """The timeout is an attribute."""
        lock = self.lock(7)
        self.assertEqual(lock.timeout, 7)
        lock.timeout = 0
        with self.lock(), self.assertRaises(self.module.Timeout):
            lock.acquire()

    def test_each_thread_holds_an_instance_for_itself(self: Any) -> None:
        """By default, each thread holds an instance for itself, so a second one is refused; without
        that, they share it."""
        for thread_local, expected in ((True, "busy"), (False, 2)):
            lock, seen = self.lock(thread_local=thread_local), []  # type: ignore[var-annotated]

            def acquire(lock: Any = lock, seen: List[Any] = seen) -> None:
                try:
                    with lock.acquire(timeout=0):
                        seen.append(lock.lock_counter)
                except self.module.Timeout:
                    seen.append("busy")

            with lock:
                thread = threading.Thread(target=acquire)
                thread.start()
                thread.join()
            self.assertEqual(seen, [expected])
            self.assertEqual(lock.is_thread_local(), thread_local)

    def test_a_fork_does_not_hold_its_parents_lock(self: Any) -> None:
        """A child process does not hold what its parent holds, and takes nothing away from it."""
        context = multiprocessing.get_context("fork")
        result = context.Queue()
        with self.lock() as lock:
            child = context.Process(target=try_in_child, args=(lock, result))
            child.start()
            child.join()
            self.assertEqual(result.get()[1], "busy")
            with self.assertRaises(self.module.Timeout):
                self.lock(timeout=0).acquire()

    def test_wrong_arguments_are_refused_at_once(self: Any) -> None:
        """They are refused when the lock is made, not when it is acquired."""
        for wrong, kind in (
            ({"timeuot": 5}, TypeError),
            ({"poll_interval": -1}, ValueError),
            ({"poll_interval": "5"}, TypeError),
            ({"lifetime": -1}, ValueError),
            ({"mode": 0o444, "on_acquired": print}, ValueError),
            ({"context_error_policy": "both"}, ValueError),
            ({"close_error_policy": "no"}, ValueError),
        ):
            self.assertRaises(kind, self.lock, **wrong)

    def test_a_path_has_one_singleton(self: Any) -> None:
        """There is one for a path. It is refused to callers that ask for it with other arguments,
        which would have no effect."""
        lock = self.lock(2, is_singleton=True)
        self.assertIs(self.lock(timeout=2, is_singleton=True), lock)
        with self.assertRaises(ValueError) as error:
            self.lock(timeout=30, is_singleton=True)
        self.assertIn("timeout (existing lock has 2", str(error.exception))
        self.assertRaises(ValueError, self.lock, is_singleton=True)
        self.assertIsNot(self.lock(), lock)

    def test_a_lifetime_does_not_end_a_lock(self: Any) -> None:
        """A lock does not end while its holder works, and the program is told so."""
        with self.assertWarnsRegex(UserWarning, "lifetime is ignored for") as warned:
            lock = self.lock(lifetime=60)
        self.assertEqual((warned.filename, lock.lifetime), (__file__, None))

    def test_on_acquired_runs_once_for_each_grant(self: Any) -> None:
        """The program writes into the file who holds the lock, once for each time that it gets it.
        If that fails, it does not hold it."""
        written: List[int] = []

        def write(file: int) -> None:
            written.append(os.write(file, b"it is me"))

        with self.lock(on_acquired=write, mode=0o600) as lock, lock:
            self.assertEqual((Path(self.path).read_text(), written), ("it is me", [8]))
            self.assertEqual(os.stat(self.path).st_mode & 0o777, 0o600)
        failing = self.lock(on_acquired=lambda _: 1 // 0)
        self.assertRaises(ZeroDivisionError, failing.acquire)
        self.assertEqual((failing.is_locked, failing.lock_counter), (False, 0))
        self.lock(timeout=0).acquire().lock.release()

    def test_what_is_logged(self: Any) -> None:
        """Acquires and releases are messages of the logger "filelock"."""
        with self.assertLogs("filelock", "DEBUG") as logs, self.lock() as lock:
            pass
        ends = [record.getMessage().replace(f"lock {id(lock)}", "it") for record in logs.records]
        expected = ["Attempting to acquire it", "Lock {} acquired", "Attempting to release it", "Lock {} released"]
        self.assertEqual(ends, [f"{each} on {self.path}".format(id(lock)) for each in expected])

    def test_settings_of_threads(self: Any) -> None:
        """What another thread sets is its own, unless the threads share the lock."""
        for thread_local, expected in ((True, 7), (False, 8)):
            lock = self.lock(7, thread_local=thread_local)
            with ThreadPoolExecutor(1) as thread:
                thread.submit(setattr, lock, "timeout", 8).result()
                self.assertEqual((thread.submit(getattr, lock, "timeout").result(), lock.timeout), (8, expected))

    def test_a_decorated_function_runs_under_the_lock(self: Any) -> None:
        """A function that is decorated runs under the lock."""
        lock = self.lock()

        counter = lock(lambda: lock.lock_counter)
        self.assertEqual((counter(), lock.lock_counter), (1, 0))


class OursTest(Behaviour, unittest.TestCase):
    module = distrilock.filelock
    daemon: Daemon

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        environment = mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": cls.daemon.server})
        environment.start()
        cls.addClassCleanup(environment.stop)
        cls.addClassCleanup(cls.daemon.stop)

    def test_the_name_is_that_of_the_command(self) -> None:
        """`distrilock run PATH` and FileLock exclude each other, by whichever way the path leads to
        the file."""
        command = [program("distrilock"), "run", "-n", self.path, "true"]
        link = Path(self.path).with_name("link")
        link.symlink_to(self.path)
        with distrilock.filelock.FileLock(link):
            self.assertEqual(subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode, 1)
        self.assertEqual(subprocess.run(command, check=False).returncode, 0)

    def test_a_path_through_a_link_has_two_names(self) -> None:
        """`distrilock run PATH` of release 0.2 does not follow links, and is excluded all the same."""
        folder = Path(self.path).parent
        (folder / "folder").mkdir()
        (folder / "link").symlink_to("folder")
        former = distrilock._names.escape(os.fsencode(folder / "link" / "x"))
        lock = distrilock.filelock.FileLock(folder / "link" / "x", blocking=False)
        with distrilock.Client() as old:
            with old.lock(former):
                self.assertRaises(distrilock.filelock.Timeout, lock.acquire)
            with lock:
                self.assertRaises(distrilock.BusyError, old.lock, former, wait=0)
            with old.lock(former, wait=0):
                pass

    def test_different_paths_get_different_valid_names(self) -> None:
        """Names are valid, and different for different paths, even for those that are too long to
        be one."""
        name = distrilock.filelock.name_of_path
        self.assertEqual(name("/nonexistent/a_b-c.\N{SNOWMAN}"), "__nonexistent__a_5fb-c._e2_98_83")
        paths = ["/a/b", "/a_b", "/a__b", "/a_2fb", "/a/_b", *(f"/x/{'y' * 300}{end}" for end in "12")]
        names = {name(path) for path in paths}
        self.assertEqual(len(names), len(paths))
        for each in names:
            self.assertRegex(each, r"\A[A-Za-z0-9._-]{1,251}\Z")

    def test_a_thread_does_not_wait_for_itself(self) -> None:
        """Another instance of the same thread holds the lock: that is an error, not an endless
        wait. A singleton is one."""
        with self.lock():
            self.assertRaises(RuntimeError, self.lock().acquire)
        self.assertIs(self.lock(is_singleton=True), self.lock(is_singleton=True))

    def test_there_is_one_timeout(self) -> None:
        """Another thread is acquiring the same instance: the wait for it takes time away from the
        wait for the lock."""
        lock = self.lock(timeout=10, thread_local=False)
        with mock.patch.object(distrilock.filelock, "time") as time, mock.patch.object(lock, "_acquire") as acquire:
            time.monotonic.side_effect = [0, 7]
            lock.acquire()
        self.assertEqual(acquire.call_args[0][0], 3)

    def test_a_fork_while_a_singleton_is_made(self) -> None:
        """A thread makes a singleton while the process forks: the child can make one as well."""
        with distrilock.filelock._Singletons._mutex:
            process = multiprocessing.get_context("fork").Process
            child = process(target=self.lock, kwargs={"is_singleton": True}, daemon=True)
            child.start()
            child.join(TIMEOUT)
        self.assertEqual(child.exitcode, 0)

    def test_an_inherited_lock_is_like_a_new_one(self) -> None:
        """The child does not hold it, is excluded by the parent, and can acquire it afterwards."""
        context = multiprocessing.get_context("fork")
        said = context.SimpleQueue()

        def in_child() -> None:
            was_locked = lock.is_locked
            try:
                lock.acquire(timeout=0)
                said.put("acquired beside the parent")
            except TimeoutError:
                said.put("held" if was_locked else "busy")
            lock.acquire(timeout=TIMEOUT)

        with self.lock() as lock:
            child = context.Process(target=in_child, daemon=True)
            child.start()
            self.assertEqual(said.get(), "busy")
        child.join(TIMEOUT)
        self.assertEqual(child.exitcode, 0)

    def test_our_own_arguments_are_checked_too(self) -> None:
        """Those of this package are refused at once as well, and count for singletons."""
        self.assertRaises(ValueError, self.lock, server="http://db1")
        lock = self.lock(is_singleton=True, note="a")
        self.assertRaises(ValueError, self.lock, is_singleton=True, note="b")
        self.assertRaises(FileNotFoundError, distrilock.filelock.FileLock("").acquire)
        self.assertEqual(lock.mode, 0o644)

    def test_settings_made_afterwards(self) -> None:
        """The thread that has made the lock sets it up for the others."""
        for name, value in ("timeout", 0.01), ("blocking", False):
            lock = self.lock(10 * TIMEOUT)
            setattr(lock, name, value)
            with ThreadPoolExecutor(1) as thread, self.lock():
                self.assertIsInstance(thread.submit(lock.acquire).exception(TIMEOUT), distrilock.filelock.Timeout)

    def test_a_subclass_sets_attributes_early(self) -> None:
        """Its constructor does so before it calls that of FileLock."""

        class Early(distrilock.filelock.FileLock):
            def __init__(self, path: str) -> None:
                self.timeout = 3
                super().__init__(path, 4)

        self.assertEqual(Early(self.path).timeout, 4)

    def test_arguments_without_effect(self) -> None:
        """Any mode will do where there is no file, and nothing has to be polled."""
        cases: List[Any] = [{"mode": 0o444}, {"mode": None}, {"poll_interval": None}, {"poll_interval": Decimal(1)}]
        for options in [*cases, {"context_error_policy": None, "close_error_policy": None}]:
            with self.lock(**options) as lock:
                lock.mode = 0o600
                self.assertEqual((lock.is_locked, lock.mode), (True, 0o600))

    def test_a_singleton_from_a_function(self) -> None:
        """Each call has a new on_lost. The first one is told of a loss."""
        told: List[int] = []
        lock = self.lock(is_singleton=True)
        self.assertIs(self.lock(is_singleton=True, on_lost=lambda _: told.append(1), mode=0o600), lock)
        with self.assertRaises(distrilock.LostError), self.lock(is_singleton=True, on_lost=lambda _: told.append(2)):
            (self.daemon.directory / f"{distrilock.filelock.name_of_path(self.path)}.lck").unlink()
            lock._state.held.verify()
        eventually("on_lost is called", lambda: told == [1])

    def test_on_acquired_as_on_windows(self) -> None:
        """Python has neither O_CLOEXEC nor fchmod() there."""
        inherited: List[bool] = []
        with mock.patch.dict(vars(os)):
            del os.O_CLOEXEC, os.fchmod
            with self.lock(mode=0o600, on_acquired=lambda file: inherited.append(os.get_inheritable(file))):
                self.assertEqual(inherited, [False])

    def test_a_link_where_only_one_name_is_allowed(self) -> None:
        """A limit of one lock, or a rule for the present name alone, does not refuse the path."""
        folder = Path(self.path).parent
        (folder / "real").mkdir()
        (folder / "link").symlink_to("real")
        name = distrilock.filelock.name_of_path(folder / "link/x")
        for more in '[[limit]]\nwho = ["anyone"]\nlocks = 1', f'names = ["{name}"]':
            (folder / "access.toml").write_text(f'[[rule]]\nwho = ["anyone"]\nmay = ["lock"]\n{more}\n')
            daemon = Daemon("--access", str(folder / "access.toml"))
            self.addCleanup(daemon.stop)
            with distrilock.filelock.FileLock(folder / "link/x", server=daemon.server) as lock:
                self.assertTrue(lock.is_locked)

    def test_a_shared_lock_that_is_being_acquired(self) -> None:
        """Another thread acquires the same instance, and takes its time: a check ends the wait for
        it."""
        lock = self.lock(thread_local=False, poll_interval=0.01)
        with lock._shared_state.mutex, ThreadPoolExecutor() as threads:
            waits = threads.submit(lock.acquire, cancel_check=lambda: True)
            self.assertIsInstance(waits.exception(TIMEOUT), distrilock.filelock.Timeout)

    def test_the_file_cannot_be_written(self) -> None:
        """Closing the file of `on_acquired` reports that. The lock is free all the same."""
        for policy in "default", "raise":
            with self.assertRaises(OSError), self.lock(on_acquired=os.close, close_error_policy=policy):
                pass
        with self.lock(on_acquired=os.close, close_error_policy="suppress"):
            pass

        def fail(file: int) -> None:
            os.close(file)
            raise KeyError

        self.assertRaises(KeyError, self.lock(on_acquired=fail).acquire)
        self.lock().acquire(blocking=False).lock.release()

    def test_a_group_of_errors(self) -> None:
        """The block fails, and its lock was lost: the program wants to know both."""
        if sys.version_info < (3, 11):  # It has no groups.
            self.assertRaises(ValueError, self.lock, context_error_policy="group")
            return
        with self.assertRaises(Exception) as error, self.lock(context_error_policy="group") as lock:
            (self.daemon.directory / f"{distrilock.filelock.name_of_path(self.path)}.lck").unlink()
            self.assertRaises(distrilock.LostError, lock._state.held.verify)
            raise KeyError
        kinds = [type(each) for each in getattr(error.exception, "exceptions", ())]
        self.assertEqual(kinds, [KeyError, distrilock.LostError])

    def test_a_check_cancels(self) -> None:
        """cancel_check ends a wait."""
        answers = iter([False, True])
        with self.lock(), self.assertRaises(distrilock.filelock.Timeout):
            self.lock(timeout=60, poll_interval=0.01).acquire(cancel_check=lambda: next(answers))


if filelock:

    class TheirsTest(Behaviour, unittest.TestCase):
        module = filelock


if __name__ == "__main__":
    unittest.main()
