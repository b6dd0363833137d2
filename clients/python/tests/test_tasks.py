"""Many threads or tasks in one program: their queue, their limits, and the cycles among them."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import time
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Callable, List, Set
from unittest import mock

from support import TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import _base, _call, _idle, _queue, _reuse, _timing, aio
from distrilock._params import AcquireParams
from distrilock._session import Session, PendingAcquire

#: `TASKS=10000 python3 test_tasks.py` tries more.
TASKS = int(os.environ.get("TASKS", "1000"))


def queued() -> int:
    return sum(len(each) for each in _queue._queues.copy().values())


def has_queued(count: int) -> bool:
    return queued() == count


async def when(what: str, holds: Callable[[], object]) -> None:
    await asyncio.to_thread(eventually, what, holds)


class WithDaemon(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        daemon = Daemon()
        self.addCleanup(daemon.stop)
        self.addCleanup(_idle.close_all)
        self.server = daemon.server
        self.other = distrilock.Client(self.server)
        self.addCleanup(self.other.close)
        self.order: List[int] = []
        self.sessions: Set[str] = set()

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)

    async def job(self, index: int, *more: str, **options: Any) -> None:
        async with aio.lock("a", *more, server=self.server, **options) as held:
            self.order.append(index)
            self.sessions.add(held._client.welcome["session"])

    async def waiters(self, name: str, count: int) -> None:
        await when(f"{count} wait for {name}", lambda: self.other.peek(name)["waiters"] == count)


class QueueTest(WithDaemon):
    async def test_many_tasks_take_few_connections(self) -> None:
        """They are served in order, and another program gets its turn in between."""
        with self.other.lock("a"):
            jobs = asyncio.gather(*(self.job(index, f"b{index}") for index in range(TASKS)))
            await self.waiters("a", 1)
            self.assertEqual(queued(), TASKS)
            stranger = asyncio.create_task(self.job(-1, name="another program"))
            await self.waiters("a", 2)
        with mock.patch.object(_reuse, "AGE_MAX", 10 * TIMEOUT):
            await asyncio.gather(jobs, stranger)
        self.assertEqual(self.order, [0, -1, *range(1, TASKS)])
        self.assertLess(len(self.sessions), TASKS // 10)
        self.assertEqual(_queue._queues, {})

    async def test_threads_queue_as_well(self) -> None:
        """Only the first of them waits at the daemon."""

        def work(index: int) -> None:
            with distrilock.lock("a", server=self.server):
                self.order.append(index)

        with ThreadPoolExecutor(20) as threads, self.other.lock("a"):
            for count in range(20):
                threads.submit(work, count)
                eventually("it is queued", partial(has_queued, count + 1))
            await self.waiters("a", 1)
        self.assertEqual(self.order, list(range(20)))

    async def test_a_higher_priority_goes_first(self) -> None:
        """All of a higher priority go first, although a lower one waits at the daemon."""
        with self.other.lock("a"):
            low = asyncio.create_task(self.job(9))
            await self.waiters("a", 1)
            high = asyncio.gather(*(self.job(index, priority=5) for index in range(9)))
            await self.waiters("a", 2)
        await asyncio.gather(low, high)
        self.assertEqual(self.order, list(range(10)))

    async def test_limits_and_cancellation_count_in_the_queue(self) -> None:
        """Tasks that give up hold nobody up, wherever they stand."""
        with self.other.lock("a"):
            first, second, third = (asyncio.create_task(self.job(index)) for index in range(3))
            await self.waiters("a", 1)
            await when("the first knows it", lambda: all(each[0].is_connected for each in _queue._queues.values()))
            with self.assertRaisesRegex(distrilock.BusyError, "another call of this program"):
                await self.job(-1, wait=0)
            with self.assertRaisesRegex(distrilock.LockTimeoutError, "another call of this program"):
                await self.job(-1, wait=0.01)
            second.cancel()
            first.cancel()
            await asyncio.wait([first, second])
        await third
        self.assertEqual(self.order, [2])

    async def test_a_try_does_not_pass_a_call_that_connects(self) -> None:
        """The lock is free, and the earlier call gets it."""
        connecting: Future[Any] = Future()
        with mock.patch.object(aio, "_connecting", return_value=connecting):
            first = asyncio.create_task(self.job(0))
            await when("it is queued", partial(has_queued, 1))
        with self.assertRaises(distrilock.BusyError):
            await self.job(-1, wait=0)
        connecting.set_result(await aio.connect(self.server))
        await first
        self.assertEqual(self.order, [0])

    async def test_shared_locks_and_slots_fill_up(self) -> None:
        """Calls that leave room for each other all succeed, however short their limits."""
        cases: List[Any] = [{"shared": True}, {"slots": 6}]
        for options in cases:
            async with AsyncExitStack() as stack:
                locks = [aio.lock("a", server=self.server, wait=wait, **options) for wait in (None, 1e-6, 0) * 2]
                await asyncio.gather(*map(stack.enter_async_context, locks))
                self.assertEqual(len(self.other.peek("a")["holders"]), 6)

    async def test_many_tries_take_few_connections(self) -> None:
        """Each is refused by the daemon, on the connection of the one before."""
        with self.other.lock("a"), mock.patch.object(_reuse, "AGE_MAX", 10 * TIMEOUT):
            errors = await asyncio.gather(*(self.job(0, wait=0) for _ in range(100)), return_exceptions=True)
        self.assertEqual({type(each) for each in errors}, {distrilock.BusyError})
        await self.job(0)
        self.assertLess(int(self.sessions.pop().removeprefix("s-")), 50)

    async def test_the_newest_replaces_all_others(self) -> None:
        """The requests reach the daemon in the order of the calls."""
        with self.other.lock("a"):
            jobs = [asyncio.create_task(self.job(index, replace="waiting")) for index in range(10)]
            errors = await asyncio.gather(*jobs[:-1], return_exceptions=True)
        await jobs[-1]
        self.assertEqual(({type(each) for each in errors}, self.order), ({distrilock.ReplacedError}, [9]))

    async def test_a_later_name_is_not_kept_from_others(self) -> None:
        """A call waits for its first name. The holder of that may take the second."""
        with self.other.lock("a"):
            both = asyncio.create_task(self.job(0, "b"))
            await self.waiters("a", 1)
            await (await aio.lock("b", server=self.server, wait=TIMEOUT)).release()
        await both

    async def test_a_connection_that_is_passed_on_is_the_next_holders_alone(self) -> None:
        """Releasing and dropping the earlier lock again does not touch it."""
        with mock.patch.object(_reuse, "AGE_MAX", 10 * TIMEOUT):
            first = await aio.lock("a", server=self.server)
            waits = [asyncio.ensure_future(aio.lock("a", server=self.server)) for _ in range(5)]
            await self.waiters("a", 1)
            earlier = [first]
            for wait in waits:
                await earlier[-1].release()
                held = await wait
                for each in earlier:
                    await each.release()
                    self.assertRaises(distrilock.LostError, each.check)
                await held.verify()
                earlier.append(held)
            await earlier[-1].release()
        self.assertLess(len({each._client for each in earlier}), len(earlier))


class CycleTest(WithDaemon):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.one, self.two = await aio.connect(self.server), await aio.connect(self.server)
        self.addAsyncCleanup(self.one.close)
        self.addAsyncCleanup(self.two.close)

    async def visit(self, client: aio.Client, name: str) -> None:
        async with client.lock(name):
            pass

    async def test_tasks_with_one_lock_each_are_no_deadlock(self) -> None:
        """The daemon sees a cycle of two clients, whose holders wait for nothing."""
        with mock.patch.object(_call.Call, "_send", autospec=True, side_effect=_call.Call._send) as send:
            async with self.one.lock("x"), self.two.lock("y"):
                later = asyncio.gather(self.visit(self.one, "y"), self.visit(self.two, "x"))
                await when("a request is repeated", lambda: send.call_count > 4 or later.done())
            await later

    async def test_threads_with_one_lock_each_are_no_deadlock(self) -> None:
        """The same with threads."""
        send = mock.patch.object(_call.Call, "_send", autospec=True, side_effect=_call.Call._send)
        with send as sent, distrilock.Client(self.server) as one, ThreadPoolExecutor() as threads:
            with one.lock("x"), self.other.lock("y"):
                later = [threads.submit(one.lock, "y"), threads.submit(self.other.lock, "x")]
                eventually("a request is repeated", lambda: sent.call_count > 4 or any(each.done() for each in later))
            for each in later:
                each.result(TIMEOUT).release()

    async def test_long_work_of_others_is_no_deadlock(self) -> None:
        """The cycle lasts, but the blocks that hold its locks only sleep."""
        ends: List[bool] = []

        async def in_a_task(client: aio.Client, name: str) -> None:
            async with client.lock(name):
                while not ends:
                    await asyncio.sleep(0.01)

        def in_a_thread(client: distrilock.Client, name: str) -> None:
            with client.lock(name):
                while not ends:
                    threading.Event().wait(0.05)

        def is_repeated(calls: Any) -> bool:
            return bool(sent.call_count > 5 or calls.done())

        send = mock.patch.object(_call.Call, "_send", autospec=True, side_effect=_call.Call._send)
        with mock.patch.object(_call, "CYCLE_MAX", 0.0), send as sent, distrilock.Client(self.server) as third:
            threads = ThreadPoolExecutor(4)
            self.addCleanup(threads.shutdown)
            self.addCleanup(ends.append, True)
            loop = asyncio.get_running_loop()

            def in_threads(client: distrilock.Client, name: str) -> Any:
                return loop.run_in_executor(threads, in_a_thread, client, name)

            ways: List[Any] = [(in_a_task, self.one, self.two), (in_threads, third, self.other)]
            for start, one, two in ways:
                ends.clear()
                holders = asyncio.gather(start(one, "x"), start(two, "y"))
                await when("both hold", lambda: all(self.other.peek(name)["locked"] for name in "xy"))
                await when("both blocks run", lambda: sum(bool(each._block) for each in _base.held_locks()) == 2)
                sent.reset_mock()
                later = asyncio.gather(start(one, "y"), start(two, "x"))
                await when("a request is repeated", partial(is_repeated, later))
                ends.append(True)
                await asyncio.gather(holders, later)

    async def test_a_block_that_waits_for_its_thread_is_in_a_cycle(self) -> None:
        """The thread holds nothing itself. Its block joins it, or polls it."""

        def visit(client: distrilock.Client, name: str) -> None:
            client.lock(name).release()

        def join(future: Any) -> None:
            future.result()

        def poll(future: Any) -> None:
            while not future.done():
                time.sleep(0.01)
            future.result()

        def hold(client: distrilock.Client, name: str, other: str, wait: Any, both: threading.Barrier) -> None:
            with client.lock(name), ThreadPoolExecutor() as threads:
                both.wait(TIMEOUT)
                wait(threads.submit(visit, client, other))

        with mock.patch.object(_call, "CYCLE_MAX", 0.2), distrilock.Client(self.server) as third:
            for wait in join, poll:
                both = threading.Barrier(2)
                holders = (third, "p", "q", wait, both), (self.other, "q", "p", wait, both)
                ends = asyncio.gather(*(asyncio.to_thread(hold, *each) for each in holders), return_exceptions=True)
                kinds = {type(each) for each in await asyncio.wait_for(ends, TIMEOUT)}
                self.assertEqual(kinds, {distrilock.DeadlockError, type(None)})

    async def test_a_block_that_shields_its_task_is_in_a_cycle(self) -> None:
        """What the block awaits does not lead to the task, but the task was created in it."""

        async def hold(client: aio.Client, name: str, other: str) -> None:
            async with client.lock(name):
                await when("both hold", lambda: self.other.peek(other)["locked"])
                await asyncio.shield(self.visit(client, other))

        with mock.patch.object(_call, "CYCLE_MAX", 0.2):
            ends = asyncio.gather(hold(self.one, "x", "y"), hold(self.two, "y", "x"), return_exceptions=True)
            kinds = {type(each) for each in await asyncio.wait_for(ends, TIMEOUT)}
        self.assertEqual(kinds, {distrilock.DeadlockError, type(None)})

    async def test_a_release_may_overtake_the_refusal(self) -> None:
        """The daemon finds a cycle through a lock, confirms its release, and refuses only then."""
        for order in "xy", "yx":
            session = Session("db1", _timing.Timing(), 0)
            tickets = {name: PendingAcquire(AcquireParams([distrilock.Wanted(name)])) for name in order}
            for ticket in tickets.values():
                session.acquire(0, ticket)
            session.receive(0, b'{"id":%d,"ok":true,"lock":"x"}' % tickets["x"].request)
            session.release(0, tickets["x"].future.result(0))
            session.receive(0, b'{"id":4,"ok":true,"lock":"x"}')
            session.receive(0, b'{"id":%d,"ok":false,"error":"deadlock"}' % tickets["y"].request)
            self.assertIsInstance(tickets["y"].future.exception(0), distrilock.DeadlockError)
            self.assertTrue(tickets["y"].had_other_names)

    async def test_a_real_cycle_is_refused(self) -> None:
        """The block that holds one lock waits for the other, itself or through other tasks."""

        async def older() -> None:
            async with self.one.lock("x"):
                await self.visit(self.one, "y")

        async def in_a_group(visit: Any) -> None:
            if sys.version_info >= (3, 11):
                async with asyncio.TaskGroup() as group:
                    group.create_task(refused(asyncio.wait_for(visit, TIMEOUT)))
            else:
                await refused(visit)

        async def refused(visit: Any) -> None:
            with self.assertRaises(distrilock.DeadlockError):
                await visit

        ways: List[Callable[[Any], Any]] = [
            refused,
            lambda visit: refused(asyncio.gather(visit)),
            lambda visit: refused(asyncio.create_task(visit)),
            lambda visit: refused(asyncio.wait_for(visit, TIMEOUT)),
            in_a_group,
        ]
        for way in ways:
            async with self.two.lock("y"):
                task = asyncio.create_task(older())
                await self.waiters("y", 1)
                await way(self.visit(self.two, "x"))
            await task

    async def test_a_cycle_that_lasts_is_refused(self) -> None:
        """Nothing shows that the holders wait for the tasks or threads which they have started."""

        async def of_tasks(client: aio.Client, held: aio.Held, name: str) -> None:
            try:
                await asyncio.shield(self.visit(client, name))
            finally:
                await held.release()

        def of_threads(client: distrilock.Client, held: distrilock.Held, name: str) -> None:
            with held, client.lock(name):
                pass

        with mock.patch.object(_call, "CYCLE_MAX", 0.2), distrilock.Client(self.server) as third:
            x, y, p, q = await self.one.lock("x"), await self.two.lock("y"), third.lock("p"), self.other.lock("q")
            tasks = of_tasks(self.one, x, "y"), of_tasks(self.two, y, "x")
            threads = asyncio.to_thread(of_threads, third, p, "q"), asyncio.to_thread(of_threads, self.other, q, "p")
            for both in tasks, threads:
                ends = await asyncio.wait_for(asyncio.gather(*both, return_exceptions=True), TIMEOUT)
                self.assertEqual({type(each) for each in ends}, {distrilock.DeadlockError, type(None)})

    async def test_a_real_cycle_without_a_block_is_refused(self) -> None:
        """The task has acquired its lock through wait_for()."""
        async with self.one.lock("x"):
            held = await asyncio.wait_for(self.two.lock("y"), TIMEOUT)
            task = asyncio.create_task(self.visit(self.one, "y"))
            await self.waiters("y", 1)
            with self.assertRaises(distrilock.DeadlockError):
                await self.two.lock("x")
            await held.release()
            await task


class LimitTest(unittest.IsolatedAsyncioTestCase):
    """The conformance suite has the limits of a client that is connected."""

    def setUp(self) -> None:
        # It listens, and answers nothing.
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        self.frozen = daemon.server

    async def test_a_limit_includes_the_time_to_connect(self) -> None:
        """No call waits for the time to connect, nor for the limits of all calls before it."""
        options: Any = {"server": self.frozen, "shared": True}
        with ThreadPoolExecutor() as threads:
            began = time.monotonic()
            blocking = [threads.submit(distrilock.lock, "a", wait=wait, **options) for wait in (0.001, 0.1)]
            calls = [aio.lock("a", wait=wait, **options) for wait in (0.001, 0.1) * 20]
            errors = await asyncio.gather(*calls, *map(asyncio.wrap_future, blocking), return_exceptions=True)
        self.assertEqual({type(each) for each in errors}, {distrilock.ConnectError})
        self.assertLess(time.monotonic() - began, 10)

    async def test_a_try_outlasts_a_stall(self) -> None:
        """It is still connecting when a longer wait has given up."""
        daemon = Daemon()
        self.addCleanup(daemon.stop)
        daemon.process.send_signal(signal.SIGSTOP)
        await asyncio.to_thread(os.waitid, os.P_PID, daemon.process.pid, os.WSTOPPED)
        tried = asyncio.ensure_future(aio.lock("a", wait=0, server=daemon.server))
        with self.assertRaises(distrilock.ConnectError):
            await aio.lock("a", wait=0.5, server=daemon.server)
        daemon.process.send_signal(signal.SIGCONT)
        await (await tried).release()

    async def test_a_missing_daemon_is_no_busy_lock(self) -> None:
        """The call ahead of a try has not reached a daemon."""
        calls = [aio.lock("a", server="unix:/nonexistent/socket", wait=wait) for wait in (None, 0)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        self.assertEqual({type(each) for each in errors}, {distrilock.ConnectError})

    async def test_a_part_of_an_answer_is_a_sign_of_life(self) -> None:
        """An overdue wait goes on for as long as bytes come, although no ping is answered."""
        client = mock.Mock(server="db1")
        client._connection.received_bytes = 0
        ticket = PendingAcquire(AcquireParams([distrilock.Wanted("a")], 0.1))
        with mock.patch.object(_call, "until", lambda future, _: [(future, 0)]):
            steps = _call.Call(ticket.params, bool)._answer(client, ticket)
            for _ in range(10):
                next(steps)
                client._connection.received_bytes += 1
            self.assertRaises(distrilock.LockTimeoutError, list, steps)

    async def test_the_next_server_gets_its_time(self) -> None:
        """A short wait reaches the second server if the first one is silent."""
        with self.assertRaises(distrilock.ConnectError) as error:
            await aio.lock("a", wait=0.001, server=[self.frozen, "unix:/nonexistent/socket"])
        self.assertRegex(str(error.exception), r"no answer within 0\.\d+ s\nunix:/nonexistent/socket: No such file")

    async def test_a_failure_to_connect_ends_the_whole_queue(self) -> None:
        """Calls without a limit fail together, not one after the other."""
        calls = [aio.lock("a", server=self.frozen, connect_timeout=0.2) for _ in range(int(5 * TIMEOUT))]
        errors = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), TIMEOUT)
        self.assertEqual({type(each) for each in errors}, {distrilock.ConnectError})

    async def test_the_clock_counts_sleep(self) -> None:
        """Each system has its own clock that does."""
        for platform, clock in ("linux", time.CLOCK_BOOTTIME), ("darwin", time.CLOCK_MONOTONIC_RAW):
            with mock.patch("time.clock_gettime", float):
                self.assertEqual(_timing._clock_of(platform)(), clock)


if __name__ == "__main__":
    unittest.main()
