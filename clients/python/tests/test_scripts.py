"""Plays the scripts of sessions that the clients share; README.md beside them explains them."""

from __future__ import annotations

import json
import unittest
from typing import Any, Dict, List, Optional

from support import CONFORMANCE

import distrilock
from distrilock._params import AcquireParams, Wanted
from distrilock._session import Session, PendingAcquire
from distrilock._timing import Timing

Message = Dict[str, Any]


def in_words(request: Message) -> str:
    """A request's op, and the locks that it names."""
    locks = request.get("locks") or ([request["lock"]] if "lock" in request else [])
    return " ".join([request["op"], *locks])


def in_ms(seconds: Optional[float]) -> Optional[int]:
    return None if seconds is None else round(seconds * 1000)


def standing(ticket: PendingAcquire) -> str:
    if not ticket.future.done():
        return "waits"
    error = ticket.future.exception() or ticket.future.result().lost
    if isinstance(error, distrilock.AlreadyHeldError):
        return "already held"
    return "lost" if error else "held"


class ScriptsTest(unittest.TestCase):
    def test_the_session_follows_the_shared_scripts(self) -> None:
        scripts = json.loads((CONFORMANCE / "sessions.json").read_text(encoding="utf-8"))
        for title, steps in scripts.items():
            self.session = Session("tcp://db1:40800", Timing(stop_min=10.0), 0.0)
            self.now = 0.0
            self.tickets: Dict[str, PendingAcquire] = {}
            #: Requests that the daemon has not answered.
            self.unanswered: List[Message] = []
            for step in steps:
                with self.subTest(title, step=step):
                    self.act(step)
                    self.session.tick(self.now)
                    self.compare(step)

    def act(self, step: Message) -> None:
        session, self.now = self.session, step.get("at", self.now * 1000) / 1000
        session.check(self.now)
        if "event" in step:
            session.receive(self.now, json.dumps(step).encode())
        elif "answer" in step:
            request = next(each for each in self.unanswered if each["op"] == step["answer"])
            self.unanswered.remove(request)
            session.receive(self.now, json.dumps({"ok": True, **step, "id": request["id"]}).encode())
        elif "acquire" in step:
            names: List[str] = step["acquire"] if isinstance(step["acquire"], list) else [step["acquire"]]
            ticket = PendingAcquire(
                AcquireParams([Wanted(name) for name in names], None if step.get("wait") else False)
            )
            self.tickets[step.get("as", names[0])] = ticket
            session.acquire(self.now, ticket)
        elif "release" in step:
            session.release(self.now, self.tickets[step["release"]].future.result(0))
        elif "abandon" in step:
            session.abandon(self.now, self.tickets[step["abandon"]])

    def compare(self, step: Message) -> None:
        said = [json.loads(line) for line in self.session.outbox.splitlines()]
        self.session.outbox.clear()
        self.unanswered += said
        if "says" in step:
            self.assertEqual([in_words(request) for request in said], step["says"])
        for name, expected in step.get("is", {}).items():
            self.assertEqual(standing(self.tickets[name]), expected)
        for name, expected in step.get("until", {}).items():
            until = min(self.tickets[name].future.result(0).until, self.session.deadline)
            self.assertEqual(in_ms(until), expected)
        if "next_tick" in step:
            self.assertEqual(in_ms(self.session.next_tick()), step["next_tick"])
        if "ended" in step:
            self.assertEqual(bool(self.session.ended), step["ended"])


if __name__ == "__main__":
    unittest.main()
