"""The vectors of docs/reference/protocol.md: what this client asks is written as there, and it
understands every reply there."""

from __future__ import annotations

import json
import re
import unittest
from concurrent.futures import Future
from typing import Any, Dict, List, Optional, Tuple

from support import PROJECT

from distrilock._params import AcquireParams, Claim, QueueOptions, Wanted
from distrilock._pools import Pool
from distrilock._errors import DistrilockError
from distrilock._session import Reply, Session
from distrilock._timing import Timing

Message = Dict[str, Any]

#: The `stop_ms` of a request that has none. This client always sends its own.
STOP_MS = 10_000

#: Values for the star, which stands for any. The others are numbers.
ANY = {"session": "s-1", "node": "db1", "message": "a sentence", "age_ms": 60_000}


def blocks() -> List[List[str]]:
    """The lines of each vector."""
    document = (PROJECT / "docs/reference/protocol.md").read_text(encoding="utf-8")
    return [block.splitlines() for block in re.findall(r"^```vectors\n(.*?)^```$", document, re.DOTALL | re.MULTILINE)]


def filled(value: Any, name: str = "") -> Any:
    """A reply with values in place of the stars."""
    if isinstance(value, dict):
        return {name: filled(each, name) for name, each in value.items()}
    if isinstance(value, list):
        return [filled(each) for each in value]
    return ANY.get(name, 5) if value == "*" else value


def params_of(request: Message) -> AcquireParams:
    """What a program asks this client for to get a request."""

    def wanted(entry: Message) -> Claim:
        if entry.get("mode", request.get("mode")) == "pool" and "slots" not in entry:
            return Pool(entry["lock"], entry.get("take", 1), entry.get("where"))
        shared = entry.get("mode", request.get("mode")) == "shared" and "slots" not in entry
        return Wanted(entry["lock"], shared, entry.get("slots"), entry.get("take"))

    entries = request.get("locks", [request])
    wait_ms = request.get("wait_ms", 0)
    wait = None if wait_ms is None else wait_ms / 1000
    wanteds = [wanted(entry if isinstance(entry, dict) else {"lock": entry}) for entry in entries]
    objects = [entry for entry in entries if isinstance(entry, dict)]
    resources = [entry["lock"] for entry in objects if entry.get("resource")]
    no_wait = [entry["lock"] for entry in objects if entry.get("wait") is False]
    queueing = QueueOptions(
        request.get("priority", 0), request.get("replace"), request.get("sequence"), resources, no_wait
    )
    return AcquireParams(wanteds, wait, request.get("fence", False), queueing, request.get("stop_ms", STOP_MS) / 1000)


class VectorsTest(unittest.TestCase):
    def test_every_reply_is_understood(self) -> None:
        """Each request of a vector is made with this client, and each reply read: a grant of what
        was asked for, an answer, or an error with the protocol's word."""
        replies = 0
        for block in blocks():
            pending: Dict[Tuple[str, Any], Tuple[Session, Optional[AcquireParams], Future[Reply]]] = {}
            for line in block:
                found = re.fullmatch(r"([A-Z])w?([<>]) (\{.*\})", line)
                message = json.loads(found[3]) if found and "trailing" not in line else {}
                if not found or "id" not in message:
                    continue  # another protocol, or what this client never sends
                name = (found[1], message["id"])
                if found[2] == ">":
                    pending[name] = self.ask(message)
                else:
                    self.hear(line, filled(message), *pending.pop(name))
                    replies += 1
            self.assertEqual(pending, {}, "requests without a reply")
        self.assertGreater(replies, 70)

    def ask(self, request: Message) -> Tuple[Session, Optional[AcquireParams], Future[Reply]]:
        session, future = Session("tcp://db1:40800", Timing(), 0.0), Future()  # type: ignore[var-annotated]
        members = {name: value for name, value in request.items() if name != "id"}
        params = None
        if request["op"] == "acquire" and ("lock" in request or "locks" in request):
            try:
                params = params_of(request)
            except ValueError as error:
                # This client does not even send it.
                future.set_exception(error)
                return session, None, future
            if "lock" in request:
                plain = {name: value for name, value in members.items() if (name, value) != ("mode", "exclusive")}
                plain.pop("if_agreed", None)  # The handshake adds it.
                if "replace" in plain:
                    plain.setdefault("stop_ms", STOP_MS)
                self.assertEqual(
                    params.request, {name: each for name, each in plain.items() if (name, each) != ("wait_ms", 0)}
                )
        session.ask(0.0, params.request if params else members, future)
        return session, params, future

    def hear(
        self, line: str, reply: Message, session: Session, params: Optional[AcquireParams], future: Future[Reply]
    ) -> None:
        if not future.done():
            session.receive(1.0, json.dumps({**reply, "id": 2}).encode())
        self.assertIsNone(session.ended, line)
        error = future.exception(0)
        if reply["ok"]:
            self.assertIsNone(error, line)
            if params:
                self.assertEqual([lock.name for lock in params.read(future.result())], params.names)
        elif isinstance(error, DistrilockError):
            self.assertEqual(error.word, reply["error"], line)
        else:
            self.assertIsInstance(error, ValueError, line)
            self.assertEqual(reply["error"], "bad_request", line)


if __name__ == "__main__":
    unittest.main()
