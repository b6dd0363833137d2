"""Blocking work that tasks run in threads while they hold locks.

Nothing can cancel a thread. So whoever would go on to free its locks waits for it instead, and is
cancelled afterwards."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Callable, Optional, Set, TypeVar

R = TypeVar("R")

#: Work that is queued or running. The thread that ends a piece removes it.
Unfinished = Set["Future[Any]"]


async def run(function: Callable[[], R], *lists: Unfinished) -> R:
    """Runs a function in the loop's default executor, and has it in these lists meanwhile."""
    loop, context = asyncio.get_running_loop(), contextvars.copy_context()
    # asyncio's own future counts as done once it is cancelled. This one does not while it runs.
    work: Future[R] = Future()

    def in_thread() -> None:
        if not work.set_running_or_notify_cancel():
            return
        try:
            result = context.run(function)
        except BaseException as error:
            work.set_exception(error)
        else:
            work.set_result(result)

    queued = loop.run_in_executor(None, in_thread)
    # An executor that is shut down may drop what is queued.
    queued.add_done_callback(lambda _: work.cancel())
    for unfinished in lists:
        unfinished.add(work)
        work.add_done_callback(unfinished.discard)
    # Work that has not begun when its task is cancelled never will.
    if cancelled := await _until_done(work, on_cancel=work.cancel):
        if work.cancelled():
            raise cancelled
        raise cancelled from work.exception()
    if work.cancelled():
        raise asyncio.CancelledError()
    return work.result()


async def finish(unfinished: Unfinished) -> None:
    """Waits until this work has ended, and any that is added meanwhile. It raises a cancellation of
    the task only then."""
    cancelled: Optional[asyncio.CancelledError] = None
    # Other threads change the set, so this reads a copy.
    while pending := [work for work in unfinished.copy() if not work.done()]:
        for work in pending:
            cancelled = await _until_done(work) or cancelled
    if cancelled:
        raise cancelled


def call_after(unfinished: Unfinished, action: Callable[[], object]) -> None:
    """Like `finish`, for a thread that cannot wait: the thread that ends the last work acts."""
    for work in unfinished.copy():
        if not work.done():
            work.add_done_callback(lambda _: call_after(unfinished, action))
            return
    action()


async def _until_done(
    work: Future[Any], on_cancel: Optional[Callable[[], object]] = None
) -> Optional[asyncio.CancelledError]:
    """Waits for the work even if the task is cancelled, and returns the latest cancellation."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        # When a loop is closed with blocks that have not ended, they end without it.
        if not work.cancel():
            concurrent.futures.wait([work])
        return None
    waiter: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        if not waiter.done():
            waiter.set_result(None)

    def on_done(_: object) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(wake)

    # A callback cannot be removed, and anyio cancels a task again in each turn of the loop. So one
    # callback serves all waiters.
    work.add_done_callback(on_done)
    cancelled = None
    while not work.done():
        try:
            await waiter
        except asyncio.CancelledError as error:
            cancelled = error
            waiter = loop.create_future()
            if on_cancel:
                on_cancel()
    return cancelled
