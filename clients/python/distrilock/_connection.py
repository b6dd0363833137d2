"""A connection and the thread that drives it: bytes between the socket and the session, heartbeats,
and the deadline.

Other threads only leave work for that thread. So a signal or an exception that interrupts them
cannot interrupt a change of the session, and a destructor, which may run at any moment in any
thread, can release a lock. For one that runs in this very thread, see `_io_thread`.

When Python ends, it stops that thread wherever it is, and then runs destructors and the ends of
`with` blocks in generators. From then on, a caller that waits for a reply drives the connection
itself.

A lock that is acquired then lasts for `silence_max`, or longer with `check()`, and an unanswered
release fails after 5 s."""

from __future__ import annotations

import logging
import math
import os
import socket
import ssl
import sys
import threading
import time
import weakref
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Callable, Deque, Dict, List, Optional, Tuple, TypeVar

from . import _descriptors, _io_thread, _poller, _stops, _threads
from ._connect import DRAIN_MAX, Opened, streams
from ._futures import wait_for
from ._poller import READ, WRITE, Poller
from ._session import FRAME_BYTES_MAX, Grant, PendingAcquire, Session
from ._timing import clock

#: The longest single wait of a busy connection. Timeouts do not advance while the host sleeps.
WAIT_MAX = 1.0

#: For how many seconds a poll shows that there is nothing to read.
POLL_AGE_MAX = 0.1

#: How many seconds the daemon has to answer a release when Python ends. Closing the connection
#: releases everything as well.
AT_END_MAX = 5.0

#: How long the end of the program waits for threads that are in the middle of a change, which takes
#: them microseconds.
CHANGE_MAX = 1.0

_WOULD_BLOCK = (BlockingIOError, InterruptedError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

T = TypeVar("T")

_logger = logging.getLogger("distrilock")

#: The connections of this process.
_open: "weakref.WeakValueDictionary[int, Connection]" = weakref.WeakValueDictionary()

#: The connections whose daemon has a lock delay. A plain dictionary works until Python's very end.
_with_lock_delay: Dict[int, Connection] = {}


class _Disowned(Exception):
    """The program has closed the descriptors of an idle connection."""


def _log_overdue(grants: List[Grant]) -> None:
    for grant in grants:
        names = ",".join(lock.name for lock in grant.locks)
        text = (
            f"the lock {names} is lost and its stop time is over, so this program may be working beside the next "
            f"holder; use check() or on_lost to stop the work, and then release the lock ({grant.lost})"
        )
        _logger.error("%s", text)


class Connection:
    """A socket to a daemon, with its session and the thread that drives both."""

    #: It is kept for a later call. Meanwhile the program knows nothing of its descriptors.
    is_kept = False
    _is_disowned = False
    _wakeup_pair: Tuple[socket.socket, ...] = ()

    def __init__(self, opened: Opened) -> None:
        self.session = Session(str(opened.server), opened.timing, opened.sent, opened.mask)
        self.session.daemon = _stops.daemon_of(opened.welcome)
        self.process = os.getpid()
        self.driver = _io_thread.Driver(opened.timing.heartbeat)
        #: Whether it has no thread.
        self.has_no_thread = False
        self._stream = opened.stream
        self._stream.setblocking(False)
        self._input = opened.rest
        self._posted: Deque[Callable[[float], None]] = deque()
        self._woken, self._wake = self._wakeup_pair = socket.socketpair()
        for each in self._wakeup_pair:
            each.setblocking(False)
        self._stream_fd, self._woken_fd = self._stream.fileno(), self._woken.fileno()
        self._descriptors = _descriptors.Descriptors(self._stream, *self._wakeup_pair)
        #: One entry for each thread that is about to wake the I/O thread. See `_close_wakeup_pair`.
        self._waking: Deque[None] = deque()
        #: The I/O thread is blocked or stopped, so the session is consistent.
        self._is_parked = True
        #: Held by whoever drives a connection that has no thread.
        self._drive_mutex = threading.Lock()
        #: Python has stopped all other threads, and that was taken into account.
        self._is_last = False
        #: The thread ends soon.
        self._is_retired = False
        self._finished = False
        #: The daemon has closed the connection, or it broke.
        self._is_broken = False
        self._read_at = clock()
        #: How many bytes have come. Even a part of a message is a sign of life.
        self.received_bytes = 0
        #: A time, and what the thread calls then. Set it before `start`.
        self.timer: Optional[Tuple[float, Callable[[], object]]] = None
        self.thread: Optional[threading.Thread] = None
        #: Whoever takes this first owns the socket: the thread, or `cancel_start`.
        self._start_permit = threading.Lock()
        _open[id(self)] = self
        self.session.last_id = opened.last_id
        if opened.ticket:
            self.session.adopt_acquire(opened.sent, opened.ticket, opened.has_lock_delay())
        elif opened.has_lock_delay():
            self.session.announce(clock(), opened.address())
        if opened.has_lock_delay():
            _with_lock_delay[id(self)] = self

    def start(self) -> None:
        """Starts the thread, if Python still starts any."""
        self.has_no_thread = not _threads.start(self._drive, f"distrilock {self.session.server}")
        if self.has_no_thread:
            self._is_last = sys.is_finalizing()
            self._lines()

    def cancel_start(self) -> None:
        """Closes the connection if `start` did not finish, unless its thread runs."""
        if self._start_permit.acquire(False):
            self.has_no_thread = True
            self._work()
            self._finish("there is no thread to drive the connection")

    def post(self, work: Callable[[float], None]) -> None:
        """Leaves work for the thread. Like the session's methods, it takes the time."""
        if self.is_forked():
            self.forget()
        self._posted.append(work)
        self._waking.append(None)
        try:
            if not self._finished and self.has_its_descriptors():
                self._send_wakeup()
        finally:
            self._waking.pop()
        if self._finished:
            self._close_wakeup_pair()
            self._work()

    def _send_wakeup(self) -> None:
        try:
            self._wake.send(b"!")
        except TimeoutError:
            raise  # This socket never blocks, so the program's signal handler has raised it.
        except OSError:
            pass  # The thread is awake, or it has finished and does what is left.

    def has_its_descriptors(self) -> bool:
        """False if the program has closed them while the connection was kept. From then on nothing
        uses or closes them. The thread ends when its timer wakes it."""
        if self.is_kept and not self._is_disowned and not self._finished and not self._descriptors.are_ours():
            # This comes first: a thread that sees the flag closes what the sockets still refer to.
            self._descriptors.disown()
            self._is_broken = True
            self._is_disowned = True
        return not self._is_disowned

    def wake(self) -> None:
        """Wakes the thread."""
        self.post(lambda _: None)

    def acquire(self, ticket: PendingAcquire) -> None:
        """Sends an acquire. The caller must wait for it, or abandon it."""
        self.post(lambda now: self.session.acquire(now, ticket))

    def release(self, grant: Grant, future: Future[None]) -> None:
        """Sends a release."""
        self.post(lambda now: self.session.release(now, grant, future))

    def wait(self, future: Future[Any], within: Optional[float] = None) -> bool:
        """Waits until something that was posted has an outcome. Returns whether it has."""
        if _io_thread.is_current():
            if future.done():
                return True
            self.driver.refuse_own_thread()
        if sys.is_finalizing() and not self._is_last:
            self._take_over()
        if self.has_no_thread:
            self._drive_until(future, within)
            return future.done()
        return wait_for(future, within)

    def result(self, future: Future[T]) -> T:
        """Waits for an answer that the daemon gives at once, and returns it."""
        if not self.is_unattended():
            self.wait(future)
        elif not self.wait(future, AT_END_MAX):
            self._finish("the daemon does not answer, and this program ends")
        return future.result()

    def poll_once(self) -> None:
        """Drives a connection that has no thread, without blocking."""
        self._drive_until(Future(), 0)

    def is_idle(self) -> bool:
        """Whether the thread has nothing to do."""
        if self._finished or self._is_disowned or self.has_no_thread:
            return True
        return self._is_parked and not self._posted

    def is_unattended(self) -> bool:
        """Whether callers have to drive the connection themselves."""
        return self.has_no_thread or sys.is_finalizing()

    def is_forked(self) -> bool:
        """Whether this process is a fork of the one that connected."""
        return self.process != os.getpid()

    def forget(self) -> None:
        """In a fork: the locks are the parent's. If the child kept the socket open, it would hold
        them when the parent is gone. Closing it here says nothing to the daemon."""
        if not self._finished:
            self._finished = True
            _with_lock_delay.pop(id(self), None)
            self._stream.close()
            self._posted.clear()
            self.session.forget()
            # The threads that were about to use them are the parent's.
            self._waking.clear()
            self._close_wakeup_pair()

    def __del__(self) -> None:
        for each in self._wakeup_pair:
            each.close()

    def _close_wakeup_pair(self) -> None:
        """Closes the wake-up sockets. If a thread is about to use them, that thread closes them
        instead, since a closed descriptor can be reused at once. A mutex would not do, since
        destructors wake the thread as well."""
        if not self._waking:
            for each in self._wakeup_pair:
                each.close()

    def _work(self) -> None:
        while self._posted:
            try:
                work = self._posted.popleft()
            except IndexError:
                return  # Another thread took it.
            work(clock())

    def _finish(self, why: str) -> None:
        """Whatever happened, nothing counts as held any more."""
        self.is_kept = False
        self.session.end(why)
        if self.has_no_thread and self._is_parked:
            self.send_bye()
        _with_lock_delay.pop(id(self), None)
        if self._is_last:
            # While a stopped thread waits for the socket, closing it ends no connection.
            self._disconnect()
        self._stream.close()
        self._finished = True
        self._close_wakeup_pair()
        self._work()

    def send_bye(self, has_exited: bool = False) -> bool:
        """Says `bye` if that is due, without a wait. Returns whether it has. This also runs when
        the globals of all modules are gone."""
        bye = b"" if self._is_broken else self.session.final_bye(has_exited)
        try:
            return bool(bye and self._stream.send(bye))
        except OSError:
            return False

    def _drain(self, poller: Poller) -> None:
        """Reads until the daemon closes. Closing with unread bytes would reset the connection
        (RFC 2525, section 2.17), and the reset may overtake the `bye`."""
        until = time.monotonic() + DRAIN_MAX
        poller.register(self._stream_fd, READ)
        with suppress(OSError):
            while (left := until - time.monotonic()) > 0 and not self._is_retired:
                self.select(poller, left)
                self._work()
                self._input = b""
                if not self._read():
                    return

    def retire(self) -> None:
        """Ends the thread, but not the connection."""
        self._is_retired = True
        self.wake()

    def _drive(self) -> None:
        with self.driver.in_this_thread():
            if self._start_permit.acquire(False):
                self._run_and_finish()

    def _run_and_finish(self) -> None:
        why: Optional[str] = "the thread that drives the connection has failed"
        try:
            self._is_parked, self.thread = False, threading.current_thread()
            _threads.take_no_signals()
            why = self._run()
        except _Disowned:
            why = "the program has closed its descriptors"
            if self.timer:
                self.timer[1]()
        finally:
            if why is not None:
                self._finish(why)
            else:
                self.has_no_thread = True
                for grant in list(self.session.held):
                    grant.reported.set()  # for the threads that wait for a loss
            self._is_parked = True

    def _run(self) -> Optional[str]:
        """Returns why the connection has ended; None if the thread ends before that."""
        self._lines()
        poller = _poller.for_reading(self._woken_fd, self._stream_fd)
        why = None
        while why is None:
            if self._is_retired:
                return None
            why = self._poll(poller, math.inf)
        poller.unregister(self._stream_fd)
        # This starts the stop times of the locks, so that none ends later than the connection.
        self._check_stop_times()
        while left := self.session.stop_left(clock()):
            if self._is_retired:
                return None
            self.select(poller, min(left, WAIT_MAX, self._check_stop_times()))
            self._work()
        self._check_stop_times()
        if self.send_bye():
            self._drain(poller)
        return why

    def _check_stop_times(self) -> float:
        """Logs the lost locks whose stop time has ended. Returns the seconds to the next."""
        session = self.session
        if not session.just_lost and not session.stopping:
            return math.inf
        now = clock()
        overdue = session.take_overdue(now)
        if overdue:
            _io_thread.call_outside(_log_overdue, overdue)
        return session.stopping[0][0] - now if session.stopping else math.inf

    def _poll(self, poller: Poller, within: float) -> Optional[str]:
        """Runs one iteration of the I/O loop. Returns why the connection has ended, once it
        has."""
        session = self.session
        now = clock()
        session.check(now)
        if self.timer and now >= self.timer[0]:
            self.timer[1]()
            self.timer = None
        if self._posted:
            self._work()
        session.tick(clock())
        if session.ended:
            return ""
        if session.just_lost or session.stopping:
            within = min(within, self._check_stop_times())
        try:
            if session.outbox:
                self._write()
                poller.register(self._stream_fd, READ | WRITE if session.outbox else READ)
            now = clock()
            next_tick = session.next_tick()
            if next_tick is not None:
                within = min(next_tick - now, WAIT_MAX, within)
            if self.timer and self.timer[0] - now < within:
                within = self.timer[0] - now
            session.unread_for = 0.0
            is_only_woken = self.select(poller, within if within > 0 else 0.0)
            now = clock()
            elapsed = now - self._read_at
            self._read_at = now
            if session.held and elapsed > 2 * WAIT_MAX:
                session.unread_for = elapsed
            # After a delay, something may have come since the poll.
            if (is_only_woken and elapsed < POLL_AGE_MAX) or self._read():
                return None
            why = "the daemon closed the connection"
        except OSError as error:
            why = f"the connection broke: {error.strerror or error}"
        self._is_broken = True
        session.end(why)
        return why

    def select(self, poller: Poller, within: float) -> bool:
        """Waits for the socket or for work. Returns whether a wake-up is all that has come."""
        self._is_parked = True
        ready = dict(poller.poll(None if within == math.inf else within * 1000))
        self._is_parked = False
        self.driver.renew()
        if not self.has_its_descriptors():
            raise _Disowned
        if self._woken_fd not in ready:
            return False
        try:
            self._woken.recv(4096)
        except BlockingIOError:
            pass
        return self._stream_fd not in ready

    def _drive_until(self, future: Future[Any], within: Optional[float]) -> None:
        """Drives a connection that has no thread, until something has an outcome."""
        until = math.inf if within is None else time.monotonic() + within
        left = until - time.monotonic()
        while not self._finished:
            if self._drive_mutex.acquire(timeout=max(min(left, WAIT_MAX), 0.0)):
                try:
                    with self.driver.in_this_thread():
                        self._is_parked = False
                        poller = _poller.for_reading(self._woken_fd, self._stream_fd)
                        why = self._poll(poller, min(left, WAIT_MAX))
                        self._is_parked = True
                        if why is not None and not self.session.stop_left(clock()):
                            self._finish(why)
                finally:
                    self._drive_mutex.release()
            left = until - time.monotonic()
            if left <= 0 or future.done() and not self._posted:
                return

    def _take_over(self) -> None:
        """Python has stopped all other threads. Nothing waits for them any more, nor for a mutex
        that they may have."""
        self.has_no_thread = self._is_last = True
        if self._finished:
            return
        self._drive_mutex = threading.Lock()
        self._waking.clear()
        self.session.detach_threads()
        if not self._is_parked:
            # Nobody knows what is sent and read already.
            self._work()
            self._finish("Python has stopped the thread that drives the connection")

    def _disconnect(self) -> None:
        try:
            # SSLSocket.shutdown would wait for the stopped thread.
            socket.socket.shutdown(self._stream, socket.SHUT_RDWR)
        except OSError:
            pass

    def _write(self) -> None:
        outbox = self.session.outbox
        while outbox:
            try:
                count = self._stream.send(outbox[:FRAME_BYTES_MAX])
            except _WOULD_BLOCK:
                return
            del outbox[:count]

    def _read(self) -> bool:
        """Reads what has come. False if the daemon has closed the connection."""
        while True:
            try:
                received = self._stream.recv(FRAME_BYTES_MAX)
            except _WOULD_BLOCK:
                return True
            if not received:
                return False
            self.received_bytes += len(received)
            self._input += received
            self._lines()
            # What TLS has decrypted already makes no descriptor readable.
            if not isinstance(self._stream, ssl.SSLSocket) or not self._stream.pending():
                return True

    def _lines(self) -> None:
        self.session.check(clock())
        *lines, rest = self._input.split(b"\n")
        for line in lines:
            self.session.receive(clock(), line)
        self._input = rest
        if len(rest) > FRAME_BYTES_MAX:
            self.session.end(
                f"what the daemon sent is not of the protocol: a line of more than {FRAME_BYTES_MAX} bytes"
            )


class _Exit:
    """Says `bye` on the connections that are left when the program's work is certainly over. Exit
    handlers are too early: other handlers, destructors and daemon threads still work under the
    locks. Python clears `sys` after all other modules (finalize_modules in Python/pylifecycle.c),
    so this is kept there."""

    def __init__(self) -> None:
        self._connections, self._getpid = _with_lock_delay, os.getpid
        setattr(sys, f"distrilock_exit_{id(self)}", self)

    def __del__(self) -> None:
        for connection in self._connections.copy().values():
            if connection.process == self._getpid() and connection._is_parked:
                connection.send_bye(has_exited=True)


def _forget() -> None:
    for connection in list(_open.values()):
        connection.has_its_descriptors()
    for stream in list(streams):
        stream.close()
    for connection in list(_open.values()):
        connection.forget()


def _wait_until_idle() -> None:
    """Waits until the I/O threads are idle, before Python stops them."""
    until = time.monotonic() + CHANGE_MAX
    for connection in list(_open.values()):
        connection.wake()
        while not connection.is_idle() and time.monotonic() < until:
            time.sleep(0.0005)
    _Exit()


def _retire() -> None:
    """Ends the threads. A later release drives the connection itself."""
    for connection in list(_open.values()):
        connection.retire()
    _Exit()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget)
_threads.at_end(_wait_until_idle, _retire)
