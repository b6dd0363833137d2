"""Which stops of daemons the program has learnt of.

A stop takes all locks of that daemon, on every connection. A program that sees it on one lock may
end the work of any other early, so none of their releases may then pass for a success."""

from __future__ import annotations

from typing import Any, Mapping, Optional, Set, Tuple

from ._errors import LostError

#: Each is a daemon, and when a connection heard that it stops. Adding to a set needs no mutex.
_seen: Set[Tuple[str, float]] = set()


def daemon_of(welcome: Mapping[str, Any]) -> str:
    """Identifies a daemon, at whichever of its addresses."""
    return f"{welcome.get('node')} {welcome.get('directory_id')}"


def record(lost: Optional[LostError]) -> None:
    """Call this before the program learns of a loss."""
    if lost and lost._stop:
        _seen.add(lost._stop)


def is_seen(daemon: str, since: float) -> bool:
    """Whether the program has learnt of this daemon's stop. One before `since`, when the connection
    was opened, was that of an earlier process."""
    return bool(_seen) and any(each == daemon and heard >= since for each, heard in _seen.copy())
