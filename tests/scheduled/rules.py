"""The rules of scheduled jobs (docs/reference/scheduled-jobs.md), stated on the true runs.

Nothing here knows a file or a request. Each question has an `Answer`, which is yes, no, or open for
a reason that README.md lists."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

from history import COMMAND, TODAY, Counts, End, Run
from periods import HOUR, MINUTE, UNITS, period_at

KEYS_KEPT = 100

#: A run this shortly before a period serves it, if it has left no key.
SKEW_S = 5 * MINUTE

#: A midnight that would lie further east of UTC is taken for that of the day before, in the west.
EASTMOST_S = 13 * HOUR + 30 * MINUTE


class Open(Enum):
    """Why the rules allow both answers."""

    NEAR_LIMIT = "a time lies within seconds of a limit"
    MOVED_STAMP = "the stamp may have moved for the sake of 0.6"
    DATE_WITHOUT_KEY = "0.6 has served the date, which its record may not show"
    BOTH_CLOCKS_WRONG = "this run and the last have wrong clocks, and their periods begin under a day apart"
    FORCED_IN_VAIN = "a forced run for a period that was served has not started"
    TORN = "a file was torn"
    OLDER_RELEASE = "an earlier release decides, and the job's runs are not all alike"
    OUTCOME_UNKNOWN = "the failed run is not the latest under the name, or is of another kind"
    PERIOD_UNKNOWN = "the run with another period is not the last under the name, or has not counted"
    LIMIT_UNKNOWN = "0.6 has run the job, and says nothing of being late"


Answer = bool | Open


class Message(Enum):
    WRONG_CLOCK = "the host's clock is wrong"
    ENDS_MONITORING = "the run ends the job's monitoring"
    KEY_IS_A_UNIT = "the key is the name of a period"
    NO_SUCCESS = "a backfill, or a run that counts only successes, is skipped after a failure"
    OTHER_PERIOD = "a run with another period has served"
    FAILED = "the run that served has failed"
    TAKES_NEXT_RUN = "a forced run serves another period than the one that has failed"


def any_of(*answers: Answer) -> Answer:
    if True in answers:
        return True
    return next((answer for answer in answers if answer is not False), False)


def has_wrong_clock(run: Run) -> bool:
    """Rule 4."""
    return run.period is not None and abs(run.ahead_s) > min(run.period.length_s / 2, 12 * HOUR)


def recorded_key(run: Run) -> str | None:
    return run.named_key if run.knows_keys and not has_wrong_clock(run) else None


def is_counted(run: Run) -> bool:
    """Rules 1 and 5, for a run that was due or forced."""
    if run.counts is Counts.FROM_START:
        return run.end not in (End.NOT_STARTED, End.REFUSED)
    return run.end is End.SUCCESS


def length_s(run: Run) -> int | None:
    if run.period:
        return run.period.length_s
    return run.per if isinstance(run.per, int) else None


def stamp_s(run: Run) -> int:
    """A run for a period stands for that period's start, of which it is a second ahead."""
    return run.began_s - run.period.elapsed_s - 1 if run.period else run.began_s


def serves_after_s(run: Run) -> float:
    """Rule 3: a stamp that is later than this serves the run, which has no stated key."""
    if run.period:
        return run.began_s - run.period.elapsed_s - SKEW_S
    return run.began_s - 0.9 * (length_s(run) or 0)


def have_other_periods(one: Run, other: Run) -> bool:
    lengths_s = (length_s(one) or 0, length_s(other) or 0)
    return max(lengths_s) - min(lengths_s) > max(lengths_s) / 8


@dataclass
class Start:
    """A run that has been started, and whether it has gone on to its work."""

    run: Run
    has_run: bool
    #: A file that may have recorded it has been torn since.
    is_torn: bool = False
    #: It was forced and could not start, and is not taken back since its period was served.
    may_keep_key: bool = False

    @property
    def counts(self) -> bool:
        return self.has_run and is_counted(self.run)

    @property
    def is_skip_that_may_move_stamp(self) -> bool:
        return not self.has_run and self.run.period is not None and not has_wrong_clock(self.run)

    @property
    def may_write_stamp(self) -> bool:
        """A start that is taken back has written it too."""
        return self.counts or self.is_skip_that_may_move_stamp or self.has_run and self.run.counts is Counts.FROM_START


@dataclass
class Model:
    #: By how many seconds the programs' times may differ from the history's.
    slack_s: int
    #: The starts of each job since it was last forgotten, the oldest first.
    jobs: dict[frozenset[str], list[Start]] = field(default_factory=dict)
    #: The runs under each name since it was last forgotten, of whichever job.
    names: dict[str, list[Start]] = field(default_factory=dict)
    #: The names of which a file has been torn, and whether it has been written anew since.
    torn: dict[str, Answer] = field(default_factory=dict)
    #: The different lines that have been started, each with its zone.
    lines: set[tuple[object, ...]] = field(default_factory=set)

    def note(self, run: Run, has_run: bool) -> None:
        if run.end is End.REFUSED:
            return
        start = Start(run, has_run)
        if run.is_forced and run.period and run.counts is Counts.FROM_START and run.end is End.NOT_STARTED:
            start.may_keep_key = self.is_skipped(run) is not False
        self.jobs.setdefault(frozenset(run.names), []).append(start)
        self.lines.add(line_of(run))
        # Only such a run is sure to write all three files as it starts.
        mends: Answer = True if start.counts and run.counts is Counts.FROM_START and recorded_key(run) else Open.TORN
        for name in run.names:
            if has_run:
                self.names.setdefault(name, []).append(start)
            if name in self.torn:
                self.torn[name] = any_of(self.torn[name], mends)

    def forget(self, name: str) -> None:
        """Rule 8: every job that has the name starts afresh."""
        self.jobs = {job: starts for job, starts in self.jobs.items() if name not in job}
        self.names.pop(name, None)
        if name in self.torn:
            self.torn[name] = True

    def tear(self, name: str) -> None:
        self.torn[name] = False
        for start in self.names.get(name, []):
            start.is_torn = True

    def starts(self, run: Run) -> list[Start]:
        return self.jobs.get(frozenset(run.names), [])

    def is_skipped(self, run: Run) -> Answer:
        """Whether the run is served, and so skipped unless it is forced."""
        is_judged_today = run.daemon_release == TODAY and run.knows_keys
        if not is_judged_today and (self.torn or not self.lines <= {line_of(run)}):
            return Open.OLDER_RELEASE
        return any_of(self.is_served_by_key(run), self.is_served_by_stamp(run), self.is_served_further_east(run))

    def is_served_by_key(self, run: Run) -> Answer:
        """Rules 2 and 8: a key is the same under every option. The last 100 of a kind are kept."""
        if run.period is None or not has_wrong_clock(run):
            return run.named_key is not None and self.has_served(run, run.named_key)
        # Rule 4: the directory's clock names the period. The host may be wrong about summer time.
        true_period = period_at(str(run.per), run.zone, run.began_s)
        error_s = 0 if run.per == "hour" else run.period.offset_s - true_period.offset_s
        keys = {true_period.key, period_at(str(run.per), run.zone, run.began_s + error_s).key}
        answers = {self.has_served(run, key) for key in keys}
        return answers.pop() if len(answers) == 1 else Open.NEAR_LIMIT

    def has_served(self, run: Run, key: str) -> Answer:
        answer: Answer = False
        newer_keys: dict[object, set[str]] = {}
        for start in reversed(self.starts(run)):
            if start.may_keep_key and recorded_key(start.run) == key:
                answer = any_of(answer, Open.FORCED_IN_VAIN)
            served = recorded_key(start.run) if start.counts else None
            if served is None:
                continue
            newer = newer_keys.setdefault(start.run.per, set())
            if served == key and len(newer) < KEYS_KEPT:
                answer = any_of(answer, Open.TORN if start.is_torn else True)
            newer.add(served)
        return answer

    def is_served_by_stamp(self, run: Run) -> Answer:
        """Rule 3: runs that have left no key of this run's unit serve it by their time."""
        if run.key is not None:
            return False
        after_s = serves_after_s(run)
        goes_by_key = run.period is not None and run.knows_keys and not has_wrong_clock(run)
        answers: list[Answer] = []
        # A stamp never moves back, so a run may get the time that an earlier start has left there.
        moved_s = 0
        for start in self.starts(run):
            other = start.run
            if not start.counts and not start.is_skip_that_may_move_stamp:
                continue
            moved_s = max(moved_s, stamp_s(other))
            if other.key is not None or goes_by_key and other.per == run.per and recorded_key(other):
                continue
            if start.counts and stamp_s(other) > after_s + self.slack_s:
                answers.append(Open.TORN if start.is_torn else True)
            elif start.counts and stamp_s(other) > after_s - self.slack_s:
                answers.append(Open.NEAR_LIMIT)
            elif (moved_s if start.counts else stamp_s(other)) > after_s - self.slack_s:
                answers.append(Open.MOVED_STAMP)
        # What is left of a torn record may not say which job has run, or for what.
        torn = (start for name in run.names for start in self.names.get(name, []) if start.is_torn)
        if any(start.counts and start.run.at_s > after_s - self.slack_s for start in torn):
            answers.append(Open.TORN)
        return any_of(*answers)

    def is_served_further_east(self, run: Run) -> Answer:
        """0.6 leaves no key, so only the record of its success shows which date it has served."""
        if has_wrong_clock(run):
            return self.may_be_further_east(run)
        # An hour begins when it does, in whichever zone.
        if run.named_key is None or run.per == "hour":
            return False
        for start in reversed(self.starts(run)):
            other = start.run
            if start.counts and not other.knows_keys and other.period and other.named_key == run.named_key:
                if run.key is not None:
                    # Only a host that has skipped the date since can have recorded it as a key.
                    is_noted = any(recorded_key(each.run) == run.key for each in self.starts(run) if each.run.period)
                    return Open.DATE_WITHOUT_KEY if is_noted else False
                is_plain = self.is_latest(start) and start is self.starts(run)[-1] and not start.is_torn
                is_plain &= other.period.offset_s - run.ahead_s < EASTMOST_S
                return True if is_plain and other.end is End.SUCCESS else Open.DATE_WITHOUT_KEY
        return False

    def may_be_further_east(self, run: Run) -> Answer:
        """If the directory's clock is the wrong one, no host leaves a key, in whichever zone it is."""
        counted = [start.run for start in self.starts(run) if start.counts and start.run.key is None]
        if not counted or run.per == "hour" or counted[-1].per != run.per or not has_wrong_clock(counted[-1]):
            return False
        return Open.BOTH_CLOCKS_WRONG if max(map(stamp_s, counted)) > stamp_s(run) - 23 * HOUR else False

    def is_latest(self, start: Start) -> bool:
        """Whether no other run has followed under any of its names."""
        return all(self.names[name][-1] is start for name in start.run.names)

    def messages(self, run: Run, has_run: bool) -> dict[Message, Answer]:
        """What the run is told (rules 4, 7, 8 and 10). It is told nothing else."""
        has_failed = False if has_run else self.has_serving_run_failed(run)
        return {
            Message.WRONG_CLOCK: has_wrong_clock(run),
            Message.KEY_IS_A_UNIT: run.key in UNITS,
            Message.ENDS_MONITORING: has_run and self.ends_monitoring(run),
            Message.FAILED: has_failed,
            Message.NO_SUCCESS: self.expects_to_follow_failure(run, has_failed) and has_failed,
            Message.OTHER_PERIOD: not has_run and self.is_skipped_for_other_period(run),
            Message.TAKES_NEXT_RUN: self.takes_next_run(run),
        }

    def takes_next_run(self, run: Run) -> Answer:
        """Whether a forced run for an unserved period follows the failure of a run for another."""
        if not run.is_forced or run.period is None or run.client != COMMAND:
            return False
        if self.is_torn(run):
            return Open.TORN
        is_served = self.is_skipped(run)
        if is_served is True or not all(self.names.get(name) for name in run.names):
            return False
        latest = [self.names[name][-1].run for name in run.names]
        if any(each.end is End.SUCCESS for each in latest):
            return False
        # If CMD cannot be started, the command sends no `begin`, which would record the period.
        if any(each.end is End.NOT_STARTED and each.client == COMMAND for each in latest):
            return False
        keys = {recorded_key(each) for each in latest}
        if None in keys or keys == {run.named_key}:
            return False
        if len(keys) > 1:
            return Open.OUTCOME_UNKNOWN
        return True if is_served is False else is_served

    def expects_to_follow_failure(self, run: Run, has_failed: Answer) -> bool:
        """Rule 7. It counts only successes, or states a key after a run that has stated none."""
        if run.counts is not Counts.FROM_START:
            return True
        earlier = [start.run for start in self.starts(run) if start.has_run]
        causes = earlier[-1:] if has_failed is True else earlier
        return run.key is not None and any(cause.key is None for cause in causes)

    def has_serving_run_failed(self, run: Run) -> Answer:
        """Rule 7. Only the outcome of the latest run is known."""
        latest = next((start for start in reversed(self.starts(run)) if start.has_run), None)
        if self.is_torn(run):
            return Open.TORN
        if latest is None or latest.run.end is End.SUCCESS:
            return False
        key, its_key = recorded_key(run), recorded_key(latest.run)
        if key and its_key and key != its_key and (run.key or latest.run.key or run.per == latest.run.per):
            return False
        is_same_length = isinstance(run.per, int) and run.per == latest.run.per and latest.counts
        has_served = key == its_key if key else is_same_length and stamp_s(latest.run) > serves_after_s(run)
        if has_served and self.is_latest(latest) and latest.run.end is not End.NOT_STARTED:
            return True
        return Open.OUTCOME_UNKNOWN

    def is_skipped_for_other_period(self, run: Run) -> Answer:
        if self.is_torn(run):
            return Open.TORN
        if run.key is not None or self.is_served_by_key(run) is True:
            return False
        if self.is_served_by_key(run) is Open.FORCED_IN_VAIN:
            return Open.FORCED_IN_VAIN
        unstated = [start for start in self.starts(run) if start.run.key is None]
        counted = [start for start in unstated if start.counts]
        if not any(have_other_periods(start.run, run) for start in counted):
            # A run that does not count leaves its period in the stamp if it writes that.
            writers = [start.run for start in unstated if start.may_write_stamp]
            return Open.PERIOD_UNKNOWN if any(have_other_periods(other, run) for other in writers) else False
        last = counted[-1]
        is_plain = self.is_latest(last) and last is self.starts(run)[-1]
        return True if is_plain and have_other_periods(last.run, run) else Open.PERIOD_UNKNOWN

    def ends_monitoring(self, run: Run) -> Answer:
        """Rule 8: a job that could be late never is after this run, which has not said so."""
        if self.is_torn(run):
            return Open.TORN
        if late_after_s(run) is not None or run.late_after is not None:
            return False
        answers: list[Answer] = []
        for name in run.names:
            runs = self.names.get(name)
            if not runs:
                continue
            latest = runs[-1].run
            # Another job stays monitored if it has a further name.
            if latest.names == run.names or set(latest.names) == {name}:
                answers.append(Open.LIMIT_UNKNOWN if is_limit_unknown(runs) else late_after_s(latest) is not None)
        return any_of(*answers)

    def is_healthy(self, run: Run) -> bool:
        """Whether this run and all before it are of one line, on right clocks, and succeed."""
        runs = [run, *(start.run for start in self.starts(run))]
        is_plain = not self.torn and run.key is None and run.ahead_s == 0 and self.lines <= {line_of(run)}
        return is_plain and all(each.end is End.SUCCESS for each in runs)

    def is_torn(self, run: Run) -> bool:
        return any(name in self.torn for name in run.names)

    def is_rival_skipped(self, run: Run) -> Answer:
        """Whether the same line is skipped on a host that has waited for the end of this run."""
        served = self.is_skipped(run)
        if run.end in (End.NOT_STARTED, End.CUT_OFF) or run.counts is Counts.JOINED and run.end is not End.SUCCESS:
            return served
        return any_of(served, True if run.takes_s > self.slack_s else Open.NEAR_LIMIT)

    def passes_check(self, name: str, now_s: int, is_under_way: bool) -> Answer:
        """Rule 9: the latest run under the name is neither late, failed nor hung."""
        runs = self.names.get(name)
        is_readable = self.torn.get(name, True)
        if not runs or not is_readable:
            return False
        latest = runs[-1].run
        if latest.end is not End.SUCCESS and not is_under_way:
            return False
        if is_limit_unknown(runs):
            return Open.LIMIT_UNKNOWN
        limit_s = late_after_s(latest)
        if limit_s is None or now_s - latest.began_s < limit_s - self.slack_s:
            return is_readable
        # A run that has asked late is dated after those that have overtaken it.
        return False if now_s - latest.at_s > limit_s + self.slack_s else Open.NEAR_LIMIT


def line_of(run: Run) -> tuple[object, ...]:
    return (run.names, run.per, run.key, run.counts, run.zone, run.ahead_s, run.is_forced)


def late_after_s(run: Run) -> float | None:
    """How long after its start the next run is overdue, if it ever is."""
    if isinstance(run.late_after, int):
        return run.late_after
    length = length_s(run)
    return length * 9 / 8 if length and run.late_after is None else None


def is_limit_unknown(runs: list[Start]) -> bool:
    return not runs[-1].run.knows_keys and any(start.run.late_after is not None for start in runs)
