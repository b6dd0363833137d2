"""One call of `lock()` on a connection: its wait limit, and the daemon's `deadlock`.

A call is a generator of things to wait for, so that threads and tasks run the same code."""

from __future__ import annotations

import copy
import math
import time
import weakref
from concurrent.futures import Future
from typing import Any, Callable, Dict, Generator, List, Optional

from . import _job, _nesting, _threads
from ._params import AcquireParams, Wait
from ._base import BaseClient, BaseHeld
from ._errors import BusyError, ConnectError, DeadlockError, DisconnectedError, LockTimeoutError
from ._futures import Outcome
from ._nesting import Step, Steps
from ._session import Grant, Notify, PendingAcquire, settle
from ._timing import DAY

#: The daemon is asked to wait for this much longer than the limit has left. So connecting takes
#: nothing away from a short wait.
WAIT_EXTRA = 0.1

#: An answer that is this much later than the limit is overdue, and the daemon gets a ping.
OVERDUE_AFTER = 0.3

#: How long the daemon has to answer then. A lost packet is sent again after a second (RFC 6298).
ANSWER_WITHIN = 1.5

#: If this process was paused, the answer may lie unread. Reading it takes less than this.
READ_WITHIN = 0.05

#: The pauses before a request is repeated that the daemon took for a part of a cycle.
PAUSE_MIN, PAUSE_MAX = 0.02, 0.5

#: A cycle that lasts for this many seconds is reported, unless its holders are known to go on.
CYCLE_MAX = 10.0

#: The calls of tasks that are under way, by `id()`.
task_calls: Dict[int, weakref.ref[Call]] = {}


def until(future: Future[Any], end: float) -> Steps:
    """Waits for an outcome until a time of the monotonic clock. A step may be cut short."""
    while not future.done() and (left := end - time.monotonic()) > 0:
        yield future, None if left == math.inf else min(left, DAY)


class Call:
    """An acquire with its limit and retries. The caller must call `abandon` if a step raises."""

    #: Its connection was idle, and may have died before the call.
    may_be_stale = False
    #: The call of this thread that stands still until this one has returned.
    interrupted: Optional[Call] = None
    #: The event loop of its task.
    loop: object = None
    #: Its connection while that is being made. The acquire may be sent with the hello.
    connecting: Optional[Future[BaseClient]] = None

    def __init__(
        self,
        params: AcquireParams,
        holds: Callable[[BaseHeld], bool],
        notify: Optional[Notify] = None,
        *,
        is_task: bool = False,
        is_cancellable: bool = False,
    ) -> None:
        """`holds` says whether a lock stays held for as long as this call waits."""
        if params.queueing.replace and _job.runs_holding(params.names) and _job.keys():
            # A job never replaces itself.
            params = AcquireParams(params.wanted, params.wait, params.fence, params.queueing._replace(replace=None))
        self.params, self.is_task = params, is_task
        self._holds, self._notify = holds, notify
        #: Nothing but the grant ends its wait.
        self.is_unlimited = params.is_unlimited and not is_cancellable
        self.end = time.monotonic() + params.wait
        self.client: Optional[BaseClient] = None
        self._ticket: Optional[PendingAcquire] = None

    def restart_wait(self, wait: Wait) -> None:
        """After a refusal: the next steps ask for the same, with this limit."""
        self.params = AcquireParams(self.params.wanted, wait, self.params.fence, self.params.queueing)
        self.is_unlimited = self.params.is_unlimited
        self.end = time.monotonic() + self.params.wait

    def left(self) -> float:
        """How many seconds are left of the limit."""
        return max(self.end - time.monotonic(), 0.0)

    def silence_allowed(self) -> float:
        """For how many more seconds the daemon may be silent. For a try, there is no limit."""
        return self.left() if self.params.waits else math.inf

    def grant(self) -> Grant:
        """What the steps have acquired."""
        assert self._ticket
        return self._ticket.future.result()

    def is_refused_as_busy(self) -> bool:
        """Whether the daemon has answered `busy` or `timeout`, so that nothing is left there."""
        future = self._ticket.future if self._ticket else None
        return future is not None and future.done() and isinstance(future.exception(), BusyError)

    def abandon(self) -> None:
        """Whatever interrupted the wait, no lock is left behind."""
        client, ticket = self.client, self._ticket
        self.client = self._ticket = self.connecting = None
        if client and ticket:
            session = client._connection.session
            client._connection.post(lambda now: session.abandon(now, ticket))
        if client and client._is_dedicated:
            # The traceback of the error refers to the client, so it may live on for a while.
            client._end()

    def timeout(self, why: str) -> LockTimeoutError:
        """The error for a timeout that the client detects, not the daemon."""
        name = self.params.names[0]
        return LockTimeoutError(f"the lock {name} was not granted within {self.params.wait:g} s: {why} (timeout)", name)

    def _with_request(self, error: BaseException) -> BaseException:
        """Adds the names and the limit to the daemon's timeout, which mentions neither."""
        if isinstance(error, LockTimeoutError):
            error.args = (f"{error}; waited {self.params.wait:g} s for {', '.join(self.params.names)}",)
        return error

    def steps(
        self, client: BaseClient, is_try: bool = False, sent: Optional[Callable[[BaseClient], None]] = None
    ) -> Steps:
        """Acquires the locks. `sent` is called when the request is on its way."""
        client._connection.driver.refuse_own_thread()
        self.client = client
        pause = PAUSE_MIN
        cycle_end = math.inf
        suspects: List[Grant] = []
        while True:
            ticket = self._send(client, is_try)
            if sent:
                sent(client)
            yield ticket.future, _nesting.GRANTED_WITHIN
            if not ticket.future.done():
                if self.may_be_stale:
                    yield from self._confirm_connection(client, ticket)
                yield from self._answer(client, ticket)
            error = ticket.future.exception()
            if error is None:
                return
            if ticket.is_job_deadlock and isinstance(error, DeadlockError):
                # A wait with a limit could only have timed out, which is what its caller handles.
                kind = DeadlockError if self.is_unlimited else LockTimeoutError
                raise kind(str(error), error.lock)
            if cycle_end == math.inf:
                cycle_end = time.monotonic() + CYCLE_MAX
                # Later grants cannot be the caller's, since it waits.
                suspects = list(client._connection.session.held.copy())
            is_final = not self._may_be_false_cycle(ticket, error)
            if not is_final:
                is_overdue = time.monotonic() >= cycle_end
                is_final = yield from self._is_waited_for(client, suspects if is_overdue else [])
            if is_final:
                # The error itself would refer to the program's frames, and these to it. Locks in
                # them that nobody keeps would stay held until the next garbage collection.
                raise self._with_request(copy.copy(error))
            yield from until(Outcome(), min(time.monotonic() + pause, self.end))
            if not self.left():
                raise self.timeout(f"{client.server} has granted it to others")
            pause = min(2 * pause, PAUSE_MAX)

    def _may_be_false_cycle(self, ticket: PendingAcquire, error: BaseException) -> bool:
        """Whether the refusal may be due to unrelated work on this connection, so that asking again
        can succeed."""
        if not isinstance(error, DeadlockError) or not ticket.had_other_names:
            return False
        # A request with `replace` is not repeated: it might replace a newer one.
        return ticket.params.waits and not self.params.queueing.replace

    def make_ticket(self, is_try: bool, stop_within: float = 0.0) -> PendingAcquire:
        """An acquire for the time that is left. Only `replace` needs the stop time."""
        params = self.params
        if is_try:
            wait = 0.0
        elif params.is_unlimited:
            wait = math.inf
        else:
            wait = self.left() + WAIT_EXTRA
        if wait < params.wait or params.queueing.replace:
            params = AcquireParams(params.wanted, min(wait, params.wait), params.fence, params.queueing, stop_within)
        return PendingAcquire(params, self._notify)

    def _send(self, client: BaseClient, is_try: bool) -> PendingAcquire:
        self._ticket = ticket = client._pipelined or self.make_ticket(is_try, client.stop_within)
        if client._pipelined:
            client._pipelined = None
        else:
            client._connection.acquire(ticket)
        return ticket

    def _confirm_connection(self, client: BaseClient, ticket: PendingAcquire) -> Steps:
        """Finds out whether a reused connection works. Its server gets as long as for a hello."""
        answered: Outcome[None] = Outcome()
        pong = client._ask("ping")
        for each in pong, ticket.future:
            each.add_done_callback(lambda _: settle(answered, None))
        share = (self.silence_allowed() + OVERDUE_AFTER + ANSWER_WITHIN) / client._server_count
        for within in min(client._connect_timeout, share), READ_WITHIN:
            yield from until(answered, time.monotonic() + within)
        if not answered.done():
            kind = DisconnectedError if client._server_count > 1 else ConnectError
            raise kind(f"{client.server}: no answer within {min(client._connect_timeout, round(share, 2)):g} s")
        self.may_be_stale = ticket.future.done() or pong.exception() is not None

    def _answer(self, client: BaseClient, ticket: PendingAcquire) -> Steps:
        """Waits for the answer. Beyond its limit, a wait does so only while the daemon shows signs
        of life: its file server may be slow. A try does so as long as the connection lasts."""
        # If the hello was answered late, the daemon's count of a pipelined wait began late too.
        is_late = ticket.pipelined_at > -math.inf and ticket.params.wait > self.left() + ANSWER_WITHIN
        if self.is_unlimited:
            yield from _nesting.detect_deadlock(client, ticket, self.is_task)
            yield from self._refuse_if_stalled_call_is_granted(client, ticket)
        yield from until(ticket.future, time.monotonic() + self.silence_allowed() + OVERDUE_AFTER)
        connection = client._connection
        while not ticket.future.done():
            received = connection.received_bytes
            connection.post(connection.session.probe)
            for within in ANSWER_WITHIN, READ_WITHIN:
                yield from until(ticket.future, time.monotonic() + within)
            if (is_late or connection.received_bytes == received) and not ticket.future.done():
                raise self.timeout(f"{client.server} does not answer")

    def stalled_calls(self) -> List[Call]:
        """The calls that cannot return before this one, and so cannot release what they get. A
        blocking call in an event loop stops all of its tasks."""
        calls = [self.interrupted] if self.interrupted else []
        # A call with replace="all" may take the lock away from a task.
        may_wait_for_tasks = task_calls and not self.is_task and self.params.queueing.replace != "all"
        if may_wait_for_tasks and not _threads.are_green() and (loop := _nesting.running_loop()):
            calls += [call for each in task_calls.copy().values() if (call := each()) and call.loop is loop]
        return [call for call in calls if set(call.params.names).intersection(self.params.names)]

    def _refuse_if_stalled_call_is_granted(self, client: BaseClient, ticket: PendingAcquire) -> Steps:
        """Raises DeadlockError once a stalled call has what this one is waiting for."""
        stalled = self.stalled_calls()
        while stalled and not ticket.future.done():
            for call in stalled:
                if grant := call._grant_at(client):
                    _nesting.check_stalled(ticket, call.params, grant, call.is_task)
            yield ticket.future, _nesting.ASK_INTERVAL

    def _grant_at(self, other: BaseClient) -> Optional[Grant]:
        """What this call has been granted by now, if it excludes the locks of that client."""
        client, ticket = self.client, self._ticket
        if self.connecting and self.connecting.done() and not self.connecting.exception():
            client = self.connecting.result()
            ticket = client._pipelined
        if not client or not ticket or not ticket.future.done() or ticket.future.exception():
            return None
        grant = ticket.future.result()
        return grant if client.place() == other.place() and not grant.lost else None

    def _is_waited_for(self, client: BaseClient, suspects: List[Grant]) -> Generator[Step, None, bool]:
        """Whether this call can be a part of a cycle. The daemon takes a connection for one thread
        of work, so it sees cycles among unrelated ones. In a real cycle, somebody waits for a lock
        that the caller holds. The holders of the `suspects` may be waiting for the caller."""

        def stays_held(held: BaseHeld) -> bool:
            return self._holds(held) or (held._grant in suspects and held._may_wait_for_caller())

        for name in _nesting.names_held(client, stays_held):
            peeked = client._peek(name, _job.has_jobs(client.welcome))  # It finds cycles across daemons.
            yield from until(peeked, self.end + ANSWER_WITHIN)
            if not peeked.done() or peeked.exception():
                return True
            if peeked.result().get("waiters") or peeked.result().get("waiters_elsewhere"):
                return True
        return False
