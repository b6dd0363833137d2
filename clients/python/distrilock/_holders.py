"""Whether the `with` block that holds a lock may be waiting for another thread or task.

The daemon sees a cycle whenever two connections each hold what the other wants. That is a deadlock
only if a holder waits for the call that wants the other lock. A holder that works, sleeps or reads
will release its lock by itself."""

from __future__ import annotations

import threading
from itertools import takewhile
from types import FrameType
from typing import Iterator, Optional

from . import _threads

#: The functions of `threading` in which a thread blocks. Futures and queues end up in them too.
_WAITS = {"wait", "join"}

#: The methods with which a loop polls a future or a thread.
_POLLS = {"done", "is_alive"}

#: The modules of asyncio whose coroutines wait for other tasks. `sleep` is the exception.
_TASK_WAITS = {"asyncio.locks", "asyncio.queues", "asyncio.tasks"}


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _stack(frame: Optional[FrameType]) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _is_pause(frame: FrameType) -> bool:
    """Whether it is Event.wait() with a timeout, which programs use as an interruptible sleep."""
    return frame.f_code is threading.Event.wait.__code__ and bool(frame.f_locals["timeout"])


def thread_may_wait(ident: Optional[int]) -> bool:
    """Whether the thread with this id may be waiting for the calling one."""
    frame = None if ident is None else _threads.frames().get(ident)
    if frame is None:
        return True  # It has ended, or it is a greenlet.
    if _module(frame) == "threading":
        calls = list(takewhile(lambda each: _module(each) == "threading", _stack(frame)))
        return any(each.f_code.co_name in _WAITS for each in calls) and not any(map(_is_pause, calls))
    if _POLLS.intersection(frame.f_code.co_names):
        return True
    # An event loop, or a call of this package, can wait for anything. The calling thread is in one.
    return any(_module(each).partition(".")[0] in ("asyncio", __package__) for each in _stack(frame))


def coroutine_may_wait(coroutine: object) -> bool:
    """Whether a suspended coroutine awaits an event, a queue, a lock or other tasks."""
    innermost = None
    while frame := getattr(coroutine, "cr_frame", None):
        innermost = frame
        coroutine = getattr(coroutine, "cr_await", None)
    if innermost is None:
        return True
    if _module(innermost) == f"{__package__}._work":
        return False  # It works in a thread, as with asyncio.to_thread().
    if _module(innermost) in _TASK_WAITS:
        return bool(innermost.f_code.co_name != "sleep")
    return _module(innermost).partition(".")[0] == __package__
