"""Blocking work under `aio.Held.to_thread` never goes on without its lock."""

from __future__ import annotations

import asyncio
import contextvars
import subprocess
import tempfile
import threading
import tracemalloc
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any, List
from unittest import mock

from support import TIMEOUT, Daemon, eventually, program

import distrilock
from distrilock import _holders, _idle, _reuse, aio


class ThreadsTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.server = f"unix:{folder.name}/socket"
        self.addCleanup(Daemon("--tcp", self.server).stop)
        self.rival = distrilock.Client(self.server)
        self.addCleanup(self.rival.close)
        self.begun, self.may_end = threading.Event(), threading.Event()
        #: What the work has seen at its end.
        self.seen: List[str] = []

    def tearDown(self) -> None:
        self.may_end.set()

    async def test_repeated_cancellations_take_no_memory(self) -> None:
        """A cancel scope of anyio cancels its task again in each turn of the loop."""

        async def request() -> None:
            async with aio.lock("job", server=self.server) as held:
                await held.to_thread(self.work)

        asyncio.get_running_loop().set_debug(False)
        task = asyncio.create_task(request())
        await asyncio.to_thread(self.begun.wait, TIMEOUT)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for _ in range(2000):
            task.cancel()
            await asyncio.sleep(0)
        grown, _ = tracemalloc.get_traced_memory()
        self.may_end.set()
        await asyncio.wait([task])
        self.assertEqual((task.cancelled(), self.seen), (True, ["held"]))
        self.assertLess(grown, 200_000)

    def work(self) -> None:
        """The witness: its last step is to ask whether a rival could have the lock."""
        self.begun.set()
        self.may_end.wait(TIMEOUT)
        self.seen.append("free" if self.is_free() else "held")

    def is_free(self) -> bool:
        try:
            self.rival.lock("job", wait=0).release()
        except distrilock.BusyError:
            return False
        return True

    async def until(self, event: threading.Event) -> None:
        """Waits without the default executor, which a test may have filled."""
        while not event.is_set():
            await asyncio.sleep(0.005)

    async def outlasts(self, task: asyncio.Task[Any]) -> None:
        """The task and its lock stay until the work has ended, and the lock is free afterwards."""
        # A release would be sent within a few turns of the loop.
        for _ in range(20):
            await asyncio.sleep(0)
            self.assertFalse(self.is_free())
        self.assertFalse(task.done())
        self.may_end.set()
        await asyncio.wait([task], timeout=TIMEOUT)
        self.assertEqual(self.seen, ["held"])
        self.rival.lock("job", wait=TIMEOUT).release()

    async def hold(self) -> None:
        async with aio.lock("job", server=self.server) as held:
            await held.to_thread(self.work)

    async def test_arguments_results_errors_and_context_are_passed(self) -> None:
        """It is called like asyncio.to_thread."""
        variable = contextvars.ContextVar[int]("variable")
        variable.set(7)
        async with aio.lock("job", server=self.server) as held:
            self.assertEqual(await held.to_thread(dict, [("a", 1)], function=2), {"a": 1, "function": 2})
            self.assertEqual(await held.to_thread(variable.get), 7)
            self.assertNotEqual(await held.to_thread(threading.get_ident), threading.get_ident())
            with self.assertRaises(ValueError):
                await held.to_thread(int, "x")

    async def test_a_blocking_call_has_opened_the_connection(self) -> None:
        """Calls of both kinds reuse each other's connections."""
        self.addCleanup(_idle.close_all, TIMEOUT)
        with mock.patch.object(_reuse, "AGE_MAX", 3600.0), mock.patch.object(_reuse, "TIMESTAMP_STEP", -1.0):
            first = distrilock.lock("migrate", server=self.server)
        first.release()
        eventually("it is idle", lambda: id(first._connection) in _idle._idle)
        async with aio.lock("job", server=self.server) as held:
            self.assertIs(held._connection, first._connection)
            self.assertEqual(await held.to_thread(int, "7"), 7)

    async def test_a_kick_waits_for_the_work(self) -> None:
        """The holder is kicked: its block fails, but only when the thread has ended."""
        told = threading.Event()

        async def hold() -> None:
            async with aio.lock("job", server=self.server, on_lost=lambda _: told.set()) as held:
                await held.to_thread(self.work)

        task = asyncio.create_task(hold())
        await self.until(self.begun)
        command = [program("distrilock"), "kick", "--server", self.server, "--reason", "test", "job"]
        kick = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        await self.until(told)
        await self.outlasts(task)
        self.assertIsInstance(task.exception(), distrilock.RevokedError)
        await kick.wait()

    async def test_repeated_cancellations_wait_for_the_work(self) -> None:
        """The task is cancelled again and again: it ends as cancelled, after the thread."""
        task = asyncio.create_task(self.hold())
        await self.until(self.begun)
        for _ in range(5):
            task.cancel()
            await asyncio.sleep(0)
        await self.outlasts(task)
        self.assertTrue(task.cancelled())

    async def test_a_timeout_waits_for_the_work(self) -> None:
        """The time for the block expires: the timeout is raised after the thread has ended."""
        holding = asyncio.create_task(self.hold())
        await self.until(self.begun)
        task = asyncio.create_task(asyncio.wait_for(holding, 0))
        await self.outlasts(task)
        self.assertIsInstance(task.exception(), asyncio.TimeoutError)

    async def test_an_inner_block_waits_too(self) -> None:
        """The work runs by the outer of two locks, and is cancelled: the inner one stays as well."""

        async def hold() -> None:
            async with aio.lock("outer", server=self.server) as outer, aio.lock("job", server=self.server):
                await outer.to_thread(self.work)

        task = asyncio.create_task(hold())
        await self.until(self.begun)
        task.cancel()
        await self.outlasts(task)

    async def test_the_release_waits_for_work_of_other_tasks(self) -> None:
        """gather() fails early and leaves the work behind, and the block's end is cancelled too."""
        failed = threading.Event()

        async def fail() -> None:
            await self.until(self.begun)
            failed.set()
            raise ValueError()

        async def hold() -> None:
            async with aio.lock("job", server=self.server) as held:
                await asyncio.gather(held.to_thread(self.work), fail())

        task = asyncio.create_task(hold())
        await self.until(failed)
        for _ in range(10):
            await asyncio.sleep(0)
        task.cancel()
        await self.outlasts(task)
        self.assertTrue(task.cancelled())

    async def test_closing_the_client_waits_for_the_work(self) -> None:
        """The client is closed while another task works under one of its locks."""
        client = await aio.connect(self.server)
        held = await client.lock("job")
        working = asyncio.create_task(held.to_thread(self.work))
        await self.until(self.begun)
        await self.outlasts(asyncio.create_task(client.close()))
        await working
        with self.assertRaises(distrilock.LostError):
            await held.release()

    async def test_work_does_not_begin_once_it_is_cancelled_or_without_its_lock(self) -> None:
        """The executor is busy, so a cancelled call returns at once. Another comes after the
        release."""
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        busy = loop.run_in_executor(None, self.may_end.wait, TIMEOUT)
        async with aio.lock("job", server=self.server) as held:
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(held.to_thread(self.work), 0.01)
        self.assertFalse(busy.done())
        self.may_end.set()
        with self.assertRaises(distrilock.LostError):
            await held.to_thread(self.work)
        self.assertFalse(self.begun.is_set())

    async def test_a_block_that_works_waits_for_no_other_task(self) -> None:
        """A block whose thread works will release by itself, so it is part of no deadlock."""
        task = asyncio.create_task(self.hold())
        await self.until(self.begun)
        self.assertFalse(_holders.coroutine_may_wait(task.get_coro()))
        await self.outlasts(task)

    async def test_a_block_that_ends_without_a_loop_waits_for_the_work(self) -> None:
        """The loop is closed during the work, and the task is destroyed."""
        closed = threading.Event()

        def abandon() -> None:
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(lambda *_: None)
            coroutine = self.hold()
            loop.create_task(coroutine)
            loop.run_until_complete(self.until(self.begun))
            loop.close()
            closed.set()
            coroutine.close()

        task = asyncio.create_task(asyncio.to_thread(abandon))
        await self.until(closed)
        await self.outlasts(task)


if __name__ == "__main__":
    unittest.main()
