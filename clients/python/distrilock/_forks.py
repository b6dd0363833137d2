"""Keeps forks apart from the steps of connecting that a child could not recover from.

A child has only the thread that forked. A mutex that another thread held, in an import
or OpenSSL, stays locked there for ever. And the child closes only the sockets that are registered
already, so any other one would keep its parent's locks after the parent's death.

Steps and forks take turns in the order of their arrival, so neither starves the other. That needs no
mutex, so signal handlers and destructors can connect and fork too.

No step may wait for the network, as a lookup of a host or a user does. Python discards an exception
in a fork's hook, so a fork that waits there loses the exception of SIGTERM or Ctrl-C."""

from __future__ import annotations

import os
import threading
import time
from contextlib import contextmanager, suppress
from enum import Enum, auto
from itertools import takewhile
from typing import Dict, Iterator

#: For how many seconds a step or a fork holds up others. A file may take longer.
TURN_MAX = 2.0


class _Kind(Enum):
    STEP = auto()
    FORK = auto()


#: The steps and forks that wait or are under way, in their order.
_turns: Dict[_Turn, None] = {}


class _Turn:
    def __init__(self, kind: _Kind) -> None:
        self.kind, self.thread = kind, threading.get_ident()
        #: When others stop waiting for it. It may first have to wait itself.
        self._until = time.monotonic() + 2 * TURN_MAX

    def take(self) -> None:
        """Waits for the earlier turns of the other kind."""
        _turns[self] = None
        earlier = list(takewhile(lambda turn: turn is not self, _turns.copy()))
        # If this has interrupted a turn of its own thread, the others are waiting for that one.
        if not any(turn.thread == self.thread and turn._is_open() for turn in earlier):
            for turn in earlier:
                while turn.kind is not self.kind and turn._is_open():
                    time.sleep(0.001)
        self._until = time.monotonic() + TURN_MAX

    def _is_open(self) -> bool:
        return self in _turns and time.monotonic() < self._until


@contextmanager
def held_off() -> Iterator[None]:
    """A step during which no other thread forks."""
    turn = _Turn(_Kind.STEP)
    try:
        turn.take()
        yield
    finally:
        _turns.pop(turn, None)


def _before_fork() -> None:
    with suppress(AssertionError):  # gevent raises one if its event loop would have to wait.
        _Turn(_Kind.FORK).take()


def _after_fork() -> None:
    for turn in _turns.copy():
        if turn.kind is _Kind.FORK and turn.thread == threading.get_ident():
            _turns.pop(turn, None)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_turns.clear)
