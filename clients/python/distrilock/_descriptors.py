"""Notices that a program has closed the descriptors of an idle connection, as `os.closerange` and
the recipes for daemons do. Their numbers may then be those of the program's own files."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import List, Optional, Tuple

#: The objects that must never close their descriptors.
_abandoned: List[object] = []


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


def abandon(owner: object) -> None:
    """Keeps an object from ever closing its descriptors. An epoll object has no `detach`, and even
    the end of Python would close it, perhaps before the program's file is flushed."""
    _abandoned.append(owner)
    with suppress(ImportError, AttributeError):
        import ctypes

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(owner))
