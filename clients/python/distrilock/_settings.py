"""The settings of names: changes of them, and the pages in which they are read."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Union

from ._errors import DistrilockError, LimitError
from ._pages import LIST_MAX, unix_ms
from ._session import FRAME_BYTES_MAX

#: What a request has besides its changes takes less than this.
ENVELOPE_BYTES = 256


def _names(argument: str, names: Iterable[str]) -> List[str]:
    if isinstance(names, str):
        raise TypeError(f"{argument}= takes a list of names, not one string")
    return list(names)


class Change:
    """One change of the settings, for `Client.configure`. Build it with one of the methods."""

    def __init__(self, do: str, **fields: object) -> None:
        self._fields = {"do": do, **{name: value for name, value in fields.items() if value is not None}}

    def __repr__(self) -> str:
        return f"<distrilock.Change {self._fields}>"

    @classmethod
    def size(cls, name: str, size: int) -> Change:
        """Gives a pool this many slots."""
        return cls("set", name=name, size=size)

    @classmethod
    def members(cls, name: str, members: Union[Iterable[str], Mapping[str, Mapping[str, str]]]) -> Change:
        """Adds members to a pool: names, or names with their labels. Those that it has keep their
        other labels, and an empty value removes a label."""
        labels = members if isinstance(members, Mapping) else dict.fromkeys(_names("members", members), ())
        return cls("set", name=name, members=[{"name": each, "labels": dict(labels[each])} for each in labels])

    @classmethod
    def hosts(cls, name: str, hosts: Iterable[str]) -> Change:
        """Lets only these hosts hold a name. An empty list lets all."""
        return cls("set", name=name, hosts=_names("hosts", hosts))

    @classmethod
    def remove(cls, name: str) -> Change:
        """Removes the size, the members and the hosts of a name. Its pauses stay."""
        return cls("remove", name=name)

    @classmethod
    def remove_member(cls, name: str, member: str) -> Change:
        """Removes one member of a pool."""
        return cls("remove", name=name, members=[member])

    @classmethod
    def clear(cls) -> Change:
        """Removes the sizes, members and hosts of all names. Pauses stay."""
        return cls("clear")

    @classmethod
    def pause(cls, name: str, reason: str, *, member: Optional[str] = None, until: Optional[datetime] = None) -> Change:
        """Pauses a name, a pattern or one member of a pool: holders finish, and nothing new is
        granted."""
        return cls("pause", name=name, member=member, reason=reason, until_unix_ms=unix_ms("until", until))

    @classmethod
    def resume(cls, name: str, *, member: Optional[str] = None) -> Change:
        """Ends all pauses of a name, a pattern or one member."""
        return cls("resume", name=name, member=member)

    @classmethod
    def lift(cls, name: str, reason: str, *, member: Optional[str] = None) -> Change:
        """Ends only the pause that has exactly this reason."""
        return cls("lift", name=name, member=member, reason=reason)


class Configured(NamedTuple):
    """What `Client.configure` has done."""

    #: How many changes the settings have had.
    revision: int
    #: How many names have other settings than before.
    changed: int
    #: The daemons that are not known to honour the settings, each with `node`, `cause` and perhaps
    #: `pid`.
    unconfirmed: List[Dict[str, Any]]


def configure_request(changes: Sequence[Change]) -> Dict[str, object]:
    """The request for these changes. A line that is too long would cost the session its locks."""
    if not all(isinstance(each, Change) for each in changes):
        raise TypeError('configure() takes changes, as in configure(Change.size("licence", 8))')
    text = json.dumps([each._fields for each in changes], separators=(",", ":"), allow_nan=False)
    if len(text) > FRAME_BYTES_MAX - ENVELOPE_BYTES:
        raise LimitError("the changes exceed 64 KiB; make several calls, or use `distrilock pool apply` (limit)")
    return {"op": "configure", "changes": json.loads(text)}


def configured(reply: Mapping[str, Any]) -> Configured:
    """Reads the reply to `configure`."""
    return Configured(reply["revision"], reply["changed"], reply.get("unconfirmed", []))


class SettingsPages:
    """The pages of the settings. They begin again if the settings change in between."""

    def __init__(self, server: object, name: Optional[str]) -> None:
        self.names: List[Dict[str, Any]] = []
        self._server, self._name = server, name
        self._revision: object = None
        self._read = 0

    def request(self) -> Dict[str, object]:
        """The members of the request for the next page."""
        return {"lock": self._name, "after": self.names[-1]["name"] if self.names else None}

    def add(self, reply: Mapping[str, Any]) -> bool:
        """Appends a page. Returns whether more pages follow."""
        page, after = reply["names"], self.names[-1]["name"] if self.names else ""
        revision, self._revision = self._revision, reply["revision"]
        self._read += len(page) + 1
        if after and revision != self._revision and self._read <= LIST_MAX:
            self.names.clear()
            return True
        if self._read > LIST_MAX or reply.get("more") and not (page and page[-1]["name"] > after):
            raise DistrilockError(f"{self._server}: its settings do not end; is it a distrilock daemon?")
        self.names.extend(page)
        return bool(reply.get("more"))
