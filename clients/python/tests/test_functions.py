"""Functions under a lock, against the real daemon: `locked`, `once` and `lead`."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime, timedelta, timezone
from functools import partial
from typing import Any, Callable, Dict, List, Optional
from unittest import mock

from support import CLIENT, TIMEOUT, Daemon, eventually, program

import distrilock
from distrilock import Change, aio


def in_an_unknown_call() -> None:
    """Gets SIGUSR1 where the bytecode does not show that the handler has interrupted a call."""
    partial(signal.raise_signal, signal.SIGUSR1)()


class FunctionsTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.server = f"unix:{folder.name}/socket"
        self.daemon = self.start_daemon()
        environment = mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": self.server})
        environment.start()
        self.addCleanup(environment.stop)
        self.admin = distrilock.Client()
        self.addCleanup(self.admin.close)

    def start_daemon(self) -> Daemon:
        daemon = Daemon("--tcp", self.server)
        self.addCleanup(daemon.stop)
        return daemon

    def is_locked(self, name: str) -> bool:
        return bool(self.admin.peek(name)["locked"])

    def command(self, *arguments: str) -> str:
        return subprocess.check_output([program("distrilock"), *arguments], text=True, timeout=TIMEOUT)

    def test_a_job_that_is_skipped_because_of_the_run_around_it_says_so(self) -> None:
        """Both the cron line and the program have the schedule, so the work is never done."""
        code = "import distrilock, sys; sys.stderr = sys.stdout; distrilock.once('a', for_key='k').run(print)"
        with mock.patch.dict(os.environ, {"PYTHONPATH": str(CLIENT)}):
            nested = self.command("run", "--once-for", "k", "a", "--", sys.executable, "-c", code)
            self.assertRegex(nested, "^job a: skipped because the run around it is the same job.*\n$")
            # A plain run is not the job, so this is an ordinary skip.
            self.assertEqual(self.command("run", "a", "--", sys.executable, "-c", code), "")

    def test_a_forced_run_around_a_skipped_call_does_not_end_the_alert(self) -> None:
        with self.assertRaises(ZeroDivisionError):
            distrilock.once("a", for_key="k").run(lambda *_: 1 / 0)
        code = "import distrilock; distrilock.once('a', for_key='k').run(print)"
        line = [program("distrilock"), "run", "--once-for", "k", "--force", "a", "--", sys.executable, "-c", code]
        with mock.patch.dict(os.environ, {"PYTHONPATH": str(CLIENT)}):
            forced = subprocess.run(line, capture_output=True, text=True, timeout=TIMEOUT, check=True)
        self.assertIn("this forced run counts as failed", forced.stderr)
        with self.assertRaises(subprocess.CalledProcessError) as check:
            self.command("last-run", "--check", "a")
        self.assertEqual(check.exception.returncode, 2)

    def test_work_that_cannot_take_its_lock_leaves_the_job_due(self) -> None:
        plain: Any = os.getpid
        with self.assertRaisesRegex(TypeError, "takes the held lock"):
            distrilock.once("a", for_key="k").run(plain)
        with self.assertRaisesRegex(TypeError, "takes the held lock"):
            asyncio.run(aio.once("a", for_key="k").run(plain))
        self.assertTrue(distrilock.once("a", for_key="k").run(repr))

    def test_a_decorator_may_supply_an_argument_of_the_work(self) -> None:
        """It shows the signature of the function that it wraps, by an attribute or as a proxy."""

        def migrate(held: distrilock.Held, database: str) -> None:
            databases.append(database)

        def wrapper(held: distrilock.Held) -> None:
            migrate(held, "main")

        class Proxy:
            def __getattr__(self, name: str) -> object:
                return migrate if name == "__wrapped__" else getattr(migrate, name)

            def __call__(self, held: distrilock.Held) -> None:
                migrate(held, "main")

        databases: List[str] = []
        vars(wrapper)["__signature__"] = inspect.signature(migrate)
        works: List[Any] = [wrapper, partial(wrapper), Proxy()]
        for index, work in enumerate(works):
            distrilock.once("a", for_key=f"v{index}").run(work)
        self.assertEqual(databases, ["main"] * 3)

    def test_a_decorated_function_locks_when_it_is_called(self) -> None:
        """Another holder does not hold up the definition. Each call has the lock, and frees it."""
        with self.admin.lock("a"):

            @distrilock.locked("a", wait=0)
            def double(number: int) -> int:
                self.assertEqual((self.is_locked("a"), distrilock.current().names), (True, ["a"]))
                return 2 * number

            @aio.lock("a", wait=0)
            async def triple(number: int) -> int:
                self.assertEqual((self.is_locked("a"), aio.current().names), (True, ["a"]))
                return 3 * number

            self.assertRaises(distrilock.BusyError, double, 1)
        self.assertEqual([double(1), double(2), asyncio.run(triple(1)), asyncio.run(triple(2))], [2, 4, 3, 6])
        self.assertFalse(self.is_locked("a"))
        self.assertRaises(LookupError, distrilock.current)

    def test_lock_is_a_decorator_too(self) -> None:
        """It does not keep the lock that it took at the definition, and names the better way."""
        with self.assertWarnsRegex(RuntimeWarning, r"use locked\(\)"):

            @distrilock.lock("a")
            def holds() -> bool:
                return self.is_locked("a")

        self.assertEqual([self.is_locked("a"), holds(), holds()], [False, True, True])

    def test_of_many_calls_one_runs(self) -> None:
        """Threads and a task call for one key at once, and then for another."""
        served: List[Optional[str]] = []

        async def work(held: aio.Held) -> None:
            served.append(held.period)

        for key in "v1", "v2":
            job = distrilock.once("a", for_key=key)
            with ThreadPoolExecutor(3) as threads:
                calls = [threads.submit(job.run, lambda held: served.append(held.period)) for _ in range(3)]
                ran = [asyncio.run(aio.once("a", for_key=key).run(work)), *(call.result() for call in calls)]
            self.assertEqual(sorted(ran), [False, False, False, True])
        self.assertEqual(served, ["v1", "v2"])

    def test_jobs_that_share_a_name_do_not_share_a_record(self) -> None:
        """Two jobs both use `tape`. Each runs once."""
        jobs = [distrilock.once(name, "tape", per=timedelta(days=1)) for name in ("db-shop", "db-crm")]
        self.assertEqual([job.run(repr) for job in jobs * 2], [True, True, False, False])

    def test_only_stamps_of_different_runs_are_warned_of(self) -> None:
        """A job may gain a name. But by hand, one that shares a name would take the other job's
        stamp for its own."""
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            with distrilock.lock("db-shop", "tape") as held:
                self.assertIsNone(held.stamp())
                held.record()
                self.assertIsNotNone(held.stamp())
            with distrilock.lock("db-shop", "tape", "web") as held:
                self.assertIsNotNone(held.stamp())
        with distrilock.lock("db-crm") as held:
            held.stamp(3600)
        with distrilock.lock("db-crm", "tape") as held, self.assertWarnsRegex(RuntimeWarning, "another job"):
            self.assertIsNotNone(held.stamp())

    def test_the_command_has_the_same_records(self) -> None:
        """Each skips what the other has run."""
        self.assertTrue(distrilock.once("a", per=3600).run(repr))
        self.assertEqual(self.command("run", "--once-per", "1h", "a", "echo", "ran"), "")
        self.assertEqual(self.command("run", "--once-per", "1h", "b", "echo", "ran"), "ran\n")
        self.assertFalse(distrilock.once("b", per=3600).run(repr))

    def test_the_period_is_the_local_date(self) -> None:
        """Two zones that never have the same date, and one that does not exist."""
        code = "import distrilock, sys; distrilock.once(sys.argv[1], per='day').run(lambda held: print(held.period))"
        for zone, hours, warns in ("<+14>-14", 14, False), ("<-11>11", -11, False), ("Asia/Nowhere", 0, True):
            environment = {**os.environ, "PYTHONPATH": str(CLIENT), "TZ": zone}
            local = timezone(timedelta(hours=hours))
            before = datetime.now(local)
            command = [sys.executable, "-S", "-c", code, f"job{hours}"]
            ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
            self.assertIn(ended.stdout, [f"{each:%Y-%m-%d}\n" for each in (before, datetime.now(local))])
            self.assertEqual("no time zone" in ended.stderr, warns, ended.stderr)

    def test_a_failure_counts_unless_only_successes_do(self) -> None:
        """The function's error reaches the program either way."""
        for name, success in ("a", False), ("b", True):
            job = distrilock.once(name, for_key="v1", success=success)
            self.assertRaises(ZeroDivisionError, job.run, lambda _: 1 / 0)
            self.assertEqual([job(lambda: "result")(), job.run(repr)], ["result" if success else None, False])

    def test_a_skip_after_a_failure_is_logged(self) -> None:
        """A task queue retries a function that has raised. Warnings are errors, but logs are not."""
        job = distrilock.once("a", per=86_400)
        self.assertRaises(ZeroDivisionError, job.run, lambda _: 1 / 0)
        with warnings.catch_warnings(), self.assertLogs("distrilock") as logs:
            warnings.simplefilter("error")
            self.assertFalse(job.run(repr))
        self.assertRegex(" ".join(logs.output), "job a: .*fail")

    def counts(self, key: str, work: Callable[[], object]) -> List[bool]:
        """Runs work that exits with 0 in each form of `once`. Returns whether each run counts."""

        async def awaited(*_: object) -> None:
            work()

        forms: List[Callable[[str], object]] = [
            lambda name: distrilock.once(name, for_key=key, join=True).run(lambda _: work()),
            lambda name: distrilock.once(name, for_key=key, join=True)(work)(),
            lambda name: asyncio.run(aio.once(name, for_key=key, join=True).run(awaited)),
            lambda name: asyncio.run(aio.once(name, for_key=key, join=True)(awaited)()),
        ]
        counted = []
        for index, form in enumerate(forms):
            with self.assertRaises(SystemExit) as raised:
                form(f"job{index}")
            self.assertFalse(raised.exception.code)
            counted.append(not distrilock.once(f"job{index}", for_key=key, join=True).run(repr))
        return counted

    def test_an_exit_from_a_signal_handler_is_no_success(self) -> None:
        """The handler exits with 0 in the middle of the work, however it is written."""
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1))

        class Service:
            def stop(self, number: int, frame: object) -> None:
                sys.exit()

            def __call__(self, number: int, frame: object) -> None:
                del number, frame
                sys.exit(0)

        def restores(status: int, number: int, frame: object) -> None:
            signal.signal(number, signal.SIG_IGN)
            sys.exit(status)

        def interrupted(handler: Any) -> None:
            signal.signal(signal.SIGUSR1, handler)
            in_an_unknown_call()

        def cleans_up() -> None:
            try:
                interrupted(lambda *_: sys.exit(0))
            except SystemExit:
                sys.exit(0)

        handlers = [lambda *_: sys.exit(0), Service().stop, Service(), partial(restores, 0)]
        works: List[Callable[[], None]] = [cleans_up, *(partial(interrupted, each) for each in handlers)]
        for index, work in enumerate(works):
            with self.subTest(index):
                self.assertEqual(self.counts(f"v{index}", work), [False] * 4)

    def test_an_exit_of_the_function_itself_is_a_success(self) -> None:
        """That holds even if it exits through the function that also handles a signal."""

        def leave(*_: object) -> None:
            sys.exit(0)

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, leave))
        self.assertEqual(self.counts("v1", sys.exit), [True] * 4)
        self.assertEqual(self.counts("v2", leave), [True] * 4)
        self.assertEqual(self.counts("v3", partial(leave, signal.SIGUSR1, None)), [True] * 4)
        handler_of: Any = signal.getsignal
        self.assertEqual(self.counts("v4", lambda: handler_of(signal.SIGUSR1)(signal.SIGUSR1, None)), [True] * 4)

    def test_an_exit_with_another_status_is_no_success(self) -> None:
        job = distrilock.once("a", for_key="v1", success=True)
        self.assertRaises(SystemExit, job.run, lambda _: sys.exit(3))
        self.assertTrue(job.run(repr))

    def test_a_handler_that_leaves_few_traces_is_found(self) -> None:
        """It is set before the run, and has spoilt its arguments by the time it exits."""
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1))

        def restores(status: int, number: int, frame: object) -> None:
            signal.signal(number, signal.SIG_IGN)
            del number, frame
            sys.exit(status)

        def describes(number: int, frame: object) -> None:
            frame = repr(frame)
            sys.exit(0)

        handlers: List[Any] = [partial(restores, 0), describes]
        for index, handler in enumerate(handlers):
            job = distrilock.once("a", for_key=f"v{index}", success=True)
            signal.signal(signal.SIGUSR1, handler)
            self.assertRaises(SystemExit, job.run, lambda _: in_an_unknown_call())
            self.assertTrue(job.run(repr))

    def test_a_job_that_runs_after_a_handlers_exit_may_succeed(self) -> None:
        """It is part of the program's clean-up, so that exit is the context of its own."""
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0)))
        job = distrilock.once("a", for_key="v1", success=True)
        try:
            signal.raise_signal(signal.SIGUSR1)
        except SystemExit:
            self.assertRaises(SystemExit, job.run, lambda _: sys.exit(0))
        self.assertFalse(job.run(repr))

    def test_a_handler_without_its_arguments_is_judged_by_its_caller(self) -> None:
        """One function ends the finished work, and handles a signal that interrupts it."""

        class Service:
            def stop(self, number: object = None, frame: object = None) -> None:
                del number, frame
                sys.exit(0)

        service = Service()
        stop = service.stop

        def by_attribute() -> None:
            service.stop(signal.SIGUSR1, frame=None)

        def interrupted_in_the_arguments() -> None:
            stop(signal.raise_signal(signal.SIGUSR1))  # type: ignore[func-returns-value]

        def interrupted_in_the_other_branch() -> None:
            (signal.raise_signal if service else stop)(signal.SIGUSR1)

        def interrupted_in_the_last_branch() -> None:
            (stop if not service else signal.raise_signal)(signal.SIGUSR1)

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, stop))
        self.assertEqual(self.counts("v1", stop), [True] * 4)
        self.assertEqual(self.counts("v2", by_attribute), [True] * 4)
        self.assertEqual(self.counts("v3", interrupted_in_the_arguments), [False] * 4)
        self.assertEqual(self.counts("v4", interrupted_in_the_other_branch), [False] * 4)
        self.assertEqual(self.counts("v5", interrupted_in_the_last_branch), [False] * 4)

    def test_an_exit_from_an_event_loops_handler_is_no_success(self) -> None:
        """A blocking function runs a loop of its own. Its coroutine's exit is the function's."""

        async def interrupted() -> None:
            asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, lambda: sys.exit(0))
            signal.raise_signal(signal.SIGUSR1)
            await asyncio.Event().wait()

        async def whole() -> None:
            sys.exit(0)

        def until_complete(coroutine: Any) -> None:
            with closing(asyncio.new_event_loop()) as loop:
                task = loop.create_task(coroutine)
                try:
                    loop.run_until_complete(task)
                finally:
                    if task.cancel():
                        loop.run_until_complete(asyncio.wait([task]))

        def in_a_runner(coroutine: Any) -> None:
            with vars(asyncio)["Runner"]() as runner:
                runner.run(coroutine)

        def counts(run: Any, work: Any) -> bool:
            job = distrilock.once(run.__name__, for_key=work.__name__, success=True)
            with self.assertRaises(SystemExit):
                job.run(lambda _: run(work()))
            return not job.run(repr)

        runs: List[Any] = [asyncio.run, until_complete]
        if sys.version_info >= (3, 11):
            runs.append(in_a_runner)
        for run in runs:
            with self.subTest(run.__name__):
                self.assertEqual([counts(run, interrupted), counts(run, whole)], [False, True])

    def counts_in_a_loop(self, key: str, prepare: Callable[[Any], object], end: Callable[[Any], object]) -> bool:
        """Whether a run counts whose loop is left by an exit with 0."""
        loop = asyncio.new_event_loop()

        def work(_: object) -> None:
            prepare(loop)
            try:
                loop.run_forever()
            finally:
                end(loop)

        job = distrilock.once("a", for_key=key, success=True)
        with closing(loop):
            self.assertRaises(SystemExit, job.run, work)
        return not job.run(repr)

    def test_an_exit_from_another_callback_of_a_loop_is_a_success(self) -> None:
        """The loop has a signal handler too, which is not called, and is gone once it is closed."""

        class Ends(asyncio.Protocol):
            def connection_lost(self, error: object) -> None:
                sys.exit(0)

        def when_done(loop: Any) -> None:
            loop.create_task(asyncio.sleep(0)).add_done_callback(lambda _: sys.exit(0))

        def by_a_timer(loop: Any) -> None:
            loop.call_later(0, sys.exit)

        def by_a_protocol(loop: Any) -> None:
            near, far = socket.socketpair()
            self.addCleanup(far.close)
            transport, _ = loop.run_until_complete(loop.connect_accepted_socket(asyncio.Protocol, near))
            transport.set_protocol(Ends())
            transport.close()

        def with_handler(prepare: Callable[[Any], None], loop: Any) -> None:
            loop.add_signal_handler(signal.SIGUSR1, sys.exit)
            prepare(loop)

        for prepare in when_done, by_a_timer, by_a_protocol:
            for index, end in enumerate([id, lambda loop: loop.close()]):
                with self.subTest(prepare.__name__, end=index):
                    key = f"{prepare.__name__}{index}"
                    self.assertTrue(self.counts_in_a_loop(key, partial(with_handler, prepare), end))
        # The test runner may have handlers.
        with mock.patch.object(signal, "getsignal", lambda _: None):
            self.assertTrue(self.counts_in_a_loop("soon", lambda loop: loop.call_soon(sys.exit), id))

    def test_an_exit_that_a_loops_handler_may_have_caused_is_no_success(self) -> None:
        """The handler stays, removes itself, or cancels the task whose callback exits."""

        def stays(loop: Any) -> None:
            sys.exit(0)

        def removes_itself(loop: Any) -> None:
            loop.remove_signal_handler(signal.SIGUSR1)
            sys.exit(0)

        def cancels(loop: Any) -> None:
            work = loop.create_future()
            work.add_done_callback(lambda _: sys.exit(0))
            work.cancel()

        def interrupt(handler: Any, loop: Any) -> None:
            loop.add_signal_handler(signal.SIGUSR1, handler, loop)
            signal.raise_signal(signal.SIGUSR1)

        for handler in stays, removes_itself, cancels:
            with self.subTest(handler.__name__):
                self.assertFalse(self.counts_in_a_loop(handler.__name__, partial(interrupt, handler), id))

    def test_a_handler_that_is_set_only_during_the_work_is_found(self) -> None:
        """It deletes its arguments, and the work restores its predecessor."""

        def by_any_names(first: object, second: object) -> None:
            del first, second
            sys.exit(0)

        def by_rest(*arguments: object) -> None:
            del arguments
            sys.exit(0)

        def by_usual_names(signum: object, frame: object) -> None:
            del signum, frame
            sys.exit(0)

        def interrupted(handler: Any, work: Callable[[], None]) -> None:
            previous = signal.signal(signal.SIGUSR1, handler)
            try:
                work()
            finally:
                signal.signal(signal.SIGUSR1, previous)

        def in_a_known_call() -> None:
            signal.raise_signal(signal.SIGUSR1)

        self.assertEqual(self.counts("v1", partial(interrupted, by_any_names, in_a_known_call)), [False] * 4)
        self.assertEqual(self.counts("v2", partial(interrupted, by_rest, in_a_known_call)), [False] * 4)
        self.assertEqual(self.counts("v3", partial(interrupted, by_usual_names, in_an_unknown_call)), [False] * 4)

    def test_a_function_that_only_deletes_its_arguments_is_no_handler(self) -> None:
        class Commands:
            def finish(self, options: object, database: object) -> None:
                del options, database
                sys.exit(0)

            def stop(self, signum: object, frame: object) -> None:
                del signum, frame
                sys.exit(0)

            def __setitem__(self, key: object, value: object) -> None:
                del key, value
                sys.exit(0)

            def steps(self, options: object, database: object) -> Any:
                del options, database
                yield sys.exit(0)

        commands = Commands()
        table: Any = {"finish": commands.finish}

        def by_an_operator() -> None:
            commands[1] = 2

        works: List[Callable[[], object]] = [
            lambda: commands.stop(1, 2),
            lambda: table.get("finish")(1, 2),
            lambda: next(commands.steps(1, 2)),
            by_an_operator,
        ]
        for index, work in enumerate(works):
            with self.subTest(index):
                self.assertEqual(self.counts(f"v{index}", work), [True] * 4)

    def test_a_signal_between_two_last_steps_loses_none(self) -> None:
        """The handler raises just after a request has been sent, before anybody waits for it."""
        ask = distrilock.Held._ask_about_stamp
        handlers = [KeyboardInterrupt]

        def interrupted(held: distrilock.Held, request: Dict[str, object]) -> object:
            reply = ask(held, request)
            if request["step"] == "end" and handlers:
                raise handlers.pop()
            return reply

        job = distrilock.once("a", "b", for_key="v1", success=True)
        with mock.patch.object(distrilock.Held, "_ask_about_stamp", interrupted):
            self.assertRaises(KeyboardInterrupt, job.run, repr)
        self.assertFalse(job.run(repr))

    def test_records_that_overlap_take_turns(self) -> None:
        """The daemon takes one request for a stamp at a time."""

        async def record() -> None:
            async with aio.lock("a") as held:
                await asyncio.gather(held.record(), held.stamp(), held.record(1), held.record(3))

        asyncio.run(record())
        self.assertEqual([each["attempt"]["status"] for each in self.admin.ls(runs=True)], [3])

    def test_a_run_that_joins_takes_over(self) -> None:
        """The first run fails while the second waits for it."""
        job = distrilock.once("a", for_key="v1", join=True)
        with ThreadPoolExecutor(1) as thread:
            second = []

            def fail(_: distrilock.Held) -> None:
                second.append(thread.submit(job.run, repr))
                eventually("it waits", lambda: self.admin.peek("a").get("waiters"))
                raise KeyError

            self.assertRaises(KeyError, job.run, fail)
            self.assertTrue(second[0].result(TIMEOUT))

    def test_a_job_that_is_due_and_cannot_run_fails(self) -> None:
        """Its lock is held by something else, or paused."""
        with self.admin.lock("a"):
            self.assertRaises(distrilock.LockTimeoutError, distrilock.once("a", per="day", wait=0.15).run, repr)
        self.admin.configure(Change.pause("a", "freeze"))
        self.assertRaisesRegex(distrilock.BusyError, "freeze", distrilock.once("a", per="day").run, repr)

    def test_work_that_sees_a_stop_on_another_lock_leaves_the_job_due(self) -> None:
        """It never looks at its own lock, but may have ended early all the same."""
        job = distrilock.once("a", for_key="v1", success=True)
        other = distrilock.lock("b")

        def work(held: distrilock.Held) -> None:
            self.daemon.process.terminate()
            held._grant.reported.wait(TIMEOUT)
            other.wait_lost(TIMEOUT)

        self.assertRaises(distrilock.RevokedError, job.run, work)
        self.assertRaises(distrilock.RevokedError, other.release)
        self.daemon.process.wait(TIMEOUT)
        self.addCleanup(Daemon("--tcp", self.server, directory=self.daemon.directory).stop)
        self.assertTrue(job.run(repr))

    def test_a_leader_outlasts_its_daemon(self) -> None:
        """The daemon is stopped and started. The function runs again, and its result ends the call."""
        terms: List[distrilock.Held] = []

        def work(held: distrilock.Held) -> int:
            terms.append(held)
            if len(terms) == 1:
                held.wait_lost(TIMEOUT)
            return len(terms)

        with ThreadPoolExecutor(1) as thread, self.assertLogs("distrilock") as logs:
            until = threading.Event()
            leading = thread.submit(distrilock.lead, "a", work, until=until)
            try:
                eventually("it leads", lambda: terms)
                self.daemon.process.terminate()
                self.daemon.process.wait(TIMEOUT)
                self.start_daemon()
                self.assertEqual(leading.result(TIMEOUT), 2)
            finally:
                until.set()
        self.assertIn("waiting for the lock a again", logs.output[0])

    def test_a_leader_that_waits_can_be_ended(self) -> None:
        """It leaves the queue, and its function is never called."""
        until = threading.Event()
        with self.admin.lock("a"), ThreadPoolExecutor(1) as thread:
            leading = thread.submit(distrilock.lead, "a", self.fail, until=until)
            eventually("it waits", lambda: self.admin.peek("a").get("waiters"))
            until.set()
            self.assertIsNone(leading.result(TIMEOUT))
            eventually("it has left", lambda: not self.admin.peek("a").get("waiters"))

    def test_a_leader_without_a_daemon_can_be_ended(self) -> None:
        """The end comes with the report of its first attempt."""
        until = threading.Event()
        with mock.patch.object(logging.getLogger("distrilock"), "warning", lambda *_, **__: until.set()):
            self.assertIsNone(distrilock.lead("a", self.fail, until=until, server=f"{self.server}-vacant"))

    def test_an_async_leader_that_waits_can_be_cancelled(self) -> None:
        async def main() -> None:
            leading: asyncio.Future[object] = asyncio.ensure_future(aio.lead("a", self.fail))
            await asyncio.to_thread(eventually, "it waits", lambda: self.admin.peek("a").get("waiters"))
            leading.cancel()
            await asyncio.wait([leading], timeout=TIMEOUT)
            self.assertTrue(leading.cancelled())

        held = self.admin.lock("a")
        asyncio.run(main())
        held.release()

    def test_work_cannot_swallow_the_cancellation_of_its_leader(self) -> None:
        async def main() -> None:
            async def work(_: aio.Held) -> None:
                leading.cancel()
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(TIMEOUT)

            leading = asyncio.ensure_future(aio.lead("a", work))
            await asyncio.wait([leading], timeout=TIMEOUT)
            self.assertTrue(leading.cancelled())

        asyncio.run(main())

    def test_a_leader_that_was_ended_does_not_begin(self) -> None:
        """The lock is granted before it looks at the event again, and is released."""
        until = threading.Event()
        with ThreadPoolExecutor(1) as thread, mock.patch("distrilock._functions.UNTIL_INTERVAL", TIMEOUT):
            with self.admin.lock("a"):
                leading = thread.submit(distrilock.lead, "a", self.fail, until=until)
                eventually("it waits", lambda: self.admin.peek("a").get("waiters"))
                until.set()
            self.assertIsNone(leading.result(TIMEOUT))
        eventually("it is free", lambda: not self.is_locked("a"))

    def test_a_loss_does_not_hide_the_end_of_a_leader(self) -> None:
        """The program exits, or is cancelled, just when the lock is lost."""

        def exits(held: distrilock.Held) -> None:
            self.daemon.process.terminate()
            held.wait_lost(TIMEOUT)
            sys.exit(0)

        async def cancelled() -> None:
            async def work(_: aio.Held) -> None:
                self.daemon.process.terminate()
                try:
                    await asyncio.sleep(TIMEOUT)
                finally:
                    leading.cancel()

            leading = asyncio.ensure_future(aio.lead("a", work))
            await asyncio.wait([leading], timeout=TIMEOUT)
            self.assertTrue(leading.cancelled())

        self.assertRaises(SystemExit, distrilock.lead, "a", exits)
        self.daemon.process.wait(TIMEOUT)
        self.daemon = self.start_daemon()
        asyncio.run(cancelled())

    def test_an_async_leader_that_exits_after_a_loss_does_not_lead_again(self) -> None:
        code = f"""if True:
            import asyncio, os, signal, sys
            from distrilock import aio
            async def work(held):
                os.kill({self.daemon.process.pid}, signal.SIGTERM)
                try:
                    await asyncio.sleep({TIMEOUT})
                finally:
                    print("lost" if held.lost else "held")
                    sys.exit(0)
            asyncio.run(aio.lead("a", work))"""
        environment = {**os.environ, "PYTHONPATH": str(CLIENT)}
        command = [sys.executable, "-S", "-c", code]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=TIMEOUT)
        self.assertEqual(ended.stdout, "lost\n", ended.stderr)

    def test_a_fork_ends_with_its_own_status(self) -> None:
        """The work's child exits, or fails. It neither records the run nor stands for election."""
        for call, end, status in [
            ("once('a', for_key='v1', success=True).run(work)", "sys.exit(0)", 0),
            ("lead('a', work)", "1 / 0", 1),
        ]:
            code = f"""if True:
                import distrilock, os, signal, sys
                def work(held):
                    if os.fork() == 0:
                        signal.alarm({int(TIMEOUT)})
                        {end}
                    print(os.waitstatus_to_exitcode(os.wait()[1]))
                distrilock.{call}"""
            environment = {**os.environ, "PYTHONPATH": str(CLIENT)}
            command = [sys.executable, "-S", "-c", code]
            ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
            self.assertEqual(ended.stdout, f"{status}\n", ended.stderr)

    def test_times_may_be_timedeltas(self) -> None:
        """Each means its number of seconds."""
        short, minute = timedelta(milliseconds=20), timedelta(minutes=1)
        with distrilock.lock("a", connect_timeout=minute, silence_max=minute, stop_within=short) as held:
            self.assertRaisesRegex(TimeoutError, "0.02 s", distrilock.lock, "a", wait=short)
            held.record(age=minute, period=minute)
            self.assertAlmostEqual(held.stamp() or 0, 60, delta=TIMEOUT)
            began = time.monotonic()
            self.assertIsNone(held.wait_lost(short))
            self.assertGreater(time.monotonic() - began, 0.01)

    def test_a_lock_does_not_look_at_those_of_other_names(self) -> None:
        """Its cost would otherwise grow with the locks held. One call gets its lock at once, and one
        has to wait."""
        others = [self.admin.lock(f"other-{number}") for number in range(3)]
        with distrilock.Client() as rival, mock.patch.object(others[0], "_valid_for", return_value=1.0) as looked:
            distrilock.lock("a").release()
            with ThreadPoolExecutor(1) as thread:
                held = thread.submit(rival.lock, "a").result()
                threading.Timer(0.2, held.release).start()
                distrilock.lock("a").release()
        looked.assert_not_called()
        for each in others:
            each.release()

    def test_another_event_loop_is_explained(self) -> None:
        """A coroutine is driven without asyncio, as trio does."""
        for opening in aio.lock("a"), aio.connect():
            self.assertRaisesRegex(RuntimeError, "only with asyncio.*trio", next, opening.__await__())


if __name__ == "__main__":
    unittest.main()
