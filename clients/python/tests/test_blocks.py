"""No `with` block begins without its lock, or loses it to the end of another block."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import AsyncIterator, Callable, Iterator
from unittest import mock

from support import TIMEOUT, Daemon, eventually

import distrilock
from distrilock import LostError, RevokedError, aio, filelock

IN_USE = r'in use by another `with` block; call lock\(\) again .*with distrilock.*lock\("a"\):'


def in_a_statement(held: distrilock.Held, work: Callable[[], object]) -> None:
    with held:
        work()


def in_a_stack(held: distrilock.Held, work: Callable[[], object]) -> None:
    with ExitStack() as stack:
        stack.enter_context(held)
        work()


class BlocksTest(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = f"{folder.name}/index"
        server = f"unix:{folder.name}/socket"
        self.addCleanup(Daemon("--tcp", server).stop)
        environment = mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": server})
        environment.start()
        self.addCleanup(environment.stop)
        self.admin = distrilock.Client()
        self.addCleanup(self.admin.close)
        self.pool = ThreadPoolExecutor(8)
        self.addCleanup(self.pool.shutdown)
        self.begun, self.may_end = threading.Event(), threading.Event()
        self.addCleanup(self.may_end.set)

    def is_locked(self, name: str = "a") -> bool:
        return bool(self.admin.peek(name)["locked"])

    def kick(self, name: str = "a") -> None:
        self.admin._ask("kick", lock=name, reason="maintenance", after_ms=60_000).result()

    def work(self) -> None:
        self.begun.set()
        self.may_end.wait(TIMEOUT)

    def test_a_block_beside_that_of_another_thread_is_refused(self) -> None:
        """The first block keeps its lock."""
        for first, second in (in_a_statement, in_a_statement), (in_a_statement, in_a_stack), (in_a_stack, in_a_stack):
            with self.subTest(first=first.__name__, second=second.__name__):
                self.begun.clear()
                self.may_end.clear()
                held = distrilock.lock("a")
                working = self.pool.submit(first, held, self.work)
                self.begun.wait(TIMEOUT)
                self.assertRaisesRegex(LostError, IN_USE, second, held, self.fail)
                self.assertTrue(self.is_locked())
                self.may_end.set()
                working.result(TIMEOUT)
                self.assertFalse(self.is_locked())

    def test_of_threads_that_share_a_lock_one_works(self) -> None:
        for _ in range(20):
            held = distrilock.lock("a")
            calls = [self.pool.submit(in_a_statement, held, held.verify) for _ in range(8)]
            errors = [call.exception(TIMEOUT) for call in calls]
            self.assertEqual(sum("call lock() again" in str(each) for each in errors), 7)
            self.assertIn(None, errors)
            self.assertFalse(self.is_locked())

    def test_a_block_beside_a_suspended_one_is_refused(self) -> None:
        """Generators and coroutines share their thread."""

        def steps() -> Iterator[None]:
            with held:
                yield

        held, first = distrilock.lock("a"), steps()
        next(first)
        self.assertRaisesRegex(LostError, IN_USE, next, steps())
        self.assertEqual((self.is_locked(), list(first), self.is_locked()), (True, [], False))

    async def test_a_block_beside_that_of_another_task_is_refused(self) -> None:
        async def second() -> None:
            async with held:
                self.fail()

        async with aio.lock("a") as held:
            with self.assertRaisesRegex(LostError, IN_USE):
                await asyncio.create_task(second())
            await held.verify()
        self.assertFalse(self.is_locked())

    def test_no_block_begins_between_the_last_one_and_the_release(self) -> None:
        held = distrilock.lock("a")
        with mock.patch.object(held, "release"), held:
            pass
        self.assertRaisesRegex(LostError, IN_USE, in_a_statement, held, self.fail)
        held.release()

    def test_a_block_may_begin_inside_that_of_a_stack(self) -> None:
        with distrilock.lock("a") as held:
            in_a_stack(held, lambda: in_a_statement(held, held.verify))

    async def test_a_block_may_begin_inside_that_of_a_context_manager(self) -> None:
        """The outer block's frame is suspended, but belongs to the same task."""

        @asynccontextmanager
        async def holding() -> AsyncIterator[aio.Held]:
            async with aio.lock("a") as held:
                yield held

        async with holding() as held, held:
            await held.verify()

    def test_a_block_may_begin_inside_that_of_a_blocking_context_manager(self) -> None:
        @contextmanager
        def holding() -> Iterator[distrilock.Held]:
            with distrilock.lock("a") as held:
                yield held

        with holding() as held:
            for inner in in_a_statement, in_a_stack:
                inner(held, held.verify)
            self.assertIsInstance(self.pool.submit(in_a_statement, held, self.fail).exception(TIMEOUT), LostError)
            held.verify()
        self.assertFalse(self.is_locked())

    async def test_a_coroutine_may_begin_a_block_inside_those_of_two_context_managers(self) -> None:
        @contextmanager
        def holding() -> Iterator[distrilock.Held]:
            with distrilock.lock("a") as held:
                yield held

        @contextmanager
        def wrapping() -> Iterator[distrilock.Held]:
            with holding() as held:
                yield held

        with wrapping() as held:
            in_a_statement(held, held.verify)
            held.verify()
        self.assertFalse(self.is_locked())

    def test_a_block_beside_a_generator_that_another_thread_continues_is_refused(self) -> None:
        held = distrilock.lock("a")
        works = threading.Event()
        may_end = threading.Event()

        def steps() -> Iterator[None]:
            with held:
                yield
                works.set()
                may_end.wait(TIMEOUT)

        generator = steps()
        next(generator)
        rest = self.pool.submit(list, generator)
        self.assertTrue(works.wait(TIMEOUT))
        self.assertRaisesRegex(LostError, IN_USE, in_a_statement, held, self.fail)
        may_end.set()
        rest.result(TIMEOUT)

    def test_a_stack_beside_that_of_the_acquiring_thread_is_refused(self) -> None:
        """Nothing shows whether the first has handed the lock on."""
        with ExitStack() as stack:
            held = stack.enter_context(distrilock.lock("a"))
            self.assertRegex(str(self.pool.submit(in_a_stack, held, self.fail).exception(TIMEOUT)), IN_USE)
            held.verify()

    def test_an_inner_block_leaves_the_lock_to_the_outer_one(self) -> None:
        with distrilock.lock("a") as held:
            for inner in in_a_statement, in_a_stack:
                inner(held, held.verify)
                held.verify()
        self.assertFalse(self.is_locked())

    async def test_a_loss_cancels_the_outer_block_after_an_inner_one(self) -> None:
        with self.assertRaises(RevokedError):
            async with aio.lock("a") as held:
                async with held:
                    pass
                await held.verify()
                self.kick()
                await asyncio.sleep(TIMEOUT)
        self.assertFalse(self.is_locked())

    def test_a_stack_may_outlast_the_block_in_which_it_gets_the_lock(self) -> None:
        with ExitStack() as stack:
            with distrilock.lock("a") as held:
                stack.enter_context(held)
            held.verify()
        self.assertFalse(self.is_locked())

    def test_a_thread_keeps_the_lock_that_it_has_taken_over_from_a_stack(self) -> None:
        with ExitStack() as stack:
            working = self.pool.submit(in_a_statement, stack.enter_context(distrilock.lock("a")), self.work)
            self.begun.wait(TIMEOUT)
        self.assertTrue(self.is_locked())
        self.may_end.set()
        working.result(TIMEOUT)
        self.assertFalse(self.is_locked())

    async def test_a_stack_whose_lock_another_block_has_released_fails(self) -> None:
        with self.assertRaisesRegex(LostError, "released by the end of another"), ExitStack() as stack:
            in_a_statement(stack.enter_context(distrilock.lock("a")), list)
        with self.assertRaisesRegex(LostError, "released by the end of another"):
            async with AsyncExitStack() as tasks_stack, await tasks_stack.enter_async_context(aio.lock("a")):
                pass

    def test_a_stack_that_was_taken_over_ends_without_an_error_in_a_fork(self) -> None:
        with ExitStack() as stack:
            held = stack.enter_context(distrilock.lock("a"))
            in_a_statement(held, list)
            with mock.patch.object(held._connection, "is_forked", return_value=True):
                stack.close()

    async def test_no_block_begins_on_a_lost_lock(self) -> None:
        """The next holder need not wait for the stop time."""
        held = distrilock.lock("a")
        self.kick()
        held.wait_lost(TIMEOUT)
        self.assertRaises(RevokedError, in_a_statement, held, self.fail)
        self.assertFalse(self.is_locked())
        tasks_held = await aio.lock("a")
        self.kick()
        eventually("it is lost", lambda: tasks_held.lost)
        with self.assertRaises(RevokedError):
            async with tasks_held:
                self.fail()
        self.assertFalse(self.is_locked())

    def test_an_exit_with_status_0_does_not_hide_a_loss(self) -> None:
        with self.assertRaises(LostError), distrilock.Client() as client, client.lock("a"):
            client.close()
            sys.exit(0)

    def test_no_block_begins_on_a_file_lock_that_is_lost_or_released(self) -> None:
        lock, name = filelock.FileLock(self.path), filelock.name_of_path(self.path)
        acquired = lock.acquire()
        self.kick(name)
        eventually("it is lost", lambda: not lock.is_locked)
        with self.assertRaises(RevokedError), acquired:
            self.fail()
        self.assertFalse(self.is_locked(name))
        with self.assertRaisesRegex(LostError, r"call acquire\(\) again"), acquired:
            self.fail()
        with lock.acquire():
            self.assertTrue(self.is_locked(name))


if __name__ == "__main__":
    unittest.main()
