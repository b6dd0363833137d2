"""A daemon that serves any number of connections by itself, for scenarios in which the client
decides how many it opens. Its locks are exclusive, and its waits have no limit."""

from __future__ import annotations

import select
import threading
from contextlib import suppress
from typing import Callable, Dict, List, Optional, Set, Tuple

from scripted import TIMEOUT, Daemon, Message, Peer
from stage import Stage


class Serving(Daemon):
    """Serves in a thread of its own. Read or change its attributes only with `changed` held."""

    def __init__(self, **welcome: object) -> None:
        super().__init__(None, None, **welcome)
        self.changed = threading.Condition()
        self.peers: List[Peer] = []
        #: None stands for another program.
        self.holders: Dict[str, Optional[Peer]] = {}
        #: The requests that wait, in the order in which they will be served.
        self.waiters: List[Tuple[Peer, Message]] = []
        self.watchers: List[Peer] = []
        #: What `peek` shows of the other program.
        self.other: Message = {"session": "s-other", "mode": "exclusive", "since_ms": 5000}
        #: The next wait for one of these names by a session that holds a lock is a `deadlock`.
        self.cycles: Set[str] = set()
        #: The same for every such wait.
        self.lasting_cycles: Set[str] = set()
        #: The names for which `peek` shows the other program waiting.
        self.wanted: Set[str] = set()
        #: Every wait for one of these names is a `deadlock` through an enclosing run.
        self.job_cycles: Set[str] = set()
        #: Each acquire, with the requests of its connection until then.
        self.acquires: List[Tuple[Message, List[Message]]] = []
        self.grants = self.peers_max = self.waiters_max = 0
        self._failure: Optional[Exception] = None
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def until(self, what: str, holds: Callable[[], object]) -> None:
        """Waits for a condition."""
        with self.changed:
            happened = self.changed.wait_for(lambda: self._failure or holds(), TIMEOUT)
        self.check()
        assert happened, f"it does not happen: {what}"

    def check(self) -> None:
        """Fails if the client has sent something wrong."""
        if self._failure:
            raise self._failure

    def free(self, name: str) -> None:
        """Takes a lock from its holder, and grants it to the first waiter."""
        with self.changed:
            del self.holders[name]
            self._settle()

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        super().close()

    def _serve(self) -> None:
        try:
            while not self._is_closed:
                ready = select.select([self._listener, *(each.stream for each in self.peers)], [], [], 0.05)[0]
                with self.changed:
                    for peer in [each for each in self.peers if each.stream in ready]:
                        self._read(peer)
                    if self._listener in ready:
                        self.peers.append(self.accept())
                    self.peers_max = max(self.peers_max, len(self.peers))
                    self.changed.notify_all()
        except (AssertionError, OSError, ValueError) as error:
            self._failure = error

    def _read(self, peer: Peer) -> None:
        with suppress(TimeoutError):  # The rest of the line comes later.
            while True:
                request = peer.request(0)
                if request is None or request["op"] == "bye":
                    self._end(peer, request)
                    return
                self._answer(peer, request)
                if not peer.has_request():
                    return

    def _end(self, peer: Peer, bye: Optional[Message]) -> None:
        self.peers.remove(peer)
        self.holders = {name: holder for name, holder in self.holders.items() if holder is not peer}
        self.waiters = [each for each in self.waiters if each[0] is not peer]
        if bye:
            peer.yes(bye)
        peer.close()
        self._settle()

    def _answer(self, peer: Peer, request: Message) -> None:
        op, name = request["op"], request.get("lock", "")
        if op == "acquire":
            self._acquire(peer, request)
        elif op == "release":
            assert self.holders.get(name) is peer, f"the client sends {request}, and does not hold the lock"
            peer.yes(request, lock=name)
            self.free(name)
        elif op == "cancel":
            found = [each for each in self.waiters if each[0] is peer and each[1]["id"] == request["request"]]
            for each in found:
                self.waiters.remove(each)
                peer.no(each[1], "cancelled")
            peer.yes(request, cancelled=bool(found))
        elif op == "peek":
            holder = {**self.other, "session": "s-1"} if self.holders.get(name) else self.other
            holders = [holder] if name in self.holders else []
            waiters = sum(each["lock"] == name for _, each in self.waiters) + (name in self.wanted)
            peer.yes(request, lock=name, locked=bool(holders), holders=holders, waiters=waiters)
        elif op == "watch":
            peer.yes(request)
            peer.say({"event": "locks", "reset": True, "locks": []})
            self.watchers.append(peer)
        else:
            peer.courtesy(request)

    def _acquire(self, peer: Peer, request: Message) -> None:
        name = request["lock"]
        self.acquires.append((request, list(peer.requests)))
        assert self.holders.get(name) is not peer, f"the client sends {request}, and holds the lock already"
        if name in self.holders and request.get("wait_ms", 0) == 0:
            peer.no(request, "busy")
        elif name in self.job_cycles:
            peer.no(request, "deadlock", lock=name, job=True)
        elif name in self.cycles | self.lasting_cycles and peer in self.holders.values():
            self.cycles.discard(name)
            peer.no(request, "deadlock", lock=name)
        else:
            self.waiters.append((peer, request))
            self.waiters.sort(key=lambda each: -int(each[1].get("priority", 0)))
            self.waiters_max = max(self.waiters_max, len(self.waiters))
            self._settle()

    def _settle(self) -> None:
        for peer, request in list(self.waiters):
            if request["lock"] not in self.holders:
                self.waiters.remove((peer, request))
                self.holders[request["lock"]] = peer
                self.grants += 1
                peer.yes(request, lock=request["lock"])


def serving(stage: Stage, ability: str, taken: str = "", **welcome: object) -> Serving:
    """A daemon at which another program holds a lock."""
    stage.client.needs(ability)
    daemon = Serving(**welcome)
    stage.daemons.append(daemon)
    with daemon.changed:
        daemon.holders = {taken: None} if taken else {}
    return daemon


def served(stage: Stage, daemon: Serving, name: str) -> List[int]:
    """Frees the lock, and returns the order in which the tasks have held it."""
    daemon.free(name)
    stage.client.tell("join_tasks")
    try:
        # The timeout is for each grant. This daemon shares its process with the other scenarios,
        # and on a busy machine a hundred grants take many seconds.
        grants = daemon.grants
        while not stage.client.has_said_more(TIMEOUT):
            assert daemon.grants > grants, f"nothing is granted for {TIMEOUT:g} s, and the tasks have not ended"
            grants = daemon.grants
        return list(stage.client.answer("joined")["order"])
    finally:
        daemon.check()
