"""Notices that a program has closed the descriptors of an idle connection, as `os.closerange` and
the recipes for daemons do. Their numbers may then be those of the program's own files."""

from __future__ import annotations

import os
import socket
from typing import Optional, Tuple


def _identity(stream: socket.socket) -> Optional[Tuple[int, int]]:
    try:
        status = os.fstat(stream.fileno())
    except OSError:
        return None
    return status.st_dev, status.st_ino


class Descriptors:
    """Some sockets, and what their descriptors referred to at first."""

    def __init__(self, *streams: socket.socket) -> None:
        # Windows has no descriptors for sockets.
        self._streams = [(each, _identity(each)) for each in streams if os.name == "posix"]

    def are_ours(self) -> bool:
        """Whether all of them still refer to the same."""
        for stream, identity in self._streams:
            if _identity(stream) != identity:
                return False
        return True

    def disown(self) -> None:
        """Makes the sockets forget the descriptors that are no longer theirs."""
        for stream, identity in self._streams:
            if _identity(stream) != identity:
                stream.detach()
