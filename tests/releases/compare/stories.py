"""Stories: programs with wrong clocks, and with certificates of several lifetimes and ages.

No seed chooses them. There is one for each combination, and a comparison plays them all, with clocks
that stand still. So what it finds depends neither on the machine's speed nor on the time of day."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

from programs import DAY, PERIODS, Certificate, Kind, Scene, Step

#: How far a wrong clock is ahead. The last one is near enough to be believed.
CLOCKS = {"200d-behind": -200 * DAY, "1d-ahead": DAY, "2m-ahead": 120}

LIFETIMES_DAYS = (1, 12, 90)

#: How much of a certificate's life has passed, in percent.
AGES = (1, 60, 75, 99)


def _run(period: str, name: str, scene: Scene) -> Step:
    return Step(Kind.JOB, ("run",), (("--once-per", period),), (name,), scene=scene)


def _of_clocks(periods: tuple[str, ...]) -> Iterator[tuple[str, list[Step]]]:
    """A job is started twice, and either or both of its hosts have a wrong clock."""
    for period, (clock, ahead_s) in itertools.product(periods, CLOCKS.items()):
        hosts = {"first": (ahead_s, 0), "second": (0, ahead_s), "both": (ahead_s, ahead_s)}
        gaps = {"soon": 60, "next": PERIODS[period]}
        for (wrong, (first_s, second_s)), (gap, after_s) in itertools.product(hosts.items(), gaps.items()):
            steps = [_run(period, "job", Scene(0, first_s)), _run(period, "job", Scene(after_s, second_s))]
            yield f"clock/{period}/{clock}/{wrong}/{gap}", steps


def _of_certificates() -> Iterator[tuple[str, list[Step]]]:
    """An hourly, a daily and a monthly job run at each age of a certificate."""
    for owner, days in itertools.product(("client", "daemon"), LIFETIMES_DAYS):
        steps: list[Step] = []
        for age, period in itertools.product(AGES, ("1h", "1d", "30d")):
            scene = Scene(days * DAY * age // 100, certificate=Certificate(owner, days))
            steps.append(_run(period, f"job{len(steps)}", scene))
        yield f"certificate/{owner}/{days}d", steps


def stories(release: str) -> dict[str, list[Step]]:
    """Each story by its name."""
    # The calendar's periods came with 0.6.
    has_calendar = release not in ("ba8b48c", "c904673", "ff3406f", "733e07b", "e94881a", "39eaa90")
    periods = ("hour", "day", "1d") if has_calendar else ("1d",)
    return dict([*_of_clocks(periods), *_of_certificates()])
