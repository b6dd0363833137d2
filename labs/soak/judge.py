"""Decides from the measurements whether the daemon has stayed well. Each check returns its faults."""

import statistics
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

Sample = dict[str, float]

KIB = 1024
MIB = 1024 * KIB

# docs/internals/lock-directory.md, "What is in `.distrilock/`". A board has one line before the
# JSON object whose size is given there.
LINE_BYTES = 256
FILE_BYTES_MAX = {
    "arrivals": 4 * MIB,
    "board": MIB + LINE_BYTES,
    "last-used": MIB,
    "queue-local": 960 * KIB,
    "roster": 72 * KIB,
}
HISTORY_FILES_MAX = 4096
# docs/internals/lock-directory.md, and docs/reference/distrilockd.md, "Lock files".
RECORD_BYTES_MAX = {"stamps": 512, "ends": 512, "sequences": 512, "keys": 32 * KIB}
LINGERING_FILES_MAX = 4096


@dataclass(frozen=True)
class Tolerance:
    """By how much a figure may rise and still count as level: a share of it, plus an amount."""

    share: float
    amount: float


LEVELS = {
    "daemon: memory": Tolerance(0.1, MIB),
    "daemon: threads": Tolerance(0, 4),
    "daemon: other descriptors": Tolerance(0.1, 8),
    "keeper: memory": Tolerance(0.1, 128 * KIB),
    "keeper: threads": Tolerance(0, 0),
    "keeper: other descriptors": Tolerance(0.1, 8),
    "other files": Tolerance(0, 4),
    "other files: bytes": Tolerance(0.1, 64 * KIB),
    "grant: pings": Tolerance(0.5, 0),
}
SAMPLES_MIN = 40

# The daemon opens some files and starts some threads when it first needs them, and then keeps them.
# The short form plays each operation more often than this, so that a leak in any one of them shows.
SPARE = 10
AT_REST = {
    "daemon: threads": SPARE,
    "daemon: other descriptors": SPARE,
    "daemon: open lock files": 0,
    "keeper: threads": 0,
    "keeper: other descriptors": SPARE,
    "keeper: open lock files": 0,
    "lock files": 0,
    # A dozen files of `.distrilock` appear with their first use.
    "other files": SPARE + 6,
}


def series_of(samples: Sequence[Sample], figure: str) -> list[float]:
    """A sample has no figures for files that do not exist."""
    return [sample.get(figure, 0) for sample in samples]


def quarters(series: Sequence[float]) -> list[float]:
    """Returns the median of each quarter, which bursts do not move."""
    count = len(series)
    return [statistics.median(series[count * n // 4 : count * (n + 1) // 4]) for n in range(4)]


def levels_off(series: Sequence[float], tolerance: Tolerance) -> bool:
    """Tables may fill in the first quarter. The last one is compared with the two in between."""
    _, second, third, last = quarters(series)
    return last <= min(second, third) * (1 + tolerance.share) + tolerance.amount


def check_levels(samples: Sequence[Sample]) -> list[str]:
    if len(samples) < SAMPLES_MIN:
        return [f"{len(samples)} samples are too few to show a trend"]
    faults = []
    for figure, tolerance in LEVELS.items():
        series = series_of(samples, figure)
        if min(series) <= 0:
            faults.append(f"{figure} was not measured")
        elif not levels_off(series, tolerance):
            faults.append(f"{figure} does not level off: {quarters(series)}")
    return faults


def limits(history_bytes: int, record_names: int, locks_in_use: int) -> dict[str, int]:
    """Returns the manual's limits for a load that keeps this many records, and uses this many locks."""
    known = {"history: bytes": history_bytes, "history: files": HISTORY_FILES_MAX}
    for figure in "lock files", "daemon: open lock files", "keeper: open lock files":
        known[figure] = LINGERING_FILES_MAX + locks_in_use
    for name, size in FILE_BYTES_MAX.items():
        known[f"{name}: bytes"] = size
    for folder, size in RECORD_BYTES_MAX.items():
        known[f"{folder}: files"] = record_names
        known[f"{folder}: largest"] = size
    return known


def check_limits(samples: Sequence[Sample], known: Mapping[str, int]) -> list[str]:
    faults = []
    for figure, limit in known.items():
        highest = max(series_of(samples, figure))
        if highest > limit:
            faults.append(f"{figure} reached {highest}, above its limit of {limit}")
    for figure in (f"{folder}: files" for folder in RECORD_BYTES_MAX):
        if max(series_of(samples, figure)) == 0:
            faults.append(f"{figure} was not measured")
    return faults


def check_rest(before: Sample, after: Sample) -> list[str]:
    """Compares a daemon whose clients have all gone with the same daemon before its first client."""
    return [
        f"{figure} is {after.get(figure, 0)} after the load, and was {before.get(figure, 0)} before it"
        for figure, spare in AT_REST.items()
        if after.get(figure, 0) > before.get(figure, 0) + spare
    ]


def check_work(counts: Mapping[str, int], least: int, when: str) -> list[str]:
    return [
        f"{kind} succeeded {count} times {when}, not {least} or more" for kind, count in counts.items() if count < least
    ]
