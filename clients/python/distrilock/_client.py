"""The blocking API: clients, held locks, and `lock()`."""

from __future__ import annotations

import math
import sys
import threading
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from functools import partial, wraps
from types import TracebackType
from typing import Any, Callable, Dict, Iterator, List, Optional, Tuple, Type, TypeVar, cast

from . import _io_thread, _keywords, _nesting, _stops, _threads, _usage
from ._pages import Pages
from ._params import AcquireParams, Name, QueueOptions, Replace, Subset, Wait, wanted_of
from ._base import BaseClient, BaseHeld, is_held_by_thread
from ._blocks import Begin, End
from ._call import Call
from ._connect import Attempt, Opened, Servers
from ._errors import LimitError, LostError, UnknownOpError
from ._futures import Outcome, wait_for
from ._history import HistoryPages
from ._session import Grant, Notify
from ._settings import Change, Configured, SettingsPages, configure_requests, configured
from ._dedicated import DedicatedCall
from ._timing import DAY, Seconds, seconds
from ._watch import Watch

#: Is called every so many seconds during a wait, and may end it with an exception.
Poll = Tuple[float, Callable[[], None]]

Function = TypeVar("Function", bound=Callable[..., Any])

_current: ContextVar[Held] = ContextVar("distrilock.current")


def _await_loss(grant: Grant, on_lost: Callable[[LostError], object]) -> None:
    """Calls `on_lost` if the locks are lost before they are released."""
    grant.reported.wait()
    if grant.lost:
        _notify(on_lost, grant.lost)


def _notify(on_lost: Notify, lost: LostError) -> None:
    _stops.record(lost)
    on_lost(lost)


def takes_precedence(error: Optional[BaseException], lost: LostError) -> bool:
    """Whether a block's exception is raised in place of the loss of its lock. If so, the loss
    becomes its context. An exit with status 0 would report success."""
    if error is None or isinstance(error, SystemExit) and error.code in (None, 0):
        return False
    if not isinstance(error, LostError):
        lost.__context__, error.__context__ = error.__context__, lost
        if sys.version_info >= (3, 11):
            error.add_note(f"meanwhile: {lost}")  # `raise ... from` hides the context.
    return True


class ReleasedByBlock:
    """The end of its `with` block releases it."""

    def release(self) -> None:
        raise NotImplementedError

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        try:
            self.release()
        except LostError as lost:
            if not takes_precedence(error, lost):
                raise


class Held(ReleasedByBlock, BaseHeld):
    """One or more locks that were acquired together. The end of its `with` block releases them."""

    #: Acquires the same locks, if they came from `distrilock.lock`.
    _again: Optional[Callable[[], Held]] = None

    def __call__(self, function: Function) -> Function:
        """Makes `@distrilock.lock(...)` a decorator like `@distrilock.locked(...)`. Prefer that
        one: by now `lock` has waited for the locks once, so this releases them, and warns."""
        self.release()
        if self._again is None:
            raise TypeError("a client's lock is no decorator; the decorator is distrilock.locked")
        result = decorated(function, self._again)
        _usage.warn("as a decorator, lock() also takes the lock where the function is defined: use locked() instead")
        return result

    def release(self) -> None:
        """Releases the locks, and waits until the daemon has done so. Raises LostError if they were
        lost before, or if the daemon does not confirm the release. In any case, they are no longer
        held. Releasing them again does nothing. A destructor that has interrupted the connection's
        thread does not wait, and so learns only of a loss that is known already."""
        is_first = not self._released
        if _io_thread.is_current():
            self._release_in_io_thread()
        else:
            self._connection.result(self._release(is_awaited=True))
        if is_first:
            self._report_if_cut_short()

    def wait_lost(self, timeout: Optional[Seconds] = None) -> Optional[LostError]:
        """Waits until the locks are lost, and returns the reason; None if they are released, or not
        lost after `timeout` seconds."""
        if not self.lost:
            limit = seconds(timeout)
            # Python cannot wait for as long as math.inf or sys.maxsize, which mean no limit.
            if limit is not None and limit > threading.TIMEOUT_MAX:
                limit = None
            _io_thread.bounded(self._grant.reported.wait, limit)
        return self.lost

    def verify(self) -> None:
        """Asks the daemon, which asks the storage, whether all the locks are still real. Raises
        LostError if not."""
        self.check()
        try:
            self._connection.result(self._verify())
        except LostError as lost:
            self._has_raised = True
            _stops.record(lost)
            raise

    def stamp(self, age: Optional[Seconds] = None) -> Optional[float]:
        """How many seconds ago the names were stamped, by whichever host; None if they never were.
        With an `age`, stamps them: 0 means now. A stamp stays when the lock is released. Of several
        names, this is the youngest stamp, which may be another job's; `once` keeps jobs apart."""
        return self._min_age([self._connection.result(future) for future in self._stamps(age)], age is None)

    def record(self, status: Optional[int] = None, age: Seconds = 0, period: Optional[Seconds] = None) -> None:
        """Stamps the names with a run that began `age` seconds ago, and shows others how it goes: that
        it has begun, and later that it has ended, with its exit status. `period` is the time between
        runs, in seconds. A daemon up to release 0.3 refuses this with BadRequestError."""
        for future in self._records(status, age, period):
            self._connection.result(future)

    def report(self, status: int) -> None:
        """Reports the job's exit status, before the release. It appears in the history, and a
        failure counts towards a pool's `pause_after`. Daemons up to 0.4 ignore it."""
        with suppress(UnknownOpError):
            for future in self._reports(status):
                self._connection.result(future)

    def __enter__(self) -> Held:
        thread = threading.get_ident()
        if self._begin_block(thread, is_task=False) is Begin.OUTERMOST:
            self._block_thread = thread
        try:
            self.check()
        except LostError as lost:
            # Python ends only a block that has begun, and the next holder waits for the release.
            self.__exit__(type(lost), lost, None)
            raise
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if self._end_block(error, is_task=False) is End.LAST:
            super().__exit__(kind, error, trace)


class Client(BaseClient):
    """A connection to a daemon: one session, which may hold many locks. The end of its `with` block
    closes it."""

    def _start(self, opened: Opened) -> None:
        #: Keeps the parts of two changes apart.
        self._configuring = threading.Lock()
        super()._start(opened)

    @_keywords.checked("Client.lock")
    def lock(
        self,
        *names: Name,
        wait: Wait = None,
        shared: bool = False,
        slots: Optional[int] = None,
        take: Optional[int] = None,
        fence: bool = False,
        priority: int = 0,
        replace: Replace = None,
        sequence: Optional[int] = None,
        resources: Subset = (),
        no_wait: Subset = (),
        on_lost: Optional[Callable[[LostError], object]] = None,
    ) -> Held:
        """Acquires the locks, all or none, and returns them.

        names: strings, `Wanted` for a name with a mode of its own, or `Pool` for a part of a pool.
        wait: how many seconds to wait at most; None waits without limit, 0 tries once.
        shared: shares the locks with other shared holders.
        slots, take: how many slots each lock has, and how many of them to take.
        fence: asks for a per-name number that only increases (a fencing token).
        priority: from -100 to 100; a higher one goes before others that wait.
        replace: "waiting" ends the waits of older requests of the same identity that have `replace`
            themselves, with ReplacedError; "all" also revokes the locks of such a holder.
        sequence: how new the work is, such as a build number. The call raises ReplacedError once
            the name has been granted with a higher one.
        resources: those of the names that the job only uses. `replace`, `sequence` and stamps do
            not apply to them.
        no_wait: those of the names that are tried first. The call raises BusyError if one is taken,
            and otherwise waits for the others.
        on_lost: is called with a LostError, in a thread of its own, if the locks are lost.

        Raises BusyError if somebody else holds a lock, and its subclass LockTimeoutError, a
        TimeoutError, after a wait."""
        queueing = QueueOptions(priority, replace, sequence, resources, no_wait)
        params = AcquireParams(wanted_of(names, shared, slots, take), wait, fence, queueing)
        call = Call(params, is_held_by_thread)
        return run_steps(call, call.steps(self), on_lost)

    def peek(self, name: str, everywhere: bool = False) -> Dict[str, Any]:
        """Who holds a lock, as in the protocol's reply to `peek`; `everywhere` also looks at what
        other daemons show."""
        reply = self._connection.result(self._peek(name, everywhere))
        return dict(reply)

    def ls(self, everywhere: bool = False, runs: bool = False) -> List[Dict[str, Any]]:
        """All locks that are held or waited for at this daemon, as in the protocol's reply to
        `list`; `everywhere` also lists what other daemons show, and `runs` how jobs last ran.
        If a part may be missing, it raises IncompleteListError, which has the rest."""
        pages = Pages(self.server)
        while pages.add(self._connection.result(self._list(pages, everywhere, runs))):
            pass
        return pages.complete()

    def settings(self, name: Optional[str] = None) -> List[Dict[str, Any]]:
        """The sizes, members, hosts and pauses of all names or of one, as in the protocol's reply
        to `settings`."""
        pages = SettingsPages(self.server, name)
        while not pages.is_complete():
            try:
                pages.add(self._connection.result(self._ask("settings", **pages.request())))
            except LimitError as refusal:
                pages.ask_for_pieces(refusal)
        return pages.names

    def configure(self, *changes: Change) -> Configured:
        """Changes the settings of the lock directory, by all of these changes or by none. Returns
        once every daemon honours them, except those in the result's `unconfirmed`."""
        self._connection.driver.refuse_own_thread()
        with self._configuring:
            replies = [self._connection.result(self._request(part)) for part in configure_requests(changes)]
        return configured(replies[-1])

    def history(
        self,
        name: Optional[str] = None,
        *,
        age: Optional[Seconds] = None,
        since: Optional[datetime] = None,
        until: Optional[datetime] = None,
        summary: bool = False,
        by_member: bool = False,
        changes: bool = False,
    ) -> Dict[str, Any]:
        """The holds and waits at all daemons, as in the protocol's reply to `history`, with all
        pages joined: `events`. With `summary` or `by_member`, it has the `summaries` of each name
        or member instead, and with `changes`, the pauses and `changes` of the settings. The period
        is the last `age` seconds, or begins at `since`. If a part may be missing, it raises
        IncompleteHistoryError, which has the rest."""
        pages = HistoryPages(self.server, name, age, since, until, summary or by_member, by_member, changes)
        while pages.add(self._connection.result(self._ask("history", **pages.request))):
            pass
        return pages.complete()

    def watch(self, everywhere: bool = False) -> Watch:
        """All locks that are held or waited for longer than a second, and then what changes, once a
        second at most; `everywhere` includes what other daemons show. An earlier watch ends."""
        watch = Watch(self, self._connection)
        self._connection.result(watch._begin(everywhere))
        return watch

    def ping(self) -> None:
        """Returns when the daemon has answered."""
        self._connection.result(self._ask("ping"))

    def close(self) -> None:
        """Releases everything and closes the connection. Locks that are still held count as lost
        before that."""
        self._close_blocking()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


def current() -> Held:
    """The locks of the innermost function that runs under `locked`, `once` or `lead`. Async
    functions use `distrilock.aio.current`."""
    try:
        return _current.get()
    except LookupError:
        raise LookupError(
            "current() was called outside of locked(), once() and lead(); under distrilock.aio, use aio.current()"
        ) from None


@contextmanager
def as_current(held: Held) -> Iterator[None]:
    """Makes `current` return these locks."""
    token = _current.set(held)
    try:
        yield
    finally:
        _current.reset(token)


def decorated(function: Function, acquire: Callable[[], Held]) -> Function:
    """The same function, under locks that each call acquires."""
    _usage.check_blocking(function)

    @wraps(function)
    def holding(*arguments: Any, **keywords: Any) -> Any:
        with acquire() as held, as_current(held):
            return _usage.finished(function(*arguments, **keywords))

    return cast(Function, holding)


def run_steps(call: Call, steps: _nesting.Steps, on_lost: Optional[Notify], poll: Optional[Poll] = None) -> Held:
    """Runs the steps of a call in this thread."""
    _usage.check_on_lost(on_lost, can_await=False)
    try:
        for future, within in steps:
            if poll:
                within = min(poll[0], math.inf if within is None else within, DAY)
            if call.client:
                call.client._connection.wait(future, within)
            else:
                wait_for(future, within)
            if poll and not future.done():
                poll[1]()
        client, grant = cast(BaseClient, call.client), call.grant()
        # In a thread of its own, `on_lost` may take its time, and release locks. The thread starts
        # now: when the locks are lost, there may be no more threads.
        if on_lost and not _threads.start(_await_loss, "distrilock lost", grant, on_lost):
            if not client._connection.has_no_thread:
                raise RuntimeError("Python ends and starts no more threads: on_lost could not be called")
            grant.on_lost = partial(_notify, on_lost)
        held = Held(client, grant, call.params)
        held._is_told = on_lost is not None
        return held
    except BaseException:
        call.abandon()
        raise


def lock_dedicated(
    params: AcquireParams, options: Dict[str, Any], on_lost: Optional[Notify], poll: Optional[Poll] = None
) -> Held:
    """Acquires locks over a connection of their own."""

    def connect(attempt: Attempt) -> Future[BaseClient]:
        connected: Future[BaseClient] = Outcome()
        connected.set_result(Client._open(attempt, options))
        return connected

    call = Call(params, is_held_by_thread, is_cancellable=poll is not None)
    dedicated = DedicatedCall(call, options, connect)
    try:
        return run_steps(call, dedicated.steps(), on_lost, poll)
    finally:
        dedicated.close()


@_keywords.checked("lock", Client.__init__)
def lock(
    *names: Name,
    wait: Wait = None,
    shared: bool = False,
    slots: Optional[int] = None,
    take: Optional[int] = None,
    fence: bool = False,
    priority: int = 0,
    replace: Replace = None,
    sequence: Optional[int] = None,
    resources: Subset = (),
    no_wait: Subset = (),
    on_lost: Optional[Callable[[LostError], object]] = None,
    server: Servers = None,
    **options: Any,
) -> Held:
    """Acquires locks over a connection of their own, so that the threads of a program exclude each
    other as well.

    The arguments are those of Client.lock, and the other options those of Client.
    """
    queueing = QueueOptions(priority, replace, sequence, resources, no_wait)
    params = AcquireParams(wanted_of(names, shared, slots, take), wait, fence, queueing)
    acquire = partial(lock_dedicated, params, {"server": server, **options}, on_lost)
    held = acquire()
    held._again = acquire
    return held
