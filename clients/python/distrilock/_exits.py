"""Tells a function's own `sys.exit(0)` from that of a signal handler, which cuts the function short.

Python calls a handler on top of the interrupted code, so the exit's traceback has the handler's
frame. Its arguments identify it: the signal's number, and then the interrupted frame. If it has
discarded them, the frame below shows whether the program has called it.

An event loop calls the handlers of `add_signal_handler` as it does any callback, and forgets them
when it is closed. So a callback counts as a handler unless something shows that it is none."""

from __future__ import annotations

import inspect
import signal
import sys
from functools import partial
from types import CodeType, FrameType, TracebackType
from typing import Any, List, Optional, Set

from ._callee import callee, calls_no_python

#: The functions under which event loops call their signal handlers, by module. All of asyncio's own
#: loops pass through `run_forever`, and its `run` also serves those of other packages.
_LOOPS = {
    "asyncio.base_events": ("run_forever",),
    "asyncio.runners": ("run",),
    "uvloop.loop": ("run_forever", "run_until_complete"),
}

#: The methods of asyncio's protocols, which a loop calls for what happens to a transport.
_PROTOCOL_METHODS = {
    *("connection_made", "connection_lost", "pause_writing", "resume_writing"),
    *("data_received", "eof_received", "buffer_updated", "datagram_received", "error_received"),
    *("pipe_data_received", "pipe_connection_lost", "process_exited"),
}

_RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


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
            if is_from_handler or _interrupts_event_loop([each.tb_frame for each in entries], handlers):
                return False
            error = error.__context__
        return True


def _entries(entry: Optional[TracebackType]) -> List[TracebackType]:
    entries = []
    while entry:
        entries.append(entry)
        entry = entry.tb_next
    return entries


def _interrupts_event_loop(frames: List[FrameType], handlers: Set[CodeType]) -> bool:
    """Whether an exit has left an event loop from a callback that may handle a signal."""
    in_loop: List[FrameType] = []
    for frame in frames:
        if (_module(frame), _function(frame)) == ("gevent.hub", "handle"):
            return True  # gevent calls nothing else from there.
        if frame.f_code.co_flags & inspect.CO_COROUTINE:
            in_loop = []
        elif in_loop or _function(frame) in _LOOPS.get(_module(frame), ()):
            in_loop.append(frame)
    if not in_loop:
        return False
    # The coroutine of `asyncio.run` is the work, and has not finished.
    run = getattr(getattr(sys.modules.get("asyncio"), "run", None), "__code__", None)
    if any(frame.f_code is run for frame in in_loop):
        return True
    if _has_another_cause(in_loop):
        return False
    return bool(handlers) or _may_have_lost_handlers(frames)


def _has_another_cause(in_loop: List[FrameType]) -> bool:
    """Whether the loop has called back for a timer, a transport, or a future that has its result."""
    asyncio = sys.modules["asyncio"]
    for frame in in_loop:
        # Cython's frames have no variables.
        is_timer = isinstance(frame.f_locals.get("self"), asyncio.TimerHandle) or "TimerHandle." in frame.f_code.co_name
        if is_timer or _function(frame) in _PROTOCOL_METHODS:
            return True
        if _module(frame).partition(".")[0] not in ("asyncio", "uvloop"):
            # This is the callback. It gets its future last, and a handler may have cancelled that.
            last = _arguments(frame)[-1:]
            return any(asyncio.isfuture(each) and each.done() and not each.cancelled() for each in last)
    return False


def _may_have_lost_handlers(frames: List[FrameType]) -> bool:
    """Whether a loop may have had signal handlers when the exit began, although none is set now."""
    if any("remove_signal_handler" in frame.f_code.co_names for frame in frames):
        return True
    runs = [frame for frame in frames if (_module(frame), _function(frame)) == ("asyncio.base_events", "run_forever")]
    return not runs or bool(runs[-1].f_locals["self"].is_closed())


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _function(frame: FrameType) -> str:
    """Cython's frames have qualified names."""
    return frame.f_code.co_name.rpartition(".")[2]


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
    names, arguments = _parameters(code), _arguments(frame)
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
    # A handler that was set and removed during the work is in neither list of handlers.
    return not has_all_arguments and below is not None and _is_unknown_handler(below, frame)


def _is_unknown_handler(below: TracebackType, frame: FrameType) -> bool:
    """Whether a function has deleted what may be a handler's arguments, and was not called by the
    frame below."""
    code, variables = frame.f_code, frame.f_locals
    # Python runs these without a call. Cython's frames are made up, and have no real bytecode.
    is_special = code.co_name.startswith("__") and code.co_name.endswith("__") and code.co_name != "__call__"
    if is_special or code.co_flags & _RESUMABLE or frame.f_back is not below.tb_frame:
        return False
    names = _parameters(code)
    pairs = [
        (number, interrupted)
        for number, interrupted in zip(names, names[1:])
        if interrupted not in variables and (number not in variables or _is_signal(variables[number]))
    ]
    has_deleted_rest = len(names) > code.co_argcount and names[-1] not in variables
    if (pairs or has_deleted_rest) and calls_no_python(below):
        return True
    # Where the bytecode does not say what was called, the names that the program has chosen do.
    is_named_so = any("sig" in number and "frame" in interrupted for number, interrupted in pairs)
    return is_named_so and _code_of(callee(below)) is not code


def _parameters(code: CodeType) -> List[str]:
    """The names of the positional parameters, with that of `*args`."""
    rest = inspect.getargs(code).varargs
    return [*code.co_varnames[: code.co_argcount], *([rest] if rest else [])]


def _arguments(frame: FrameType) -> List[Any]:
    """The present values of the positional arguments; None for one that was deleted."""
    code, variables = frame.f_code, frame.f_locals
    arguments = [variables.get(name) for name in code.co_varnames[: code.co_argcount]]
    rest = inspect.getargs(code).varargs
    if rest and isinstance(variables.get(rest), tuple):
        arguments.extend(variables[rest])
    return arguments


def _is_signal(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and value in signal.valid_signals()
