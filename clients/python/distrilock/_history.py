"""The history of the lock directory, which comes in pages, and what is missing from it."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Dict, List, Mapping, Optional, Set

from ._errors import DistrilockError, IncompleteHistoryError, printable
from ._names import lock_name
from ._pages import LIST_MAX, unix_ms
from ._usage import check_age
from ._timing import Seconds, seconds

#: The highest whole number that all readers of JSON keep exact.
AGE_MS_MAX = 2**53 - 1


class HistoryPages:
    """The pages of one question."""

    def __init__(
        self,
        server: object,
        name: Optional[str],
        age: Optional[Seconds],
        since: Optional[datetime],
        until: Optional[datetime],
        summary: bool,
        by_member: bool,
        changes: bool,
    ) -> None:
        age = seconds(age)
        if age is not None and (since is not None or not age >= 0):
            raise ValueError("give either age=, a number of seconds, or since=")
        if summary and changes:
            raise ValueError("ask for either a summary or changes=")
        check_age(age)
        #: The members of the request for the next page.
        self.request: Dict[str, object] = {
            "lock": None if name is None else lock_name(name),
            "age_ms": None if age is None else int(min(age * 1000, AGE_MS_MAX)),
            "since_ms": unix_ms("since", since),
            "until_ms": unix_ms("until", until),
            "summary": True if summary else None,
            "by_member": True if by_member else None,
            "settings": True if changes else None,
        }
        self._server, self._kind = server, "summaries" if summary else "changes" if changes else "events"
        self._history: Dict[str, Any] = {}
        self._missing: List[str] = []
        self._cursors: Set[str] = set()

    def add(self, reply: Mapping[str, Any]) -> bool:
        """Appends a page. Returns whether more pages follow."""
        if not self._history:
            self._history = {name: reply[name] for name in ("now_ms", "since_ms", "until_ms")}
            self._history[self._kind] = []
            # All pages are about the same period, however long they take.
            self.request.update(age_ms=None, since_ms=reply["since_ms"], until_ms=reply["until_ms"])
        self._history[self._kind].extend(reply.get(self._kind, []))
        self._missing += [why for why in reply.get("incomplete", []) if why not in self._missing]
        cursor = self.request["after"] = reply.get("next")
        if cursor is None:
            return False
        if cursor in self._cursors or len(self._history[self._kind]) + len(self._cursors) > LIST_MAX:
            raise DistrilockError(f"{self._server}: its history does not end; ask for a shorter period")
        self._cursors.add(cursor)
        return True

    def complete(self) -> Dict[str, Any]:
        """The history, unless a part may be missing."""
        if self._missing:
            why = printable("; ".join(self._missing))
            raise IncompleteHistoryError(f"{self._server}: the history is incomplete: {why}", self._history)
        return self._history
