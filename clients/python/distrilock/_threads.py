"""The threads of this package, and the interpreters in which they run.

Python stops daemon threads when it ends, wherever they are. A subinterpreter cannot: it aborts the
process if a thread is left (Py_EndInterpreter). Isolated ones have no daemon threads at all."""

from __future__ import annotations

import atexit
import signal
import sys
import threading
import time
from concurrent.futures import Executor
from types import FrameType
from typing import Any, Callable, Dict, List, cast
from weakref import WeakSet

#: How long the end of a subinterpreter waits for a thread.
JOIN_MAX = 5.0

_ALL_SIGNALS = signal.valid_signals()


class LibraryThread(threading.Thread):
    """A thread of this package. It never releases a lock by itself."""


_running: "WeakSet[LibraryThread]" = WeakSet()

#: What makes the threads end, from `at_end`.
_retirers: List[Callable[[], None]] = []

#: See `_retire_at_shutdown`. Its worker would end with the last reference to it.
_executors: List[Executor] = []


def _may_be_daemons() -> bool:
    try:
        threading.Thread(daemon=True)
    except RuntimeError:
        return False
    return True


def start(work: Callable[..., object], name: str, *arguments: Any) -> bool:
    """Starts a thread. Returns False if Python is about to end, and starts none any more."""
    if sys.is_finalizing():
        # Before Python 3.12, this would never return.
        return False
    thread = LibraryThread(target=work, args=arguments, name=name, daemon=MAY_BE_DAEMONS)
    try:
        if not MAY_BE_DAEMONS and not _executors:
            _retire_at_shutdown()
        thread.start()
    except RuntimeError as error:
        # Python 3.12.0 starts no threads any more when exit handlers run
        # (https://github.com/python/cpython/issues/113964).
        if "interpreter shutdown" not in str(error):
            raise
        return False
    _running.add(thread)
    return True


def are_green() -> bool:
    """Whether threads may be the greenlets of gevent or eventlet. A greenlet runs only while the
    thread that started it does, and lets it."""
    return "gevent.monkey" in sys.modules or "eventlet.patcher" in sys.modules


def take_no_signals() -> None:
    """Leaves all signals to the program's threads. A signal that those block, to wait for it later,
    would otherwise be delivered to this one (signal(7))."""
    if hasattr(signal, "pthread_sigmask") and not are_green():
        # A fault has to reach the thread that caused it.
        faults = {signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV}
        signal.pthread_sigmask(signal.SIG_BLOCK, _ALL_SIGNALS - faults)


def frames() -> Dict[int, FrameType]:
    """The innermost frame of each thread, by its id. Despite its name, the function is in Python's
    library reference, and nothing else shows what another thread does."""
    return sys._current_frames()


def _is_main_thread_of_main_interpreter() -> bool:
    """signal.signal() raises ValueError anywhere else. The handler is invalid, so none is set."""
    try:
        signal.signal(signal.SIGINT, cast(Any, "no handler"))
    except ValueError:
        return False
    except TypeError:
        pass
    return True


def at_end(of_program: Callable[[], None], of_subinterpreter: Callable[[], None]) -> None:
    """Registers what has to be done before Python, or this subinterpreter, ends. The latter has to
    make the threads end."""
    _retirers.append(of_subinterpreter)

    def end() -> None:
        if _is_main_thread_of_main_interpreter():
            of_program()
            return
        of_subinterpreter()
        until = time.monotonic() + JOIN_MAX
        for thread in list(_running):
            thread.join(max(until - time.monotonic(), 0.0))

    atexit.register(end)


def _retire_at_shutdown() -> None:
    """For an interpreter without daemon threads, whose exit handlers run only when all threads have
    ended. Python ends the workers of executors before that, so an idle one signals the shutdown."""
    # This import fails once Python shuts down, when a program may still import the package.
    from concurrent.futures import ThreadPoolExecutor

    executor = ThreadPoolExecutor(1, "distrilock_shutdown", initializer=take_no_signals)
    worker = executor.submit(threading.current_thread).result()

    def retire_after_worker() -> None:
        take_no_signals()
        worker.join()
        for retire in _retirers:
            retire()

    LibraryThread(target=retire_after_worker, name="distrilock_shutdown").start()
    _executors.append(executor)


#: Whether this interpreter has daemon threads.
MAY_BE_DAEMONS = _may_be_daemons()
