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


class Block(NamedTuple):
    #: The frame of its `with` statement; None if it was entered by name.
    frame: Optional[FrameType]
    #: The id of its thread or task.
    runner: int
    #: The frame that is on the stack while the block's work runs; see `working_frame`.
    working: Optional[FrameType]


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
            # The coroutines and generators of one thread take turns inside their blocks.
            if is_same_runner and (is_task or latest.frame is None or is_on_stack(latest.working)):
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
    if frame is None or enters_by_name(frame):
        return None
    return frame


def working_frame(frame: Optional[FrameType]) -> Optional[FrameType]:
    """The frame that does the work of a block in this one. The generator of a @contextmanager only
    yields the lock, to the `with` statement that has entered it."""
    while frame and frame.f_code.co_flags & inspect.CO_GENERATOR:
        manager = frame.f_back
        if manager is None or manager.f_code.co_name != "__enter__":
            break
        if manager.f_back is None or enters_by_name(manager.f_back):
            break
        frame = manager.f_back
    return frame


def enters_by_name(frame: FrameType) -> bool:
    code = frame.f_code
    texts = [*code.co_names, *[each for each in code.co_consts if isinstance(each, str)]]
    return "__enter__" in texts or "__aenter__" in texts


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
