"""An event and a future without a mutex.

Those of the standard library lock theirs in Python code. An exception from a signal handler can
leave it locked, and the thread that drives the connection would then wait for it for ever."""

from __future__ import annotations

import concurrent.futures
import threading
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import Any, Callable, List, Optional, TypeVar

from . import _io_thread

T = TypeVar("T")


class Latch:
    """Like threading.Event, but it stays set."""

    def __init__(self) -> None:
        self._is_set = False
        self._sleepers: List[threading.Lock] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        """Wakes all waiters. If this is interrupted, calling it again completes it."""
        self._is_set = True
        for sleeper in self._sleepers[:]:
            try:
                sleeper.release()
            except RuntimeError:
                pass  # It was woken before.

    def wait(self, timeout: Optional[float] = None) -> bool:
        """Returns whether it is set."""
        if not self._is_set:
            sleeper = threading.Lock()
            sleeper.acquire()
            self._sleepers.append(sleeper)
            try:
                if not self._is_set and (timeout is None or timeout > 0):
                    sleeper.acquire(True, -1 if timeout is None else timeout)
            finally:
                self._sleepers.remove(sleeper)
        return self._is_set


class Outcome(Latch, Future[T]):
    """A future that cannot be cancelled. It has only the methods below, and one thread at a time
    may complete it."""

    _value: T

    def __init__(self) -> None:
        self._is_set = False
        self._sleepers = []
        self._error: Optional[BaseException] = None
        self._callbacks: List[Callable[[Future[T]], object]] = []

    __repr__ = object.__repr__

    def done(self) -> bool:
        return self._is_set

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        if not self._is_set and not self.wait(timeout):
            raise concurrent.futures.TimeoutError()
        return self._error

    def result(self, timeout: Optional[float] = None) -> T:
        error = self._error if self._is_set else self.exception(timeout)
        if error is None:
            return self._value
        try:
            raise error
        finally:
            del self, error  # The traceback refers to this frame.

    def set_result(self, result: T) -> None:
        if self._is_set:
            self._refuse()
        self._value = result
        self._complete()

    def set_exception(self, exception: Optional[BaseException]) -> None:
        if self._is_set:
            self._refuse()
        self._error = exception
        self._complete()

    def _complete(self) -> None:
        """Sleepers are woken last, so that they need not wait for the interpreter lock, and find a
        released connection ready for reuse."""
        try:
            self._is_set = True
            if self._callbacks:
                self._call_back()
        finally:
            self.set()

    def _refuse(self) -> None:
        """Refuses a second outcome. The first may have been interrupted before it woke anybody."""
        self._complete()
        raise InvalidStateError()

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        self._callbacks.append(fn)
        if self._is_set:
            self._call_back()

    def _call_back(self) -> None:
        while self._callbacks:
            try:
                callback = self._callbacks.pop(0)
            except IndexError:
                return  # Another thread took it.
            callback(self)


def wait_for(future: Future[Any], within: Optional[float]) -> bool:
    """Waits for a future of either kind. Returns whether it is done."""
    if isinstance(future, Outcome):
        return _io_thread.bounded(future.wait, within)
    return _io_thread.bounded(partial(_wait_for_standard, future), within)


def _wait_for_standard(future: Future[Any], within: Optional[float]) -> bool:
    return bool(concurrent.futures.wait([future], within).done)
