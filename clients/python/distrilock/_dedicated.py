"""The only implementation of `distrilock.lock`, `aio.lock` and FileLock, not an optional fast path:
it gives each lock a connection of its own, so that a program's threads and tasks exclude each other
as separate programs do. The connection may be one that an earlier call has left: see `_idle`.

Calls that compete for a name ask the daemon one at a time, so that any number of them need a few
connections. There are three kinds of queue, since a call must not wait for what it would not wait
for at the daemon:

- Waits. The next one asks when the first is granted, so shared locks and slots fill up, and other
  programs get their turns in between.
- Tries. The next one asks when the first has its answer. The last tries of waits that have expired
  queue apart, since a silent daemon must not hold them up.
- Requests with `replace` or `no_wait`. The next one asks when the daemon has queued the first, and
  the daemon does the replacing.

Only the daemon knows whether a sequence number is outdated, so such a call is never refused here.
Nor does it give a grant back, since the grant has recorded its number.

Threads have one queue, and each event loop another. Calls share it if their connection arguments
agree, apart from `note`. A wait's limit includes connecting, but not the lookup of a host name."""

from __future__ import annotations

import copy
import math
import os
import sys
import threading
import time
import weakref
from concurrent.futures import Future
from functools import partial
from operator import attrgetter
from typing import Any, Callable, Dict, Generator, Hashable, Optional

from . import _config, _idle, _io_thread, _job, _nesting, _queue, _threads
from ._params import is_exclusive
from ._base import BaseClient
from ._call import ANSWER_WITHIN, OVERDUE_AFTER, Call, until
from ._connect import Attempt
from ._errors import (
    BusyError,
    ClosingError,
    ConnectError,
    DeniedError,
    DisconnectedError,
    LockTimeoutError,
    RevokedError,
)
from ._nesting import Step, Steps
from ._pools import Pool
from ._queue import Entry

#: The variables that select the daemon, the identity and reuse.
_VARIABLES = [
    *(f"DISTRILOCK_{name}" for name in ("SERVER", "TOKEN", "TOKEN_FILE", "CA", "CERT", "KEY")),
    "XDG_CONFIG_HOME",
    "HOME",
    "DISTRILOCK_NO_FAST_PATHS",
]

_name_of = attrgetter("name")

_BEHIND = "another call of this program waits for it"


class _ThreadLocal(threading.local):
    #: The call that is under way. The reference is weak, since a signal can interrupt `close`.
    call: Optional[weakref.ref[DedicatedCall]] = None


_thread_local = _ThreadLocal()


def _may_reuse() -> bool:
    """Whether a new connection may serve later calls too. The greenlet that drives one stands still
    with its thread, so it could not tell a holder in another thread of a loss."""
    return _config.has_fast_paths() and not _threads.are_green() and not sys.is_finalizing()


def _recycle(key: Hashable, queue: Hashable, client: BaseClient) -> None:
    """Leaves a connection that holds nothing to later calls."""
    _idle.put(client, key, queue)
    if not _queue.has_calls(queue):
        _idle.close_kept_for(queue)


class DedicatedCall:
    """Queues a call, and finds it a connection. The caller must call `close` afterwards."""

    def __init__(
        self,
        call: Call,
        options: Dict[str, Any],
        connect: Callable[[Attempt], Future[BaseClient]],
        loop: object = None,
    ) -> None:
        """`options` are those of Client, and `loop` is the event loop of a task."""
        self._call, self._options, self._connect = call, options, connect
        # The daemon takes names in their order. Behind an exclusive first name, everybody waits
        # anyway. A request that shares its first name does not keep others from it.
        wanted = sorted(call.params.wanted, key=_name_of)
        self._is_exclusive = is_exclusive(wanted[0])
        if isinstance(wanted[0], Pool):
            # A call that needs a busy or paused member must not hold up those that do not.
            names = repr(wanted)
        elif self._is_exclusive or len(wanted) == 1:
            names = wanted[0].name
        else:
            names = repr(wanted)
        info = sorted([(name, repr(value)) for name, value in options.items() if name != "note" and value is not None])
        job = os.environ.get("DISTRILOCK_JOB")
        variables = (job, *map(os.environ.get, _VARIABLES))
        # A loop that is blocked or closed must not hold up anybody else.
        self._key = (names, loop, variables, *info)
        user = (os.geteuid(), os.getegid()) if os.name == "posix" else None
        job_keys = tuple(_job.keys()) if job else ()
        #: All that a connection depends on, apart from files.
        self._idle_key = (variables, user, options.get("note"), job_keys, *info)
        self._has_sequence = call.params.queueing.sequence is not None
        self._entry: Optional[Entry] = None
        self._attempt: Optional[Attempt] = None
        self._is_outermost = False

    def steps(self) -> Steps:
        """Acquires the locks."""
        params = self._call.params
        if self._skips_queues():
            yield from self._ask(None)
        elif params.is_immediate:
            yield from self._immediate()
        elif params.waits:
            yield from self._wait()
        else:
            yield from self._try_behind_waiters()
        self._leave()

    def close(self) -> None:
        """Leaves the queue, and gives up connecting."""
        if self._is_outermost:
            _thread_local.call = None
        self._leave()
        if self._attempt:
            self._attempt.give_up()

    def _skips_queues(self) -> bool:
        """Whether the calls ahead might never finish. Only the daemon can tell that a call waits
        for its own program."""
        if sys.is_finalizing() or _io_thread.is_current():
            return True
        if not self._call.is_task:
            if outer := _thread_local.call and _thread_local.call():  # This is a signal handler or a destructor.
                if not _threads.are_green():  # Otherwise it may be another greenlet.
                    self._call.interrupted = outer._call
                return True
            self._is_outermost = True
            _thread_local.call = weakref.ref(self)
        call = self._call
        return call.is_unlimited and (bool(call.stalled_calls()) or _nesting.is_nested(call.params, call.is_task))

    def _join(self, kind: str, priority: int = 0) -> Entry:
        self._leave()
        self._entry = entry = Entry((self._key, kind), priority, self._is_exclusive)
        entry.join()
        return entry

    def _leave(self) -> None:
        if self._entry:
            self._entry.leave()
            self._entry = None

    def _is_excluded(self, entry: Entry) -> bool:
        """Whether a waiter that is ahead certainly makes the lock busy for this call."""
        ahead = entry.ahead()
        return ahead is not None and (ahead.is_exclusive or self._is_exclusive) and not self._has_sequence

    def _turn(self, entry: Entry, end: float) -> Generator[Step, None, bool]:
        """Returns whether its turn has come in time."""
        turn = entry.turn()
        yield from until(turn, end)
        if not turn.done():
            return False
        if error := turn.exception():
            raise copy.copy(error)
        return True

    def _wait(self) -> Steps:
        call = self._call
        entry = self._join("wait", call.params.queueing.priority)
        while not entry.ahead() or (yield from self._turn(entry, call.end)):
            yield from self._ask(entry)
            if not entry.ahead() or not call.left() or self._has_sequence:
                return
            # A call with a higher priority has come, and has not reached the daemon in time.
            call.abandon()
        if self._is_excluded(entry):
            raise call.timeout(_BEHIND)
        # There may be room for all that are ahead, and for this one.
        try:
            yield from self._try("last try")
        except LockTimeoutError:
            raise call.timeout("the daemon does not answer") from None
        except BusyError as busy:
            timeout = call.timeout(str(busy))
            timeout.paused = busy.paused
            raise timeout from None

    def _try_behind_waiters(self) -> Steps:
        params = self._call.params
        # It never joins: it only shows where a waiter with this priority would stand.
        probe = Entry((self._key, "wait"), params.queueing.priority, self._is_exclusive)
        ahead = probe.ahead()
        # Until the first waiter has connected, there may be no daemon, which is no busy lock.
        if not (ahead and ahead.is_connected and self._is_excluded(probe)):
            yield from self._try("try")
            if not self._is_excluded(probe):
                return
        raise BusyError(f"the lock {params.names[0]} is busy: {_BEHIND} (busy)", params.names[0])

    def _try(self, kind: str) -> Steps:
        entry = self._join(kind)
        yield from self._turn(entry, math.inf)
        try:
            yield from self._ask(entry, is_try=True)
        except (ConnectError, LockTimeoutError) as error:
            # A try has found the daemon silent. Those behind it are overdue too.
            entry.fail_others(error)
            raise

    def _immediate(self) -> Steps:
        call, entry = self._call, self._join("immediate")
        if not (yield from self._turn(entry, call.end + ANSWER_WITHIN)):
            raise call.timeout(_BEHIND)
        # The daemon reads a connection's requests in their order.
        yield from self._ask(entry, sent=lambda client: client._ask("ping").add_done_callback(entry.leave_soon))

    def _ask(
        self, entry: Optional[Entry], is_try: bool = False, sent: Optional[Callable[[BaseClient], None]] = None
    ) -> Steps:
        """Asks over an idle connection, and over a new one if there is none or it has died."""
        call = self._call
        # A request with `replace` cannot be repeated: it might replace a newer one.
        idle = None if call.params.queueing.replace else _idle.take(self._idle_key)
        while True:
            client = idle or (yield from self._new_client(entry, is_try))
            if entry:
                entry.is_connected = True
            client._is_dedicated = True
            client._recycle = recycle = partial(_recycle, self._idle_key, entry and entry.key)
            call.client = client
            self._attempt = None
            call.may_be_stale = idle is not None
            try:
                yield from call.steps(client, is_try, sent)
                return
            except BusyError:
                if call.is_refused_as_busy():
                    call.client = None
                    recycle(client)
                raise
            except (ClosingError, DeniedError, DisconnectedError, RevokedError):
                if not call.may_be_stale:
                    raise
            call.abandon()
            idle = None
            if entry:
                entry.is_connected = False

    def _new_client(self, entry: Optional[Entry], is_try: bool) -> Generator[Step, None, BaseClient]:
        call = self._call
        within = call.silence_allowed() + OVERDUE_AFTER + ANSWER_WITHIN
        self._attempt = attempt = Attempt(time.monotonic() + within)
        if not call.params.queueing.replace and _may_reuse():
            attempt.on_expiry = _idle.close
        # A server that was given up could still replace others, or record the number.
        if not call.params.queueing.replace and not self._has_sequence:
            attempt.make_ticket = partial(call.make_ticket, is_try)
        try:
            call.connecting = connecting = self._connect(attempt)
            yield from until(connecting, math.inf)
            call.connecting = None
            return connecting.result()
        except ConnectError as error:
            # Otherwise each would take its full time, one after the other.
            if entry and (is_try or not attempt.was_shortened):
                entry.fail_others(error)
            raise
