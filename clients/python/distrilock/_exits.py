"""Tells a function's own `sys.exit(0)` from that of a signal handler, which cuts the function short.

Python calls a handler on top of the interrupted code, so the exit's traceback has the handler's
frame. Its arguments identify it: the signal's number, and then the interrupted frame. If it has
discarded them, the frame below shows whether the program has called it."""

from __future__ import annotations

import inspect
import signal
import sys
from functools import partial
from types import CodeType, FrameType, TracebackType
from typing import List, Optional, Set

from ._callee import callee

#: The functions under which event loops call their signal handlers, by module. All of asyncio's own
#: loops pass through `run_forever`, and its `run` also serves those of other packages.
_LOOPS = {
    "asyncio.base_events": ("run_forever",),
    "asyncio.runners": ("run",),
    "uvloop.loop": ("run_forever", "run_until_complete"),
    "gevent.hub": ("handle",),
}


class Exits:
    """The exits of one call of a function. Make it before that call."""

    def __init__(self) -> None:
        # A handler may restore its predecessor before it exits.
        self._handlers = _handlers()
        #: What the caller itself is handling. It becomes the context of any exit.
        self._outer = sys.exc_info()[1]

    def is_success(self, error: Optional[BaseException]) -> bool:
        """Whether the function has returned, or has itself exited with 0."""
        if error is None:
            return True
        if not isinstance(error, SystemExit) or error.code not in (None, 0):
            return False
        handlers = self._handlers | _handlers()
        # The function may have caught the handler's exit, cleaned up, and exited again.
        while isinstance(error, SystemExit) and error is not self._outer:
            entries = _entries(error.__traceback__)
            is_from_handler = any(_handles_signal(*pair, handlers) for pair in zip([None, *entries], entries))
            if is_from_handler or _interrupts_event_loop([each.tb_frame for each in entries]):
                return False
            error = error.__context__
        return True


def _entries(entry: Optional[TracebackType]) -> List[TracebackType]:
    entries = []
    while entry:
        entries.append(entry)
        entry = entry.tb_next
    return entries


def _interrupts_event_loop(frames: List[FrameType]) -> bool:
    """Whether an exit has left an event loop from a callback, so that its coroutine has not finished.
    The loop calls the handlers of `add_signal_handler` like that, without their usual arguments."""
    is_in_loop = False
    for frame in frames:
        module = str(frame.f_globals.get("__name__"))
        # Cython's frames have qualified names.
        function = frame.f_code.co_name.rpartition(".")[2]
        if function in _LOOPS.get(module, ()):
            is_in_loop = True
        elif frame.f_code.co_flags & inspect.CO_COROUTINE:
            is_in_loop = False
    return is_in_loop


def _handlers() -> Set[CodeType]:
    """The code of the signal handlers that are set."""
    codes = (_code_of(signal.getsignal(number)) for number in signal.valid_signals())
    return {code for code in codes if code}


def _code_of(function: object) -> Optional[CodeType]:
    while isinstance(function, partial):
        function = function.func
    if isinstance(function, (staticmethod, classmethod)):
        function = function.__func__
    if not callable(function):
        return None
    return getattr(function if inspect.isroutine(function) else function.__call__, "__code__", None)


def _handles_signal(below: Optional[TracebackType], entry: TracebackType, handlers: Set[CodeType]) -> bool:
    """Whether a frame is that of a call for a signal. A program may also call its handler itself."""
    frame = entry.tb_frame
    code, variables = frame.f_code, frame.f_locals
    names = list(code.co_varnames[: code.co_argcount])
    arguments = [variables.get(name) for name in names]
    if rest := inspect.getargs(code).varargs:
        names.append(rest)
        if isinstance(variables.get(rest), tuple):
            arguments.extend(variables[rest])
    after_signal = [second for first, second in zip(arguments, arguments[1:]) if _is_signal(first)]
    if any(isinstance(each, FrameType) for each in after_signal):
        return True
    # A program that calls the handler itself has no interrupted frame to pass.
    has_all_arguments = all(name in variables for name in names)
    if has_all_arguments and any(each is None for each in after_signal):
        return False
    # A handler may have deleted its arguments, or assigned to one.
    if code in handlers and (not has_all_arguments or any(map(_is_signal, arguments))):
        return below is None or _code_of(callee(below)) is not code
    return False


def _is_signal(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value in signal.valid_signals()
