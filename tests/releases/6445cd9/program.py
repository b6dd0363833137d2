"""A program as one was written for the Python client of 6445cd9. DISTRILOCK_SERVER says where the
daemon is."""

import os
import time
from unittest import TestCase

import distrilock

DAY = 86_400


def nightly() -> str:
    try:
        with distrilock.lock("nightly", wait=0) as held:
            last = held.stamp()
            if last is not None and last <= 0.9 * DAY:
                return "not due"
            began = time.monotonic()
            held.record(period=DAY)
            held.record(status=0, age=time.monotonic() - began, period=DAY)
            return "ran"
    except distrilock.BusyError:
        return "skipped"


with distrilock.Client() as client, client.lock("nightly"):
    assert nightly() == "skipped"
assert [nightly(), nightly()] == ["ran", "not due"]

with TestCase().assertRaisesRegex(TypeError, "wait="):
    distrilock.lock("deploy", timeout=5)

# Without fast paths, each call has a session of its own.
os.environ["DISTRILOCK_NO_FAST_PATHS"] = "1"
sessions = set()
with distrilock.Client() as client:
    for _ in range(3):
        with distrilock.lock("deploy"):
            sessions.add(client.peek("deploy")["holders"][0]["session"])
assert len(sessions) == 3, sessions
