"""The threads of this package, and the interpreters in which they run.

Python stops daemon threads when it ends, wherever they are. A subinterpreter cannot: it aborts the
process if a thread is left (Py_EndInterpreter). Isolated ones have no daemon threads at all."""

from __future__ import annotations

import atexit
import importlib
import signal
import sys
import threading
import time
from typing import Any, Callable
from weakref import WeakSet

#: How long the end of a subinterpreter waits for a thread.
JOIN_MAX = 5.0

_ALL_SIGNALS = signal.valid_signals()


class LibraryThread(threading.Thread):
    """A thread of this package. It never releases a lock by itself."""


_running: "WeakSet[LibraryThread]" = WeakSet()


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


def is_main_interpreter() -> bool:
    """Whether this is no subinterpreter."""
    for module in ("_interpreters", "_xxsubinterpreters"):  # the latter before Python 3.13
        try:
            interpreters = importlib.import_module(module)
            return bool(interpreters.get_current() == interpreters.get_main())
        except ImportError:
            pass
    return True


def at_end(of_program: Callable[[], None], of_subinterpreter: Callable[[], None]) -> None:
    """Registers what has to be done before Python, or this subinterpreter, ends. The latter has to
    make the threads end."""
    if is_main_interpreter():
        atexit.register(of_program)
        return

    def end() -> None:
        of_subinterpreter()
        until = time.monotonic() + JOIN_MAX
        for thread in list(_running):
            thread.join(max(until - time.monotonic(), 0.0))

    # Exit handlers only run when all threads but daemons have ended.
    register = atexit.register if MAY_BE_DAEMONS else getattr(threading, "_register_atexit", atexit.register)
    register(end)


#: Whether this interpreter has daemon threads.
MAY_BE_DAEMONS = _may_be_daemons()
