"""What a call wants of a pool, and checks that a grant is that."""

from __future__ import annotations

from typing import Any, Dict, Mapping, NamedTuple, Optional, Set, Tuple

from ._selector import KINDS_MAX, Selector, decode, encode, matches

TAKE_MAX = 1_000_000
WHERE_BYTES_MAX = 2048


class Member(NamedTuple):
    """A member of a pool, as it was when it was granted."""

    name: str
    labels: Dict[str, str]


class Pool(NamedTuple):
    """A name for `lock()` whose size or members come from its settings."""

    name: str
    #: How many of its slots or members to take.
    take: int = 1
    #: The labels that the members must have.
    where: Optional[Mapping[str, str]] = None

    @classmethod
    def of(cls, name: str, *kinds: Selector) -> Pool:
        """Members by name, or of several kinds. The grant lists them kind by kind."""
        if not all(isinstance(kind, Selector) for kind in kinds):
            raise TypeError('Pool.of() takes selectors, as in Pool.of("rig", Selector(members=["rig1"]))')
        if not 1 <= len(kinds) <= KINDS_MAX:
            raise ValueError(f"Pool.of() takes 1 to {KINDS_MAX} selectors, not {len(kinds)}")
        return cls(name, sum(checked(cls(name, kind.take, kind.where)).take for kind in kinds), encode(kinds))


def needs_one_of(pool: Pool, held: Set[str]) -> bool:
    """Whether it names its members, and too few of them are left without those that are held."""
    for kind in decode(pool.take, pool.where or {}):
        named = set(kind.members or ()).difference(kind.exclude)
        if len(named - held) < kind.take <= len(named):
            return True
    return False


def checked(pool: Pool) -> Pool:
    """A valid copy, whose labels are sorted and which later changes of the caller's do not reach."""
    name, take, where = pool
    usage = f"take={take!r}: take a whole number from 1 to {TAKE_MAX} of a pool"
    if isinstance(take, bool) or not isinstance(take, int):
        raise TypeError(usage)
    if not 1 <= take <= TAKE_MAX:
        raise ValueError(usage)
    if where is not None and not _is_labels(where):
        raise TypeError('where= maps strings to strings, as in where={"board": "rpi4"}')
    labels = dict(sorted((where or {}).items()))
    if sum(len(f"{key}{value}".encode()) for key, value in labels.items()) > WHERE_BYTES_MAX:
        raise ValueError(f"where= has more than {WHERE_BYTES_MAX} bytes of labels and names")
    return Pool(name, take, labels or None)


def _is_labels(labels: object) -> bool:
    return isinstance(labels, Mapping) and all(isinstance(text, str) for pair in labels.items() for text in pair)


def _is_member(member: Any) -> bool:
    return isinstance(member, dict) and isinstance(member.get("name"), str) and _is_labels(member.get("labels", {}))


def _is_range(pair: Any) -> bool:
    return isinstance(pair, list) and len(pair) == 2 and all(type(each) is int and each >= 0 for each in pair)


def share(pool: Pool, grant: Mapping[str, Any]) -> Optional[Tuple[Tuple[Member, ...], Tuple[range, ...]]]:
    """The members and the slots of a grant; None unless they are what was asked for."""
    named, pairs = grant.get("members", []), grant.get("ranges", [])
    if not (isinstance(named, list) and all(map(_is_member, named))):
        return None
    if not (isinstance(pairs, list) and all(map(_is_range, pairs))):
        return None
    members = tuple(Member(each["name"], each.get("labels", {})) for each in named)
    kinds = decode(pool.take, pool.where or {})
    if members:
        in_order = (kind for kind in kinds for _ in range(kind.take))
        matching = {each.name for kind, each in zip(in_order, members) if matches(kind, *each)}
        fits = not pairs and len(members) == len(matching) == pool.take
    else:
        selects = any(kind.where or kind.members or kind.exclude for kind in kinds)
        fits = not selects and sum(count for _, count in pairs) == pool.take
    return (members, tuple(range(first, first + count) for first, count in pairs)) if fits else None
