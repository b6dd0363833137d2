"""A light client that sends what `distrilock run --once-per day --retry 30m NAME -- CMD` sends over TLS.
A real run takes three processes, and one machine cannot start thousands of those in a second."""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import time
from contextlib import suppress
from typing import Any, NamedTuple

Message = dict[str, Any]

#: The command's time for connecting, up to the reply to its hello. After that, it tries again in silence.
CONNECT_SECONDS_MAX = 10

#: The command reports an error once it has tried for this long.
SILENT_SECONDS_MAX = 60

#: The command's time for a step on the job's record.
RECORD_SECONDS_MAX = 10

#: How long CMD works.
JOB_SECONDS = 1

DAY_MS = 86_400_000


class RunError(Exception):
    """The command would have failed, or printed something."""


class Outcome(NamedTuple):
    name: str
    has_run: bool
    #: When the first connection was made, by the monotonic clock, which all processes share.
    arrived: float
    connect_seconds: float
    timeouts: int


class Connection(asyncio.Protocol):
    """It drives TLS itself, so that the first message is computed before the fleet starts."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.incoming = ssl.MemoryBIO()
        self.outgoing = ssl.MemoryBIO()
        self.tls = context.wrap_bio(self.incoming, self.outgoing, server_hostname="localhost")
        with suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
        self.transport: asyncio.Transport | None = None
        self.connected = 0.0
        self.received = b""
        self.last_id = 0
        self.has_input = asyncio.Event()
        self.is_secure = False
        self.replies: dict[int, asyncio.Future[Message]] = {}

    async def open(self, port: int, turn: asyncio.Lock) -> None:
        """Real hosts compute side by side. Here they take turns, one in each round of the event loop,
        so that thousands of handshakes do not hold up the runs that are further along."""
        await asyncio.get_running_loop().create_connection(lambda: self, "127.0.0.1", port)
        while not self.is_secure:
            await self.has_input.wait()
            async with turn:
                self.has_input.clear()
                with suppress(ssl.SSLWantReadError):
                    self.tls.do_handshake()
                    self.is_secure = True
                self.flush()
                await asyncio.sleep(0)

    def close(self) -> None:
        if self.transport:
            self.transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport
        self.connected = time.monotonic()
        self.flush()

    def connection_lost(self, error: Exception | None) -> None:
        self.incoming.write_eof()
        self.has_input.set()
        for number in self.replies:
            self.answer(number, {"ok": False, "message": f"the connection has ended: {error}"})

    def data_received(self, data: bytes) -> None:
        self.incoming.write(data)
        if not self.is_secure:
            self.has_input.set()
            return
        with suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            while text := self.tls.read(16_384):
                self.received += text
        *lines, self.received = self.received.split(b"\n")
        for line in lines:
            reply = json.loads(line)
            if reply.get("id") in self.replies:
                self.answer(reply["id"], reply)

    def answer(self, number: int, reply: Message) -> None:
        if not self.replies[number].done():
            self.replies[number].set_result(reply)

    def flush(self) -> None:
        assert self.transport
        self.transport.write(self.outgoing.read())

    def send(self, *requests: Message) -> list[asyncio.Future[Message]]:
        """Sends requests in one record, and returns their replies."""
        if not self.transport or self.transport.is_closing():
            raise RunError("the daemon has closed the connection")
        lines = ""
        replies = []
        for request in requests:
            self.last_id += 1
            self.replies[self.last_id] = asyncio.get_running_loop().create_future()
            replies.append(self.replies[self.last_id])
            lines += json.dumps({"id": self.last_id, **request}) + "\n"
        self.tls.write(lines.encode())
        self.flush()
        return replies

    async def ask(self, request: Message) -> Message:
        return accepted(await self.send(request)[0])


def accepted(reply: Message) -> Message:
    if not reply["ok"]:
        raise RunError(reply["message"])
    return reply


class Run:
    def __init__(self, name: str, context: ssl.SSLContext, at_ms: int, turn: asyncio.Lock) -> None:
        self.name = name
        self.turn = turn
        self.context = context
        self.connection = Connection(context)
        self.began = 0.0
        midnight_ms = at_ms - at_ms % DAY_MS
        day = {"per": "day", "at_ms": at_ms, "offset_s": 0, "start_ms": midnight_ms, "end_ms": midnight_ms + DAY_MS}
        self.schedule = {"names": [name], **day}

    async def play(self, port: int) -> Outcome:
        self.began = time.monotonic()
        first = self.connection
        try:
            timeouts = await self.connect(port)
            connect_seconds = time.monotonic() - self.began
            has_run = False
            if await self.acquire():
                has_run = await self.run_if_due()
                await self.connection.ask({"op": "release", "lock": self.name})
            self.connection.send({"op": "bye"})
        finally:
            self.connection.close()
        return Outcome(self.name, has_run, first.connected, connect_seconds, timeouts)

    async def connect(self, port: int) -> int:
        """Returns how many attempts have timed out."""
        timeouts = 0
        while time.monotonic() - self.began < SILENT_SECONDS_MAX:
            try:
                await asyncio.wait_for(self.say_hello(port), CONNECT_SECONDS_MAX)
                return timeouts
            except TimeoutError:
                timeouts += 1
                self.connection.close()
                await asyncio.sleep(0.1)
                self.connection = Connection(self.context)
        raise RunError("the daemon does not answer")

    async def say_hello(self, port: int) -> None:
        await self.connection.open(port, self.turn)
        process = {"name": "root@host", "host": "host", "pid": os.getpid(), "command": "backup", "user": "root"}
        await self.connection.ask({"op": "hello", "version": 1, **process})

    async def acquire(self) -> bool:
        """Returns false if the job's record shows during the wait that another host runs it."""
        transport = self.connection.transport
        assert transport
        ends = " ".join("{}:{}".format(*transport.get_extra_info(end)) for end in ("sockname", "peername"))
        job, timing, grant = self.connection.send(
            {"op": "job", "encloses": "all"},
            {"op": "timing", "stop_ms": 7000, "silence_ms": 20_000, "address": ends},
            {"op": "acquire", "lock": self.name, "wait_ms": 3_600_000},
        )
        looking = asyncio.ensure_future(self.until_not_due())
        peeking = asyncio.ensure_future(self.peek_for_pauses())
        done, _ = await asyncio.wait([grant, looking, peeking], return_when=asyncio.FIRST_COMPLETED)
        looking.cancel()
        peeking.cancel()
        for finished in done:
            finished.result()
        accepted(await job)
        accepted(await timing)
        if grant in done:
            accepted(grant.result())
        return grant in done

    async def until_not_due(self) -> Message:
        interval = 0.1
        while True:
            await asyncio.sleep(interval)
            reply = await self.connection.ask(self.step("look", waited_ms=self.age_ms()))
            if "why" in reply:
                return reply
            interval = min(interval * 2, 30)

    async def peek_for_pauses(self) -> Message:
        interval = 0.1
        while True:
            await asyncio.sleep(interval)
            await self.connection.ask({"op": "peek", "lock": self.name})
            interval = min(interval * 4, 30)

    async def run_if_due(self) -> bool:
        checked = await self.record("check", waited_ms=self.age_ms())
        if not checked["due"]:
            return False
        await self.connection.ask({"op": "restrict"})
        await self.record("begin")
        await asyncio.sleep(JOB_SECONDS)
        await self.connection.ask({"op": "ping"})
        await self.record("end", status=0, took_ms=JOB_SECONDS * 1000)
        return True

    async def record(self, step: str, **fields: int) -> Message:
        try:
            return await asyncio.wait_for(self.connection.ask(self.step(step, **fields)), RECORD_SECONDS_MAX)
        except TimeoutError:
            raise RunError(f"the daemon has not answered the step {step} in time") from None

    def step(self, step: str, **fields: int) -> Message:
        return {"op": "once", "lock": self.name, "age_ms": self.age_ms(), "step": step, "run": self.schedule, **fields}

    def age_ms(self) -> int:
        return int((time.monotonic() - self.began) * 1000)
