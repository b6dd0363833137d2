"""A program as one was written for the Python client of c904673. DISTRILOCK_SERVER says where the
daemon is."""

from unittest import TestCase

import distrilock
from distrilock import Change, Pool

raises = TestCase().assertRaises

with distrilock.Client() as client:
    assert client.settings() == []
    with raises(distrilock.DeniedError):
        client.configure(Change.size("rig", 8), Change.pause("rig", "repairs"))
    with raises(distrilock.MismatchError):
        client.lock(Pool("rig", take=1, where={"board": "rpi4"}))

    with client.lock("deploy", "gpu", resources=["gpu"], sequence=42) as held:
        assert not held.members and not held.ranges
        with distrilock.Client() as other, raises(distrilock.BusyError) as busy:
            other.lock("deploy", "gpu", no_wait=["deploy"], wait=60)
        assert not busy.exception.paused
    with raises(distrilock.ReplacedError):
        distrilock.lock("deploy", sequence=41)
    distrilock.lock("gpu", sequence=1).release()
    client.lock(distrilock.name_of_text("feature/a b")).release()
    with raises(distrilock.IncompleteHistoryError):
        client.history(age=86400)
