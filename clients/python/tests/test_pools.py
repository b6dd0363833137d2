"""Pools, settings and the history, with the real daemon."""

from __future__ import annotations

import asyncio
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta
from typing import Any

from support import TIMEOUT, Daemon, eventually

import distrilock
from distrilock import BusyError, Change, Client, Member, Pool, Selector, aio

RIGS = {"rig1": {"board_type": "rpi4", "tty": "/dev/ttyUSB0"}, "rig2": {"board_type": "x86"}}
RPI4, X86 = Pool("rig", where={"board_type": "rpi4"}), Pool("rig", where={"board_type": "x86"})


class PoolsTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.server = f"unix:{folder.name}/socket"
        self.addCleanup(Daemon("--tcp", self.server, "--history-bytes=1MiB").stop)
        self.client = Client(self.server)
        self.addCleanup(self.client.close)
        done = self.client.configure(Change.members("rig", RIGS), Change.size("licence", 4))
        self.assertEqual((done.changed, done.unconfirmed), (2, []))

    def test_a_grant_has_its_members_and_slots(self) -> None:
        """Two pools and a plain lock are acquired together. A held lock still unpacks to three."""
        with self.client.lock("job", RPI4, Pool("licence", 3), fence=True) as held:
            self.assertEqual(held.members, (Member("rig1", RIGS["rig1"]),))
            self.assertEqual(sum(map(len, held.locks[2].ranges)), 3)
            self.assertEqual(len(held.locks[2]), 3)
            self.assertEqual(self.client.peek("licence")["pool"], {"size": 4, "in_use": 3})
            self.assertRaises(BusyError, distrilock.lock, Pool("licence", 2), wait=0, server=self.server)
        with self.assertRaises(distrilock.MismatchError) as caught:
            self.client.lock(Pool("licence", 5))
        self.assertNotIn("agree", str(caught.exception))

    def test_a_call_for_a_busy_member_holds_up_no_other(self) -> None:
        """One thread waits for a busy kind. Another kind is granted, even inside its own block."""

        def name(pool: Pool) -> str:
            with distrilock.lock(pool, wait=TIMEOUT, server=self.server) as held:
                return held.members[0].name

        with ThreadPoolExecutor(1) as threads:
            with distrilock.lock(RPI4, server=self.server):
                waiter = threads.submit(name, RPI4)
                eventually("it waits", lambda: self.client.peek("rig")["waiters"])
                with distrilock.lock(X86, server=self.server) as held:
                    self.assertEqual(held.members[0].name, "rig2")
            self.assertEqual(waiter.result(), "rig1")

    def test_a_pause_and_another_host_are_told_from_a_holder(self) -> None:
        """A try and a wait meet a pause, then a holder, then a list of hosts without this one."""
        until = datetime.now().astimezone() + timedelta(hours=1)
        self.client.configure(Change.pause("deploy.*", "freeze", until=until))
        pause = self.client.peek("deploy.web")["pause"]
        self.assertEqual((pause["reason"], pause["until_unix_ms"]), ("freeze", round(until.timestamp() * 1000)))
        for wait, kind in (0, BusyError), (0.05, distrilock.LockTimeoutError):
            with self.assertRaisesRegex(kind, "freeze") as caught:
                self.client.lock("deploy.web", wait=wait)
            self.assertTrue(caught.exception.paused)
        self.client.configure(Change.resume("deploy.*"))
        with self.client.lock("deploy.web"), self.assertRaises(BusyError) as caught:
            distrilock.lock("deploy.web", wait=0, server=self.server)
        self.assertFalse(caught.exception.paused)
        self.client.configure(Change.hosts("backup", ["elsewhere.invalid"]))
        self.assertRaises(distrilock.WrongHostError, self.client.lock, "backup")

    def test_settings_are_read_in_pages_and_removed(self) -> None:
        """Some 100 KiB of settings come back whole."""
        names = [f"{n:03}-{'x' * 200}" for n in range(450)]
        with self.assertRaises(distrilock.LimitError):
            self.client.configure(*(Change.size(name, 1) for name in names))
        for half in names[:225], names[225:]:
            self.client.configure(*(Change.size(name, 1) for name in half))
        self.client.configure(Change.remove("licence"), Change.remove_member("rig", "rig1"))
        self.assertEqual([each["name"] for each in self.client.settings()], [*names, "rig"])
        self.assertEqual(self.client.settings("rig")[0]["members"], [{"name": "rig2", "labels": RIGS["rig2"]}])
        self.client.configure(Change.clear())
        self.assertEqual(self.client.settings(), [])

    def test_the_history_has_a_hold(self) -> None:
        """With asyncio. A period that begins before the history does is incomplete."""

        async def main() -> None:
            async with aio.connect(self.server) as client, aio.lock(X86, server=self.server):
                eventually("the hold is recorded", lambda: self.client.history("rig")["events"])
                self.assertEqual((await client.history("rig"))["events"][0]["members"], ["rig2"])
                with self.assertRaises(distrilock.IncompleteHistoryError) as caught:
                    await client.history(age=86_400, summary=True)
                self.assertEqual(caught.exception.history["summaries"][0]["runs"], 1)

        asyncio.run(main())

    def test_members_are_chosen_by_name_and_kind(self) -> None:
        """Names are those of a lab. Only a nested call for the block's own member is a deadlock."""
        self.client.configure(Change.members("rig", {"Pixel 7": {"plc:S7": "true"}, "/dev/nvidia0": {}}))
        kinds = Selector(where={"plc:S7": "true"}), Selector(2, exclude=["rig1", "Pixel 7"])
        with self.client.lock(Pool.of("rig", *kinds), Pool("licence")) as held:
            first, *rest = (member.name for member in held.members)
            self.assertEqual((first, sorted(rest)), ("Pixel 7", ["/dev/nvidia0", "rig2"]))
            with self.assertRaises(distrilock.DeadlockError):
                distrilock.lock(Pool.of("rig", Selector(members=["rig2"])), server=self.server)
            with distrilock.lock(Pool.of("rig", Selector(members=["rig2", "rig1"])), server=self.server) as inner:
                self.assertEqual(inner.members[0].name, "rig1")
            # The refused call has left its request to another thread. It must not get the member.
            eventually("its request ends", lambda: not self.client.peek("rig")["waiters"])
        with self.client.lock("rig", shared=True):
            self.assertRaises(distrilock.DeadlockError, distrilock.lock, RPI4, server=self.server)

    def test_a_waiter_outlasts_the_swap_of_its_member(self) -> None:
        """The only member of its kind is removed, and then another one is added."""
        with ThreadPoolExecutor(1) as threads, self.client.lock(RPI4):
            waiter = threads.submit(distrilock.lock, RPI4, wait=TIMEOUT, server=self.server)
            eventually("it waits", lambda: self.client.peek("rig")["waiters"])
            self.client.configure(Change.remove_member("rig", "rig1"))
            self.client.configure(Change.members("rig", {"rig3": RIGS["rig1"]}))
            with waiter.result() as held:
                self.assertEqual(held.members[0].name, "rig3")

    def test_a_failed_member_is_paused_and_then_reserved(self) -> None:
        """Only the identity of the reservation passes it, and the history has all of that."""
        self.client.configure(Change.policy("rig", fixed_order=True, pause_after=1))
        with self.client.lock(RPI4) as held:
            self.assertRaises(TypeError, held.report, True)
            held.report(-9)
        (rig,) = self.client.settings("rig")
        self.assertEqual((rig["fixed_order"], rig["pause_after"], rig["pauses"][0]["member"]), (True, 1, "rig1"))
        self.client.configure(
            Change.resume("rig", member="rig1"),
            Change.reserve("rig", "repair", member="rig1"),
            Change.reserve("rig", "demo", member="rig2", allow=["token:sales"]),
        )
        self.client.lock(RPI4, wait=0).release()
        self.assertRaises(BusyError, self.client.lock, X86, wait=0)
        history = self.client.history
        eventually("it failed", lambda: any(row.get("status") == 137 for row in history()["events"]))
        eventually("it is reserved", lambda: any(row["text"] == "demo" for row in history(changes=True)["changes"]))
        rows = history("rig", by_member=True)["summaries"]
        self.assertEqual([(row["member"], row["failed"]) for row in rows], [("rig1", 1), ("rig2", 0)])

    def test_a_pool_has_ten_thousand_members(self) -> None:
        """It is set by one change, and read back between two other names."""
        phones = {f"phone{n:05}": {"serial": str(n)} for n in range(10_000)}
        self.client.configure(Change.members("phone", phones))
        _, pool, _ = self.client.settings()
        self.assertEqual({each["name"]: each["labels"] for each in pool["members"]}, phones)
        self.assertEqual(self.client.settings("phone"), [pool])

    def test_wrong_arguments_are_not_sent(self) -> None:
        """Each would otherwise ask for something else than was meant."""
        wrong: Any = {"ram": 8}
        self.assertRaises(ValueError, self.client.lock, Pool("licence"), take=2)
        self.assertRaises(ValueError, self.client.lock, Pool("licence", 0))
        self.assertRaises(ValueError, self.client.lock, Pool("rig", where={"a": "x" * 70_000}))
        self.assertRaises(TypeError, self.client.lock, Pool("rig", where=wrong))
        self.assertRaises(TypeError, Change.hosts, "a", "db1")
        self.assertRaises(TypeError, Change.members, "a", "rig1")
        for kinds in [], [Selector()] * 9, [Selector(0), Selector()], [Selector(members=[])], [Selector(exclude="a,b")]:
            self.assertRaises(ValueError, Pool.of, "rig", *kinds)
        self.assertRaises(distrilock.LimitError, self.client.configure, Change.members("a", ["x" * 70_000]))
        self.client.ping()


if __name__ == "__main__":
    unittest.main()
