"""The `with` blocks of one held lock: which may begin, and whose end releases it.

A block may begin inside another one of its thread or task, and the last to end releases the lock.
Any other block would work beside the first, and is refused.

A caller that enters by name, as ExitStack does, may never exit, since it may hand the lock on. So
a later block takes the lock over. If that caller exits all the same, it must not release the lock
under that block, and has to learn if it was released already."""

from __future__ import annotations

import inspect
import threading
from enum import Enum, auto
from types import FrameType
from typing import List, NamedTuple, Optional

#: The flags of code that can be left and continued.
RESUMABLE = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Block(NamedTuple):
    #: The frame of its `with` statement; None if it was entered by name.
    frame: Optional[FrameType]
    #: The id of its thread or task.
    runner: int


class Begin(Enum):
    OUTERMOST = auto()
    INNER = auto()
    REFUSED = auto()


class End(Enum):
    #: It releases the lock.
    LAST = auto()
    #: Another block still needs the lock.
    NOT_LAST = auto()
    #: A block that took the lock over has released it.
    TOO_LATE = auto()


class Blocks:
    """The blocks that are open."""

    def __init__(self) -> None:
        # A signal handler or a destructor may interrupt the thread that has it.
        self._mutex = threading.RLock()
        self._open: List[Block] = []
        self._is_taken_over = False
        #: Whether the last block has ended. Its release may still be under way.
        self._is_over = False

    def begin(self, block: Block, is_task: bool) -> Begin:
        """Admits a block, unless it would work beside another one or after the last."""
        with self._mutex:
            if self._is_over:
                return Begin.REFUSED
            if not self._open:
                self._open.append(block)
                return Begin.OUTERMOST
            latest = self._open[-1]
            is_same_runner = latest.runner == block.runner
            if self._open[0].frame is None:
                # The ExitStacks of two threads or tasks are sharing it.
                if block.frame is None and not is_same_runner:
                    return Begin.REFUSED
                self._open = [block]
                self._is_taken_over = True
                return Begin.OUTERMOST
            if is_same_runner and (is_task or latest.frame is None or is_inside(latest.frame)):
                self._open.append(block)
                return Begin.INNER
            return Begin.REFUSED

    def end(self) -> End:
        """Ends the caller's block."""
        with self._mutex:
            if self._is_taken_over and not self._open:
                return End.TOO_LATE
            if self._is_taken_over or len(self._open) > 1:
                block = self._callers_block()
                if block is None:
                    return End.NOT_LAST
                self._open.remove(block)
                if self._open:
                    return End.NOT_LAST
            self._is_over = True
            self._open.clear()
            return End.LAST

    def _callers_block(self) -> Optional[Block]:
        """None if the lock was taken over from the caller."""
        for frame in caller(), None:
            for block in reversed(self._open):
                if block.frame is frame:
                    return block
        # This package's own block in a task of its own has no lasting frame.
        return None if self._is_taken_over else self._open[0]


def with_frame() -> Optional[FrameType]:
    """The frame whose `with` statement enters a lock; None if `__enter__` is called by name, as by
    ExitStack. Such a frame may end first, and a reference to it would keep the lock alive."""
    frame = caller()
    if frame is None:
        return None
    code = frame.f_code
    texts = [*code.co_names, *[each for each in code.co_consts if isinstance(each, str)]]
    return None if "__enter__" in texts or "__aenter__" in texts else frame


def caller() -> Optional[FrameType]:
    """The innermost frame of the program, outside of this package."""
    frame = inspect.currentframe()
    while frame and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    return frame


def is_inside(block: FrameType) -> bool:
    """Whether a block that the caller begins lies inside this one of its thread. A generator may
    have yielded the lock, as in a @contextmanager. But coroutines and generators take turns, so two
    of those would work beside each other."""
    if is_on_stack(block):
        return True
    frame = caller()
    while frame and not frame.f_code.co_flags & RESUMABLE:
        frame = frame.f_back
    return frame is None and bool(block.f_code.co_flags & inspect.CO_GENERATOR)


def is_on_stack(block: Optional[FrameType]) -> bool:
    """Whether this call is inside of a block. A generator with a block may have been left, and
    others may continue it."""
    frame = inspect.currentframe()
    while frame and frame is not block:
        frame = frame.f_back
    return frame is not None
