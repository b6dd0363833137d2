"""Plays generated weeks of one job, with the daily check at any hour (README.md). The property: each
failure and each gap is told, at most twice after it is over, and nothing else is."""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum
from itertools import pairwise
from pathlib import Path
from random import Random

from history import TODAY, Check, Counts, End, Run, shown
from periods import DAY, HOUR, MINUTE, UNITS
from player import Verdict
from protocol import OncePlayer
from real_clients import INCIDENTS, command_environment
from rules import late_after_s, serves_after_s
from stage import TIMEOUT, Broken, Stage, compile_story

#: The last release that keeps no incidents. It has to read the records all the same.
WITHOUT_INCIDENTS = "0.8"

#: Monday, 1 March 2027.
FIRST_DAY_S = 1_803_859_200

REPORTED_S = 25 * HOUR

#: For how long after the first try a repeat may go on untold.
REPAIR_S = DAY * 9 // 10

#: How a job is scheduled, and how often cron starts it. `None` states the date as a key.
SCHEDULES: list[tuple[str | int | None, int]] = [
    *((unit, UNITS[unit]) for unit in ("hour", "day", "day", "day", "week")),
    *((length_s, length_s) for length_s in (40 * MINUTE, 6 * HOUR, DAY)),
    (None, DAY),
]


class Kind(Enum):
    FAILURE = "failure"
    GAP = "gap"


#: What the check says of a trouble that a later run has ended.
NOTICES = dict(zip(Kind, INCIDENTS, strict=True))
STATES = (": failed: ", ": late: ", ": hung: ")


@dataclass
class Trouble:
    kind: Kind
    from_s: float
    #: From when the 25 hours count. Nobody knows when a run was cut off, so it is the next start.
    dated_s: float
    #: When the next run began.
    until_s: float
    is_repaired: bool = False


@dataclass
class Overdue:
    """A time in which a run repeats a failed one, and should have repaired it by now."""

    from_s: float
    #: When the repeat has succeeded, or else when the next run began.
    until_s: float
    #: From when the 25 hours of the repeated failure count.
    dated_s: float
    has_key: bool


@dataclass
class Weeks:
    starts: list[Run] = field(default_factory=list)
    checks_s: list[int] = field(default_factory=list)


@dataclass
class Mail:
    at_s: int
    status: int
    lines: list[str]


def generate(seed: int) -> Weeks:
    """Runs begin and end on the minute, and checks do not, so no answer is open."""
    random = Random(seed)
    per, period_s = random.choice(SCHEDULES)
    days = 35 if period_s > DAY else 14 if period_s > HOUR else 4
    first_s = FIRST_DAY_S + random.randrange(0, period_s, MINUTE)
    counts = random.choice([Counts.FROM_START, Counts.FROM_SUCCESS])
    longest_s = int(period_s * random.choice([0.05, 0.3, 0.95]))
    # A healthy job, one with a trouble every few days, and one that is always in trouble.
    risk = random.choice([0, min(period_s / DAY, 1) / 3, min(period_s / DAY, 1) / 3, 1])
    retries = random.choice([0, 0.5, 1])
    weeks = Weeks()
    for number in range(days * DAY // period_s):
        cron_s = first_s + number * period_s
        key = None if per else f"{datetime.fromtimestamp(cron_s, UTC):%F}"
        end: End | None = End.SUCCESS
        if random.random() < risk:
            lost = [None, None] if number else []
            end = random.choice([End.FAILURE, End.FAILURE, End.SIGNAL, End.CUT_OFF, End.NOT_STARTED, *lost])
        at_s = cron_s
        while end:
            left_s = min(longest_s, cron_s + period_s - at_s - MINUTE)
            takes_s = 0 if end is End.NOT_STARTED else random.randrange(MINUTE, left_s + 1, MINUTE)
            is_forced = at_s > cron_s and counts is Counts.FROM_START
            late_after = 27 * HOUR if key else None
            run = Run(
                at_s, per, key, counts=counts, end=end, is_forced=is_forced, late_after=late_after, takes_s=takes_s
            )
            weeks.starts.append(run)
            at_s += takes_s + random.randrange(MINUTE, period_s // 4, MINUTE)
            is_retried = end is not End.SUCCESS and at_s < cron_s + 0.8 * period_s and random.random() < retries
            end = random.choice([End.SUCCESS, End.SUCCESS, End.FAILURE]) if is_retried else None
    # Summer time ends on one of the days, so two checks are 25 hours apart.
    check_s = first_s + random.randrange(0, DAY - HOUR, MINUTE) + 20
    long_day = random.randrange(days)
    weeks.checks_s = [check_s + day * DAY + (HOUR if day > long_day else 0) for day in range(days)]
    return weeks


def check(stage: Stage, release: str) -> Mail:
    command = [str(stage.programs[release] / "distrilock"), "last-run", "--check"]
    environment = command_environment(stage, release)
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    return Mail(stage.time_s, done.returncode, (done.stdout + done.stderr).splitlines())


def play(stage: Stage, weeks: Weeks) -> tuple[list[Run], list[Mail]]:
    """Returns the starts that were not skipped, and what each check has said."""
    stage.next_history()
    runs = []
    mails: list[Mail] = []
    checks_s = list(weeks.checks_s)

    def advance(time_s: int) -> None:
        while checks_s and checks_s[0] < time_s:
            stage.set_time(checks_s.pop(0))
            mails.append(check(stage, TODAY))
            if len(checks_s) % 4 == 0 and (earlier := check(stage, WITHOUT_INCIDENTS)).status != mails[-1].status:
                raise Broken(f"0.8 judges the record otherwise: {earlier}")
        stage.set_time(time_s)

    for run in weeks.starts:
        advance(run.at_s)
        player = OncePlayer(stage, run)
        if player.start() is Verdict.RUNS:
            runs.append(run)
            advance(run.at_s + run.takes_s)
        player.finish()
        stage.release()
    advance(max(stage.time_s, weeks.checks_s[-1] + 1))
    return runs, mails


def next_start_s(runs: list[Run], index: int) -> float:
    return runs[index + 1].at_s if index + 1 < len(runs) else float("inf")


def first_tries(runs: list[Run]) -> dict[int, Run]:
    """Returns the first try of each failed run that the next one repeats, by that run's index."""
    found: dict[int, Run] = {}
    for index, (run, following) in enumerate(pairwise(runs)):
        first_try = found.get(index - 1, run)
        if run.named_key:
            is_repeated = following.named_key == run.named_key
        else:
            # A length has no periods, so even the next start by cron can be a repeat.
            is_repeated = first_try.at_s > serves_after_s(following)
        if run.end is not End.SUCCESS and is_repeated:
            found[index] = first_try
    return found


def overdue_repairs(runs: list[Run]) -> list[Overdue]:
    overdue = []
    for index, first_try in first_tries(runs).items():
        run, repeat = runs[index : index + 2]
        until_s = repeat.at_s + repeat.takes_s if repeat.end is End.SUCCESS else next_start_s(runs, index + 1)
        dated_s = repeat.at_s if run.end is End.CUT_OFF else run.at_s + run.takes_s
        overdue.append(Overdue(max(repeat.at_s, first_try.at_s + REPAIR_S), until_s, dated_s, bool(run.named_key)))
    return overdue


def troubles_of(runs: list[Run]) -> list[Trouble]:
    troubles = []
    repeated = first_tries(runs)
    for index, run in enumerate(runs):
        next_s = next_start_s(runs, index)
        if run.end is not End.SUCCESS:
            ended_s = run.at_s + run.takes_s
            dated_s = next_s if run.end is End.CUT_OFF else ended_s
            troubles.append(Trouble(Kind.FAILURE, ended_s, dated_s, next_s, index in repeated))
        late_s = run.at_s + (late_after_s(run) or 0)
        if next_s > late_s:
            troubles.append(Trouble(Kind.GAP, late_s, late_s, next_s))
    return troubles


def tells(mail: Mail, trouble: Trouble) -> bool:
    """A notice is about the last trouble of its kind, and stands for those before it."""
    if trouble.from_s < mail.at_s < trouble.until_s:
        return any(state in line for line in mail.lines for state in STATES)
    is_recent = trouble.until_s < mail.at_s < trouble.dated_s + REPORTED_S
    return is_recent and any(NOTICES[trouble.kind] in line for line in mail.lines)


def fault_of(troubles: list[Trouble], overdue: list[Overdue], mails: list[Mail]) -> str | None:
    unrepaired = [trouble for trouble in troubles if not trouble.is_repaired]
    for trouble in unrepaired:
        told_s = [mail.at_s for mail in mails if tells(mail, trouble)]
        since = f"{datetime.fromtimestamp(trouble.from_s, UTC):%a %F %T}Z"
        if trouble.dated_s + REPORTED_S < mails[-1].at_s and not told_s:
            return f"a {trouble.kind.value} is never told: that of {since}"
        # A state is reported for as long as it lasts.
        if sum(at_s > trouble.until_s for at_s in told_s) > 2:
            return f"a {trouble.kind.value} is told more than twice: that of {since}"
    for mail in mails:
        is_in_trouble = any(trouble.from_s < mail.at_s < trouble.until_s for trouble in troubles)
        if mail.status != (2 if is_in_trouble else 0):
            return f"a check has the wrong status: {mail}"
        past = [each for each in unrepaired if each.until_s < mail.at_s < each.dated_s + REPORTED_S]
        allowed = [NOTICES[trouble.kind] for trouble in past] + list(STATES if is_in_trouble else ())
        for repair in overdue:
            is_recent = mail.at_s < repair.dated_s + REPORTED_S
            if repair.from_s < mail.at_s < repair.until_s and (is_recent or repair.has_key):
                if not mail.lines:
                    return f"a check is silent although the tries have failed for a day: {mail}"
                allowed.append(NOTICES[Kind.FAILURE])
        if not all(any(words in line for words in allowed) for line in mail.lines):
            return f"a check tells of what has not happened, is repaired or is old: {mail}"
    return None


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/scheduled/run weeks", description=__doc__)
    for name in ("programs", "without_incidents"):
        parser.add_argument(name, type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--seed", type=int, default=0, help="that of the first job")
    parser.add_argument("--count", type=int, default=100, help="how many jobs")
    options = parser.parse_args()
    programs = {TODAY: options.programs, WITHOUT_INCIDENTS: options.without_incidents}
    seen: Counter[str] = Counter()
    with (
        tempfile.TemporaryDirectory() as folder,
        Stage(Path(folder), compile_story(Path(folder)), programs) as stage,
    ):
        for seed in range(options.seed, options.seed + options.count):
            weeks = generate(seed)
            runs, mails = play(stage, weeks)
            troubles = troubles_of(runs)
            seen.update("repaired failures" if each.is_repaired else f"{each.kind.value}s" for each in troubles)
            seen.update("mails" if mail.lines else "silent checks" for mail in mails)
            if fault := fault_of(troubles, overdue_repairs(runs), mails):
                seen["failing"] += 1
                print(f"FAILED: {fault}")
                events: list[Run | Check] = [*runs, *(Check(mail.at_s) for mail in mails)]
                for event in sorted(events, key=lambda each: each.at_s):
                    print(f"    {shown(event)}")
                repeat = f"tests/scheduled/run weeks --seed {seed} --count 1"
                print(f"  to repeat it: DISTRILOCK_PROGRAMS={options.programs} {repeat}")
    failing = seen.pop("failing", 0)
    print(", ".join(f"{count} {what}" for what, count in sorted(seen.items())))
    print(f"{failing} of {options.count} jobs break the property")
    return 1 if failing else 0


if __name__ == "__main__":
    sys.exit(main())
