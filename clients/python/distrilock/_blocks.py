"""The `with` blocks of one held lock: which may begin, and whose end releases it.

The last block to end releases the lock. A block may begin:

- inside another one of its thread or task;
- beside the block that has acquired the lock, as in `with lock() as held:`. Nobody had the lock
  before that block began, so that block has handed it on. It may do so to one receiver at a time.

Any other block would work beside one that knows nothing of it, and is refused.

An ExitStack's block is open until the stack ends it or is dropped, as after `pop_all()`. Of any other
caller that enters by name, nobody knows whether it will exit. So a later block takes the lock over.
If that caller exits all the same, it must not release the lock under that block, and has to learn
if it was released already."""

from __future__ import annotations

import dis
import inspect
import threading
import weakref
from contextlib import AsyncExitStack, ExitStack
from enum import Enum, auto
from types import CodeType, FrameType
from typing import Any, Callable, List, NamedTuple, Optional, Union

_ENTER = ("__enter__", "__aenter__")

#: The modules that enter a context manager for their caller, and see to its exit.
_HELPERS = ("contextlib", "unittest.case")

#: The instructions that may lead from a call to the `__enter__` of its result. None stores that.
_ON_THE_WAY = ("COPY", "SWAP", "LOAD_SPECIAL", "LOAD_METHOD", "LOAD_ATTR", "PRECALL", "EXTENDED_ARG")


class Site(NamedTuple):
    """An instruction of the program."""

    code: CodeType
    offset: int


class _Token:
    """Lies among the callbacks of an ExitStack, so it moves and is dropped together with them."""

    def __call__(self) -> None:
        pass


class Block:
    """The block that the caller is beginning."""

    def __init__(self, runner: Any) -> None:
        #: Its task, or the id of its thread.
        self.runner = runner
        self.site = _site()
        frame = caller()
        #: The frame of its `with` statement; None if it was entered by name. Such a caller's frame
        #: may end first, and a reference to it would keep the lock alive.
        self.frame = frame if frame and not _enters_by_name(frame) else None
        opener = _opener(frame) if frame else None
        #: The frame of the statement that will end it, even through other context managers.
        self.statement = self.frame
        if opener is not frame:
            self.statement = opener if opener and not _enters_by_name(opener) else None
        #: Whether its end is somebody's duty.
        self.will_end = bool(self.frame or self.statement or opener and _module(opener) in _HELPERS)
        self._token: Optional[weakref.ref[_Token]] = None

    def follow_stack(self, on_drop: Callable[[object], object]) -> None:
        """If an ExitStack is entering this block, notices when that stack's callbacks are gone."""
        stack = None if self.frame else _entering_stack()
        if stack is not None:
            token = _Token()
            stack.callback(token)
            self._token = weakref.ref(token, on_drop)

    def is_dropped(self) -> bool:
        """Whether its ExitStack can no longer end it."""
        return self._token is not None and self._token() is None


class End(Enum):
    #: It releases the lock.
    LAST = auto()
    #: Another block still needs the lock.
    NOT_LAST = auto()
    #: A block that took the lock over has released it.
    TOO_LATE = auto()


class Blocks:
    """The blocks that are open. Make it in the call that acquires the lock."""

    def __init__(self) -> None:
        # A signal handler or a destructor may interrupt the thread that has it.
        self._mutex = threading.RLock()
        self._open: List[Block] = []
        self._acquired_at = _site()
        self._is_taken_over = False
        #: Whether a block has begun beside that which acquired the lock.
        self._is_handed_on = False
        #: Whether the last block has ended. Its release may still be under way.
        self._is_over = False

    def open(self) -> List[Block]:
        """The open blocks, the oldest first. One that was dropped counts until another begins."""
        blocks = self._open.copy()
        return [block for block in blocks if not block.is_dropped()] or blocks

    def begin(self, block: Block, is_task: bool) -> bool:
        """Admits a block, unless it would work beside another one or after the last."""
        with self._mutex:
            if self._is_over:
                return False
            others = self._forget_dropped()
            if len(others) == 1 and not others[0].will_end:
                is_shared = block.frame is None and others[0].runner != block.runner
                if is_shared and not self._has_acquired(others[0]):
                    return False
                self._open.clear()
                self._is_taken_over = True
            elif others and not _is_inside(block, others[-1], is_task):
                if len(others) > 1 or not self._has_acquired(others[0]):
                    return False
                self._is_handed_on = True
            self._open.append(block)
            return True

    def end(self, runner: object) -> End:
        """Ends the caller's block."""
        with self._mutex:
            if self._is_taken_over and not self._open:
                return End.TOO_LATE
            blocks = self._forget_dropped()
            if self._is_taken_over or len(blocks) > 1:
                block = self._callers_block(runner)
                if block is None:
                    return End.NOT_LAST
                self._open.remove(block)
                if self._open:
                    return End.NOT_LAST
            self._is_over = True
            self._open.clear()
            return End.LAST

    def end_dropped(self) -> bool:
        """Returns whether the lock has to be released now: a stack has handed it on, and was dropped
        only after the receiver's block had ended."""
        with self._mutex:
            if self._is_over or not self._is_handed_on or self._forget_dropped():
                return False
            self._is_over = True
            return True

    def _forget_dropped(self) -> List[Block]:
        self._open = [block for block in self._open if not block.is_dropped()]
        return self._open.copy()

    def _has_acquired(self, block: Block) -> bool:
        """Whether the call's result went straight into this block, so that nobody had it before."""
        call, entry = self._acquired_at, block.site
        if call is None or entry is None or call.code is not entry.code or call.offset > entry.offset:
            return False
        way = [each.opname for each in dis.get_instructions(call.code) if call.offset < each.offset <= entry.offset]
        # The last instruction is the one that enters.
        return all(name in _ON_THE_WAY for name in way[:-1])

    def _callers_block(self, runner: object) -> Optional[Block]:
        """None if the lock was taken over from the caller."""
        own = [block for block in reversed(self._open) if block.runner == runner]
        frame = caller()
        for block in *own, *self._open:
            if block.frame is frame:
                return block
        candidates = [block for block in own if block.frame is None]
        # This package's own block in a task of its own has no lasting frame.
        if not self._is_taken_over:
            candidates += own[-1:]
        # A stack or a generator may end in another thread or task than it began in.
        candidates += [block for block in self._open if block.frame is None]
        if candidates:
            return candidates[0]
        return None if self._is_taken_over else self._open[0]


def _is_inside(block: Block, outer: Block, is_task: bool) -> bool:
    if block.runner != outer.runner:
        return False
    # The coroutines and generators of one thread take turns inside their blocks.
    return is_task or outer.statement is None or is_on_stack(outer.statement)


def _module(frame: FrameType) -> object:
    return frame.f_globals.get("__name__")


def _enters_by_name(frame: FrameType) -> bool:
    code = frame.f_code
    texts = [*code.co_names, *[each for each in code.co_consts if isinstance(each, str)]]
    return "__enter__" in texts or "__aenter__" in texts


def _opener(frame: FrameType) -> FrameType:
    """This frame, or if it is that of a context manager, the frame that is entering that."""
    while below := frame.f_back:
        is_generator_of_manager = below.f_code.co_name in _ENTER and _module(below) == "contextlib"
        if frame.f_code.co_name not in _ENTER and not is_generator_of_manager:
            break
        frame = below
    return frame


def _entering_stack() -> Union[None, ExitStack[Any], AsyncExitStack[Any]]:
    frame = caller()
    opener = _opener(frame) if frame else None
    stack = opener.f_locals.get("self") if opener and _module(opener) == "contextlib" else None
    return stack if isinstance(stack, (ExitStack, AsyncExitStack)) else None


def _site() -> Optional[Site]:
    """Where the program is calling this package, itself or through a helper."""
    frame = caller()
    while frame and (_module(frame) in _HELPERS or frame.f_globals.get("__package__") == __package__):
        frame = frame.f_back
    return Site(frame.f_code, frame.f_lasti) if frame else None


def caller() -> Optional[FrameType]:
    """The innermost frame of the program, outside of this package."""
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame


def is_on_stack(block: Optional[FrameType]) -> bool:
    """Whether this call is inside of a block. A generator with a block may have been left, and
    others may continue it."""
    frame = inspect.currentframe()
    while frame and frame is not block:
        frame = frame.f_back
    return frame is not None
