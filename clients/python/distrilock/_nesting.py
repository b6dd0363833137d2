"""Waits that cannot end, since the program waits for itself: it holds the lock already, or it runs
under a `distrilock run` that holds it, and that waits for the program.

Only what is certain is refused. Another thread, a task or a signal handler may be about to release
the lock, which nobody can know, unless a `with` block that holds it cannot go on before the call
that asks for it again has returned."""

from __future__ import annotations

import gc
import inspect
import signal
import sys
import threading
import time
import warnings
from concurrent.futures import Future
from types import FrameType
from typing import Any, Callable, Iterator, List, Mapping, Optional, Tuple

from ._params import AcquireParams, Claim, HeldLock, Wanted
from . import _job, _threads
from ._base import BaseClient, BaseHeld, held_by_thread, held_locks
from ._blocks import caller, is_on_stack
from ._errors import DeadlockError
from ._job import OuterRun
from ._pools import Pool, needs_one_of
from ._session import Grant, PendingAcquire

#: A free lock is granted within this time, so deadlock detection starts only afterwards.
GRANTED_WITHIN = 0.05

#: A thread that waits for what it holds is warned after this time, unless another thread releases
#: it.
WARN_AFTER = 5.0

#: Every daemon of the lock directory shows a lock that is held for a second within half of this
#: time.
SHOWN_WITHIN = 8.0

#: How often the daemon is asked until then.
ASK_INTERVAL = 0.5

#: One step of a wait: a future, and the timeout for it.
Step = Tuple["Future[Any]", Optional[float]]
Steps = Iterator[Step]


def names_held(client: BaseClient, holds: Callable[[BaseHeld], bool]) -> List[str]:
    """The names of those locks of a client that are the caller's."""
    return [name for held in held_locks() if held._client is client and holds(held) for name in held.names]


def is_nested(params: AcquireParams, is_task: bool) -> bool:
    """Whether an enclosing `with` block or `distrilock run` may hold a conflicting lock."""
    around = [held for held in held_by_thread(params.names) if held._block and _is_stalled(held._block, is_task)]
    return any(_excludes(each, around) for each in params.wanted) or bool(_job.runs_holding(params.names))


def detect_deadlock(client: BaseClient, ticket: PendingAcquire, is_task: bool) -> Steps:
    """The steps of a wait without limit. They end when the wait needs no more attention, and raise
    DeadlockError once it is certain that it can never succeed."""
    _check_self_deadlock(client, ticket, is_task)
    runs = _job.runs_holding(ticket.params.names)
    if runs and not _job.knows_all_runs(client.welcome) and not ticket.future.done():
        yield from _check_outer_runs(client, ticket, runs)
    is_warned = False
    while _check_self_deadlock(client, ticket, is_task):
        yield ticket.future, WARN_AFTER
        wanted = _check_self_deadlock(client, ticket, is_task)
        # It is usual to take a slot for each worker, which gives it back.
        if wanted and (isinstance(wanted, Pool) or wanted.slots is None) and not is_warned:
            is_warned = True
            _warn_of_wait(wanted.name)


def _warn_of_wait(name: str) -> None:
    text = f"this thread holds the lock {name} already, and waits for itself unless somebody else releases it"
    try:
        warnings.warn_explicit(text, RuntimeWarning, *_where())
    except RuntimeWarning as warning:
        # Warnings are errors here, but a suspicion must not end a wait that may succeed.
        warnings.showwarning(warning, RuntimeWarning, *_where())


def _where() -> Tuple[str, int]:
    frame = caller()
    return (frame.f_code.co_filename, frame.f_lineno) if frame else ("<unknown>", 1)


# What this process holds


def _check_self_deadlock(client: BaseClient, ticket: PendingAcquire, is_task: bool) -> Optional[Claim]:
    """Raises DeadlockError if a lock of this thread is in the way, and nobody else can release it.
    If only another thread can release it, returns the conflicting request."""
    if ticket.future.done():
        return None
    is_last = sys.is_finalizing()  # All other threads have stopped for good.
    names = ticket.params.names
    if is_last:
        wanted = _own_conflict(client, ticket, held_locks())
    else:
        stalled = [held for held in held_by_thread(names) if _is_stalled(held._block, is_task)]
        wanted = _own_conflict(client, ticket, stalled)
    if wanted is None:
        # No block around this call holds it. Then it is certain only if nothing else can run.
        if is_task:
            return None
        wanted = _own_conflict(client, ticket, held_by_thread(names))
        if wanted is None or _may_be_interrupted():
            return None
        if _other_threads():
            return wanted
        gc.collect()  # A lock that only garbage refers to is released by this.
        wanted = _own_conflict(client, ticket, held_by_thread(names))
        if wanted is None:
            return None
    who = "this program ends and" if is_last else "this thread"
    text = f"{who} holds the lock {wanted.name} already, and would wait for itself for ever"
    if not is_task and running_loop():
        raise DeadlockError(f"{text}; acquire it only once, and in a coroutine use distrilock.aio", wanted.name)
    raise DeadlockError(f"{text}; acquire it only once, or limit the wait (wait=)", wanted.name)


def check_stalled(ticket: PendingAcquire, params: AcquireParams, grant: Grant, is_task: bool) -> None:
    """Raises DeadlockError if a grant is in the way whose call cannot return before this one, so
    that nobody can release its locks. `is_task` says whether that call is a task's."""
    pairs = list(zip(params.wanted, grant.locks))
    for wanted in ticket.params.wanted:
        if _conflicts(wanted, pairs) and not ticket.future.done():
            if is_task:
                raise DeadlockError(
                    f"the lock {wanted.name} was granted to a task of the event loop that this call blocks, "
                    "so it would wait for ever; in a coroutine use distrilock.aio",
                    wanted.name,
                )
            raise DeadlockError(
                f"the lock {wanted.name} was granted to the call that this signal handler or destructor has "
                "interrupted, so it would wait for ever; set a flag here, and take the lock afterwards",
                wanted.name,
            )


def _own_conflict(client: BaseClient, ticket: PendingAcquire, locks: List[BaseHeld]) -> Optional[Claim]:
    """The first requested lock that conflicts with one of these."""
    own = [held for held in locks if held._client is not client and held.is_at(client)]
    return next((wanted for wanted in ticket.params.wanted if _excludes(wanted, own)), None)


def _excludes(wanted: Claim, own: List[BaseHeld]) -> bool:
    """Whether these held locks conflict with a requested one."""
    return _conflicts(wanted, [pair for each in own for pair in each.pairs()])


def _conflicts(wanted: Claim, pairs: List[Tuple[Claim, HeldLock]]) -> bool:
    held = [(params, lock) for params, lock in pairs if lock.name == wanted.name]
    if isinstance(wanted, Pool):
        # Only named members are certain: the pool may have others with the same labels, or grow.
        members = {member.name for _, lock in held for member in lock.members}
        return any(isinstance(params, Wanted) for params, _ in held) or bool(members) and needs_one_of(wanted, members)
    plain = [(params, lock) for params, lock in held if isinstance(params, Wanted)]
    if wanted.slots is None:
        has_pool = len(plain) < len(held) and not wanted.shared
        return has_pool or any(params.slots is None and not (params.shared and wanted.shared) for params, _ in plain)
    taken = sum(len(lock.slots) for params, lock in plain if params.slots == wanted.slots)
    return taken > 0 and taken + (wanted.take or 1) > wanted.slots


def _is_stalled(block: Optional[FrameType], is_task: bool) -> bool:
    """Whether a block of this thread stands still while this call waits. A blocking call in an event
    loop stops all of its coroutines."""
    is_coroutine = block is not None and bool(block.f_code.co_flags & inspect.CO_COROUTINE)
    if is_coroutine and not is_task and running_loop() and not _threads.are_green():
        return True
    return is_on_stack(block)


def running_loop() -> object:
    """The loop of asyncio that this thread runs, or None. Importing that module would be slow."""
    get_running_loop = getattr(sys.modules.get("asyncio"), "get_running_loop", None)
    try:
        return get_running_loop and get_running_loop()
    except RuntimeError:
        return None


def _may_be_interrupted() -> bool:
    """Whether other code of the program can run in this thread while it waits: a signal handler, or
    a greenlet if gevent has replaced the waits."""
    if _threads.are_green():
        return True
    handlers = map(signal.getsignal, signal.valid_signals())
    return any(callable(each) and each is not signal.default_int_handler for each in handlers)


def _other_threads() -> bool:
    # Those that `_thread` or a C library has started are among the frames only.
    ours = {each.ident for each in threading.enumerate() if isinstance(each, _threads.LibraryThread)}
    return bool(_threads.frames().keys() - ours - {threading.get_ident()})


# What an enclosing `distrilock run` holds, if it or the daemon does not know jobs


def _check_outer_runs(client: BaseClient, ticket: PendingAcquire, runs: List[OuterRun]) -> Steps:
    """Asks who holds the names. A run may be about to release its lock (`run --close`), so it has
    to be seen twice."""
    suspect, until = None, time.monotonic() + SHOWN_WITHIN
    while not ticket.future.done() and time.monotonic() < until:
        found = None
        for wanted in ticket.params.wanted:
            if any(wanted.name in run.names for run in runs):
                peeked = client._peek(wanted.name, True)
                yield peeked, None
                if peeked.exception() is None and _conflicts_with_runs(wanted, peeked.result(), runs):
                    found = wanted.name
        if found is not None and found == suspect and not ticket.future.done():
            raise DeadlockError(
                f"the distrilock run around this program holds the lock {found}, and waits for this program to end; "
                "acquire it only once, here or there",
                found,
            )
        suspect = found
        yield ticket.future, ASK_INTERVAL


def _conflicts_with_runs(wanted: Claim, peeked: Mapping[str, Any], runs: List[OuterRun]) -> bool:
    holders = [each for each in peeked.get("holders") or [] if _is_outer_run(wanted.name, each, runs)]
    if isinstance(wanted, Pool):
        return any(each.get("mode") != "pool" for each in holders)
    if wanted.slots is not None:
        if any(each.get("mode") == "exclusive" for each in holders):
            return True
        taken = sum(len(each.get("taken") or []) for each in holders)
        return taken > 0 and taken + (wanted.take or 1) > wanted.slots
    return any(not (wanted.shared and each.get("mode") == "shared") for each in holders)


def _is_outer_run(name: str, holder: Mapping[str, Any], runs: List[OuterRun]) -> bool:
    """Whether a holder is one of these runs."""
    is_named = any(name in run.names and run.session == holder.get("session") for run in runs)
    return is_named and holder.get("pid") in set(_job.ancestors())
