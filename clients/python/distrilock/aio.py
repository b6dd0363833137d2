"""The client for asyncio: like `distrilock`, with `await`.

    async with distrilock.aio.lock("nightly", wait=60) as held:
        await work()
        await held.to_thread(blocking_work)

If the lock is lost, the block is cancelled, as by asyncio.timeout(), and LostError raised. That does
not stop a thread, so run blocking work with `held.to_thread`, which keeps the lock until the work
has ended. With asyncio.to_thread() or an executor, the next holder would start beside it.

Heartbeats are sent by a thread, so a loop that is blocked for a while keeps its locks."""

from __future__ import annotations

import asyncio
import inspect
import sys
import weakref
from concurrent.futures import Future
from contextlib import closing, suppress
from contextvars import ContextVar
from functools import cached_property, partial, wraps
from datetime import datetime
from types import TracebackType
from typing import (
    Any,
    AsyncContextManager,
    Awaitable,
    Callable,
    Coroutine,
    Dict,
    Generator,
    Generic,
    List,
    Optional,
    Set,
    Tuple,
    Type,
    TypeVar,
    Union,
    cast,
)

from . import _awaits, _futures, _holders, _io_thread, _keywords, _nesting, _stops, _threads, _usage, _work
from ._pages import Pages
from ._params import AcquireParams, Claim, Name, QueueOptions, Replace, Subset, Wait, wanted_of
from ._base import BaseClient, BaseHeld
from ._blocks import Begin, End
from ._call import Call, task_calls
from ._client import takes_precedence
from ._connect import Attempt, Servers
from ._connection import Connection
from ._election import Election
from ._errors import DistrilockError, LimitError, LostError, UnknownOpError
from ._futures import Outcome
from ._history import HistoryPages
from ._once import LateAfter, Period, Schedule, ScheduledRun, Skipped
from ._session import Grant
from ._settings import Change, Configured, SettingsPages, configure_requests, configured
from ._dedicated import DedicatedCall
from ._timing import Seconds
from ._watch import BaseWatch
from ._changes import Changes

__all__ = ["Client", "Held", "Once", "Watch", "connect", "current", "lead", "lock", "locked", "once"]

OnLost = Optional[Callable[[LostError], object]]
T = TypeVar("T", bound=AsyncContextManager[Any])
R = TypeVar("R")
Function = TypeVar("Function", bound=Callable[..., Awaitable[Any]])

#: The calls of `on_lost` that are under way. A loop keeps only weak references to its tasks.
_callbacks: Set[asyncio.Task[Any]] = set()

#: The locks in whose `async with` blocks this task runs, or was created.
_enclosing: ContextVar[Tuple[Grant, ...]] = ContextVar("distrilock", default=())

_current: ContextVar[Held] = ContextVar("distrilock.current")


def _running_loop() -> Optional[asyncio.AbstractEventLoop]:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def _require_loop() -> asyncio.AbstractEventLoop:
    loop = _running_loop()
    if loop is None:
        raise RuntimeError(
            "no running event loop: distrilock.aio works only with asyncio; under trio, the blocking API works in a thread"
        )
    return loop


async def _answer(connection: Connection, future: Future[R]) -> R:
    """What the daemon answers at once."""
    if not _can_wait(connection):
        return connection.result(future)
    await _when_done(future)
    return future.result()


def _can_wait(connection: Connection) -> bool:
    """Whether a loop runs this coroutine, and a thread the connection. When a loop is closed with
    blocks that have not ended, they end without it. A connection's thread may not wait in a loop."""
    return _running_loop() is not None and not connection.is_unattended() and not _io_thread.is_current()


async def _wait(connection: Optional[Connection], future: Future[Any], within: Optional[float]) -> None:
    """Waits until something has an outcome, but not longer than that."""
    if connection and not _can_wait(connection):
        connection.wait(future, within)
        return
    if _io_thread.is_current():
        _futures.wait_for(future, within)
        return
    waiter = _when_done(future)
    timer = None if within is None else waiter.get_loop().call_later(within, _wake, waiter)
    try:
        await waiter
    finally:
        if timer:
            timer.cancel()


def _when_done(future: Future[Any]) -> asyncio.Future[None]:
    """A future of the running loop that completes after this one."""
    loop = asyncio.get_running_loop()
    waiter: asyncio.Future[None] = loop.create_future()
    future.add_done_callback(partial(_call_in_loop, loop, partial(_wake, waiter)))
    return waiter


def _wake(waiter: asyncio.Future[None], *_: object) -> None:
    if not waiter.done():
        waiter.set_result(None)


class Held(BaseHeld):
    """One or more locks that were acquired together. The end of its `async with` block releases
    them."""

    #: The task whose block is cancelled when the locks are lost.
    _task: Optional[asyncio.Task[Any]] = None
    #: The task that has asked for the locks.
    _caller: Optional[weakref.ref[asyncio.Task[Any]]] = None
    _cancelling = 0
    _interrupted = False
    #: The work of `to_thread`, once that has been called.
    _unfinished: Optional[_work.Unfinished] = None

    async def to_thread(self, function: Callable[..., R], /, *arguments: Any, **keywords: Any) -> R:
        """Runs blocking work in a thread, as asyncio.to_thread() does, and keeps the locks until it
        has ended. A cancellation or a timeout takes effect only then. The release, and closing the
        client, wait for it as well.

        After a loss, others wait only for the stop time. So call `check()` between the steps of the
        work, or stop it from `on_lost`. If the locks are lost or released before the work begins,
        this raises LostError instead."""

        def work() -> R:
            # The work may have been queued for long.
            self.check()
            return function(*arguments, **keywords)

        client = self._client
        if self._unfinished is None:
            self._unfinished = set()
        if client._unfinished is None:
            client._unfinished = set()
        return await _work.run(work, self._unfinished, client._unfinished)

    async def release(self) -> None:
        """Releases the locks, and waits until the daemon has done so. Raises LostError if they were
        lost before, or if the daemon does not confirm the release. In any case, they are no longer
        held. Releasing them again does nothing. It first waits for the work of `to_thread`."""
        if self._unfinished and _io_thread.is_current():
            _work.call_after(self._unfinished, self._release)
            return
        if self._unfinished:
            try:
                await _work.finish(self._unfinished)
            except asyncio.CancelledError:
                self._release()
                raise
        is_first = not self._released
        if _io_thread.is_current():
            self._release_in_io_thread()
        else:
            await _answer(self._connection, self._release(is_awaited=True))
        if is_first:
            self._report_if_cut_short()

    async def verify(self) -> None:
        """Asks the daemon, which asks the storage, whether all the locks are still real. Raises
        LostError if not."""
        self.check()
        try:
            await _answer(self._connection, self._verify())
        except LostError as lost:
            self._has_raised = True
            _stops.record(lost)
            raise

    async def stamp(self, age: Optional[Seconds] = None) -> Optional[float]:
        """How many seconds ago the names were stamped: see distrilock.Held.stamp."""
        return self._min_age([await _answer(self._connection, future) for future in self._stamps(age)], age is None)

    async def record(self, status: Optional[int] = None, age: Seconds = 0, period: Optional[Seconds] = None) -> None:
        """Shows others how a run goes: see distrilock.Held.record."""
        for future in self._records(status, age, period):
            await _answer(self._connection, future)

    async def report(self, status: int) -> None:
        """Reports how the job has ended: see distrilock.Held.report."""
        with suppress(UnknownOpError):
            for future in self._reports(status):
                await _answer(self._connection, future)

    def _may_wait_for_caller(self) -> bool:
        if self._task is None or self._grant in _enclosing.get():
            return True
        return _holders.coroutine_may_wait(self._task.get_coro())

    async def __aenter__(self) -> Held:
        task = asyncio.current_task()
        if self._begin_block(id(task), is_task=True) is Begin.OUTERMOST:
            # Only tasks that share a client can be in a cycle.
            if not self._client._is_dedicated:
                held = [grant for grant in _enclosing.get() if not grant.reported.is_set()]
                _enclosing.set((*held, self._grant))
            self._task = task
            if sys.version_info >= (3, 11) and task:
                self._cancelling = task.cancelling()
        try:
            self.check()
        except LostError as lost:
            # Python ends only a block that has begun, and the next holder waits for the release.
            await self.__aexit__(type(lost), lost, None)
            raise
        return self

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if self._end_block(error, is_task=True) is not End.LAST:
            return
        task, self._task = self._task, None
        # Somebody else may have cancelled the task as well. Then it stays cancelled, as with
        # asyncio.timeout().
        ours = self._interrupted
        if sys.version_info >= (3, 11) and ours and task:
            ours = task.uncancel() <= self._cancelling
        cancelled = ours and isinstance(error, asyncio.CancelledError)
        self._has_raised |= isinstance(error, asyncio.CancelledError)
        try:
            await self.release()
            if cancelled:
                self.check()  # A revoked lock was released in time, but its block did not finish.
        except LostError as lost:
            if cancelled or not takes_precedence(error, lost):
                raise lost from error


def _interrupt(held: Optional[Held]) -> None:
    if held and held._task and not held._interrupted:
        held._interrupted = held._is_told = True
        _stops.record(held._grant.lost)
        held._task.cancel()


def _is_held_by_task(held: BaseHeld) -> bool:
    """Whether this task holds a lock, or is awaited by the block that does."""
    if not isinstance(held, Held):
        return False
    task = asyncio.current_task()
    if held._task is None:
        return held._caller is not None and held._caller() is task
    return _awaits.awaits(held._task, task)


def _call_in_loop(loop: asyncio.AbstractEventLoop, callback: Callable[[Any], None], argument: object) -> None:
    try:
        loop.call_soon_threadsafe(callback, argument)
    except RuntimeError:
        pass  # The loop is closed, and nothing runs in it any more.


class Watch(BaseWatch):
    """What changes among the locks, for `async for`. A cancelled wait misses nothing."""

    async def next(self, timeout: Optional[Seconds] = None) -> Optional[Changes]:
        """What has changed since the last call: see distrilock.Watch.next."""
        for step in self._steps(timeout):
            if isinstance(step, Changes):
                return step
            await _wait(self._connection, *step)
        return None

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Changes:
        changes = await self.next()
        if changes is None:
            raise StopAsyncIteration
        return changes

    async def __aenter__(self) -> Watch:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class Opening(Generic[T]):
    """A lock, a watch or a connection on its way: either `await` it, or use it in `async with`."""

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._begin = begin
        self._is_used = False
        #: What each block has opened. Several tasks may use one object, as with asyncio.Semaphore.
        self._blocks: List[Tuple[object, T]] = []

    def __del__(self) -> None:
        if not self._is_used and not sys.is_finalizing():
            _usage.warn("a call of distrilock.aio was never awaited, and did nothing: use `async with` or `await`")

    def __call__(self, function: Function) -> Function:
        """Decorates an async function, so that each call holds the locks. Inside the function,
        `current()` returns them."""
        self._is_used = True
        _check_async(function)

        @wraps(function)
        async def holding(*arguments: Any, **keywords: Any) -> Any:
            async with self._copy() as opened:
                if not isinstance(opened, Held):
                    raise TypeError("only a lock is a decorator")
                return await _as_current(opened, lambda _: function(*arguments, **keywords))

        return cast(Function, holding)

    def _copy(self) -> Opening[T]:
        """The same for another task, which then need not search the blocks of all others."""
        return Opening(self._begin)

    def __await__(self) -> Generator[Any, None, T]:
        self._is_used = True
        return self._begin().__await__()

    async def __aenter__(self) -> T:
        self._is_used = True
        opened = await self._begin()
        await opened.__aenter__()
        self._blocks.append((_current_task(), opened))
        return opened

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        # A generator's block may end in another task than it began in.
        task = _current_task()
        blocks = [block for block in self._blocks if block[0] is task] or self._blocks[:1]
        if blocks:
            self._blocks.remove(blocks[-1])
            await blocks[-1][1].__aexit__(kind, error, trace)


def _current_task() -> Optional[asyncio.Task[Any]]:
    return asyncio.current_task() if _running_loop() else None


class Client(BaseClient):
    """A connection to a daemon: one session, which may hold many locks. `connect` makes one."""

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
        on_lost: OnLost = None,
    ) -> Opening[Held]:
        """Acquires the locks, all or none: `async with client.lock(...)`, or `held = await
        client.lock(...)`."""
        queueing = QueueOptions(priority, replace, sequence, resources, no_wait)
        return _locking(self, wanted_of(names, shared, slots, take), wait, fence, queueing, on_lost)

    async def peek(self, name: str, everywhere: bool = False) -> Dict[str, Any]:
        """Who holds a lock: see distrilock.Client.peek."""
        reply = await _answer(self._connection, self._peek(name, everywhere))
        return dict(reply)

    async def ls(self, everywhere: bool = False, runs: bool = False) -> List[Dict[str, Any]]:
        """All locks that are held or waited for: see distrilock.Client.ls."""
        pages = Pages(self.server)
        while pages.add(await _answer(self._connection, self._list(pages, everywhere, runs))):
            pass
        return pages.complete()

    async def settings(self, name: Optional[str] = None) -> List[Dict[str, Any]]:
        """The settings of all names or of one: see distrilock.Client.settings."""
        pages = SettingsPages(self.server, name)
        while not pages.is_complete():
            try:
                pages.add(await _answer(self._connection, self._ask("settings", **pages.request())))
            except LimitError as refusal:
                pages.ask_for_pieces(refusal)
        return pages.names

    @cached_property
    def _configuring(self) -> asyncio.Lock:
        """Keeps the parts of two changes apart. In Python 3.9, the loop's thread has to make it."""
        return asyncio.Lock()

    async def configure(self, *changes: Change) -> Configured:
        """Changes the settings: see distrilock.Client.configure."""
        self._connection.driver.refuse_own_thread()
        async with self._configuring:
            replies = [await _answer(self._connection, self._request(part)) for part in configure_requests(changes)]
        return configured(replies[-1])

    async def history(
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
        """The holds and waits at all daemons: see distrilock.Client.history."""
        pages = HistoryPages(self.server, name, age, since, until, summary or by_member, by_member, changes)
        while pages.add(await _answer(self._connection, self._ask("history", **pages.request))):
            pass
        return pages.complete()

    def watch(self, everywhere: bool = False) -> Opening[Watch]:
        """All locks, and then what changes: see distrilock.Client.watch."""

        async def begin() -> Watch:
            watch = Watch(self, self._connection)
            await _answer(self._connection, watch._begin(everywhere))
            return watch

        return Opening(begin)

    async def ping(self) -> None:
        """Returns when the daemon has answered."""
        await _answer(self._connection, self._ask("ping"))

    async def close(self) -> None:
        """Releases everything and closes the connection. Locks that are still held count as lost
        before that. It first waits for the work of `Held.to_thread`."""
        if self._unfinished and _io_thread.is_current():
            _work.call_after(self._unfinished, self._bye)
            return
        if self._unfinished:
            try:
                await _work.finish(self._unfinished)
            except asyncio.CancelledError:
                self._bye()
                raise
        if _io_thread.is_current():
            self._close_blocking()
        else:
            await _answer(self._connection, self._bye())

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        await self.close()


def _locking(
    over: Union[Client, Dict[str, Any]],
    wanted: List[Claim],
    wait: Wait,
    fence: bool,
    queueing: QueueOptions,
    on_lost: OnLost,
    steps_of: Callable[[Call, BaseClient], _nesting.Steps] = Call.steps,
) -> Opening[Held]:
    """Acquires locks over a client by these steps, or over a connection of their own with these
    options."""
    _usage.check_on_lost(on_lost, can_await=True)
    # wait_for() and gather() acquire in another task, on behalf of this one.
    task = _current_task()
    caller = weakref.ref(task) if task else None

    async def acquire() -> Held:
        loop = _require_loop()
        # Not the Held itself: one that nobody keeps is released.
        held: List[weakref.ref[Held]] = []

        def lost(lost: LostError) -> None:
            if on_lost:
                _stops.record(lost)
            try:
                # The error is refreshed, since the loop may have been blocked.
                if on_lost and asyncio.iscoroutine(result := on_lost(lost._refreshed())):
                    _callbacks.add(callback := loop.create_task(result))
                    callback.add_done_callback(_callbacks.discard)
            finally:
                for each in held:
                    _interrupt(each())

        call = Call(
            AcquireParams(wanted, wait, fence, queueing),
            _is_held_by_task,
            partial(_call_in_loop, loop, lost),
            is_task=True,
        )
        if isinstance(over, Client):
            acquired = await _run(call, steps_of(call, over))
        else:
            with closing(DedicatedCall(call, over, partial(_connecting, over), loop)) as dedicated:
                acquired = await _run(call, dedicated.steps())
        acquired._caller, acquired._is_told = caller, on_lost is not None
        held.append(weakref.ref(acquired))
        return acquired

    return Opening(acquire)


async def _run(call: Call, steps: _nesting.Steps) -> Held:
    """Runs the steps of a call in this task."""
    call.loop = _running_loop()
    try:
        task_calls[id(call)] = weakref.ref(call)
        for future, within in steps:
            if not future.done():
                await _wait(call.client._connection if call.client else None, future, within)
        return Held(cast(BaseClient, call.client), call.grant(), call.params)
    except BaseException:
        call.abandon()
        raise
    finally:
        task_calls.pop(id(call), None)


def _connecting(options: Dict[str, Any], attempt: Attempt) -> Future[BaseClient]:
    """Connects in a thread. Not in an executor, whose threads asyncio.run() waits for at its
    end."""
    future: Future[BaseClient] = Outcome()

    def begin() -> None:
        try:
            future.set_result(Client._open(attempt, options))
        except BaseException as error:
            future.set_exception(error)

    if not _threads.start(begin, "distrilock connects"):
        begin()
    return future


@_keywords.checked("aio.connect", Client.__init__)
def connect(server: Servers = None, **options: Any) -> Opening[Client]:
    """Connects to a daemon. The options are those of distrilock.Client."""

    async def opened() -> Client:
        _require_loop()
        attempt = Attempt()
        connecting = _connecting({"server": server, **options}, attempt)
        try:
            await _wait(None, connecting, None)
        except BaseException:
            attempt.give_up()
            raise
        return cast(Client, connecting.result())

    return Opening(opened)


@_keywords.checked("aio.lock", Client.__init__)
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
    on_lost: OnLost = None,
    server: Servers = None,
    **options: Any,
) -> Opening[Held]:
    """Acquires locks over a connection of their own, so that the tasks of a program exclude each
    other as well. The result is for `async with` or `await`, or decorates an async function.

    The other options are those of distrilock.Client.
    """
    wanted = wanted_of(names, shared, slots, take)
    queueing = QueueOptions(priority, replace, sequence, resources, no_wait)
    return _locking({"server": server, **options}, wanted, wait, fence, queueing, on_lost)


#: The name of the decorator in the blocking API.
locked = lock


def current() -> Held:
    """The locks of the innermost function that runs under `locked`, `once` or `lead`."""
    try:
        return _current.get()
    except LookupError:
        raise LookupError("current() was called outside of locked(), once() and lead()") from None


async def _as_current(held: Held, work: Callable[[Held], Awaitable[R]]) -> R:
    token = _current.set(held)
    try:
        return await work(held)
    finally:
        with suppress(ValueError):  # A coroutine that is destroyed ends in another context.
            _current.reset(token)


def _check_async(function: object) -> None:
    if not inspect.iscoroutinefunction(function):
        raise TypeError("distrilock.aio decorates only async functions; a plain one needs the blocking API")


class Once:
    """A scheduled job, which `once` describes. Decorate an async function with it, or call `run`."""

    def __init__(self, schedule: Schedule, on_lost: OnLost, options: Dict[str, Any]) -> None:
        self._schedule, self._on_lost, self._options = schedule, on_lost, options
        self._unused = _usage.Unused("once() has run nothing: it is a decorator, or needs .run(work)")

    def __call__(self, function: Callable[..., Awaitable[R]]) -> Callable[..., Coroutine[Any, Any, Optional[R]]]:
        """Decorates an async function. A call that is not due returns None."""
        self._unused.forget()
        _check_async(function)

        @wraps(function)
        async def when_due(*arguments: Any, **keywords: Any) -> Optional[R]:
            with suppress(Skipped):
                return await self._run(lambda _: function(*arguments, **keywords))
            return None

        return when_due

    async def run(self, work: Callable[[Held], Awaitable[object]]) -> bool:
        """Awaits `work(held)` if the job is due, and returns whether it was."""
        self._unused.forget()
        _usage.check_takes_held(work)
        try:
            await self._run(work)
        except Skipped:
            return False
        return True

    async def _run(self, work: Callable[[Held], Awaitable[R]]) -> R:
        run, wanted = ScheduledRun(self._schedule), self._schedule.wanted
        async with connect(**self._options) as client:
            locking = _locking(client, list(wanted), 0, False, QueueOptions(), self._on_lost, run.obtain)
            async with locking as held:
                try:
                    await _take(client, run.begin(held))
                    result = await _as_current(held, work)
                except BaseException as error:
                    await _complete(held, run.end(held, error))
                    raise
                await _complete(held, run.end(held, None))
        return result


async def _take(client: BaseClient, steps: _nesting.Steps) -> None:
    for future, within in steps:
        await _wait(client._connection, future, within)


async def _complete(held: Held, steps: _nesting.Steps) -> None:
    """Takes the last steps of a run even if the task is cancelled. A second cancellation ends them."""
    if not held._interrupted:
        held._task = None  # The work is over, so a loss has nothing to cancel.
    try:
        await _take(held._client, steps)
    except asyncio.CancelledError:
        with suppress(DistrilockError):
            await _take(held._client, steps)
        raise


@_keywords.checked("aio.once", Client.__init__)
def once(
    *names: str,
    per: Optional[Period] = None,
    for_key: Optional[str] = None,
    zone: Optional[str] = None,
    success: bool = False,
    join: bool = False,
    late_after: LateAfter = None,
    wait: Wait = None,
    on_lost: OnLost = None,
    server: Servers = None,
    **options: Any,
) -> Once:
    """Runs an async function once for a period or a key among all hosts: see distrilock.once. A
    loss cancels it."""
    schedule = Schedule(names, per, for_key, zone, success, join, late_after, wait)
    return Once(schedule, on_lost, {"server": server, **options})


@_keywords.checked("aio.lead", Client.__init__)
def lead(
    lock_name: Name,
    work: Callable[[Held], Awaitable[R]],
    /,
    *,
    slots: Optional[int] = None,
    fence: bool = False,
    priority: int = 0,
    on_lost: OnLost = None,
    server: Servers = None,
    **options: Any,
) -> Coroutine[Any, Any, R]:
    """Waits for a lock, and awaits `work(held)`: see distrilock.lead. A loss cancels the work, and
    it starts again only after it has ended. Cancel this call to stop leading."""
    wanted = wanted_of([lock_name], False, slots, None)
    election = Election(AcquireParams(wanted, None, fence, QueueOptions(priority)).names[0])
    held: Optional[Held] = None

    async def serve() -> R:
        nonlocal held
        held = await _locking({"server": server, **options}, wanted, None, fence, QueueOptions(priority), on_lost)
        # The election reports a loss, so the release need not warn of it.
        held._has_raised = True
        async with held:
            try:
                result = await _as_current(held, work)
            except SystemExit:
                # The end of the block would raise a loss in its place, and the program would go on.
                with suppress(LostError):
                    await held.release()
                raise
            held.check()
        return result

    async def leading() -> R:
        nonlocal held
        _require_loop()
        while True:
            held = None
            try:
                return await _in_own_task(serve())
            except Exception as error:
                pause = election.pause_after(held, error)
                if pause is None:
                    raise
            await asyncio.sleep(pause)

    return leading()


async def _in_own_task(coroutine: Coroutine[Any, Any, R]) -> R:
    """Awaits a coroutine to its end, and passes cancellations on to it. A cancellation is raised
    whatever the coroutine makes of it, so a loss at the same moment cannot hide it."""
    task = asyncio.ensure_future(coroutine)
    cancelled: Optional[asyncio.CancelledError] = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
            task.cancel()
    if cancelled:
        raise cancelled from (None if task.cancelled() else task.exception())
    return task.result()
