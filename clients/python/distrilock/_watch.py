"""Watching: all locks of a daemon, and from then on what changes.

A watch buffers up to 64 MiB of changes."""

from __future__ import annotations

import copy
import math
import sys
import time
from concurrent.futures import Future
from typing import Iterator, Optional, Tuple, Union

from ._connection import Connection
from ._errors import DisconnectedError
from ._changes import Changes, ChangeBuffer
from ._futures import Outcome
from ._timing import DAY, Seconds, seconds


class BaseWatch:
    """What watches with and without `await` have in common."""

    def __init__(self, client: object, connection: Connection) -> None:
        # This reference keeps the client and its connection alive.
        self._client, self._connection, self._watched = client, connection, ChangeBuffer()

    def _begin(self, everywhere: bool) -> Future[None]:
        future: Future[None] = Outcome()
        session, watched = self._connection.session, self._watched
        self._connection.post(lambda now: session.watch(now, everywhere, watched, future))
        return future

    def _steps(self, timeout: Optional[Seconds]) -> Iterator[Union[Changes, Tuple[Future[None], Optional[float]]]]:
        """What to wait for and for how long, until there are changes."""
        if self._connection.is_forked():
            raise DisconnectedError("the watch is the parent process's; connect again")
        watched, until = self._watched, math.inf if timeout is None else time.monotonic() + seconds(timeout)
        while True:
            waiter: Future[None] = Outcome()
            watched.waiters.add(waiter)
            try:
                if watched.is_over:
                    if watched.error:
                        raise copy.copy(watched.error)
                    return
                changes, left = watched.take(), until - time.monotonic()
                if changes is None and not left > 0:
                    return
                within = None if left == math.inf else min(left, DAY)
                yield changes or (waiter, within)
            finally:
                watched.waiters.discard(waiter)

    def close(self) -> None:
        """Ends the watch, and any loop over it. The client and its locks stay."""
        session, watched = self._connection.session, self._watched
        watched.is_over = True
        if not sys.is_finalizing() and not self._connection.is_forked():
            self._connection.post(lambda _: session.unwatch(watched))

    def __del__(self) -> None:
        self.close()


class Watch(BaseWatch):
    """What changes among the locks, for `for`. The end of its `with` block closes it."""

    def next(self, timeout: Optional[Seconds] = None) -> Optional[Changes]:
        """Waits until something has changed since the last call, and returns all of it. The first
        time, these are all locks. Returns None after `timeout` seconds, or if the watch is closed.
        Raises DisconnectedError if the connection has broken."""
        for step in self._steps(timeout):
            if isinstance(step, Changes):
                return step
            self._connection.wait(*step)
        return None

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Changes:
        changes = self.next()
        if changes is None:
            raise StopIteration
        return changes

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
