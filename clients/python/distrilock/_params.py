"""Validates the parameters of an acquire, and checks that a grant matches them."""

from __future__ import annotations

import math
import re
from datetime import timedelta
from typing import Any, Collection, Dict, List, Literal, Mapping, NamedTuple, Optional, Sequence, Set, Tuple, Union

from . import _usage
from ._errors import BadRequestError, DeadlockError, DistrilockError, printable, refused
from ._job import is_job_deadlock
from ._names import lock_name
from ._pools import Member, Pool, checked, share
from ._timing import seconds

NAMES_MAX = 64
PRIORITY_MAX = 100
SEQUENCE_MAX = 2**53 - 1

_PRIORITY_USAGE = f"a priority is a whole number from -{PRIORITY_MAX} to {PRIORITY_MAX}"

#: How daemons up to 0.3 refuse a request for a pool.
_WITHOUT_POOLS = r'"mode" is "pool"|unknown field `where`|did not match any variant'

#: None or True: without limit. False or 0: one try. Otherwise the limit, in seconds if a number.
Wait = Union[None, bool, float, timedelta]

#: Which older requests a request replaces: those that wait, or the holder as well.
Replace = Optional[Literal["waiting", "all"]]

#: Some of the names of a request.
Subset = Union[str, Collection[str]]

_NO_NAMES: Subset = ()


class Wanted(NamedTuple):
    """One of several locks that are acquired together, where it differs from the others."""

    name: str
    shared: bool = False
    slots: Optional[int] = None
    take: Optional[int] = None


#: A name with its mode.
Claim = Union[Wanted, Pool]

Name = Union[str, Wanted, Pool]


def is_exclusive(wanted: Claim) -> bool:
    """Whether it leaves no room for another holder."""
    return isinstance(wanted, Wanted) and not wanted.shared and wanted.slots is None


def wanted_of(names: Sequence[Name], shared: bool, slots: Optional[int], take: Optional[int]) -> List[Claim]:
    """What the arguments of `lock()` ask for."""
    if len(names) == 1 and isinstance(names[0], str):
        return [Wanted(names[0], shared, slots, take)]
    if names and all(isinstance(name, Pool) for name in names) and (shared or slots is not None or take is not None):
        raise ValueError('shared=, slots= and take= do not apply to a pool: write Pool("rig", take=2)')
    if (shared or slots or take) and names and all(isinstance(name, (Wanted, Pool)) for name in names):
        _usage.warn('shared=, slots= and take= apply only to names that are strings: write Wanted("gpu", slots=4)')
    return [name if isinstance(name, (Wanted, Pool)) else Wanted(name, shared, slots, take) for name in names]


class _HeldLockFields(NamedTuple):
    name: str
    #: The slots that are held, counted from 0; none unless slots were asked for.
    slots: Tuple[int, ...]
    #: The fence, if one was asked for: a number that only increases for its name (a fencing token).
    fence: Optional[int]


class HeldLock(_HeldLockFields):
    """A lock that is held, and what its grant says."""

    #: What is held of a pool: its members, or its slots if it has a size. These are not part of the
    #: tuple.
    members: Tuple[Member, ...] = ()
    ranges: Tuple[range, ...] = ()


class ProtocolError(ValueError):
    """The daemon sent an invalid message, so no later message can be trusted."""


def unsigned(value: object, what: str) -> int:
    """Validates a non-negative integer in a message. It rejects True, which Python counts as an
    int."""
    if type(value) is not int or value < 0:
        raise ProtocolError(f"{what} is not a whole number")
    return value


def _wait_ms(wait: Optional[float]) -> Optional[int]:
    """Milliseconds, rounded up, so that a fraction of one still is a wait."""
    if wait is None or wait is True or wait == math.inf:
        return None
    if isinstance(wait, str):
        raise TypeError(f"wait={wait!r}: a wait is a number of seconds, as in wait=300")
    if not wait >= 0:
        raise ValueError(f"wait={wait!r}: a wait is None (without limit), 0 (one try), or a number of seconds")
    # The protocol has no room for a limit such as sys.maxsize, which is never reached.
    return math.ceil(wait * 1000) if wait * 1000 < 2**64 else None


class QueueOptions(NamedTuple):
    """How a request treats the others in the queue."""

    priority: int = 0
    replace: Replace = None
    sequence: Optional[int] = None
    resources: Subset = ()
    no_wait: Subset = ()

    def members(self, waits: bool, stop_within: float) -> Dict[str, Any]:
        """The fields for an acquire. Defaults are left out, since older daemons refuse unknown
        fields."""
        priority, replace, sequence = self.priority, self.replace, self.sequence
        if isinstance(priority, bool) or not isinstance(priority, int):
            raise TypeError(f"priority={priority!r}: {_PRIORITY_USAGE}")
        if abs(priority) > PRIORITY_MAX:
            raise ValueError(f"priority={priority!r}: {_PRIORITY_USAGE}")
        members: Dict[str, Any] = {"priority": priority} if priority else {}
        if sequence is not None:
            usage = "a sequence number is a whole number from 0 to 2**53 - 1"
            if isinstance(sequence, bool) or not isinstance(sequence, int):
                raise TypeError(f"sequence={sequence!r}: {usage}")
            if not 0 <= sequence <= SEQUENCE_MAX:
                raise ValueError(f"sequence={sequence!r}: {usage}")
            members["sequence"] = sequence
        if replace is None:
            return members
        if replace not in ("waiting", "all"):
            raise ValueError(f'replace={replace!r}: use "waiting", "all" (the holder as well), or None')
        if not waits:
            raise ValueError(f"replace={replace!r} needs a wait: leave wait= out, or give a number of seconds above 0")
        return {**members, "replace": replace, "stop_ms": math.ceil(stop_within * 1000)}


class AcquireParams:
    """A valid acquire."""

    _marks_resources = False
    _resources: Collection[str] = ()
    _no_wait: Collection[str] = ()

    def __init__(
        self,
        wanted: Sequence[Claim],
        wait: Wait = None,
        fence: bool = False,
        queueing: QueueOptions = QueueOptions(),
        stop_within: float = 0.0,
    ) -> None:
        self.fence, self.queueing = fence, queueing
        self._check_names(wanted)
        #: The names that are not resources.
        self.own_names = self.names
        limit = seconds(wait)
        wait_ms = _wait_ms(limit)
        #: Whether it waits, and whether it does so without limit.
        self.waits, self.is_unlimited = wait_ms != 0, wait_ms is None
        #: For how many seconds.
        self.wait = math.inf if limit is None or wait_ms is None else float(limit)
        if queueing.resources is not _NO_NAMES or queueing.no_wait is not _NO_NAMES:
            self._assign_roles()
        #: Whether a wait has to reach the daemon before its turn: to replace the calls ahead of it,
        #: or to learn that a name is busy.
        self.is_immediate = self.waits and bool(queueing.replace or self._no_wait)
        self.request: Dict[str, Any] = self._request()
        if self.waits:
            self.request["wait_ms"] = wait_ms
        self.request.update(queueing.members(self.waits, stop_within))

    def _check_names(self, wanted: Sequence[Claim]) -> None:
        self.names: List[str] = []
        self.wanted: List[Claim] = []
        for each in wanted:
            self.names.append(lock_name(each.name))
            self.wanted.append(checked(each) if isinstance(each, Pool) else each)
        if not 1 <= len(self.names) <= NAMES_MAX:
            raise BadRequestError(f"an acquire has 1 to {NAMES_MAX} names, and this one has {len(self.names)}")
        if len(set(self.names)) < len(self.names):
            pools = [each.name for each in wanted if isinstance(each, Pool)]
            hint = "; Pool.of() takes several kinds of one pool" if len(set(pools)) < len(pools) else ""
            raise BadRequestError(f"a lock is named twice: {', '.join(self.names)}{hint}")

    def _assign_roles(self) -> None:
        queueing = self.queueing
        self._resources = self._subset("resources", queueing.resources)
        self._no_wait = self._subset("no_wait", queueing.no_wait)
        self.own_names = [name for name in self.names if name not in self._resources]
        # Otherwise the mark means nothing to the daemon, and an older one would refuse it.
        self._marks_resources = bool(self._resources and (queueing.replace or queueing.sequence is not None))

    def _request(self) -> Dict[str, Any]:
        request: Dict[str, Any] = {"op": "acquire"}
        if len(self.wanted) == 1:
            request.update(self._object(self.wanted[0]))
        else:
            objects = map(self._object, self.wanted)
            request["locks"] = [each if len(each) > 1 else each["lock"] for each in objects]
        if self.fence:
            request["fence"] = True
        return request

    def _subset(self, argument: str, given: Subset) -> Set[str]:
        names = {given} if isinstance(given, str) else set(given)
        if not names < set(self.names):
            raise ValueError(f"{argument}= takes some of the call's names, but not all of them")
        return names

    def refusal(self, server: str, reply: Mapping[str, Any]) -> DistrilockError:
        """The error that a refusal of this request means."""
        has_pool = any(isinstance(each, Pool) for each in self.wanted)
        error = refused(server, reply, has_pool)
        if is_job_deadlock(reply):
            return DeadlockError(printable(str(reply.get("message"))), error.lock)
        found = re.search(r"unknown field \W(priority|replace|sequence)\W", str(error))
        unknown = found and found[1]
        if "did not match any variant" in str(error):
            unknown = "resources" if self._marks_resources else "no_wait" if self._no_wait else None
        if has_pool and isinstance(error, BadRequestError) and re.search(_WITHOUT_POOLS, str(error)):
            return BadRequestError(f"{server}: the daemon is too old for pools; upgrade it ({error.word})", error.lock)
        if unknown and isinstance(error, BadRequestError):
            text = f"{server}: the daemon is too old for {unknown}=; upgrade it, or leave that argument out"
            return BadRequestError(f"{text} ({error.word})", error.lock)
        return error

    def _object(self, wanted: Claim) -> Dict[str, Any]:
        members: Dict[str, Any] = {"lock": wanted.name}
        if isinstance(wanted, Pool):
            members["mode"] = "pool"
            if wanted.where is not None:
                members["where"] = wanted.where
            if wanted.take > 1:
                members["take"] = wanted.take
        else:
            if wanted.shared:
                _usage.check_flag("shared", wanted.shared)
                members["mode"] = "shared"
            if wanted.slots is not None:
                members["slots"] = wanted.slots
            if wanted.take is not None:
                members["take"] = wanted.take
        if self._marks_resources and wanted.name in self._resources:
            members["resource"] = True
        if wanted.name in self._no_wait and self.waits:
            members["wait"] = False
        return members

    def read(self, reply: Mapping[str, Any]) -> List[HeldLock]:
        """Parses a grant, which must match the request: a program that asked for an exclusive lock
        must not go on with a shared one, nor without the fence that it is going to use."""
        if len(self.wanted) == 1:
            return [self._read_one(self.wanted[0], reply)]
        grants = reply.get("locks")
        if not isinstance(grants, list) or len(grants) != len(self.names):
            raise ProtocolError(f"a grant of other locks than {', '.join(self.names)}")
        return [self._read_one(wanted, grant) for wanted, grant in zip(self.wanted, grants)]

    def _read_one(self, wanted: Claim, grant: object) -> HeldLock:
        name = wanted.name
        if not isinstance(grant, dict) or grant.get("lock") != name:
            raise ProtocolError(f"a grant of another lock than {name}")
        fence = grant.get("fence")
        if fence is not None or self.fence:
            fence = unsigned(fence, f"the fence of {name}")
        if isinstance(wanted, Wanted):
            return HeldLock(name, self._read_slots(wanted, grant), fence)
        granted = share(wanted, grant)
        if granted is None or grant.get("mode") != "pool":
            raise ProtocolError(f"a grant of another part of the pool {name} than was asked for")
        held = HeldLock(name, (), fence)
        held.members, held.ranges = granted
        return held

    @staticmethod
    def _read_slots(wanted: Wanted, grant: Mapping[str, Any]) -> Tuple[int, ...]:
        name = wanted.name
        mode = "slots" if wanted.slots is not None else "shared" if wanted.shared else "exclusive"
        if grant.get("mode", "slots" if mode == "slots" else "exclusive") != mode:
            raise ProtocolError(f"a grant of {name} in another mode than {mode}")
        taken = grant.get("taken") or ([grant["slot"]] if "slot" in grant else [])
        if not taken and wanted.slots is None:
            return ()
        if not isinstance(taken, list):
            raise ProtocolError(f"a grant of {name} whose slots are no list")
        slots = tuple(unsigned(slot, f"a slot of {name}") for slot in taken)
        count = 0 if wanted.slots is None else 1 if wanted.take is None else wanted.take
        if len(slots) != count or len(set(slots)) != count:
            raise ProtocolError(f"a grant of {len(set(slots))} slots of {name}, not of {count}")
        if wanted.slots is not None and max(slots) >= wanted.slots:
            raise ProtocolError(f"a grant of slot {max(slots)} of {name}, which has no such slot")
        return slots
