"""Watching, with the real daemon and in simulated time."""

from __future__ import annotations

import asyncio
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from unittest import mock

from support import TIMEOUT, Daemon, eventually

from distrilock import Changes, Client, DisconnectedError, aio
from distrilock._session import Session
from distrilock._timing import Timing
from distrilock._changes import ChangeBuffer

NOTHING = Changes([], [], reset=True, unlisted=0)


class WatchTest(unittest.TestCase):
    def setUp(self) -> None:
        self.daemon = Daemon()
        self.addCleanup(self.daemon.stop)

    def test_a_lock_comes_and_goes(self) -> None:
        """A watch shows a lock, its release, and the end of the daemon."""
        with Client(self.daemon.server) as client, client.watch(everywhere=True) as watch:
            self.assertEqual((next(watch), watch.next(0.01)), (NOTHING, None))
            with client.lock("a"):
                self.assertEqual(next(watch).locks[0]["lock"], "a")
            self.assertEqual(next(watch).gone, ["a"])
            self.daemon.stop()
            self.assertRaises(DisconnectedError, watch.next, TIMEOUT)

    def test_a_loop_ends(self) -> None:
        """Another thread closes the watch, watches again, or closes the client."""
        with ThreadPoolExecutor(1) as pool, Client(self.daemon.server) as client:
            for end in None, client.watch, client.close:
                watch = client.watch()
                self.assertEqual(next(watch), NOTHING)
                rest = pool.submit(list[Changes], watch)
                eventually("it waits", watch._watched.waiters.copy)
                (end or watch.close)()
                self.assertEqual(rest.result(TIMEOUT), [])

    def test_a_cancelled_wait_misses_no_change(self) -> None:
        """A wait is cancelled, and the next one misses nothing."""

        async def main() -> None:
            async with aio.connect(self.daemon.server) as client, client.watch() as watch:
                self.assertEqual(await watch.next(), NOTHING)
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(watch.next(), 0.01)
                seen = []
                async with client.lock("a"):
                    async for changes in watch:
                        seen.append(changes.locks[0]["lock"])
                        watch.close()
                self.assertEqual(seen, ["a"])

        asyncio.run(main())


class WatchedTest(unittest.TestCase):
    def setUp(self) -> None:
        self.session, self.watched = Session("tcp://db1:40800", Timing(), 0.0), ChangeBuffer()
        self.session.watch(0.0, False, self.watched, Future())
        self.session.receive(0.0, b'{"id":2,"ok":true}')

    def test_changes_add_up(self) -> None:
        """A program that looks rarely gets the sum, and never half a moment."""
        self.watched.add({"reset": True, "locks": [{"lock": "b"}, {"lock": "a"}], "more": True})
        self.assertIsNone(self.watched.take())
        self.watched.add({"gone": ["a"], "unlisted": 3})
        self.assertEqual(self.watched.take(), Changes([{"lock": "b"}], ["a"], True, 3))

    def test_there_is_a_limit(self) -> None:
        """One name may change for ever. Too many names end the watch, but not the session."""
        with mock.patch("distrilock._changes.BUFFER_BYTES_MAX", 500):
            for _ in range(100):
                self.watched.add({"gone": ["a"], "locks": [{"lock": "a"}]})
            self.assertFalse(self.watched.is_over)
            self.session.receive(1.0, b'{"event":"locks","gone":["b","c","d","e","f"]}')
        self.assertIn("too many changes", str(self.watched.error))
        self.assertIsNone(self.session.ended)

    def test_silence_is_noticed(self) -> None:
        """A session that only watches has a deadline as well."""
        self.session.check(20.0)
        self.assertIsInstance(self.watched.error, DisconnectedError)

    def test_nonsense_ends_the_session(self) -> None:
        """A lock without a name is not of the protocol."""
        self.session.receive(1.0, b'{"event":"locks","locks":[7]}')
        self.assertIn("not of the protocol", str(self.watched.error))


if __name__ == "__main__":
    unittest.main()
