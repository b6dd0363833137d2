"""For how long a connection is as good as a new one."""

from __future__ import annotations

import math
import os
import stat
from functools import partial
from typing import Any, Callable, List, Mapping, Optional, Tuple

from ._connection import Connection
from ._timing import clock

#: For how many seconds after it was opened a connection is reused. This bounds whatever a new
#: connection would notice: a changed DNS record, or the return of the first server.
AGE_MAX = 2.0

#: A file that changes twice within this many seconds may keep its timestamp.
TIMESTAMP_STEP = 0.02

_BY_EFFECTIVE_IDS = os.access in os.supports_effective_ids


def _version(path: str) -> Optional[Tuple[float, int, int, int]]:
    """What changes if a file does; None if there is none."""
    try:
        # Most of these files do not exist, and an exception costs more than a system call.
        if os.access(path, os.F_OK, effective_ids=_BY_EFFECTIVE_IDS):
            file = os.stat(path)
            changed = math.inf if stat.S_ISFIFO(file.st_mode) else max(file.st_ctime, file.st_mtime)
            return changed, file.st_dev, file.st_ino, file.st_size
    except (FileNotFoundError, PermissionError, ValueError):  # An abstract socket has no file.
        pass
    return None


class Reuse:
    """Decides whether a connection may serve another call, by its age and its settings' files."""

    until = -math.inf
    #: Whether it may take the place of another process's connection.
    is_scarce = False

    def __init__(self, paths: List[str], read_at: float, on_expiry: Callable[[int], object]) -> None:
        """The connection depends on these files, which were read after this time of day."""
        self._paths, self._versions = paths, list(map(_version, paths))
        self._on_expiry = on_expiry
        self._is_settled = all(each[0] < read_at - TIMESTAMP_STEP for each in self._versions if each)

    def begin(self, connection: Connection, welcome: Mapping[str, Any]) -> None:
        """Starts the time, before the connection's thread starts."""
        # Earlier daemons do not say whether an identity has a limit.
        may_be_limited = "identity" in welcome and "both_ends" not in welcome
        self.is_scarce = welcome.get("sessions_limited") is True or may_be_limited
        if self._is_settled:
            self.until = clock() + AGE_MAX
            connection.timer = self.until, partial(self._on_expiry, id(connection))

    def is_current(self) -> bool:
        """Whether the connection is young enough, and none of its files has changed."""
        return clock() < self.until and list(map(_version, self._paths)) == self._versions
