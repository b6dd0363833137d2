"""Checks for mistakes with which a call would end normally without doing what was meant."""

from __future__ import annotations

import inspect
import sys
import time
import warnings
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from types import FunctionType, MethodType
from typing import AsyncIterator, Iterator, List, Optional, Set, Type, TypeVar

from . import _io_thread

R = TypeVar("R")

#: An age that is this close to the present time, in seconds, is a point in time: a year.
TIMESTAMP_WITHIN = 365 * 86_400

#: The stamps that one run gives its names differ by less than this, in seconds.
STAMPS_WITHIN = 60

#: What `warn_once` has said.
_said: Set[str] = set()


@contextmanager
def _sample_manager() -> Iterator[None]:
    yield


@asynccontextmanager
async def _sample_async_manager() -> AsyncIterator[None]:
    yield


#: The classes in which those two decorators wrap a generator. They have no public names.
_GENERATOR_MANAGERS = type(_sample_manager()), type(_sample_async_manager())


def warn(text: str, kind: Type[Warning] = RuntimeWarning) -> None:
    """Issues a warning that points to the caller's line, outside this package. By default, Python
    shows it once for that line."""
    _io_thread.call_outside(_warn_at_caller, text, kind)


def _warn_at_caller(text: str, kind: Type[Warning]) -> None:
    frame = inspect.currentframe()
    level = 1
    while frame and frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
        level += 1
    warnings.warn(text, kind, stacklevel=level)


def warn_once(text: str) -> None:
    """Warns of the host's setup, once in a process. The call goes on even where warnings are errors,
    since the program has made no mistake."""
    if text in _said:
        return
    _said.add(text)
    try:
        warn(text)
    except RuntimeWarning as warning:
        warnings.showwarning(warning, RuntimeWarning, __package__, 0)


def check_flag(argument: str, value: object) -> None:
    """Refuses a "no" from a variable or a file, which Python would take for True."""
    if isinstance(value, str) and value.strip().lower() in ("0", "false", "no", "off"):
        raise TypeError(f"{argument}={value!r} would count as True: give True or False, not a string")


def check_age(age: Optional[float]) -> None:
    """Warns of a timestamp in place of an age."""
    if age and abs(age - time.time()) < TIMESTAMP_WITHIN:
        warn("age= is how many seconds ago, not a point in time: give 0 for now, or time.time() - then")


def check_stamps(ages: List[float]) -> None:
    """Warns if the stamps of a lock's names are not those of one run. A name without a stamp proves
    nothing, since the job may have gained it."""
    if ages and max(ages) - min(ages) > STAMPS_WITHIN:
        warn("the names have different stamps, so the youngest may be that of another job: use once() for a job")


def check_on_lost(on_lost: object, can_await: bool) -> None:
    """Warns now of a callback that would fail only when the lock is lost."""
    if on_lost is None:
        return
    if not can_await and inspect.iscoroutinefunction(on_lost):
        warn("on_lost= is an async function, which would never run: give a plain one, or use distrilock.aio")
    elif not _takes_one_argument(on_lost):
        warn("on_lost= must be a function that takes the error, as in on_lost=lambda lost: stop.set()")


def check_blocking(function: object) -> None:
    """Refuses a function whose call would only prepare its work."""
    if not callable(function):
        raise TypeError(f"the work must be a function, not {type(function).__name__}")
    if inspect.iscoroutinefunction(function):
        raise TypeError("an async function would run only after the release; it needs the module distrilock.aio")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError("a generator would run only after the release; it needs a lock inside it")


def check_takes_held(work: object) -> None:
    """Refuses work that cannot be called with its lock. Its run would count, and do nothing."""
    if not _takes_one_argument(work):
        raise TypeError("the work must be a function that takes the held lock, as in run(lambda held: work())")


def finished(result: R) -> R:
    """Returns the result of blocking work, unless it shows that the work has not been done."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("a coroutine would run only after the release; it needs the module distrilock.aio")
    # Another decorator can hide a generator from `check_blocking`, as @contextmanager does.
    if inspect.isgenerator(result) or inspect.isasyncgen(result) or isinstance(result, _GENERATOR_MANAGERS):
        raise TypeError("a generator would run only after the release; it needs a lock inside it")
    return result


class Unused:
    """Warns if it is dropped before `forget` is called."""

    def __init__(self, text: str) -> None:
        self._text = text

    def forget(self) -> None:
        self._text = ""

    def __del__(self) -> None:
        if self._text and not sys.is_finalizing():
            warn(self._text)


def _takes_one_argument(function: object) -> bool:
    if not callable(function):
        return False
    if _has_borrowed_signature(function):
        return True
    try:
        inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError:
        return False
    except ValueError:
        pass  # Some built-in functions have no signature.
    return True


def _has_borrowed_signature(function: object) -> bool:
    """Whether a decorator shows the parameters of another function, as those of wrapt do. It may
    supply some of them itself."""
    while isinstance(function, partial):
        function = function.func
    # A proxy deceives isinstance(), but not type().
    if type(function) is MethodType:
        function = function.__func__
    is_proxy = hasattr(function, "__wrapped__") and type(function) is not FunctionType
    return is_proxy or hasattr(function, "__signature__")
