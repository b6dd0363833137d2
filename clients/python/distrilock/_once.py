"""One run of a scheduled job, for threads and tasks alike: the steps of the op `once`.

The daemon decides whether a run is due. This module has no calendar.

    try ──granted─────────────────────> check ──due──> begin ──> the work ──> end
     └─busy─> look ──due──> wait, and look ─┘ └──> skipped
               └──not due──> skipped <──┘

If the work does not start after `begin`, the last step is `undo`, so that the job stays due.

A busy lock is no reason to skip: its holder may be another job, or may fail to record its run."""

from __future__ import annotations

import logging
import math
import time
from contextlib import suppress
from datetime import timedelta
from typing import Any, Dict, Generator, Iterator, List, Literal, Optional, Sequence, Tuple, Union

from . import _usage
from ._base import BaseClient, BaseHeld
from ._call import Call, until
from ._errors import BadRequestError, BusyError, DistrilockError, RefusedError, UnknownOpError, printable
from ._exits import Exits
from ._nesting import Step, Steps
from ._params import AcquireParams, Wait, Wanted
from ._session import Reply
from ._timing import Seconds, clock, seconds
from ._zone import local_zone

#: A part of the calendar, or a length of time.
Period = Union[Literal["hour", "day", "week", "month"], float, timedelta]

#: For how long after its start a job is late, or that it never is.
LateAfter = Union[None, Literal["never"], float, timedelta]

#: The first pause before a run that waits looks at the record, and the longest, in seconds.
PAUSE_MIN, PAUSE_MAX = 0.1, 30.0

#: How many seconds a run waits for its locks if neither the program nor the daemon says.
WAIT_DEFAULT = 60.0

#: The status of a run whose work has not started (EX_UNAVAILABLE in sysexits.h(3head)).
NOT_STARTED = 69

_logger = logging.getLogger("distrilock")

_UNITS = ("hour", "day", "week", "month")


class Skipped(Exception):
    """The run is not due. This never reaches the program."""


def _length_ms(argument: str, length: Seconds) -> int:
    number = seconds(length)
    if isinstance(number, bool) or not isinstance(number, (int, float)) or not 0 < number < math.inf:
        raise ValueError(f"{argument}={length!r} is neither a number of seconds above 0 nor a timedelta")
    return math.ceil(number * 1000)


class Schedule:
    """The valid arguments of `once`."""

    def __init__(
        self,
        names: Sequence[str],
        per: Optional[Period],
        for_key: Optional[str],
        zone: Optional[str],
        success: bool,
        join: bool,
        late_after: LateAfter,
        wait: Wait,
    ) -> None:
        self.wanted = [Wanted(name) for name in names]
        self.names = AcquireParams(self.wanted, wait).names
        #: How long to wait for the locks; None if the daemon says.
        self.wait: Wait = True if wait is None and join else wait
        self._members: Dict[str, Any] = {"names": self.names}
        if (per is None) == (for_key is None):
            raise TypeError("once() needs either per= or for_key=")
        if for_key is not None:
            if not isinstance(for_key, str):
                raise TypeError(f"for_key= must be a string, not {type(for_key).__name__}")
            self._members["key"] = for_key
        elif isinstance(per, str):
            if per not in _UNITS:
                raise ValueError(f"per={per!r} is none of {', '.join(_UNITS)}, and no number of seconds")
            self._members["per"] = per
        elif per is not None:
            self._members["every_ms"] = _length_ms("per", per)
        if zone is not None:
            if not isinstance(zone, str):
                raise TypeError(f'zone= must be a name such as "Europe/Paris", not {type(zone).__name__}')
            if "per" not in self._members:
                raise ValueError(f"zone= applies only to {', '.join(_UNITS)}")
            self._members["zone"] = zone
        for flag, is_set in ("success", success), ("join", join):
            _usage.check_flag(flag, is_set)
            if is_set:
                self._members[flag] = True
        self.counts_only_success = bool(success or join)
        if late_after == "never":
            self._members["never_late"] = True
        elif late_after is not None:
            self._members["late_after_ms"] = _length_ms("late_after", late_after)

    def describe_now(self) -> Dict[str, Any]:
        """The member `run` for a run that begins now."""
        run = dict(self._members)
        # The constructor must not refuse this: a program may decorate a job that it never calls.
        if run.get("key") == "":
            raise BadRequestError("for_key= must not be empty")
        if "per" in run:
            now = time.time()
            run["at_ms"] = int(now * 1000)
            if "zone" not in run:
                run["offset_s"] = time.localtime(now).tm_gmtoff
                if zone := local_zone(run["offset_s"]):
                    run["zone"] = zone
        return run


class ScheduledRun:
    """One run of a scheduled job. Make it before connecting: the run serves the period in which it
    began."""

    _client: BaseClient
    #: What `check` has said under each name, and when.
    _verdicts: List[Reply]
    _checked: float

    def __init__(self, schedule: Schedule) -> None:
        self._schedule, self._run, self._began = schedule, schedule.describe_now(), clock()
        self._asked = self._began
        self._default_wait = WAIT_DEFAULT
        self._exits = Exits()
        #: The names that have got `begin` and still lack their last step, each with its verdict.
        self._begun: List[Tuple[str, Reply]] = []
        self._work_began: Optional[float] = None
        self._is_success: Optional[bool] = None

    def obtain(self, call: Call, client: BaseClient) -> Steps:
        """Acquires the locks with a call that tries once. Raises Skipped if the run is not due."""
        if client.welcome.get("once") is not True:
            raise UnknownOpError(f"{client.server}: the daemon is too old for once(); upgrade it (unknown_op)")
        self._client, self._asked = client, clock()
        try:
            yield from call.steps(client)
        except BusyError as busy:
            yield from self._look()
            wait = self._schedule.wait
            # The runs of a paused job would pile up, and one of them start when the pause ends.
            if wait is None and busy.paused:
                raise
            call.restart_wait(self._default_wait if wait is None else wait)
            if not call.params.waits:
                raise
            yield from self._wait(call)
        self._verdicts = yield from self._ask_whether_due("check")
        self._checked = clock()
        self._skip_unless_due(self._verdicts)

    def begin(self, held: BaseHeld) -> Steps:
        """Records the start. `end` has to follow, even if this fails or is interrupted."""
        notices: List[object] = []
        for name, verdict in zip(self._schedule.names, self._verdicts):
            held.check()
            # Even a `begin` that fails may have counted.
            self._begun.append((name, verdict))
            reply = yield from self._record(held, name, "begin")
            held.period = reply.get("key")
            notices += reply.get("notices", [])
        held.check()
        self._log(notices)
        self._work_began = clock()

    def end(self, held: BaseHeld, error: Optional[BaseException]) -> Steps:
        """Records how the work has ended. Unless that was with an error of its own, this raises a
        loss, or that a success which has to count was not recorded. If it is interrupted, another
        call takes the remaining steps."""
        if error is not None and held._connection.is_forked():
            return  # A child of the work ends, with its own status. The run is its parent's.
        if self._work_began is None:
            yield from self._take_back(held)
            return
        has_finished = self._exits.is_success(error)
        if self._is_success is None:
            # Another connection may have heard of a stop first. Ours has it before the next reply.
            if has_finished and held._is_stop_seen():
                yield from until(held._verify(), math.inf)
            self._is_success = has_finished and not held._may_be_cut_short()
        is_success = self._is_success
        took_ms = max(_ms_since(self._work_began), 1)
        unrecorded = None
        for name, _ in self._each_begun():
            try:
                yield from self._record(held, name, "end", status=0 if is_success else 1, took_ms=took_ms)
            except DistrilockError as failure:
                unrecorded = unrecorded or failure
        if unrecorded and is_success and self._schedule.counts_only_success:
            raise unrecorded
        if has_finished and not is_success:
            held.check()

    def _each_begun(self) -> Iterator[Tuple[str, Reply]]:
        """Forgets each name only when the caller has finished with it."""
        while self._begun:
            yield self._begun[0]
            del self._begun[0]

    def _take_back(self, held: BaseHeld) -> Steps:
        """Records that the work has not started, so that the job stays due."""
        has_counted = not self._schedule.counts_only_success
        unrecorded = None
        for name, verdict in self._each_begun():
            try:
                # Where the job was not due, `undo` would take back the run that has served.
                if not has_counted or not verdict["due"]:
                    yield from self._record(held, name, "end", status=NOT_STARTED, took_ms=0)
                elif isinstance(age_ms := verdict.get("age_ms"), int):
                    yield from self._record(held, name, "undo", previous_ms=age_ms + _ms_since(self._checked))
                else:
                    yield from self._record(held, name, "undo")
            except DistrilockError as failure:
                unrecorded = unrecorded or failure
        if unrecorded and has_counted:
            self._log([f"the work has not started, but other hosts may skip it ({unrecorded})"])

    def _wait(self, call: Call) -> Steps:
        """Waits for the locks with one request, which keeps its place in the queue."""
        pause = PAUSE_MIN
        next_look = time.monotonic() + pause
        try:
            for future, within in call.steps(self._client):
                end = math.inf if within is None else time.monotonic() + within
                while not future.done() and time.monotonic() < end:
                    yield from until(future, min(end, next_look))
                    if not future.done() and time.monotonic() >= next_look:
                        yield from self._look()
                        pause = min(2 * pause, PAUSE_MAX)
                        next_look = time.monotonic() + pause
        except BusyError:
            yield from self._look()
            raise

    def _look(self) -> Steps:
        """Asks without the locks, which can only end the wait. After a refusal, that goes on."""
        with suppress(RefusedError):
            replies = yield from self._ask_whether_due("look")
            if isinstance(wait_ms := replies[0].get("wait_ms"), int):
                self._default_wait = wait_ms / 1000
            self._skip_unless_due(replies)

    def _skip_unless_due(self, replies: List[Reply]) -> None:
        if not all(isinstance(reply.get("due"), bool) for reply in replies):
            raise DistrilockError(f"{self._client.server}: the daemon does not say whether the job is due")
        # A record under only some names may be another job's, but an end is always this job's.
        if any(reply["due"] for reply in replies) and not any(reply.get("why") == "ended" for reply in replies):
            return
        sentences: List[object] = []
        for reply in replies:
            if not reply["due"]:
                sentences += reply.get("notices", [])
                if reply.get("failed"):
                    sentences.append(reply.get("message"))
        self._log(sentences)
        if warning := next((reply["warning"] for reply in replies if reply.get("warning")), None):
            _usage.warn(printable(str(warning)))
        raise Skipped

    def _log(self, sentences: List[object]) -> None:
        """Unlike a warning, a record of the log never becomes an error."""
        for sentence in dict.fromkeys(printable(str(each)) for each in sentences):
            _logger.warning("job %s: %s", ",".join(self._schedule.names), sentence)

    def _ask_whether_due(self, step: str) -> Generator[Step, None, List[Reply]]:
        replies = []
        for name in self._schedule.names:
            reply = self._client._request(self._request(name, step, waited_ms=_ms_since(self._asked)))
            yield from until(reply, math.inf)
            replies.append(reply.result())
        return replies

    def _record(self, held: BaseHeld, name: str, step: str, **members: int) -> Generator[Step, None, Reply]:
        reply = held._ask_about_stamp(self._request(name, step, **members))
        yield from until(reply, math.inf)
        return reply.result()

    def _request(self, name: str, step: str, **members: int) -> Dict[str, object]:
        return {"op": "once", "lock": name, "step": step, "age_ms": _ms_since(self._began), "run": self._run, **members}


def _ms_since(moment: float) -> int:
    return int((clock() - moment) * 1000)
