"""Which tasks a task awaits, so that a deadlock through them is reported at once.

This is the package's only use of private names: before Python 3.14, asyncio has no public way to
see that. It only reads them, and no lock or report of a loss depends on them. If they are missing,
such a deadlock is reported after `_call.CYCLE_MAX`, provided that the block has created the task."""

from __future__ import annotations

import asyncio
from typing import Any, List


def awaits(outer: object, inner: object) -> bool:
    """Whether the task `outer` is `inner`, or awaits it, directly or through other tasks."""
    todo = [outer]
    seen = set()
    while todo:
        each = todo.pop()
        if each is inner:
            return True
        if each is not None and id(each) not in seen:
            seen.add(id(each))
            todo += _awaited_by(each)
    return False


def _awaited_by(future: object) -> List[object]:
    """What a task or gather() awaits directly."""
    awaited = [getattr(future, "_fut_waiter", None), *getattr(future, "_children", ())]
    coroutine: Any = future.get_coro() if isinstance(future, asyncio.Task) else None
    while frame := getattr(coroutine, "cr_frame", None):
        # TaskGroup, and wait_for() before Python 3.12, await a future in place of their tasks.
        if frame.f_globals.get("__name__") == "asyncio.taskgroups":
            awaited += getattr(frame.f_locals.get("self"), "_tasks", ())
        elif frame.f_globals.get("__name__") == "asyncio.tasks" and frame.f_code.co_name == "wait_for":
            awaited.append(frame.f_locals.get("fut"))
        coroutine = coroutine.cr_await
    return awaited
