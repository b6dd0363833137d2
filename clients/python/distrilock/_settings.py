"""The settings of names: changes of them, and the pages in which they are read."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, Dict, Iterable, List, Mapping, NamedTuple, Optional, Sequence, Union

from ._errors import DistrilockError, LimitError
from ._pages import LIST_MAX, unix_ms
from ._session import FRAME_BYTES_MAX

#: How much of a request its changes may fill. A line that is too long would cost the session its
#: locks.
PART_BYTES_MAX = FRAME_BYTES_MAX - 256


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
    def policy(cls, name: str, *, fixed_order: Optional[bool] = None, pause_after: Optional[int] = None) -> Change:
        """Sets what is given: whether a pool grants its first free member instead of each in turn,
        and after how many failed jobs in a row it pauses a member (0 for never)."""
        return cls("policy", name=name, fixed_order=fixed_order, pause_after=pause_after)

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
    def reserve(
        cls,
        name: str,
        reason: str,
        *,
        allow: Iterable[str] = ("me",),
        member: Optional[str] = None,
        until: Optional[datetime] = None,
    ) -> Change:
        """A pause that some verified identities may pass, such as "unix:alice". "me" is this
        client's own."""
        allowed, until_ms = _names("allow", allow), unix_ms("until", until)
        return cls("reserve", name=name, member=member, reason=reason, until_unix_ms=until_ms, allow=allowed)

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


def _bytes(value: object) -> int:
    """Its length in a list of JSON."""
    return len(json.dumps(value, separators=(",", ":"), allow_nan=False)) + 1


def _batches(items: Iterable[object], room: int) -> List[List[object]]:
    """Divides a list into the fewest that have at most this many bytes each."""
    batches: List[List[object]] = [[]]
    left = room
    for item in items:
        size = _bytes(item)
        if size > room:
            raise LimitError("one change or member exceeds 64 KiB; shorten it (limit)")
        if size > left:
            batches.append([])
            left = room
        batches[-1].append(item)
        left -= size
    return batches


def configure_requests(changes: Sequence[Change]) -> List[Dict[str, object]]:
    """The requests for these changes. Nothing takes effect before the last one, and no other
    `configure` of the session may come between them."""
    if not all(isinstance(each, Change) for each in changes):
        raise TypeError('configure() takes changes, as in configure(Change.size("licence", 8))')
    pieces: List[Dict[str, object]] = []
    for fields in (each._fields for each in changes):
        if isinstance(members := fields.get("members"), list):
            room = PART_BYTES_MAX - _bytes({**fields, "members": []})
            pieces += [{**fields, "members": batch} for batch in _batches(members, room)]
        else:
            pieces.append(fields)
    if sum(_bytes(each) for each in pieces if not each.keys() & {"member", "members"}) > PART_BYTES_MAX:
        raise LimitError("the changes exceed 64 KiB; make several calls, or use `distrilock pool apply FILE` (limit)")
    parts = _batches(pieces, PART_BYTES_MAX)
    if len(parts) == 1:
        return [{"op": "configure", "changes": parts[0]}]
    return [{"op": "configure", "changes": each, "part": n, "more": n + 1 < len(parts)} for n, each in enumerate(parts)]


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
        #: Whether to ask for large names in pieces. Daemons up to 0.4 would refuse that.
        self._takes_pieces = False
        #: The next piece of the last name, or 0 if that is whole, and how many it has.
        self._part = self._parts = 0
        self._has_more = True

    def is_complete(self) -> bool:
        """Whether all pages have been added."""
        return not (self._has_more or self._part)

    def request(self) -> Dict[str, object]:
        """The members of the request for the next page."""
        last = self.names[-1]["name"] if self.names else None
        if self._part:
            return {"lock": last, "part": self._part}
        return {"lock": self._name, "after": last, "part": 0 if self._takes_pieces else None}

    def ask_for_pieces(self, refusal: LimitError) -> None:
        """Handles the refusal of a name that is too large for one message."""
        if self._takes_pieces:
            raise refusal
        self._takes_pieces = True

    def add(self, reply: Mapping[str, Any]) -> None:
        """Appends a page, or a piece of the last name."""
        page, last = reply["names"], self.names[-1]["name"] if self.names else ""
        revision, self._revision = self._revision, reply["revision"]
        self._read += 1 + sum(1 + len(each.get("members", ())) + len(each.get("pauses", ())) for each in page)
        self._require(self._read <= LIST_MAX)
        if last and revision != self._revision:
            self.names, self._part, self._has_more = [], 0, True
            return
        if self._part:
            self._require([each["name"] for each in page] == [last])
            for key in page[0].keys() & {"members", "pauses"}:
                self.names[-1].setdefault(key, []).extend(page[0][key])
        else:
            self._has_more, self._parts = bool(reply.get("more")), reply.get("parts") or 1
            if self._has_more or self._parts > 1:
                self._require(bool(page) and page[-1]["name"] > last)
            self.names.extend(page)
        self._part = (self._part + 1) % self._parts

    def _require(self, advances: bool) -> None:
        if not advances:
            raise DistrilockError(f"{self._server}: its settings do not end; is it a distrilock daemon?")
