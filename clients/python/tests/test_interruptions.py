"""Whatever interrupts a call or its reply, no lock is left behind and no loss is missed."""

from __future__ import annotations

import asyncio
import gc
import itertools
import os
import select
import socket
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

from support import TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import _connect, _idle, _reuse, aio

#: With these, no timer ends a wait or a connection within a test.
HOUR = 3600.0
SLOW: Any = {"silence_max": HOUR}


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


class WithoutTimers(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        patch = mock.patch.object(_reuse, "AGE_MAX", HOUR)
        patch.start()
        self.addCleanup(patch.stop)
        _idle.close_all(TIMEOUT)
        self.addCleanup(_idle.close_all, TIMEOUT)
        gc.freeze()  # so that collections are quick
        self.addCleanup(gc.unfreeze)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)


class RealTest(WithoutTimers):
    def setUp(self) -> None:
        super().setUp()
        self.daemon = Daemon("--dead-after", "1h")
        self.addCleanup(self.daemon.stop)
        self.client, self.other = (distrilock.Client(self.daemon.server, **SLOW) for _ in range(2))

    def is_free(self) -> bool:
        return not self.other.peek("a")["locked"]

    def test_a_signal_handler_comes_at_any_point(self) -> None:
        """It raises, or uses the client. The client lives on, and no lock is left."""
        for handler in partial(throw, KeyboardInterrupt), partial(throw, TimeoutError), self.client.ping:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", RuntimeWarning)  # of locks that nobody keeps
                for step in itertools.count():
                    if not interrupt(step, handler, partial(self.client.lock, "a")):
                        break
                    eventually(f"it is free after step {step}", lambda: self.is_free() or gc.collect() < 0)
            self.assertGreater(step, 50)

    def test_a_timeout_from_a_signal_handler_reaches_the_caller(self) -> None:
        """It is an OSError, and comes just before the call wakes the connection's thread."""
        alarm = TimeoutError("alarm")
        alarms = [alarm]

        def check() -> bool:
            # The connection's thread checks too, whenever a reply wakes it.
            if alarms and threading.current_thread() is threading.main_thread():
                raise alarms.pop()
            return True

        patch = mock.patch.object(self.client._connection, "has_its_descriptors", check)
        with patch, self.assertRaises(TimeoutError) as raised:
            self.client.lock("a", wait=0.1)
        self.assertIs(raised.exception, alarm)

    def test_a_signal_interrupts_the_modules_lock_at_any_point(self) -> None:
        """The next call gets the lock."""
        lock = partial(distrilock.lock, "a", server=self.daemon.server, wait=TIMEOUT)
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
            self.assertRaises(distrilock.AlreadyHeldError, self.client.lock, "a")
            self.client.lock("b").release()
        waiting.result(TIMEOUT).release()

    def test_a_fork_does_not_hold_the_lock(self) -> None:
        """The parent keeps it."""
        with self.client.lock("a") as held, warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            child = os.fork()
            if not child:
                os._exit(0 if held.lost else 1)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
            held.verify()


class ScriptedTest(WithoutTimers):
    def acquire(self, reply: Callable[[bytes], bytes] = bytes, silence_max: float = HOUR) -> distrilock.Held:
        """Acquires a lock. `reply` may change the daemon's line."""
        daemon = scripted.Daemon(dead_after_ms=10**7)
        self.addCleanup(daemon.close)
        connecting = self.threads.submit(distrilock.Client, daemon.server, silence_max=silence_max)
        self.peer = daemon.accept()
        self.addCleanup(self.peer.close)
        hello = self.peer.request()
        assert hello
        self.peer.courtesy(hello)
        self.client = connecting.result(TIMEOUT)
        self.losses: List[distrilock.LostError] = []
        held = self.threads.submit(self.client.lock, "a", wait=0, on_lost=self.losses.append)
        self.peer.send(reply(b'{"id":%d,"ok":true,"lock":"a"}\n' % self.peer.expect("acquire")["id"]))
        return held.result(TIMEOUT)

    def test_a_signal_interrupts_the_handshake(self) -> None:
        """The client reads the replies before it closes, so no reset can overtake its `bye`."""

        def serve(listener: socket.socket) -> bytes:
            with listener.accept()[0] as peer:
                peer.settimeout(TIMEOUT)
                peer.sendall(b"a reply that nobody has read")
                with peer.makefile("rb") as lines:
                    self.assertIn(b'{"op":"bye"}\n', lines)
                peer.shutdown(socket.SHUT_WR)
                return peer.recv(1)

        def interrupt(replies: _connect._Replies, _: int) -> None:
            select.select([replies._stream], [], [], TIMEOUT)
            raise KeyboardInterrupt

        with socket.create_server(("127.0.0.1", 0)) as listener:
            served = self.threads.submit(serve, listener)
            patient = mock.patch.object(_connect, "DRAIN_MAX", TIMEOUT)
            with patient, mock.patch.object(_connect._Replies, "next", interrupt), self.assertRaises(KeyboardInterrupt):
                distrilock.lock("a", server=f"127.0.0.1:{listener.getsockname()[1]}")
            self.assertEqual(served.result(TIMEOUT), b"")

    def test_a_holder_that_computes_is_told(self) -> None:
        """The lock is lost or revoked, or the connection ends, and the holder calls nothing."""
        for event in "lost", "revoke", None:
            held = self.acquire()
            self.peer.say({"event": event, "lock": "a"}) if event else self.peer.close()
            eventually("on_lost is called", lambda: self.losses)
            self.peer.close()
            self.assertRaises(distrilock.LostError, held.release)

    def test_a_loss_comes_with_the_grant(self) -> None:
        """Both arrive in one read."""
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
            self.peer.no(request, "not_held") if is_refused else self.peer.close()
            self.assertIsInstance(released.exception(TIMEOUT), distrilock.LostError)
