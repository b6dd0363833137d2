"""Priorities, and requests that replace older ones."""

from __future__ import annotations

import asyncio
import json
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Dict, List, Tuple, Type

from support import TIMEOUT, Daemon, eventually

import distrilock
from distrilock import aio
from distrilock._params import AcquireParams, QueueOptions, Wanted
from distrilock._session import Session, PendingAcquire
from distrilock._timing import Timing


class QueueTest(unittest.TestCase):
    def setUp(self) -> None:
        self.threads = ThreadPoolExecutor(4)
        self.addCleanup(self.threads.shutdown)
        daemon = Daemon()
        self.addCleanup(daemon.stop)
        self.server = daemon.server
        self.client = distrilock.Client(self.server)
        self.addCleanup(self.client.close)
        self.served: List[str] = []

    def queue(self, name: str, **options: Any) -> Future[None]:
        """Returns when a thread waits for the lock `a`."""

        def work() -> None:
            with distrilock.lock("a", server=self.server, name=name, **options):
                self.served.append(name)

        future = self.threads.submit(work)
        eventually("it waits", lambda: any(each["name"] == name for each in self.client.ls()[0]["waiters"]))
        return future

    def test_a_higher_priority_goes_first(self) -> None:
        """Waiters are served by priority, whenever they came."""
        with self.client.lock("a"):
            waits = [self.queue("low", priority=-100), self.queue("usual"), self.queue("high", priority=100)]
        for wait in waits:
            wait.result(TIMEOUT)
        self.assertEqual(self.served, ["high", "usual", "low"])

    def test_a_waiter_is_replaced(self) -> None:
        """The waiter that agreed to it is replaced, and the newer one takes its place. Another
        waiter and the holder stay."""
        with self.client.lock("a", replace="waiting") as held:
            old, plain = self.queue("old", replace="waiting"), self.queue("plain")
            new = self.queue("deploy-2", replace="waiting")
            with self.assertRaisesRegex(distrilock.ReplacedError, "deploy-2"):
                old.result(TIMEOUT)
            held.verify()
        for wait in plain, new:
            wait.result(TIMEOUT)
        self.assertEqual(self.served, ["deploy-2", "plain"])

    def test_a_holder_is_replaced(self) -> None:
        """The holder learns who replaces it, and keeps the lock for its own time to stop."""
        with distrilock.lock("a", server=self.server, replace="waiting", stop_within=25) as held:
            new = self.queue("deploy-2", replace="all")
            held.wait_lost(TIMEOUT)
            with self.assertRaises(distrilock.RevokedError) as raised:
                held.check()
            self.assertTrue(raised.exception.replaced)
            self.assertIn("deploy-2", raised.exception.by or "")
            self.assertGreater(raised.exception.time_left, 10, "more than by default")
            self.assertEqual(self.served, [])
        new.result(TIMEOUT)

    def test_a_task_is_replaced(self) -> None:
        """With asyncio, the holder's block is cancelled, and the newer task gets the lock."""

        async def newer() -> object:
            async with aio.lock("a", server=self.server, replace="all", priority=3):
                return self.client.peek("a")["holders"][0]["priority"]

        async def older() -> None:
            with self.assertRaises(distrilock.RevokedError) as raised:
                async with aio.lock("a", server=self.server, replace="all"):
                    task = asyncio.create_task(newer())
                    await asyncio.sleep(TIMEOUT)
            self.assertTrue(raised.exception.replaced)
            self.assertEqual(await task, 3)

        asyncio.run(older())

    def test_wrong_arguments_are_refused_with_a_remedy(self) -> None:
        """The message says what would be right."""
        cases: List[Tuple[Dict[str, Any], Type[Exception], str]] = [
            ({"priority": 101}, ValueError, "from -100 to 100"),
            ({"priority": -101}, ValueError, "from -100 to 100"),
            ({"priority": "5"}, TypeError, "a whole number"),
            ({"priority": True}, TypeError, "a whole number"),
            ({"replace": True}, ValueError, 'use "waiting", "all"'),
            ({"replace": "all", "wait": 0}, ValueError, "needs a wait"),
        ]
        for options, kind, text in cases:
            with self.assertRaisesRegex(kind, text):
                self.client.lock("a", **options)


class SimulatedTest(unittest.TestCase):
    @staticmethod
    def error(queueing: QueueOptions, **message: object) -> object:
        """What a wait ends with when the daemon says this."""
        session, ticket = Session("db1", Timing(), 0), PendingAcquire(AcquireParams([Wanted("a")], queueing=queueing))
        session.acquire(0, ticket)
        session.receive(0, json.dumps(message).encode())
        return ticket.future.exception(0)

    def test_an_older_daemon(self) -> None:
        """An ordinary request has no new members, and a refusal of them names its cause."""
        self.assertEqual(AcquireParams([Wanted("a")]).request, {"op": "acquire", "lock": "a", "wait_ms": None})
        for member, queueing in ("priority", QueueOptions(1)), ("replace", QueueOptions(0, "all")):
            error = self.error(queueing, id=2, ok=False, error="bad_request", message=f"unknown field `{member}`")
            self.assertIsInstance(error, distrilock.BadRequestError)
            self.assertIn(f"too old for {member}=", str(error))

    def test_a_kick_is_no_replacement(self) -> None:
        """A program can tell an administrator from a newer request."""
        error = self.error(QueueOptions(0, "all"), event="revoke", by="unix:root", after_ms=1000)
        assert isinstance(error, distrilock.RevokedError)
        self.assertEqual((error.replaced, error.by), (False, "unix:root"))


if __name__ == "__main__":
    unittest.main()
