"""A session as its client knows it: what was requested, what is held, and until when.

It decides without a socket and without a clock: time is an argument, and bytes go into an outbox.
Only one thread, the one that drives the connection, calls it. Others read `Session.deadline`,
`Grant.until` and `Grant.lost`, and may set the last one: what has been lost stays lost.

The deadline: the daemon gives a silent client up, and grants its locks to others. So the client
counts from when the last answered request was *sent*, since the daemon cannot have received it
earlier, and stops before the daemon gives it up."""

from __future__ import annotations

import copy
import enum
import json
import math
from collections import deque
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import Any, Callable, Deque, Dict, List, Mapping, NamedTuple, Optional, Tuple, TypeVar

from ._params import AcquireParams, ProtocolError, HeldLock, unsigned
from ._errors import (
    AlreadyHeldError,
    DisconnectedError,
    DistrilockError,
    LostError,
    NotHeldError,
    RevokedError,
    TooSlowError,
    excerpt,
    flag,
    refused,
    printable,
)
from ._futures import Latch, Outcome
from ._job import is_job_deadlock
from ._timing import Timing
from ._token_mask import NO_TOKEN, TokenMask
from ._changes import ChangeBuffer

FRAME_BYTES_MAX = 65_536

#: With this message, a daemon that stops confirms a release, although it calls the lock lost.
_STOPS = "the daemon stops"

Reply = Mapping[str, Any]
Notify = Callable[[LostError], object]
T = TypeVar("T")


def settle(future: Optional[Future[T]], result: T) -> None:
    """Sets the result, unless the future is already done or cancelled."""
    if future is not None:
        try:
            future.set_result(result)
        except InvalidStateError:
            pass


def fail(future: Optional[Future[T]], error: DistrilockError) -> None:
    """Sets the error, unless the future is already done or cancelled. It is a copy: each raise adds
    to an error's traceback."""
    if future is not None:
        try:
            future.set_exception(error._refreshed() if isinstance(error, LostError) else copy.copy(error))
        except InvalidStateError:
            pass


def _settle_unless(future: Optional[Future[None]], error: Optional[DistrilockError]) -> None:
    if error:
        fail(future, error)
    else:
        settle(future, None)


_to_json = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_from_json = json.JSONDecoder().raw_decode


def encode(ident: int, request: Mapping[str, Any]) -> bytes:
    """The line of a request."""
    line = f'{{"id":{ident}'
    # For anything but a string, the encoder first sets itself up, which costs more than the rest.
    for name, value in request.items():
        if value is None:
            line += f',"{name}":null'
        elif type(value) is int:
            line += f',"{name}":{value}'
        else:
            line += f',"{name}":{_to_json(value)}'
    return f"{line}}}\n".encode()


def decode(line: bytes, mask: TokenMask = NO_TOKEN) -> Dict[str, Any]:
    """Reads a message of the daemon."""
    try:
        # json.loads() would look for white space with two regular expressions.
        text = line.decode().strip(" \t\r\n")
        message, end = _from_json(text)
        if end < len(text):
            raise ValueError("there is more after the message")
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"not JSON: {excerpt(mask.line(line))}") from error
    if not isinstance(message, dict):
        raise ProtocolError(f"neither reply nor event: {excerpt(mask.line(line))}")
    mask.sentences(message)
    return message


class Grant:
    """Locks that were granted together and have not been released."""

    #: The program releases it without having learnt of any loss, so its work ran to its end.
    is_unaware = False

    def __init__(self, locks: List[HeldLock], on_lost: Optional[Notify]) -> None:
        self.locks = locks
        #: Those that the daemon still keeps for the session.
        self.names = [lock.name for lock in locks]
        #: Until when the storage is certain to keep them, if it says so.
        self.proven_until = math.inf
        #: Names that the daemon doubts, and until when they are certain to be held.
        self.suspects: Dict[str, float] = {}
        #: The earliest of these times.
        self.until = math.inf
        self.lost: Optional[LostError] = None
        #: Set when the loss has been reported, or when it is released.
        self.reported = Latch()
        self.on_lost = on_lost

    def lose(self, lost: LostError) -> None:
        """Records why it is lost. Later reasons are ignored."""
        if self.lost is None:
            self.lost = lost

    def update(self) -> None:
        """Recomputes `until`."""
        self.until = min([self.proven_until, *self.suspects.values()])


class PendingAcquire:
    """An acquire under way."""

    def __init__(self, params: AcquireParams, on_lost: Optional[Notify] = None) -> None:
        self.params, self.on_lost = params, on_lost
        self.future: Outcome[Grant] = Outcome()
        self.request = 0
        self.grant: Optional[Grant] = None
        #: Nobody wants the grant any more.
        self.abandoned = False
        #: Between its request and its refusal, the session held or wanted other names as well.
        self.had_other_names = False
        #: It was refused for a cycle through an enclosing run.
        self.is_job_deadlock = False
        #: When it was sent, if that was together with the hello.
        self.pipelined_at = -math.inf


class _NameState(enum.Enum):
    """What the session does with a name."""

    #: It holds the name, or waits for it.
    WANTED = enum.auto()
    #: The daemon has yet to confirm its release, or the end of its wait.
    LEAVING = enum.auto()


class _Pending(NamedTuple):
    """A request that has not been answered yet."""

    sent: float
    #: Called with the time, the reply, and until when the reply guarantees the locks.
    replied: Callable[[float, Reply, Optional[float]], None]
    #: Called with the reason if the session ends before the reply.
    ended: Callable[[DisconnectedError], None]


def _nothing(*_: object) -> None:
    """For requests whose answer, or its absence, needs nothing."""


class Session:
    """The state of one connection: its requests, its locks and its deadline."""

    def __init__(self, server: str, timing: Timing, now: float, mask: TokenMask = NO_TOKEN) -> None:
        self.server, self.timing = server, timing
        self._mask = mask
        #: Identifies the daemon, and says since when the session knows it.
        self.daemon, self.opened = server, now
        #: Lines to be sent.
        self.outbox = bytearray()
        #: When everything is lost if nothing more is heard. It means something only while something
        #: is held.
        self.deadline = now + timing.silence_max
        self.ended: Optional[DisconnectedError] = None
        #: Until when the program may be stopping its work, once the session has ended.
        self._stopped_by = -math.inf
        #: Until when a revocation has promised the program its locks.
        self._promised_until = -math.inf
        #: The daemon has been told this client's times, and so has a lock delay for it.
        self._has_lock_delay = False
        #: The session has ended with locks that the daemon may still keep.
        self._owes_bye = False
        #: The program has closed the client, so its work is over.
        self._is_closed = False
        #: For how long what is being received may have lain unread, since the program was paused.
        self.unread_for = 0.0
        #: A set in the order of the grants, so that a release need not search.
        self.held: Dict[Grant, None] = {}
        #: No held lock ends for the storage's silence before this, so until then nothing has to
        #: look at each of them. After a release it may be earlier than necessary.
        self._due = math.inf
        #: Lost grants whose stop time `take_overdue` has yet to start.
        self.just_lost: List[Grant] = []
        #: The other lost grants, in the order in which their stop times end.
        self.stopping: Deque[Tuple[float, Grant]] = deque()
        self._watched: Optional[ChangeBuffer] = None
        self._revoked: Optional[RevokedError] = None
        self.last_id = 1  # the hello
        self._last_acquire = 0
        self._pending: Dict[int, _Pending] = {}
        #: The names in use.
        self._names: Dict[str, _NameState] = {}
        #: Acquires without an outcome. Those without a request wait until a name of theirs is
        #: released.
        self._tickets: List[PendingAcquire] = []
        self._pinging = self._probing = False
        self._next_ping = now
        self._leaving = False

    # Time

    def announce(self, now: float, address: Optional[str]) -> None:
        """Tells the daemon how long the work may go on after the connection has broken. With an
        address, this promises that the connection stays open meanwhile: see `stop_left`."""
        self._has_lock_delay = True
        self._send(now, {"op": "timing", **self.timing.announced(), **({"address": address} if address else {})})

    def _is_busy(self) -> bool:
        return bool(self._pending or self.held or self._watched)

    def _extend_deadline(self, sent: float) -> None:
        self.deadline = max(self.deadline, sent + self.timing.silence_max)

    def next_tick(self) -> Optional[float]:
        """When `check` or `tick` has something to do."""
        if self.ended or not self._is_busy():
            return None
        return min(self.deadline, math.inf if self._pinging else self._next_ping, self._due)

    def check(self, now: float) -> None:
        """Expires the session and its locks if their deadlines have passed. Call it before any
        other method, so that a late reply cannot revive them."""
        if now >= self.deadline and not self.ended and self._is_busy():
            why = f"the daemon answered nothing for {self.timing.silence_max:.1f} s"
            self.end(why, self._time_left(now, self.deadline))
        if now >= self._due:
            self.sweep(now)

    def sweep(self, now: float) -> None:
        """Checks the deadline of each held lock. Call it after a deadline has changed."""
        for grant in list(self.held):
            if now >= grant.until:
                grant.lose(self.storage_timeout_error(now, grant))
            if grant.lost:
                self.report(grant)
        self._due = min([grant.until for grant in self.held if not grant.lost], default=math.inf)

    def _time_left(self, now: float, deadline: float) -> float:
        """Less than the stop time if the program was paused beyond the deadline."""
        return max(self.timing.stop_within - (now - deadline), 0.0)

    def storage_timeout_error(self, now: float, grant: Grant) -> LostError:
        """The error for a lock that the storage has not confirmed in time."""
        text = f"{self.server}: the storage did not confirm the lock in time"
        return LostError(text, time_left=self._time_left(now, grant.until))

    def silence_error(self, now: float) -> LostError:
        """The daemon is silent, and the thread that drives the connection has not noticed yet."""
        text = f"{self.server}: all locks of the connection are lost: the daemon answered nothing in time"
        return LostError(text, time_left=self._time_left(now, self.deadline))

    def fork_error(self) -> LostError:
        """The error for a lock that a fork has inherited."""
        return LostError(f"{self.server}: the lock is the parent process's, not this fork's")

    def report(self, grant: Grant) -> None:
        """Reports a loss, once."""
        if grant.lost and not grant.reported.is_set():
            grant.reported.set()
            self.just_lost.append(grant)
            if grant.on_lost:
                grant.on_lost(grant.lost)

    def take_overdue(self, now: float) -> List[Grant]:
        """Returns, once each, the lost grants that the program has kept beyond its stop time, and
        beyond the time that a revocation has promised."""
        stop_by = max(now + self.timing.stop_within, self._promised_until)
        self.stopping.extend((stop_by, grant) for grant in self.just_lost)
        self.just_lost.clear()
        overdue = []
        while self.stopping and self.stopping[0][0] <= now:
            _, grant = self.stopping.popleft()
            if grant in self.held and not self._is_closed:
                overdue.append(grant)
        return overdue

    def tick(self, now: float) -> None:
        """Sends the heartbeat that is due. An idle session needs none: it has nothing to lose."""
        if now >= self._next_ping and not self._pinging and not self.ended and self._is_busy():
            self._pinging = True
            self._next_ping = now + self.timing.heartbeat
            self._send(now, {"op": "ping"}, self._on_pong)

    def probe(self, now: float) -> None:
        """Sends a ping, unless the previous probe is unanswered."""

        def replied(now: float, _: Reply, valid_until: Optional[float]) -> None:
            self._probing = False
            self._confirm(now, valid_until)

        if not self._probing and not self._unusable():
            self._probing = True
            self._send(now, {"op": "ping"}, replied)

    def _on_pong(self, now: float, _: Reply, valid_until: Optional[float]) -> None:
        self._pinging = False
        self._confirm(now, valid_until)

    def _confirm(self, now: float, valid_until: Optional[float]) -> None:
        """A heartbeat's answer says until when the storage keeps what is held. That can only be
        later than what was known."""
        for grant in list(self.held):
            if valid_until is not None:
                known = -math.inf if grant.proven_until == math.inf else grant.proven_until
                grant.proven_until = max(known, valid_until)
            grant.update()
        self.sweep(now)
        self._schedule_ping(now)

    def _schedule_ping(self, now: float) -> None:
        """Schedules the next heartbeat well before the storage's confirmation expires."""
        if self._due < math.inf:
            self._next_ping = min(self._next_ping, now + self.timing.heartbeat_within(self._due - now))

    # The end

    def end(self, why: str, time_left: float = 0.0) -> None:
        """Ends the session: its locks are lost, and its requests fail."""
        if self.ended:
            return
        self.ended = ended = DisconnectedError(f"{self.server}: {why}; connect again")
        self._owes_bye = self._has_lock_delay and bool(self._names) and not self._leaving
        for grant in list(self.held):
            grant.lose(LostError(f"{self.server}: all locks of the connection are lost: {why}", time_left=time_left))
            self.report(grant)
        pending, self._pending = self._pending, {}
        for request in pending.values():
            request.ended(ended)
        tickets, self._tickets = self._tickets, []
        for ticket in tickets:
            fail(ticket.future, ended)
            if ticket.grant in self.just_lost:
                # The program never got this grant, so it has no work to stop.
                self.just_lost.remove(ticket.grant)
        if self._watched:
            self._watched.end(None if self._leaving else ended)
        self.outbox.clear()

    def stop_left(self, now: float) -> float:
        """For how many seconds the connection has to stay open after the end, whatever its cause.
        The program may still be stopping its work, and the end of the connection would free the
        locks: the daemon may only have been slow, or its keeper may have them."""
        if not self.ended or not self.held or self._is_closed:
            return 0.0
        if self._stopped_by == -math.inf:
            self._stopped_by = max(now + self.timing.stop_within, self._promised_until)
        return max(self._stopped_by - now, 0.0)

    def final_bye(self, has_exited: bool = False) -> bytes:
        """What to send, once, before the connection is closed. Unless the daemon hears that the
        work is over, it delays the locks of a client behind a proxy."""
        if self.ended:
            is_due = self._owes_bye and (has_exited or self._is_closed or not self.held)
        else:
            is_due = has_exited and self._has_lock_delay and bool(self._names) and not self._leaving
        if not is_due:
            return b""
        self._owes_bye = False
        return bytes(self.outbox) + b'{"op":"bye"}\n'

    def forget(self) -> None:
        """Ends the session in a fork, where nobody waits for anything: the threads that did are the
        parent's."""
        self.ended = DisconnectedError(f"{self.server}: the connection is the parent process's; connect again")
        for grant in list(self.held):
            grant.on_lost = None
            grant.lost = self.fork_error()
        self._pending, self._tickets, self._watched = {}, [], None

    def detach_threads(self) -> None:
        """Python has stopped all threads but one: those that waited for answers will never see
        them, and may hold the mutexes of their futures."""
        self._pending = {ident: _Pending(each.sent, _nothing, _nothing) for ident, each in self._pending.items()}
        self._tickets, self._pinging, self._probing = [], False, False
        if self._watched:
            self._watched.is_over, self._watched = True, None
        self._names = {name: _NameState.WANTED for grant in self.held for name in grant.names}
        for grant in list(self.held):
            grant.reported = Latch()

    def stop(self) -> Optional[LostError]:
        """The session's revocation, if its cause is that the daemon stops."""
        return self._revoked if self._revoked and self._revoked._stop else None

    def is_usable(self) -> bool:
        """Whether it may acquire locks."""
        return not (self.ended or self._leaving or self._revoked)

    def _unusable(self) -> Optional[DistrilockError]:
        if self._leaving and not self.ended:
            return DisconnectedError(f"{self.server}: this client was closed; connect again")
        return self.ended

    # Requests

    def _send(
        self,
        now: float,
        request: Mapping[str, Any],
        replied: Callable[[float, Reply, Optional[float]], None] = _nothing,
        ended: Callable[[DisconnectedError], None] = _nothing,
    ) -> int:
        if not self._is_busy():
            # An idle session sends no heartbeats, so its deadline starts here.
            self._extend_deadline(now)
            self._next_ping = now + self.timing.heartbeat
        self.last_id += 1
        self.outbox += encode(self.last_id, request)
        self._pending[self.last_id] = _Pending(now, replied, ended)
        return self.last_id

    def ask(self, now: float, request: Mapping[str, Any], future: Future[Reply]) -> None:
        """Sends a request that does not change the session's state."""
        why = self._unusable()
        if why:
            return fail(future, why)

        def replied(_: float, reply: Reply, __: Optional[float]) -> None:
            if reply["ok"]:
                settle(future, reply)
            else:
                of_pool = request["op"] == "configure"
                fail(future, refused(self.server, reply, of_pool))

        self._send(now, request, replied, lambda ended: fail(future, ended))

    def watch(self, now: float, everywhere: bool, watched: ChangeBuffer, future: Future[None]) -> None:
        """Begins to watch. A session watches once, so an earlier watch ends."""
        why = self._unusable()
        if why:
            return fail(future, why)

        def replied(_: float, reply: Reply, __: Optional[float]) -> None:
            if not reply["ok"]:
                return fail(future, refused(self.server, reply))
            if self._watched:
                self._watched.end()
            self._watched = None if watched.is_over else watched
            settle(future, None)

        request = {"op": "watch", "all": True} if everywhere else {"op": "watch"}
        self._send(now, request, replied, lambda ended: fail(future, ended))

    def unwatch(self, watched: ChangeBuffer) -> None:
        """Ignores further changes. The daemon sends them until the connection ends."""
        watched.end()
        if self._watched is watched:
            self._watched = None

    def acquire(self, now: float, ticket: PendingAcquire) -> None:
        """Sends an acquire; its answer comes through the ticket's future."""
        why = self._refusal(ticket.params.names)
        if why:
            return fail(ticket.future, why)
        if not ticket.abandoned:
            self._tickets.append(ticket)
            self._start(now, ticket)

    def adopt_acquire(self, sent: float, ticket: PendingAcquire, has_lock_delay: bool) -> None:
        """Takes over an acquire that was sent with the hello and the times, as `last_id`."""
        self._has_lock_delay, ticket.pipelined_at = has_lock_delay, sent
        self.last_id -= 1
        self.acquire(sent, ticket)
        self.outbox.clear()

    def _refusal(self, names: List[str]) -> Optional[DistrilockError]:
        """Why an acquire is not even sent."""
        why = self._unusable() or self._revoked
        if why:
            return why
        if self.timing.stop_allowed is not None:
            return TooSlowError(
                f"{self.server}: this program needs {self.timing.stop_within:.1f} s to stop its work (stop_within), "
                f"and the file server's lease allows {self.timing.stop_allowed:.1f} s at most; lower the stop time, or "
                "raise the lease time of the server (nfsd: lease-time= in /etc/nfs.conf)"
            )
        for name in names:
            if name in self._names and self._names[name] is _NameState.WANTED:
                text = f"this client holds the lock {name} already, or is acquiring it"
                return AlreadyHeldError(f"{text}; connect another client for another holder", name)
        return None

    def _start(self, now: float, ticket: PendingAcquire) -> None:
        names = ticket.params.names
        if self._names.keys().isdisjoint(names):
            self._mark(names, _NameState.WANTED)
            ticket.had_other_names = len(self._names) > 1
            ticket.request = self._send(now, ticket.params.request, partial(self._acquired, ticket))
            self._last_acquire = ticket.request

    def _mark(self, names: List[str], state: _NameState) -> None:
        for name in names:
            self._names[name] = state

    def _refuse(self, ticket: PendingAcquire, why: DistrilockError) -> None:
        self._tickets.remove(ticket)
        fail(ticket.future, why)

    def _acquired(self, ticket: PendingAcquire, now: float, reply: Reply, valid_until: Optional[float]) -> None:
        if not reply["ok"]:
            # The other names may be gone: the daemon refuses a while after it finds a cycle.
            ticket.had_other_names |= ticket.request != self._last_acquire
            ticket.is_job_deadlock = is_job_deadlock(reply)
            self._refuse(ticket, ticket.params.refusal(self.server, reply))
            return self._free(now, ticket.params.names)
        if self._leaving:
            # The daemon releases it, since bye was sent after the acquire.
            return self._refuse(ticket, self._unusable() or DisconnectedError())
        # What is wrong with the grant ends the session.
        ticket.grant = grant = Grant(ticket.params.read(reply), ticket.on_lost)
        # From here on it counts as held, even before it is delivered.
        self.held[grant] = None
        if ticket.abandoned:
            self._tickets.remove(ticket)
            self.release(now, grant)
        elif ticket.params.waits and valid_until is not None and 3 * (now - ticket.pipelined_at) > valid_until - now:
            # It counts from when the request was sent, long ago. One more heartbeat renews it.
            # A pipelined request saves that round trip if three quarters of the time are left.
            self._send(now, {"op": "ping"}, partial(self._renewed, ticket, grant))
        else:
            if valid_until is not None:
                grant.proven_until = valid_until
                grant.update()
                self._due = min(self._due, grant.until)
            self._deliver(now, ticket, grant)
        self._schedule_ping(now)

    def _renewed(
        self, ticket: PendingAcquire, grant: Grant, now: float, _: Reply, valid_until: Optional[float]
    ) -> None:
        self._confirm(now, valid_until)
        if ticket in self._tickets:
            self._deliver(now, ticket, grant)

    def _deliver(self, now: float, ticket: PendingAcquire, grant: Grant) -> None:
        self.check(now)
        if self.ended:
            return
        self._tickets.remove(ticket)
        if grant.lost:
            fail(ticket.future, grant.lost)
            self.release(now, grant)
        else:
            settle(ticket.future, grant)

    def abandon(self, now: float, ticket: PendingAcquire) -> None:
        """Ends a wait. A grant that is on its way, or that nobody took, is released."""
        ticket.abandoned = True
        if ticket.grant or not ticket.request:
            if ticket in self._tickets:
                self._tickets.remove(ticket)
            if ticket.grant:
                self.release(now, ticket.grant)
        elif ticket in self._tickets:
            self._mark(ticket.params.names, _NameState.LEAVING)
            if ticket.params.waits:
                self._send(now, {"op": "cancel", "request": ticket.request})

    def release(self, now: float, grant: Grant, future: Optional[Future[None]] = None) -> None:
        """Releases a grant. The future fails if it was lost before, or if the daemon does not
        confirm that it was held until now."""
        if grant not in self.held:
            return settle(future, None)
        # A revoked lock that is released in time was held until then. The daemon knows.
        is_kept = isinstance(grant.lost, RevokedError) and not self.ended and len(grant.names) == len(grant.locks)
        # Nobody has chosen to end the work if the daemon stops. That is a loss, unless the work
        # cannot have been cut short.
        stop = grant.lost if grant.lost and grant.lost._stop else None
        is_complete = stop is not None and grant.is_unaware and now < grant.until
        if grant.lost and not is_kept:
            # The caller learns of the loss at once. The names are released all the same.
            fail(future, grant.lost)
            future = None
        grant.on_lost = None
        grant.reported.set()  # Nobody has to wait for a loss any more.
        if self.ended or not grant.names or self._leaving:
            _settle_unless(future, stop)
        else:
            self._send_release(now, grant, future, stop, is_complete=is_complete)
        del self.held[grant]

    def _send_release(
        self, now: float, grant: Grant, future: Optional[Future[None]], stop: Optional[LostError], *, is_complete: bool
    ) -> None:
        """`stop` is the loss if the daemon stops. That fails the release unless `is_complete`."""
        names = grant.names
        self._mark(names, _NameState.LEAVING)

        def replied(now: float, reply: Reply, _: Optional[float]) -> None:
            if len(names) > 1 and not reply["ok"]:
                # One of them was lost meanwhile, so the daemon has released none.
                for name in names:
                    self._send(now, {"op": "release", "lock": name}, partial(self._released, name))
            else:
                self._free(now, names)
            if is_complete and (reply["ok"] or flag(reply, "released", reply.get("message") == _STOPS)):
                return settle(future, None)
            if reply["ok"]:
                return _settle_unless(future, stop)
            error = refused(self.server, reply)
            if isinstance(error, (LostError, NotHeldError)):  # so it was lost before
                grant.lose(LostError(str(error), error.lock or names[0]))
            fail(future, grant.lost or error)

        def ended(why: DisconnectedError) -> None:
            # The end may be old news, and somebody else may have had the lock since.
            if future is not None:
                text = f"the lock {names[0]} may have been lost, since its release was not confirmed: {why}"
                grant.lose(self._revoked or LostError(text, names[0]))
                fail(future, grant.lost or why)

        request = {"op": "release", "lock": names[0]} if len(names) == 1 else {"op": "release", "locks": names}
        self._send(now, request, replied, ended)

    def _released(self, name: str, now: float, *_: object) -> None:
        self._free(now, [name])

    def _free(self, now: float, names: List[str]) -> None:
        for name in names:
            self._names.pop(name, None)
        if not self._tickets:
            return
        for ticket in [ticket for ticket in self._tickets if not ticket.request]:
            why = self._refusal(ticket.params.names)
            if why:
                self._refuse(ticket, why)
            else:
                self._start(now, ticket)

    def verify(self, now: float, grant: Grant, future: Future[None]) -> None:
        """Asks whether everything that was granted is still real, name by name."""
        if grant.lost or grant not in self.held:
            return fail(future, grant.lost or NotHeldError("the lock was released"))
        left = set(grant.names)

        def replied(name: str, now: float, reply: Reply, _: Optional[float]) -> None:
            left.remove(name)
            if not reply["ok"]:
                error = refused(self.server, reply)
                if isinstance(error, (LostError, NotHeldError)):
                    grant.lose(LostError(str(error), name))
                    self.report(grant)
                fail(future, grant.lost or error)
            elif not left:
                _settle_unless(future, grant.lost)

        for name in grant.names:
            verified = partial(replied, name)
            self._send(now, {"op": "verify", "lock": name}, verified, lambda ended: fail(future, grant.lost or ended))

    def bye(self, now: float, future: Future[None]) -> None:
        """Says goodbye. Everything is as good as released once this is sent, so nothing counts as
        held any more."""
        self._is_closed = True
        if self.ended or self._leaving:
            return settle(future, None)
        self._leaving = True
        for grant in list(self.held):
            grant.lose(LostError(f"{self.server}: all locks of the connection are lost: this client was closed"))
            self.report(grant)

        def replied(*_: object) -> None:
            settle(future, None)
            self.end("this client was closed")

        self._send(now, {"op": "bye"}, replied, lambda _: settle(future, None))

    # Messages

    def receive(self, now: float, line: bytes) -> None:
        """Handles a message from the daemon. An invalid one ends the session."""
        if self.ended or not line.strip():
            return
        try:
            self._dispatch(now, line)
        except ValueError as error:
            self.end(f"what the daemon sent is not of the protocol: {printable(str(error))}")

    def _dispatch(self, now: float, line: bytes) -> None:
        message = decode(line, self._mask)
        event, ident, ok = message.get("event"), message.get("id"), message.get("ok")
        if isinstance(event, str) and ident is None and ok is None:
            return self._event(now, event, message)
        if event is not None or not isinstance(ok, bool):
            raise ProtocolError(f"neither reply nor event: {excerpt(self._mask.line(line))}")
        if ident is None and not ok:
            return self.end(f"the daemon closed the connection: {refused(self.server, message)}")
        pending = self._pending.pop(ident, None) if type(ident) is int else None
        if pending is None:
            raise ProtocolError(f"a reply to no request: {excerpt(self._mask.line(line))}")
        self._extend_deadline(pending.sent)
        valid_ms = message.get("valid_ms")
        valid_until = None if valid_ms is None else pending.sent + self.timing.valid(unsigned(valid_ms, "valid_ms"))
        pending.replied(now, message, valid_until)

    def _event(self, now: float, event: str, message: Mapping[str, Any]) -> None:
        if event == "locks":
            if self._watched:
                self._watched.add(message)
            return
        if event == "revoke":
            return self._revoke(now, message)
        if event == "lost" and self._revoked:
            return  # That is for clients that do not know revoke. The daemon keeps the lock until it is released.
        lock = str(message.get("lock"))
        for grant in [grant for grant in self.held if lock in grant.names]:
            if event == "lost":
                grant.names.remove(lock)
                self._names.pop(lock, None)
                reason = printable(str(message.get("reason") or "the daemon gives no reason"))
                grant.lose(LostError(f"{self.server}: the lock {lock} is lost: {reason}", lock))
            elif event == "suspect":
                valid = self.timing.valid(unsigned(message.get("valid_ms"), "valid_ms"))
                grant.suspects[lock] = now + valid
                grant.update()
            elif event == "held":
                grant.suspects.pop(lock, None)
                grant.update()
        self.sweep(now)

    def _revoke(self, now: float, message: Mapping[str, Any]) -> None:
        """An administrator or a newer request takes the locks away. The daemon ends the session
        after a while, so nothing new begins."""
        after = unsigned(message.get("after_ms", 0), "after_ms") / 1000
        after = max(after - self.unread_for, 0.0)
        self._promised_until = now + after
        who = printable(str(message["by"])) if message.get("by") else None
        by = f" by {who}" if who else ""
        reason = printable(str(message.get("reason") or "no reason is given"))
        text = f"{self.server}: the locks of this client are revoked{by}: {reason}; stop the work and release them"
        self._revoked = revoked = RevokedError(f"{text} within {after:.1f} s", time_left=after)
        revoked.replaced, revoked.by = message.get("replaced") is True, who
        # In a replacement, `by` is whatever the newer client calls itself.
        if flag(message, "stop", who == "the daemon") and not revoked.replaced:
            revoked._stop = self.daemon, now
        for grant in list(self.held):
            grant.lose(revoked)
            self.report(grant)
        if self._has_lock_delay and not self._leaving:
            self._send(now, {"op": "stopping"})
        for ticket in list(self._tickets):
            fail(ticket.future, revoked)
            self.abandon(now, ticket)
