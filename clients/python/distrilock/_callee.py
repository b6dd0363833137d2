"""Which function a frame of a traceback was calling, according to its bytecode.

Bytecode differs between versions of Python. This reads only a call of a name or of its attributes,
such as `stop()` or `self.stop(0)`, and has no answer for anything else."""

from __future__ import annotations

import dis
import inspect
from itertools import accumulate, takewhile
from types import BuiltinFunctionType, MethodDescriptorType, TracebackType
from typing import List

_VARIABLES = ("LOAD_FAST", "LOAD_DEREF", "LOAD_NAME", "LOAD_GLOBAL")
_ATTRIBUTES = ("LOAD_ATTR", "LOAD_METHOD")
_WITHOUT_MEANING = ("PUSH_NULL", "EXTENDED_ARG")


def callee(entry: TracebackType) -> object:
    """What the frame was calling when the exception passed it; None if that is unknown."""
    frame = entry.tb_frame
    call = [each for each in _last_call(_done(entry)) if each.opname not in _WITHOUT_MEANING]
    if not call or not call[0].opname.startswith(_VARIABLES):
        return None
    name = call[0].argval
    if not isinstance(name, str):
        return None  # One instruction loads two variables.
    found = frame.f_locals[name] if name in frame.f_locals else frame.f_globals.get(name)
    attributes = list(takewhile(lambda each: each.opname in _ATTRIBUTES, call[1:]))
    arguments = call[1 + len(attributes) : -1]
    if arguments and arguments[-1].opname == "PRECALL":
        arguments.pop()
    if not _only_push(arguments):
        return None  # It calls something that it has got from that, as in `commands[name]()`.
    for each in attributes:
        # Unlike getattr(), this runs none of the program's code.
        found = inspect.getattr_static(found, each.argval, None)
    return found


def calls_no_python(entry: TracebackType) -> bool:
    """Whether the frame is known to have been making no call, or one of a function written in C."""
    done = _done(entry)
    if done and not done[-1].opname.startswith("CALL"):
        return True
    return isinstance(callee(entry), (BuiltinFunctionType, MethodDescriptorType))


def _done(entry: TracebackType) -> List[dis.Instruction]:
    return [each for each in dis.get_instructions(entry.tb_frame.f_code) if each.offset <= entry.tb_lasti]


def _only_push(instructions: List[dis.Instruction]) -> bool:
    """Whether they leave alone what was on the stack before, as a call's arguments do."""
    return all(depth > 0 for depth in accumulate(dis.stack_effect(each.opcode, each.arg) for each in instructions))


def _last_call(done: List[dis.Instruction]) -> List[dis.Instruction]:
    """The instructions of the call with which these end. Together, they push one value."""
    if not done or not done[-1].opname.startswith("CALL"):
        return []
    pushed = 0
    for start in reversed(range(len(done))):
        pushed += dis.stack_effect(done[start].opcode, done[start].arg)
        if pushed == 1:
            return done[start:]
        # After a branch, the instructions before this one may not be those that have run.
        if pushed > 1 or done[start].is_jump_target:
            break
    return []
