"""A program as one was written for the Python client of ba8b48c. DISTRILOCK_SERVER says where the
daemon is."""

from unittest import TestCase

import distrilock
from distrilock import Change, Pool, Selector

raises = TestCase().assertRaises

with distrilock.Client() as client:
    assert client.settings("rig") == []
    with raises(distrilock.DeniedError):
        client.configure(
            Change.reserve("rig", "mine"),
            Change.lift("rig", "repairs"),
            Change.policy("rig", fixed_order=True, pause_after=3),
        )
    with raises(distrilock.MismatchError):
        client.lock(Pool.of("rig", Selector(members=["rig1"]), Selector(exclude=["rig1"])))
    with client.lock("deploy") as held:
        held.report(1)
    with raises(distrilock.IncompleteHistoryError):
        client.history(age=86400, by_member=True)

for order in range(3):
    with distrilock.lock(f"order-{order}") as held:
        held.check()
