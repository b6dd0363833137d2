"""Which members of a pool a call can use, and how `where` says that on the wire."""

from __future__ import annotations

from typing import Collection, Dict, List, Mapping, NamedTuple, Optional, Sequence

#: The daemon takes this many kinds of member in one request.
KINDS_MAX = 8


class Selector(NamedTuple):
    """One kind of member, for `Pool.of`."""

    #: How many members to take.
    take: int = 1
    #: The labels that each must have.
    where: Optional[Mapping[str, str]] = None
    #: The names of the members to choose from; None means all.
    members: Optional[Collection[str]] = None
    #: The names of the members to leave out.
    exclude: Collection[str] = ()


def matches(kind: Selector, name: str, labels: Mapping[str, str]) -> bool:
    """Whether a member is of this kind."""
    is_named = (kind.members is None or name in kind.members) and name not in kind.exclude
    return is_named and (kind.where or {}).items() <= labels.items()


def _joined(argument: str, given: Collection[str]) -> str:
    names = [given] if isinstance(given, str) else list(given)
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f'{argument}= takes strings, as in {argument}=["rig1", "rig2"]')
    if not all(name and "," not in name for name in names):
        raise ValueError(f"{argument}= takes a list of names, none of which is empty or has a comma")
    return ",".join(names)


def encode(kinds: Sequence[Selector]) -> Dict[str, str]:
    """The `where` of a request for these kinds."""
    where: Dict[str, str] = {}
    for number, kind in enumerate(kinds, 1):
        conditions = dict(kind.where or {})
        if kind.members is not None:
            conditions["@member"] = _joined("members", kind.members)
            if not conditions["@member"]:
                raise ValueError("members= is empty; leave it out to choose from all members")
        if excluded := _joined("exclude", kind.exclude):
            conditions["@except"] = excluded
        if len(kinds) == 1:
            return conditions
        conditions["@take"] = str(kind.take)
        where.update({f"{number}/{key}": value for key, value in conditions.items()})
    return where


def decode(take: int, where: Mapping[str, str]) -> List[Selector]:
    """The kinds that a request asks for, in the order in which a grant lists their members."""
    kinds = []
    for number in range(1, KINDS_MAX + 1):
        conditions = {key[2:]: value for key, value in where.items() if key.startswith(f"{number}/")}
        if (count := conditions.pop("@take", "")).isdecimal():
            kinds.append(_kind(int(count), conditions))
    return kinds or [_kind(take, dict(where))]


def _kind(take: int, conditions: Dict[str, str]) -> Selector:
    members, excluded = conditions.pop("@member", ""), conditions.pop("@except", "")
    return Selector(take, conditions, members.split(",") if members else None, excluded.split(",") if excluded else ())
