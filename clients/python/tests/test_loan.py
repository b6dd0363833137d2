"""Callers that borrow the socket: whatever happens meanwhile, it ends as if the thread had it."""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import sys
import threading
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, Callable, List
from unittest import mock

from support import PATIENCE, Daemon, eventually

import distrilock
import scripted
from distrilock import _connection, _idle, _loan, _reuse, aio
from distrilock._params import AcquireParams
from distrilock._session import encode

#: With these, no timer ends a loan, a wait or a connection within a test.
HOUR = 3600.0
SLOW: Any = {"silence_max": HOUR}


def is_lent(client: Any) -> bool:
    return client._connection._loan is not None


def lend(client: Any) -> None:
    """Lets the thread of an idle client lend its socket, as it does after a release."""
    connection, is_prepared = client._connection, threading.Event()

    def prepare(_: float) -> None:
        is_prepared.wait()  # until the wake-up has been sent, which would end the loan
        with suppress(BlockingIOError):
            connection._woken.recv(4096)
        connection._next_loan = _loan.Loan(connection._stream, connection.session)

    connection.post(prepare)
    is_prepared.set()
    eventually("it is lent", lambda: not connection._posted and is_lent(client))


def interrupt(step: int, handler: Callable[[], object], lock: Callable[[], distrilock.Held]) -> bool:
    """Takes and releases a lock, and calls the handler at one of the points at which Python handles
    signals. Returns False if there are fewer points."""
    steps = itertools.count()

    def profile(frame: FrameType, event: str, _: object) -> None:
        is_ours = frame.f_globals.get("__package__") == "distrilock" and frame.f_code.co_name != "__del__"
        if is_ours and event in ("call", "c_return") and next(steps) == step:
            handler()

    with suppress(KeyboardInterrupt, TimeoutError):
        sys.setprofile(profile)
        try:
            with lock():
                pass
        finally:
            sys.setprofile(None)
    return next(steps) > step


def throw(kind: type[BaseException]) -> None:
    raise kind


class WithLongLoans(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        timers = (_loan, "LENGTH_MAX"), (_connection, "REPLY_WITHIN"), (aio, "REPLY_WITHIN"), (_reuse, "AGE_MAX")
        for module, name in timers:
            patch = mock.patch.object(module, name, HOUR)
            patch.start()
            self.addCleanup(patch.stop)
        _idle.close_all(PATIENCE)
        self.addCleanup(_idle.close_all, PATIENCE)
        gc.freeze()  # so that collections are quick
        self.addCleanup(gc.unfreeze)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)


class RealTest(WithLongLoans):
    def setUp(self) -> None:
        super().setUp()
        self.daemon = Daemon("--dead-after", "1h")
        self.addCleanup(self.daemon.stop)
        self.client, self.other = (distrilock.Client(self.daemon.server, **SLOW) for _ in range(2))
        lend(self.client)

    def is_free(self) -> bool:
        return not self.other.peek("a")["locked"]

    async def test_the_thread_sleeps(self) -> None:
        """A loop of locks soon needs the thread no more, whatever it asks for."""
        client = await aio.connect(self.daemon.server, **SLOW)
        post = mock.patch.object(_connection.Connection, "post", autospec=True, side_effect=_connection.Connection.post)
        cases: List[Any] = [{}, {"wait": 0}, {"shared": True}, {"slots": 2, "fence": True}]
        with post as posted:
            for options in cases * 25:
                with self.other.lock("a", "b", **options) as held:
                    self.assertEqual(held.slot, 0 if "slots" in options else None)
                async with client.lock("c", **options):
                    pass
        self.assertLess(posted.call_count, 100)

    def test_the_requests_are_the_same(self) -> None:
        """The shortcut for plain requests writes what the session would."""
        for wait in None, True, False, 0, 1e-9, 60:
            params = AcquireParams([distrilock.Wanted("a-1._")], wait)
            self.assertEqual(_loan._acquire_line(7, params), encode(7, params.request))

    def test_a_signal_handler_comes_at_any_point(self) -> None:
        """It raises, or uses the client. The client lives on, and no lock is left."""
        for handler in partial(throw, KeyboardInterrupt), partial(throw, TimeoutError), self.client.ping:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", RuntimeWarning)  # of locks that nobody keeps
                for step in itertools.count():
                    if not interrupt(step, handler, partial(self.client.lock, "a")):
                        break
                    eventually(f"it is free after step {step}", lambda: self.is_free() or gc.collect() < 0)
                    lend(self.client)
            self.assertGreater(step, 50)

    def test_a_signal_interrupts_the_modules_lock_at_any_point(self) -> None:
        """The next call gets the lock."""
        lock = partial(distrilock.lock, "a", server=self.daemon.server, wait=PATIENCE)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", RuntimeWarning)
            for step in range(200):
                lock().release()
                interrupt(step, partial(throw, KeyboardInterrupt), lock)
                eventually(f"it is free after step {step}", lambda: self.is_free() or gc.collect() < 0)

    async def test_a_task_is_cancelled_at_any_point(self) -> None:
        """It waits for a free or a busy lock, or for its release. No lock or request is left."""
        client = await aio.connect(self.daemon.server, **SLOW)

        async def visit(name: str) -> None:
            async with client.lock(name):
                pass

        with self.other.lock("busy"):
            for name, turns in itertools.product(("a", "busy"), range(15)):
                lend(client)
                task = asyncio.create_task(visit(name))
                for _ in range(turns):
                    await asyncio.sleep(0)
                    self.other.ping()
                task.cancel()
                await asyncio.wait([task])
                eventually("nothing is left", lambda: self.is_free() and not self.other.peek("busy")["waiters"])

    def test_another_thread_uses_the_client(self) -> None:
        """It does so while the first one waits for its reply. Both get theirs."""
        with self.other.lock("a"):
            waiting = self.threads.submit(self.client.lock, "a")
            eventually("it waits", lambda: self.other.peek("a")["waiters"])
            self.assertTrue(is_lent(self.client))
            self.assertRaises(distrilock.AlreadyHeldError, self.client.lock, "a")
            self.client.lock("b").release()
        waiting.result(PATIENCE).release()

    def test_a_fork_does_not_hold_the_lock(self) -> None:
        """The session has not heard of the lock yet."""
        with self.client.lock("a") as held, warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            child = os.fork()
            if not child:
                os._exit(0 if held.lost else 1)
            self.assertEqual((os.waitpid(child, 0)[1], is_lent(self.client)), (0, True))
            held.verify()


class ScriptedTest(WithLongLoans):
    def acquire(self, reply: Callable[[bytes], bytes] = bytes, silence_max: float = HOUR) -> distrilock.Held:
        """Acquires a lock during a loan. `reply` may change the daemon's line."""
        daemon = scripted.Daemon(dead_after_ms=10**7)
        self.addCleanup(daemon.close)
        connecting = self.threads.submit(distrilock.Client, daemon.server, silence_max=silence_max)
        self.peer = daemon.accept()
        self.addCleanup(self.peer.close)
        hello = self.peer.request()
        assert hello
        self.peer.courtesy(hello)
        self.client = connecting.result(PATIENCE)
        lend(self.client)
        self.losses: List[distrilock.LostError] = []
        held = self.threads.submit(self.client.lock, "a", wait=0, on_lost=self.losses.append)
        self.peer.send(reply(b'{"id":%d,"ok":true,"lock":"a"}\n' % self.peer.expect("acquire")["id"]))
        return held.result(PATIENCE)

    def test_a_holder_that_computes_is_told(self) -> None:
        """The lock is lost or revoked, or the connection ends, and the holder calls nothing."""
        for event in "lost", "revoke", None:
            held = self.acquire()
            self.assertTrue(is_lent(self.client))
            self.peer.say({"event": event, "lock": "a"}) if event else self.peer.close()
            eventually("on_lost is called", lambda: self.losses)
            self.peer.close()
            self.assertRaises(distrilock.LostError, held.release)

    def test_a_loss_comes_with_the_grant(self) -> None:
        """The caller reads both, or a part of the event."""
        for reason in b"short", b"long" * 200:
            lost = b'{"event":"lost","lock":"a","reason":"%b"}\n' % reason
            held = self.acquire(partial(lambda event, grant: grant + event, lost))
            eventually("on_lost is called", lambda: self.losses)
            self.assertRaises(distrilock.LostError, held.release)

    def test_the_daemon_falls_silent(self) -> None:
        """The lock gets its heartbeat, and is given up."""
        held = self.acquire(silence_max=3)
        self.assertTrue(0 < held.valid_for <= 3)
        self.peer.expect("ping")
        eventually("on_lost is called", lambda: self.losses)
        self.assertRaises(distrilock.LostError, held.release)

    def test_the_grant_is_checked(self) -> None:
        """Its `valid_ms` counts, and one of another lock ends the connection."""
        held = self.acquire(lambda line: line.replace(b"}", b',"valid_ms":60000}'))
        self.assertLessEqual(held.valid_for, 60)
        self.peer.close()
        self.assertRaises(distrilock.LostError, held.release)
        self.assertRaises(distrilock.DisconnectedError, self.acquire, lambda line: line.replace(b'"a"', b'"b"'))

    def test_a_release_is_not_confirmed(self) -> None:
        """It is refused, or the connection ends in place of the reply."""
        for is_refused in True, False:
            released = self.threads.submit(self.acquire().release)
            request = self.peer.expect("release")
            self.assertTrue(is_lent(self.client))
            self.peer.no(request, "not_held") if is_refused else self.peer.close()
            self.assertIsInstance(released.exception(PATIENCE), distrilock.LostError)
