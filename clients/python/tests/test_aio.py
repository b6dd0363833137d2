"""The client for asyncio against the real daemon."""

from __future__ import annotations

import asyncio
import threading
import time
import unittest
from functools import partial
from typing import List

from support import TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import aio


class AioTest(unittest.IsolatedAsyncioTestCase):
    daemon: Daemon
    server: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        cls.server = cls.daemon.server

    @classmethod
    def tearDownClass(cls) -> None:
        cls.daemon.stop()

    async def test_tasks_exclude_each_other(self) -> None:
        """Tasks of one program count up, each with a lock of its own connection: no count is
        missed."""
        counter = 0

        async def count() -> None:
            nonlocal counter
            for _ in range(10):
                async with aio.lock("counter", server=self.server) as held:
                    held.check()
                    seen = counter
                    await asyncio.sleep(0)
                    counter = seen + 1

        await asyncio.gather(*(count() for _ in range(6)))
        self.assertEqual(counter, 60)

    async def test_a_wait_is_given_up(self) -> None:
        """A task that waits is cancelled: no lock and no waiting request are left behind."""
        async with aio.connect(self.server) as client, aio.connect(self.server) as other:
            held = await client.lock("a", fence=True)
            self.assertGreater(held.fence or 0, 0)
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(other.lock("a"), 0.05)
            with self.assertRaises(distrilock.BusyError):
                await other.lock("a", wait=0)
            await held.verify()
            self.assertEqual((await client.peek("a"))["waiters"], 0)
            await held.release()
            self.assertEqual(await other.ls(), [])

    async def test_the_block_is_cancelled(self) -> None:
        """The lock file is deleted by hand, and somebody verifies the lock: the block ends with
        LostError, not its task."""
        reported: List[distrilock.LostError] = []
        with self.assertRaises(distrilock.LostError):
            async with aio.lock("b", server=self.server, on_lost=reported.append) as held:
                (self.daemon.directory / "b.lck").unlink()
                verifying = asyncio.create_task(held.verify())
                await asyncio.sleep(TIMEOUT)
        with self.assertRaises(distrilock.LostError):
            await verifying
        self.assertEqual(len(reported), 1)
        await asyncio.sleep(0)

    async def test_the_task_is_cancelled(self) -> None:
        """Somebody else cancels the task: it stays cancelled, and the lock is released."""

        async def hold() -> None:
            async with aio.lock("c", server=self.server):
                begun.set()
                await asyncio.sleep(TIMEOUT)

        begun = asyncio.Event()
        task = asyncio.create_task(hold())
        await begun.wait()
        task.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await task
        async with aio.lock("c", server=self.server, wait=TIMEOUT):
            pass

    async def test_a_block_ends_without_a_loop(self) -> None:
        """The loop is closed while a task is in a block, and the task is destroyed: its lock is
        released, and nothing is said."""

        async def hold() -> None:
            async with aio.lock("e", server=self.server):
                begun.set()
                await asyncio.Event().wait()

        def begin() -> None:
            loop = asyncio.new_event_loop()
            coroutine = hold()
            task = loop.create_task(coroutine)
            while not begun.is_set():
                loop.run_until_complete(asyncio.sleep(0.001))
            loop.close()
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            coroutine.close()

        begun = threading.Event()
        await asyncio.get_running_loop().run_in_executor(None, begin)
        async with aio.lock("e", server=self.server, wait=0):
            pass

    async def test_a_blocked_loop_keeps_its_locks(self) -> None:
        """The loop is blocked for longer than the client tolerates silence: heartbeats are sent all
        the same."""
        asyncio.get_running_loop().slow_callback_duration = TIMEOUT
        async with aio.lock("d", server=self.server, silence_max=3) as held:
            time.sleep(4)
            held.check()


class ScriptedTest(unittest.IsolatedAsyncioTestCase):
    """The client for asyncio against a daemon that follows a script."""

    def serve(self, *events: scripted.Message) -> str:
        """Grants a lock, says something, and answers whatever comes."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)

        def serve() -> None:
            peer = daemon.accept()
            peer.yes(peer.expect("acquire"), lock="a")
            peer.say(*events)
            peer.end()

        thread = threading.Thread(target=serve)
        thread.start()
        self.addCleanup(thread.join)
        return daemon.server

    async def test_a_silent_daemon_is_given_up(self) -> None:
        """Nobody answers, and the task gives up: no thread stays, so that the end of asyncio.run()
        waits for none."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        threads, errors = set(threading.enumerate()), []
        for opening in (aio.connect, partial(aio.lock, "a")):
            try:
                await asyncio.wait_for(opening(server=daemon.server), 0.1)
            except asyncio.TimeoutError as error:
                errors.append(error)
        self.assertEqual(len(errors), 2)
        eventually("the threads end", lambda: set(threading.enumerate()) <= threads)

    async def test_a_revoked_lock_is_released_in_time(self) -> None:
        """An administrator takes the lock away, and the block's end releases it in time: the block
        ends with RevokedError, not its task."""
        server = self.serve({"event": "revoke", "after_ms": 60_000})
        with self.assertRaises(distrilock.RevokedError):
            async with aio.lock("a", server=server):
                await asyncio.sleep(TIMEOUT)

    async def test_the_lock_is_lost_before_the_block(self) -> None:
        """The lock is lost before the block begins, and the block never waits: LostError is raised
        all the same."""
        held = await aio.lock("a", server=self.serve({"event": "lost", "lock": "a"}))
        while not held.lost:
            await asyncio.sleep(0.01)
        with self.assertRaises(distrilock.LostError):
            async with held:
                pass
        await asyncio.sleep(0)


if __name__ == "__main__":
    unittest.main()
