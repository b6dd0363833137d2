"""The blocking calls that run a function under a lock: `locked`, `once` and `lead`."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from functools import partial, wraps
from typing import Any, Callable, Dict, Optional, TypeVar

from . import _keywords, _usage
from ._base import is_held_by_thread
from ._call import Call
from ._client import Client, Held, as_current, decorated, lock, lock_dedicated, run_steps
from ._connect import Servers
from ._election import Election
from ._errors import DistrilockError, LostError
from ._nesting import Steps
from ._once import LateAfter, Period, Schedule, ScheduledRun, Skipped
from ._params import AcquireParams, Name, QueueOptions, Wait, wanted_of

R = TypeVar("R")
Function = TypeVar("Function", bound=Callable[..., Any])

#: How often a leader that waits for its lock looks at `until`, in seconds.
UNTIL_INTERVAL = 0.25


@_keywords.checked("locked", lock, Client.__init__)
def locked(*names: Name, **options: Any) -> Callable[[Function], Function]:
    """A decorator: each call of the function holds the locks. The arguments are those of `lock`.
    Inside the function, `current()` returns the locks."""
    # A wrong name is refused now. So is @locked without its parentheses.
    AcquireParams(wanted_of(names, False, None, None))
    return lambda function: decorated(function, partial(lock, *names, **options))


class Once:
    """A scheduled job, which `once` describes. Decorate a function with it, or call `run`."""

    def __init__(
        self, schedule: Schedule, on_lost: Optional[Callable[[LostError], object]], options: Dict[str, Any]
    ) -> None:
        self._schedule, self._on_lost, self._options = schedule, on_lost, options
        self._unused = _usage.Unused("once() has run nothing: it is a decorator, or needs .run(work)")

    def __call__(self, function: Callable[..., R]) -> Callable[..., Optional[R]]:
        """Decorates a function. A call that is not due returns None."""
        self._unused.forget()
        _usage.check_blocking(function)

        @wraps(function)
        def when_due(*arguments: Any, **keywords: Any) -> Optional[R]:
            with suppress(Skipped):
                return self._run(lambda _: function(*arguments, **keywords))
            return None

        return when_due

    def run(self, work: Callable[[Held], object]) -> bool:
        """Calls `work(held)` if the job is due, and returns whether it was."""
        self._unused.forget()
        _usage.check_blocking(work)
        _usage.check_takes_held(work)
        try:
            self._run(work)
        except Skipped:
            return False
        return True

    def _run(self, work: Callable[[Held], R]) -> R:
        run = ScheduledRun(self._schedule)
        call = Call(AcquireParams(self._schedule.wanted, wait=0), is_held_by_thread)
        with Client(**self._options) as client, run_steps(call, run.obtain(call, client), self._on_lost) as held:
            try:
                _take(client, run.begin(held))
                with as_current(held):
                    result = _usage.finished(work(held))
            except BaseException as error:
                _complete(client, partial(run.end, held, error))
                raise
            _complete(client, partial(run.end, held, None))
        return result


def _take(client: Client, steps: Steps) -> None:
    for future, within in steps:
        client._connection.wait(future, within)


def _complete(client: Client, remaining: Callable[[], Steps]) -> None:
    """Takes the steps even if a signal handler interrupts them. A second one ends them."""
    steps = remaining()
    try:
        _take(client, steps)
    except BaseException:
        with suppress(DistrilockError):
            _take(client, steps)
            # A handler that raises inside a generator ends it for good.
            _take(client, remaining())
        raise


@_keywords.checked("once", Client.__init__)
def once(
    *names: str,
    per: Optional[Period] = None,
    for_key: Optional[str] = None,
    zone: Optional[str] = None,
    success: bool = False,
    join: bool = False,
    late_after: LateAfter = None,
    wait: Wait = None,
    on_lost: Optional[Callable[[LostError], object]] = None,
    server: Servers = None,
    **options: Any,
) -> Once:
    """Runs a function once for a period or a key among all hosts, by the rules and with the records
    of `distrilock run --once-per`. So `distrilock last-run --check` reports it if it is late or has
    failed. A call that is not due returns None; `run` returns False.

        @distrilock.once("report", per="day")
        def report(): ...

        distrilock.once("migrate", for_key="v42", join=True).run(lambda held: migrate())

    names: the job's locks. Jobs with other sets of names have other records.
    per: "hour", "day", "week" or "month" of the calendar, or a length of time.
    for_key: in place of a period, any text, such as a version or a scheduler's date.
    zone: the calendar's time zone, such as "Europe/Paris". Default: that of this process.
    success: a run counts only if the function returns. By default it counts from its start.
    join: waits for a run that is under way, and takes over if that fails. It implies `success`.
    late_after: how long after its latest start the job is late for monitoring, or "never".
    wait: how long a run that is due waits for its locks before it raises BusyError. Default: the
        period, but from a minute to an hour; with `join`, without limit.

    The other options are those of `Client`: each run has a connection of its own. If no daemon
    answers, it raises ConnectError, and the job stays due. `current().period` is what the run
    serves, such as "2027-01-01". A run whose locks were lost is recorded as failed, and raises
    LostError. So is one that a signal handler ends, even by `sys.exit(0)`, but it raises that exit.
    The logger "distrilock" reports a skip after a failed run, and the daemon's notices about the
    job. A daemon up to release 0.6 causes UnknownOpError."""
    schedule = Schedule(names, per, for_key, zone, success, join, late_after, wait)
    return Once(schedule, on_lost, {"server": server, **options})


class _Withdrawn(Exception):
    """The program has set `until`."""


@_keywords.checked("lead", Client.__init__)
def lead(
    lock_name: Name,
    work: Callable[[Held], R],
    /,
    *,
    slots: Optional[int] = None,
    fence: bool = False,
    priority: int = 0,
    until: Optional[threading.Event] = None,
    on_lost: Optional[Callable[[LostError], object]] = None,
    server: Servers = None,
    **options: Any,
) -> Optional[R]:
    """Waits for a lock, and calls `work(held)`. After a loss, once the work has ended, it connects
    and waits again, as `distrilock elect` does. If the work ends while the lock is held, this
    releases it, and returns the work's result or raises its error.

    Nothing can stop a thread, so the work has to end by itself within the stop time: through
    `held.wait_lost()`, `held.check()` or `on_lost`.

    until: once it is set, this waits no more, and returns None. It does not stop the work.

    The other options are those of `lock`, but a leader waits without limit, and replaces nobody. An
    unreachable daemon is tried for ever, and the logger "distrilock" says why. Mistakes are raised,
    such as a wrong name or a denied token."""
    _usage.check_blocking(work)
    params = AcquireParams(wanted_of([lock_name], False, slots, None), None, fence, QueueOptions(priority))
    election = Election(params.names[0])

    def check_until() -> None:
        if until and until.is_set():
            raise _Withdrawn

    while True:
        held = None
        try:
            check_until()
            poll = (UNTIL_INTERVAL, check_until) if until else None
            held = lock_dedicated(params, {"server": server, **options}, on_lost, poll)
            # When all hosts shut down, the leader's release may come before the next poll.
            if until and until.is_set():
                with suppress(LostError):
                    held.release()
                return None
            return _serve(held, work)
        except _Withdrawn:
            return None
        except Exception as error:
            pause = election.pause_after(held, error)
            if pause is None:
                raise
        if until:
            until.wait(pause)
        else:
            time.sleep(pause)


def _serve(held: Held, work: Callable[[Held], R]) -> R:
    """One term of a leader. It raises LostError if the work may have ended because of a loss."""
    # The election reports a loss, so the release need not warn of it.
    held._has_raised = True
    with held, as_current(held):
        try:
            result = _usage.finished(work(held))
        except SystemExit:
            # The end of the block would raise a loss in its place, and the program would go on.
            with suppress(LostError):
                held.release()
            raise
        held.check()
    return result
