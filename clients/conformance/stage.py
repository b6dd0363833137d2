"""What a scenario plays with: the client behind its adapter, and scripted daemons."""

from __future__ import annotations

import json
import os
import queue
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Callable, Iterator, List, Optional, Set

from scripted import TIMEOUT, Daemon, Message, Peer, line

#: How long nothing may come where nothing is to come.
QUIET = 0.3

#: How many seconds after the moment a report may come: the machine may be busy. A client that does
#: not know of the moment is later.
LATE = 4.0

#: A daemon that gives a silent client up so early that a scenario can wait for it.
DEAD_AFTER_MS = 14_000

#: What adapters can do, and may say that they cannot.
ABILITIES = (
    "cancel close exit fence fork history job limit many names pool priority queue replace roles run sequence settings "
    "several shared slots spawn tasks token verify watch cycles detached pipeline changes pieces report select nest "
    "once lead localtime overdue"
).split()

#: Every adapter seems to run under a `distrilock run` with this lock and this session.
RUN_LOCK, RUN_SESSION = "outer", "s-run"

#: That run's key, and the key of one that does not wait for the adapter. No process has this id.
RUN_KEY, OTHER_KEY, NO_PID = "0123456789abcdef" * 2, "f" * 32, 2**22 + 1


class NotAbleError(Exception):
    """The client lacks what a scenario needs."""


class NotHereError(Exception):
    """This machine lacks what a scenario needs."""


class Client:
    """The client under test, driven through its adapter."""

    def __init__(self, command: List[str]) -> None:
        pipe = subprocess.PIPE
        run = {"DISTRILOCK_HELD": "1", "DISTRILOCK_LOCK": RUN_LOCK, "DISTRILOCK_SESSION": RUN_SESSION}
        pid = os.getpid()
        run["DISTRILOCK_JOB"] = f"{OTHER_KEY}:{NO_PID} {RUN_KEY}:{pid}:more:words {OTHER_KEY.upper()}:{pid} short:{pid}"
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, env={**os.environ, **run})
        self._said: "queue.Queue[Optional[Message]]" = queue.Queue()
        #: Everything that the adapter has printed.
        self.output = ""
        self._errors: List[bytes] = []
        self._readers = [threading.Thread(target=each, daemon=True) for each in (self._read, self._read_errors)]
        for reader in self._readers:
            reader.start()
        self._events: List[Message] = []
        self.can: Set[str] = set()

    def begin(self) -> None:
        """Waits until the adapter says what the client can do. Many of them begin at the same
        time."""
        try:
            self.can = set(self._next(10 * TIMEOUT)["can"])
        except (queue.Empty, KeyError, TypeError):
            raise AssertionError("the adapter does not begin with what the client can do") from None
        unknown = self.can - set(ABILITIES)
        assert not unknown, f"the adapter says that it can {unknown}; there is only {ABILITIES}"

    def _read(self) -> None:
        assert self.process.stdout
        for text in self.process.stdout:
            self.output += text.decode()
            self._said.put(json.loads(text))
        self._said.put(None)

    def _read_errors(self) -> None:
        assert self.process.stderr
        for text in self.process.stderr:
            self._errors.append(text)

    def errors_so_far(self) -> str:
        """The lines that the adapter has written to its standard error."""
        return b"".join(self._errors).decode(errors="replace")

    def errors(self) -> str:
        """What the adapter has written to its standard error, once it has ended."""
        self._readers[1].join(1)
        return self.errors_so_far()

    def logged(self) -> str:
        """Ends the adapter, and returns all that its client has logged until its last answer."""
        # Node prints a warning a moment later, but before it reads another command.
        if "names" in self.can:
            self.do("shown_name", "text", text="a")
        self.kill()
        # An adapter that a wrapper has started ends with its input.
        assert self.process.stdin
        self.process.stdin.close()
        self._readers[1].join(TIMEOUT)
        return self.errors()

    def _next(self, within: float) -> Message:
        said = self._said.get(timeout=max(within, 0.001))
        assert said is not None, "the adapter has ended"
        return said

    def tell(self, do: str, **members: object) -> None:
        """Sends a command."""
        assert self.process.stdin
        self.process.stdin.write(line({"do": do, **members}))
        self.process.stdin.flush()

    def has_said_more(self, within: float) -> bool:
        """Waits until there is something to read, and leaves it there."""
        with self._said.not_empty:
            return self._said.not_empty.wait_for(lambda: bool(self._said.queue), within)

    def answer(self, *expected: str, within: float = TIMEOUT) -> Message:
        """The next answer, which has to be one of these."""
        until = time.monotonic() + min(within, TIMEOUT)
        while True:
            try:
                said = self._next(until - time.monotonic())
            except queue.Empty:
                raise AssertionError(f"no answer within {within:g} s; {' or '.join(expected)} was expected") from None
            if "event" in said:
                self._events.append(said)
                continue
            assert said["result"] in expected, f"the client says {said}; {' or '.join(expected)} was expected"
            return said

    def do(self, do: str, *expected: str, **members: object) -> Message:
        """Sends a command, and returns its answer."""
        self.tell(do, **members)
        return self.answer(*expected)

    def lost(self, within: float = TIMEOUT, **members: object) -> None:
        """Waits until the client reports by itself that the lock is lost."""
        try:
            said = self._events.pop(0) if self._events else self._next(min(within, TIMEOUT))
        except queue.Empty:
            raise AssertionError(f"the client does not report within {within:.1f} s that the lock is lost") from None
        assert said == {"event": "lost", **members}, f"the client says {said}; it was to report that the lock is lost"

    def quiet(self) -> None:
        """Nothing is reported for a moment."""
        try:
            said = self._events.pop(0) if self._events else self._next(QUIET)
        except queue.Empty:
            return
        raise AssertionError(f"the client says {said}, and has no reason to")

    def needs(self, *abilities: str) -> None:
        """Ends the scenario if the client lacks one of these."""
        for ability in abilities:
            if ability not in self.can:
                raise NotAbleError(ability)

    def kill(self) -> None:
        """Ends the adapter without a word."""
        self.process.kill()
        self.process.wait()


class Stage:
    """A scripted daemon and a client."""

    def __init__(self, command: List[str]) -> None:
        self.command = command
        self.client = Client(command)
        self.daemons: List[Daemon] = []
        self.peer: Peer

    def listen(self, **welcome: object) -> Daemon:
        """Another daemon."""
        self.daemons.append(Daemon(**welcome))  # type: ignore[arg-type]
        return self.daemons[-1]

    def connect(self, **welcome: object) -> None:
        """Connects the client to a daemon whose reply to hello has these members."""
        self.client.tell("connect", server=self.listen(**welcome).server)
        self.peer = self.daemons[-1].accept()

    def connected(self) -> None:
        """A client may connect without a hello, so the answer may come before one or after it."""
        self.client.answer("connected")

    def acquire(self, **members: object) -> Message:
        """Lets the client acquire the lock `a`, and returns its request."""
        self.client.tell("acquire", **{"lock": "a", **members})
        request = self.peer.expect("acquire")
        return request

    def hold(self, grant: Optional[Message] = None, **welcome: object) -> None:
        """Lets the client connect and hold the lock `a`."""
        self.begin(**welcome)
        request = self.acquire()
        self.peer.yes(request, **{"lock": "a", **(grant or {})})
        self.client.answer("held")

    def begin(self, **welcome: object) -> None:
        """Lets the client connect, with or without a hello."""
        self.connect(**welcome)
        with self.answering():
            self.client.answer("connected")

    @contextmanager
    def answering(self, answer: Optional[Callable[[Message], None]] = None) -> Iterator[None]:
        """Answers hello and heartbeats during the block, and leaves other requests to `answer`."""
        done = threading.Event()

        def serve() -> None:
            while not done.is_set():
                try:
                    request = self.peer.request(0.05)
                except TimeoutError:
                    continue
                if request is None:
                    return
                if answer and request["op"] not in ("hello", "job", "ping", "timing"):
                    answer(request)
                else:
                    self.peer.courtesy(request)

        with ThreadPoolExecutor(1) as pool:
            served = pool.submit(serve)
            try:
                yield
            finally:
                done.set()
                served.result()

    def close(self) -> None:
        """Ends everything."""
        self.client.kill()
        for daemon in self.daemons:
            daemon.close()
