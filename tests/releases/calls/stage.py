"""What a program is played with: a real daemon, a relay in front of it, and an adapter.

The relay sees when a library has read a revocation, even if the program never looks at its locks.
So every step can wait for its effects, and no outcome depends on the machine's speed."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Message = dict[str, Any]


def line(message: Message) -> bytes:
    return json.dumps(message).encode() + b"\n"


async def until(holds: Callable[[], object]) -> None:
    """The caller limits the time."""
    while not holds():
        await asyncio.sleep(0.005)


class Session:
    """A connection to the daemon that uses no library: a rival, or an administrator."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def ask(self, op: str, **members: object) -> Message:
        self.writer.write(line({"id": 1, "op": op, **members}))
        while "event" in (reply := json.loads(await self.reader.readline())):
            pass
        return dict(reply)

    def close(self) -> None:
        self.writer.close()


class Daemon:
    """Its processes, one after the other, over one lock directory."""

    process: Process | None = None

    def __init__(self, program: Path, folder: Path) -> None:
        self.program = program
        self.folder = folder
        self.socket = folder / "daemon"
        (folder / "locks").mkdir()

    async def start(self) -> None:
        flags = ["-d", self.folder / "locks", "--tcp", f"unix:{self.socket}", "--audit", "off", "--log", "error"]
        # It takes the clients of a private socket for administrators.
        self.process = await asyncio.create_subprocess_exec(
            self.program, *map(str, flags), stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, umask=0o077
        )
        assert self.process.stdout
        if not await self.process.stdout.readline():
            raise EOFError("the daemon does not start")

    async def connect(self) -> Session:
        return Session(*await asyncio.open_unix_connection(self.socket))

    async def stop(self) -> None:
        """Returns when it has begun to stop, which ends a session that holds nothing."""
        assert self.process
        idle = await self.connect()
        await idle.ask("ping")
        self.process.terminate()
        with suppress(ConnectionError):
            await idle.reader.read()
        idle.close()

    async def ended(self) -> None:
        process = self.process
        assert process
        await until(lambda: process.returncode is not None)

    async def kill(self) -> None:
        """Its keeper goes first, or it would outlive the program."""
        if self.process is None or self.process.returncode is not None:
            return
        for children in Path(f"/proc/{self.process.pid}/task").glob("*/children"):
            with suppress(OSError):  # Threads come and go.
                for keeper in children.read_text().split():
                    os.kill(int(keeper), signal.SIGKILL)
        with suppress(ProcessLookupError):
            os.kill(self.process.pid, signal.SIGKILL)
        await self.ended()
        # The keeper shares the pipe, which asyncio closes only at its end.
        assert self.process.stdout
        await self.process.stdout.read()


@dataclass
class Link:
    """What the relay knows of one connection."""

    session: str | None = None
    revocations: int = 0
    #: How often the library has answered one with `stopping`.
    answers: int = 0
    is_closed: bool = False

    def has_read_revocation(self) -> bool:
        return self.is_closed or 0 < self.revocations <= self.answers

    def note(self, message: Message) -> None:
        if message.get("ok") and "version" in message:
            self.session = message["session"]
        elif message.get("event") == "revoke":
            self.revocations += 1
        elif message.get("op") == "stopping":
            self.answers += 1


class Relay:
    """Passes lines between the library and the daemon."""

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon
        self.socket = daemon.folder / "relay"
        self.links: list[Link] = []
        #: asyncio has only a weak reference to a task whose connection is lost. If such a task were
        #: collected, its link would never count as closed.
        self.tasks: list[object] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.tasks.append(asyncio.current_task())
        link = Link()
        self.links.append(link)
        try:
            far = await self.daemon.connect()
        except OSError:
            pass  # The daemon has ended.
        else:
            await asyncio.gather(self.copy(link, reader, far.writer), self.copy(link, far.reader, writer))
            far.close()
        writer.close()
        link.is_closed = True

    @staticmethod
    async def copy(link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while text := await reader.readline():
                link.note(json.loads(text))
                if not writer.is_closing():
                    writer.write(text)
        with suppress(OSError):
            writer.write_eof()


class Adapter:
    """The program, which carries out the commands of clients/conformance/README.md."""

    def __init__(self, process: Process) -> None:
        self.process = process
        #: The locks whose loss it has reported by itself.
        self.told: set[int] = set()
        self.answers: asyncio.Queue[Message] = asyncio.Queue()
        self.reading = asyncio.create_task(self.read())

    @classmethod
    async def start(cls, command: list[str], home: Path) -> Adapter:
        environment = {"PATH": os.environ["PATH"], "HOME": str(home)}
        return cls(
            await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, env=environment)
        )

    async def read(self) -> None:
        assert self.process.stdout
        while text := await self.process.stdout.readline():
            said = json.loads(text)
            if "event" in said:
                self.told.add(said["id"])
            elif "result" in said:
                self.answers.put_nowait(said)
        self.answers.put_nowait({"result": "ended"})

    def tell(self, do: str, **members: object) -> None:
        assert self.process.stdin
        self.process.stdin.write(line({"do": do, **members}))

    async def answer(self) -> str:
        said = await self.answers.get()
        if said["result"] == "ended":
            raise EOFError("the adapter has ended")
        return " ".join(str(said[member]) for member in ("result", "error", "slots", "hours") if said.get(member))

    async def do(self, do: str, **members: object) -> str:
        self.tell(do, **members)
        return await self.answer()

    async def kill(self) -> None:
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.process.pid, signal.SIGKILL)
        await self.process.wait()
        await self.reading
