"""The fast path: while a session is idle, its thread lends the socket to callers and sleeps.

A caller then sends its acquire or release and reads the reply, which saves two switches between
threads. It accepts only a plain success, and never touches the session. Anything else wakes the
thread: another reply, an event, a second request, or the end of the loan. The thread then takes the
socket back, and tells the session what has happened. It watches the socket whenever no reply is
due, so a holder learns of a loss as soon as without a loan.

A signal handler or a destructor can interrupt a caller between any two bytecodes, and then raise,
block, or use the same client. So there is no mutex. Each step is one call into C, which the global
interpreter lock makes atomic, and either the caller or the thread wins it:

- `dict.setdefault` decides who handles a reply, and whether another request follows.
- `results.extend(map(call, permit))` takes a one-time permit, makes the system call, and records
  its result. The thread takes the permits that are left.

Requests pass through the connection's thread instead if:

- the `Client` holds or waits for another lock;
- the connection uses TLS, or the lock directory is on NFS or CephFS;
- the program uses gevent or a Python without the global interpreter lock, or does not run on
  Linux;
- 16 other connections of the process are on the fast path."""

from __future__ import annotations

import select
import socket
import sys
import time
import weakref
from types import BuiltinMethodType
from typing import Any, Dict, List, Optional, cast

from ._config import has_fast_paths
from ._futures import Outcome
from ._params import AcquireParams, HeldLock, ProtocolError
from ._session import Grant, PendingAcquire, Reply, Session, decode, encode, release_request
from ._timing import clock

#: The longest loan, in seconds. No heartbeats are sent during one.
LENGTH_MAX = 0.5

#: How many seconds a caller waits for a reply before it leaves that to the thread.
REPLY_WITHIN = 0.05

#: How many loans a process has at once. Each takes two descriptors.
LOANS_MAX = 16

#: A longer reply is left to the thread.
REPLY_BYTES_MAX = 448

_loans: "weakref.WeakSet[Loan]" = weakref.WeakSet()


def is_possible(stream: socket.socket) -> bool:
    """Whether the steps are atomic. The sockets of TLS and gevent are Python code."""
    if not has_fast_paths():
        return False
    has_gil = sys.implementation.name == "cpython" and getattr(sys, "_is_gil_enabled", lambda: True)()
    return has_gil and hasattr(select, "epoll") and isinstance(stream.recv, BuiltinMethodType)


def _acquire_line(ident: int, params: AcquireParams) -> bytes:
    """What `encode` returns, sooner. Lock names need no escapes."""
    if not params.is_plain:
        return encode(ident, params.request)
    wait = f',"wait_ms":{params.request["wait_ms"] or "null"}' if params.waits else ""
    return b'{"id":%d,"op":"acquire","lock":"%b"%b}\n' % (ident, params.names[0].encode(), wait.encode())


def _release_line(ident: int, names: List[str]) -> bytes:
    if len(names) != 1:
        return encode(ident, release_request(names))
    return b'{"id":%d,"op":"release","lock":"%b"}\n' % (ident, names[0].encode())


def _success(line: bytes, ident: int) -> Optional[Reply]:
    """The reply, if nothing else has come and it needs no attention."""
    if not line.startswith(b'{"id":%d,"ok":true,' % ident) or line.find(b"\n") != len(line) - 1:
        return None
    reply = decode(line)
    return None if "valid_ms" in reply or "event" in reply else reply


class Exchange:
    """A request and its reply. With a ticket it is an acquire, and otherwise a release."""

    def __init__(
        self, ident: int, line: bytes, future: Outcome[Any], ticket: Optional[PendingAcquire], grant: Optional[Grant]
    ) -> None:
        self.ident, self.line, self.future, self.ticket, self.grant = ident, line, future, ticket, grant
        self.sent = clock()
        self.write_permit, self.read_permit = iter((line,)), iter((REPLY_BYTES_MAX,))
        self.written: List[int] = []
        self.received: List[bytes] = []
        #: "accepted": whether the caller has handled the reply. "next": the following exchange, or
        #: None if the loan has ended.
        self.decided: Dict[str, Any] = {}


class Loan:
    """See the module. Its descriptors are closed with the last reference to it, so a late caller
    cannot reach those of anybody else."""

    #: The latest exchange, or the one before it.
    _last: Exchange
    #: When the thread takes the socket back.
    until: float

    def __init__(self, stream: socket.socket, session: Session) -> None:
        self._stream, self._session = stream, session
        #: The thread waits for the first, and the caller for the second. Unlike poll(2), epoll(7)
        #: lets one thread change what another waits for without waking it.
        self.events, self.replies = select.epoll(), select.epoll()
        for each in self.events, self.replies:
            each.register(stream, select.EPOLLIN)
        _loans.add(self)

    # The thread's side

    @classmethod
    def prepare(cls, stream: socket.socket, session: Session) -> Optional[Loan]:
        """A loan that has not begun, if one is possible."""
        try:
            return cls(stream, session) if len(_loans) < LOANS_MAX and is_possible(stream) else None
        except OSError:
            return None  # There are no descriptors to spare.

    def begin(self) -> None:
        """Lets callers send. The session must be idle."""
        self._last = Exchange(self._session.last_id, b"", Outcome(), None, None)
        self._last.decided["accepted"] = True
        self.until = clock() + min(LENGTH_MAX, self._session.timing.heartbeat)

    def end(self, patience: float) -> bytes:
        """Brings the session up to date. Returns what a caller has read and not handled."""
        last, session = self._last, self._session
        while following := last.decided.setdefault("next", None):
            last = following
        if last.decided.setdefault("accepted", False):
            session.last_id = last.ident
            if last.ticket and last.grant:
                last.ticket.grant = last.grant
                session.adopt_grant(last.grant)
            return b""
        last.future.borrowed = None
        last.received.extend(b"" for _ in last.read_permit)
        last.written.extend(0 for _ in last.write_permit)
        until = time.monotonic() + patience
        while not (is_known := bool(last.written and last.received)) and time.monotonic() < until:
            time.sleep(0.0001)  # The caller is in a system call that does not block.
        session.last_id = last.ident - 1
        if last.ticket:
            session.acquire(last.sent, last.ticket)
        elif last.grant:
            session.adopt_grant(last.grant)
            session.release(last.sent, last.grant, last.future)
        # This wakes the caller. If the socket is closed before the caller runs, epoll(7) forgets
        # the event, and the caller wakes after REPLY_WITHIN.
        self.replies.modify(self._stream, select.EPOLLOUT)
        if not is_known:
            session.end("a thread has stopped in the middle of a request")
            return b""
        session.outbox[:] = last.line[last.written[0] :]
        session.unread_for = clock() - last.sent
        return last.received[0]

    # The caller's side

    def acquire(self, ticket: PendingAcquire) -> bool:
        """Sends an acquire, unless it returns False. The caller must call `finish` then."""
        last = self._last
        if last.ticket:
            return False
        ident = last.ident + 1
        return self._send(last, Exchange(ident, _acquire_line(ident, ticket.params), ticket.future, ticket, None))

    def release(self, grant: Grant, future: Outcome[None]) -> bool:
        """Sends a release, unless it returns False. The caller must call `finish` then."""
        last = self._last
        if not last.ticket or last.grant is not grant or grant.lost:
            return False
        ident = last.ident + 1
        if not self._send(last, Exchange(ident, _release_line(ident, grant.names), future, None, grant)):
            return False
        grant.reported.set()  # Nobody has to wait for a loss any more.
        return True

    def _send(self, last: Exchange, exchange: Exchange) -> bool:
        if exchange.sent >= self.until or not last.decided.get("accepted"):
            return False
        if last.decided.setdefault("next", exchange) is not exchange:
            return False
        self._last = exchange
        exchange.future.borrowed = self, exchange
        try:
            self.events.modify(self._stream, 0)
            exchange.written.extend(map(self._stream.send, exchange.write_permit))
        except (OSError, ValueError) as error:
            if not self._is_of_socket(error):
                raise
            exchange.written.append(0)
        return True

    @staticmethod
    def _is_of_socket(error: BaseException) -> bool:
        """Whether a call into C has raised it. A signal handler, which may raise TimeoutError, adds
        its frame to the traceback."""
        return not (error.__traceback__ and error.__traceback__.tb_next)

    def finish(self, exchange: Exchange) -> bool:
        """Reads the reply once `replies` is ready, and completes the future. If this returns False
        or raises, the caller must wake the thread."""
        try:
            exchange.received.extend(map(self._stream.recv, exchange.read_permit))
            self.events.modify(self._stream, select.EPOLLIN)
        except (OSError, ValueError) as error:
            if not self._is_of_socket(error):
                raise
            exchange.received.append(b"")
            return False
        if not exchange.received or clock() >= self.until or not self._is_success(exchange):
            return False
        if not exchange.decided.setdefault("accepted", True):
            return False
        exchange.future.set_result(exchange.grant if exchange.ticket else None)
        return True

    def _is_success(self, exchange: Exchange) -> bool:
        """Whether the caller can handle what it has read. It notes a grant."""
        line, ticket = exchange.received[0], exchange.ticket
        name = ticket.params.names[0] if ticket else cast(Grant, exchange.grant).locks[0].name
        is_bare = line == b'{"id":%d,"ok":true,"lock":"%b"}\n' % (exchange.ident, name.encode())
        try:
            if not ticket:
                return is_bare or _success(line, exchange.ident) is not None
            if is_bare and ticket.params.is_plain:
                locks = [HeldLock(name, (), None)]
            elif reply := _success(line, exchange.ident):
                locks = ticket.params.read(reply)
            else:
                return False
        except ProtocolError:
            return False
        exchange.grant = grant = Grant(locks, ticket.on_lost)
        grant.first_deadline = exchange.sent + self._session.timing.silence_max
        return True
