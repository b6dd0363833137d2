"""The session in simulated time, against a daemon that is a few lines of text."""

from __future__ import annotations

import json
import random
import unittest
from concurrent.futures import Future
from typing import Any, Dict, List, Optional

import support  # noqa: F401

import distrilock
from distrilock._params import AcquireParams, ProtocolError, Wanted
from distrilock._session import Grant, Session, PendingAcquire, decode, encode
from distrilock._timing import Timing

SERVER = "tcp://db1:40800"


class Play:
    """A session and what happens to it."""

    def __init__(self, now: float = 1000.0, timing: Timing = Timing(stop_min=10.0)) -> None:
        self.session = Session(SERVER, timing, now)

    def acquire(self, now: float, *names: str, wait: Optional[bool] = False) -> PendingAcquire:
        ticket = PendingAcquire(AcquireParams([Wanted(name) for name in names], wait))
        self.session.check(now)
        self.session.acquire(now, ticket)
        return ticket

    def hear(self, now: float, **message: object) -> None:
        """Lets the daemon say something. What is over ends before that, as in reality."""
        self.session.check(now)
        self.session.receive(now, json.dumps(message).encode())

    def granted(self, **members: object) -> Grant:
        """Acquires the lock `a` at once, with a reply that also has these members."""
        ticket = self.acquire(1000, "a")
        self.hear(1000, id=2, ok=True, lock="a", **members)
        return ticket.future.result(0)

    def tick(self, now: float) -> None:
        self.session.check(now)
        self.session.tick(now)

    def said(self) -> List[Dict[str, Any]]:
        said = [json.loads(line) for line in self.session.outbox.splitlines()]
        self.session.outbox.clear()
        return said


class LineTest(unittest.TestCase):
    def test_a_request_is_written_as_json_does(self) -> None:
        values = [None, True, False, 0, -7, 2**64, 0.5, "", 'a"\\\n\N{SNOWMAN}\ud800', ["a", None], {"b": 1}]
        for value in values:
            request = {"op": "acquire", "first": value, "last": value}
            expected = json.dumps({"id": 12, **request}, separators=(",", ":"))
            self.assertEqual(encode(12, request), f"{expected}\n".encode())

    def test_a_line_has_one_message_and_white_space(self) -> None:
        self.assertEqual(decode(b' \t{"ok":true} \r\n'), {"ok": True})
        for line in b"", b"{}{}", b"{} x", b"\f{}", b"{}\f", b"{", b"[]", b'{"a":"\xff"}':
            self.assertRaises(ProtocolError, decode, line)


class SessionTest(unittest.TestCase):
    def test_a_loss_has_a_reason(self) -> None:
        """A lost lock says why it is lost. After a silence, the connection stays open until the
        program has stopped, since its end would free the lock."""
        play = Play()
        grant = play.granted(valid_ms=9000)
        play.session.check(1009)
        self.assertIn("did not confirm", str(grant.lost))
        self.assertIsNone(play.session.ended)
        play = Play()
        grant = play.granted()
        play.session.check(1020)
        self.assertIn("answered nothing for 20.0 s", str(play.session.ended))
        self.assertEqual(grant.lost and grant.lost.time_left, 10)
        self.assertEqual([play.session.stop_left(now) for now in (1020, 1029, 1030)], [10, 1, 0])
        play.session.release(1021, grant)
        self.assertEqual(play.session.stop_left(1021), 0)

    def test_a_grant_that_nobody_took(self) -> None:
        """The wait is interrupted when the grant has just arrived: it is released."""
        play = Play()
        ticket = play.acquire(0, "a")
        play.hear(1, id=2, ok=True, lock="a")
        play.said()
        play.session.abandon(1, ticket)
        self.assertEqual(play.said(), [{"id": 3, "op": "release", "lock": "a"}])

    def test_a_wait_for_a_loss_ends_with_the_release(self) -> None:
        """A thread waits for the loss of a lock that is released: it does not wait for ever."""
        play = Play()
        ticket = play.acquire(0, "a")
        play.hear(1, id=2, ok=True, lock="a")
        grant = ticket.future.result(0)
        play.session.release(2, grant)
        self.assertTrue(grant.reported.is_set())
        self.assertIsNone(grant.lost)

    def test_a_revoked_session(self) -> None:
        """What is held counts as lost, what waits fails, and nothing new begins. A release in time
        is no loss."""
        play = Play()
        held, waits = play.acquire(0, "a"), play.acquire(0, "b", wait=None)
        play.hear(1, id=2, ok=True, lock="a")
        play.hear(2, event="revoke", after_ms=10_000, reason="maintenance", by="root@db1")
        grant = held.future.result(0)
        self.assertIsInstance(grant.lost, distrilock.RevokedError)
        self.assertEqual(grant.lost and grant.lost.time_left, 10)
        self.assertIn("by root@db1: maintenance", str(grant.lost))
        self.assertIsInstance(waits.future.exception(0), distrilock.RevokedError)
        self.assertIsInstance(play.acquire(3, "c").future.exception(0), distrilock.RevokedError)
        play.said()
        released: Future[None] = Future()
        play.session.release(4, grant, released)
        self.assertEqual(play.said(), [{"id": 5, "op": "release", "lock": "a"}])
        play.hear(5, id=5, ok=True, lock="a")
        self.assertIsNone(released.result(0))

    def test_a_revoked_lock_is_lost(self) -> None:
        """The lock is revoked, and lost before it is released: that is a loss. The daemon calls a
        revoked lock lost in any case, for older clients, so only the release tells."""
        play = Play()
        ticket = play.acquire(0, "a")
        play.hear(1, id=2, ok=True, lock="a")
        play.hear(2, event="revoke", after_ms=10_000)
        play.hear(3, event="lost", lock="a", reason="deleted")
        released: Future[None] = Future()
        play.session.release(4, ticket.future.result(0), released)
        self.assertEqual(play.said()[-1]["op"], "release")
        play.hear(5, id=3, ok=False, error="not_held", message="this session does not hold the lock a")
        self.assertIsInstance(released.exception(0), distrilock.LostError)

    def test_random_messages_and_calls_break_no_invariant(self) -> None:
        """Whatever the daemon says and the program does, nothing fails that must not. A held name
        is in use, once, and counts as held at most for the longest silence. Once the session has
        ended, nothing is held."""
        for seed in range(1500):
            chance = random.Random(seed)
            play, now = Play(0.0), 0.0
            tickets: List[PendingAcquire] = []
            grants: List[Grant] = []
            session = play.session
            for _ in range(chance.randrange(60)):
                session.check(now)
                move = chance.choice(
                    ["hear"] * 5 + ["acquire"] * 4 + ["wait"] * 4 + ["abandon", "release", "verify", "bye"]
                )
                if move == "hear":
                    session.receive(now, any_line(chance))
                elif move == "acquire":
                    tickets.append(play.acquire(now, chance.choice("abc"), wait=chance.choice([None, False])))
                elif move == "wait":
                    now += chance.random() * 9
                    play.tick(now)
                elif move == "abandon" and tickets:
                    session.abandon(now, chance.choice(tickets))
                elif move == "release" and grants:
                    session.release(now, chance.choice(grants), Future())
                elif move == "verify" and grants:
                    session.verify(now, grants[0], Future())
                elif move == "bye" and chance.random() < 0.2:
                    session.bye(now, Future())
                grants = [
                    each.future.result() for each in tickets if each.future.done() and not each.future.exception()
                ]
                play.said()
                self.check_invariants(session, now, seed)

    def check_invariants(self, session: Session, now: float, seed: int) -> None:
        session.check(now)
        held: List[Grant] = [grant for grant in session.held if not grant.lost]
        names = [name for grant in held for name in grant.names]
        self.assertEqual(len(set(names)), len(names), f"seed {seed}: two hold one name")
        self.assertTrue(set(names) <= set(session._names), f"seed {seed}: a held name is not in use")
        self.assertFalse(session.ended and held, f"seed {seed}: something is held after the end")
        self.assertLessEqual(session.deadline, now + 20 if held else session.deadline, f"seed {seed}")


def any_line(chance: random.Random) -> bytes:
    """A line of an arbitrary daemon: some follow the protocol, some almost do."""
    message: Dict[str, Any] = {
        "id": chance.randrange(2, 12),
        "ok": True,
        "lock": chance.choice(["a", "b", "c", "../x"]),
    }
    kind = chance.randrange(12)
    if kind < 3:
        message["valid_ms"] = chance.choice([0, 9000, 2**64])
    elif kind < 5:
        message.update(ok=False, error=chance.choice(["busy", "lost", "not_held", "cancelled", "\0"]))
    elif kind < 8:
        event = chance.choice(["lost", "suspect", "held", "eclipse", "revoke"])
        message = {"event": event, "lock": message["lock"], "valid_ms": chance.choice([0, 9000, 2**64])}
    elif kind == 8 and chance.random() < 0.3:
        return bytes(chance.randrange(256) for _ in range(chance.randrange(40)))
    return json.dumps(message).encode()


class TimingTest(unittest.TestCase):
    def test_the_silence_fits_the_daemon(self) -> None:
        """The inequality of docs/internals/mechanisms.md holds for every daemon, the defaults need no fitting,
        and None is returned where nothing fits."""
        fitted = Timing().fit(45.0, None, None)
        self.assertEqual(fitted, Timing(stop_min=10.0))
        self.assertIsNone(Timing().fit(10.0, None, None))
        for dead_after in (tenths / 10 for tenths in range(1, 3600)):
            for stop in (0.0, 1.0, 10.0, 60.0):
                fit = Timing(stop_min=stop, stop_max=stop).fit(dead_after, None, None)
                if fit is None:
                    self.assertLess(dead_after, stop + 0.2 + stop / 400)
                    continue
                self.assertLess((fit.silence_max + fit.stop_within) * 1.001, dead_after * 0.999)
                self.assertLess(fit.heartbeat * 3, fit.silence_max)

    def test_a_short_lease_limits_the_stop_time(self) -> None:
        """With a lease of 10 s, an unnamed time to stop is shortened, and one of 7 s is refused."""
        silence = 10 * 2 / 3
        stop, valid_min = 10 / 6, silence * 2 / 3
        fitted = Timing().fit(45.0, stop, valid_min)
        assert fitted
        self.assertAlmostEqual(fitted.stop_within, stop + valid_min / 2)
        self.assertIsNone(fitted.stop_allowed)
        self.assertAlmostEqual(fitted.valid(6000), 6 - valid_min / 2)
        slow = Timing(stop_min=7.0, stop_max=7.0).fit(45.0, stop, valid_min)
        assert slow and slow.stop_allowed
        self.assertLess(slow.stop_allowed, 7)
        play = Play(timing=slow)
        self.assertIsInstance(play.acquire(0, "a").future.exception(0), distrilock.TooSlowError)
        self.assertEqual(play.said(), [])


if __name__ == "__main__":
    unittest.main()
