"""How long a client relies on its locks without hearing from the daemon.

The decision and its reasons are in docs/internals/decisions/0013 of the project, the inequalities
in docs/internals/mechanisms.md. Times are in seconds."""

from __future__ import annotations

import math
import sys
import time
from datetime import timedelta
from functools import partial
from typing import Callable, Dict, NamedTuple, Optional, TypeVar, Union

#: By how much the rates of two hosts' clocks may differ: one part in this many.
CLOCK_RATE = 1000

#: A shorter silence cannot be told from a busy machine.
SILENCE_MIN = 0.1

#: The shortest time between heartbeats that a short lease leads to.
HEARTBEAT_SHORT_MIN = 0.1

#: At least this much of the time for which a file server's answer makes locks certain has to be
#: left for a heartbeat and a slow answer, or half of it if that is less.
CERTAIN_MIN = 2.0

#: This many heartbeats fit into the time for which locks are certain, and into the longest
#: tolerated silence.
HEARTBEATS = 4

#: The longest time that a daemon accepts in `timing`.
DAY = 86_400.0

#: A length of time, as a program gives it.
Seconds = Union[float, timedelta]

T = TypeVar("T")


def seconds(length: Union[T, timedelta]) -> Union[T, float]:
    """Converts a timedelta, and leaves anything else to its caller's checks."""
    return length.total_seconds() if isinstance(length, timedelta) else length


class _Default(float):
    """A default that can be told from the same number as an argument."""


#: The longest silence that is tolerated if neither the program nor client.toml names one.
SILENCE_DEFAULT: float = _Default(20.0)


def _clock_of(platform: str) -> Callable[[], float]:
    """Seconds on a clock that goes on while the host sleeps, and that nobody sets."""
    # On macOS, time.monotonic() is mach_absolute_time(), which stops during sleep, and
    # CLOCK_MONOTONIC_RAW goes on (clock_gettime(3) there). On Windows, it is GetTickCount64() or
    # QueryPerformanceCounter(), and both count sleep (Microsoft's "Windows Time" and "Acquiring
    # high-resolution time stamps").
    name = "CLOCK_MONOTONIC_RAW" if platform == "darwin" else "CLOCK_BOOTTIME"
    return partial(time.clock_gettime, getattr(time, name)) if hasattr(time, name) else time.monotonic


clock = _clock_of(sys.platform)


class Timing(NamedTuple):
    """The times of a client."""

    #: The longest silence that is tolerated, counted from when the last answered request was sent.
    silence_max: float = 20.0
    #: How long the program takes to stop its work after that: the longest time in this range that
    #: fits the daemon.
    stop_min: float = 0.0
    stop_max: float = 10.0
    #: How often a heartbeat is sent, at least.
    heartbeat: float = 5.0
    #: How much longer the program takes to stop than the daemon assumes. Locks count as held for
    #: that much less.
    extra_stop_time: float = 0.0
    #: If that leaves too little time to hold locks at all: the longest time to stop that fits.
    stop_allowed: Optional[float] = None
    #: The silence of the network that client.toml names, if `silence_max` is derived from it.
    outlasts: Optional[float] = None

    @staticmethod
    def outlasting(silence: float) -> Timing:
        """Times that outlast any shorter silence of the network: a heartbeat, the silence, TCP's
        last pause, and a margin (docs/internals/decisions/0055)."""
        return Timing(silence_max=5.0 + silence + min(silence, 120.0) * 9 / 8 + 2.0, heartbeat=5.0, outlasts=silence)

    @property
    def stop_within(self) -> float:
        """How long the program may take to stop."""
        return self.stop_max

    def fit(
        self, dead_after: float, stop: Optional[float], valid_min: Optional[float], lock_delay: float = 0.0
    ) -> Optional[Timing]:
        """Fits the times to those that the daemon reports. None if there is no time left to notice
        anything."""
        stop_within, stop_allowed = self.stop_max, None
        if stop is not None and valid_min is not None:
            # The default stop time leaves half of the guaranteed time.
            stop_within = max(min(self.stop_max, stop + valid_min / 2), self.stop_min)
            fitting = stop + valid_min - min(CERTAIN_MIN, valid_min / 2)
            stop_allowed = fitting if stop_within > fitting else None
        # (silence_max + stop_within)(1 + rho) < dead_after (1 - rho)
        usable = dead_after * (CLOCK_RATE - 1) / (CLOCK_RATE + 1)
        silence_max = min(usable - stop_within - 0.001, self.silence_max)
        if self.outlasts is not None:
            # After a reset that this client does not see, only the lock delay keeps others out.
            covered = lock_delay * (CLOCK_RATE - 1) / (CLOCK_RATE + 1) - stop_within - 0.001
            silence_max = min(silence_max, max(covered, SILENCE_DEFAULT))
        if silence_max < SILENCE_MIN:
            return None
        return Timing(
            silence_max=silence_max,
            stop_min=stop_within,
            stop_max=stop_within,
            heartbeat=min(self.heartbeat, silence_max / HEARTBEATS),
            extra_stop_time=max(stop_within - stop, 0.0) if stop is not None else 0.0,
            stop_allowed=stop_allowed,
            outlasts=self.outlasts,
        )

    def announced(self) -> Dict[str, int]:
        """The members of the request `timing`. A daemon that waits for too long does no harm."""
        times = {"silence_ms": self.silence_max, "stop_ms": self.stop_within}
        return {name: math.ceil(min(max(seconds, 0.0), DAY) * 1000) for name, seconds in times.items()}

    def valid(self, valid_ms: int) -> float:
        """For how long a lock counts as held if the daemon says that it is for `valid_ms`."""
        return max(valid_ms / 1000 - self.extra_stop_time, 0.0)

    def heartbeat_within(self, certain: float) -> float:
        """How long after an answer that made locks certain for this long the next heartbeat is
        sent."""
        return min(self.heartbeat, max(certain / HEARTBEATS, HEARTBEAT_SHORT_MIN))
