"""Plays a program with one library, and notes the outcome of each step."""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import AsyncExitStack
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from programs import Enter, Kick, Leave, Look, Restart, Stamp, Step, Stop, WarningsAreErrors
from stage import Adapter, Daemon, Message, Relay, until

#: A step that takes this many seconds hangs.
TIMEOUT = 30


class Situation(Enum):
    """What the program knows when it releases a lock, or which stamps it reads. An allowed difference
    names one of these."""

    OTHER = "no stop has taken the lock"
    UNSEEN = "the stop was seen on no lock"
    SEEN_ELSEWHERE = "the stop was seen only on another lock"
    SEEN = "the stop was seen on this lock"
    STAMPS_AGREE = "the names have the same stamp, or none"
    STAMP_MISSING = "only some of the names have a stamp"
    STAMPS_DIFFER = "the names have the stamps of different runs"


@dataclass(frozen=True)
class Outcome:
    text: str
    situation: Situation = Situation.OTHER
    #: The step has not come to its end, so neither has the program.
    is_stuck: bool = False


class Player:
    def __init__(self, library: str, daemon: Daemon, relay: Relay, adapter: Adapter) -> None:
        self.library = library
        self.daemon = daemon
        self.relay = relay
        self.adapter = adapter
        self.server = f"unix:{relay.socket}"
        self.held: dict[int, Enter] = {}
        #: What has taken each lock first.
        self.losses: dict[int, Kick | Stop] = {}
        #: The locks from which the program has learnt of this daemon's stop.
        self.seen: set[int] = set()
        #: The age with which each name was stamped.
        self.ages_ms: dict[str, int] = {}
        self.is_stopped = False
        self.is_client_kicked = False

    async def connect(self) -> str:
        await self.daemon.start()
        self.is_stopped = False
        self.is_client_kicked = False
        self.seen.clear()
        return await self.adapter.do("connect", server=self.server)

    async def play(self, step: Step) -> Outcome:
        """A step about a lock that the program has not got does nothing."""
        match step:
            case Enter():
                return Outcome(await self.enter(step))
            case Look(id) if id in self.held and self.held[id].watch:
                if isinstance(self.losses.get(id), Stop):
                    self.seen.add(id)
                return Outcome(await self.adapter.do("look", id=id))
            case Leave(id) if id in self.held:
                del self.held[id]
                return Outcome(await self.adapter.do("leave", id=id), self.situation(id))
            case Kick() | Stop():
                await self.fault(step)
                return Outcome(f"told {sorted(self.adapter.told)}")
            case Restart():
                return Outcome(await self.restart())
            case Stamp():
                return await self.stamp(step)
        return Outcome("skipped")

    async def stamp(self, step: Stamp) -> Outcome:
        if (answer := await self.adapter.do("acquire", locks=step.locks, wait_ms=None)) != "held":
            return Outcome(answer)
        answer = await self.adapter.do("stamp", age_ms=step.age_ms)
        await self.adapter.do("release")
        if step.age_ms is not None:
            self.ages_ms |= dict.fromkeys(step.locks, step.age_ms)
        ages_ms = {self.ages_ms.get(name) for name in step.locks}
        if len(ages_ms) == 1:
            return Outcome(answer, Situation.STAMPS_AGREE)
        return Outcome(answer, Situation.STAMPS_DIFFER if len(ages_ms - {None}) > 1 else Situation.STAMP_MISSING)

    def situation(self, id: int) -> Situation:
        if not isinstance(self.losses.get(id), Stop):
            return Situation.OTHER
        if id in self.seen:
            return Situation.SEEN
        return Situation.SEEN_ELSEWHERE if self.seen else Situation.UNSEEN

    async def enter(self, step: Enter) -> str:
        command: Message = {"id": step.id, "lock": step.lock, "wait_ms": step.wait_ms, "block": step.is_block}
        command |= {"slots": 2} if step.mode == "slots" else {"mode": step.mode}
        if step.is_apart:
            command["server"] = self.server
        if step.watch:
            command["watch"] = step.watch
        if self.is_stopped or (self.is_client_kicked and not step.is_apart):
            # The error depends on whether the daemon has closed the connection yet.
            answer = await self.adapter.do("enter", **command)
            answer = answer if answer.startswith("held") else "not held"
        elif step.has_rival:
            answer = await self.enter_behind_rival(step, command)
        else:
            answer = await self.adapter.do("enter", **command)
        if answer.startswith("held"):
            self.held[step.id] = step
        return answer

    async def enter_behind_rival(self, step: Enter, command: Message) -> str:
        rival = await self.daemon.connect()
        try:
            if not (await rival.ask("acquire", lock=step.lock))["ok"]:
                return "skipped"
            self.adapter.tell("enter", **command)
            if step.wait_ms is None:
                while self.adapter.answers.empty() and not (await rival.ask("peek", lock=step.lock))["waiters"]:
                    await asyncio.sleep(0.005)
                if step.meanwhile:
                    await self.fault(step.meanwhile)
                await rival.ask("release", lock=step.lock)
                return await self.adapter.answer()
            answer = await self.adapter.answer()
            await rival.ask("release", lock=step.lock)
            return answer
        finally:
            rival.close()

    async def fault(self, step: Kick | Stop) -> None:
        """Returns when the library has read of it, and has told whoever listens."""
        if self.is_stopped:
            return
        affected = await self.stop() if isinstance(step, Stop) else await self.kick(step.id)
        lost = [each for each in affected if each.id not in self.losses]
        for each in lost:
            self.losses[each.id] = step
            if isinstance(step, Stop) and self.listens(each):
                self.seen.add(each.id)
        await until(lambda: all(each.id in self.adapter.told for each in lost if each.watch == "listen"))

    def listens(self, step: Enter) -> bool:
        """Whether a loss reaches the program without a look (docs/clients/libraries.md)."""
        if step.watch == "listen":
            return True
        if self.library == "asyncio":
            return step.is_block  # A loss cancels it.
        return self.library == "js" and step.is_block and step.watch is not None  # It takes the signal.

    async def stop(self) -> list[Enter]:
        self.is_stopped = True
        await self.daemon.stop()
        # A session that was kicked before hears nothing of the stop.
        await until(lambda: all(link.has_read_revocation() for link in self.relay.links))
        return list(self.held.values())

    async def kick(self, id: int) -> list[Enter]:
        if id not in self.held or id in self.losses:
            return []
        target = self.held[id]
        admin = await self.daemon.connect()
        reply = await admin.ask("kick", lock=target.lock, reason="test", after_ms=60_000)
        admin.close()
        kicked = [link for link in self.relay.links if link.session in reply["sessions"]]
        await until(lambda: all(link.has_read_revocation() for link in kicked))
        if target.is_apart:
            return [target]
        self.is_client_kicked = True
        return [each for each in self.held.values() if not each.is_apart]

    async def restart(self) -> str:
        for id in reversed(list(self.held)):
            await self.play(Leave(id))
        await self.fault(Stop())
        await self.daemon.ended()
        await until(lambda: all(link.is_closed for link in self.relay.links))
        return await self.connect()


async def play(library: str, command: list[str], daemon_program: Path, steps: list[Step]) -> list[Outcome]:
    """One outcome for each step, up to one that is stuck."""
    if WarningsAreErrors() in steps:
        command = [command[0], "-W", "error", *command[1:]]
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        daemon = Daemon(daemon_program, folder)
        relay = Relay(daemon)
        stack.callback((await asyncio.start_unix_server(relay.serve, relay.socket)).close)
        stack.push_async_callback(until, lambda: all(link.is_closed for link in relay.links))
        stack.push_async_callback(daemon.kill)
        adapter = await Adapter.start(command, folder)
        stack.push_async_callback(adapter.kill)
        player = Player(library, daemon, relay, adapter)
        outcomes: list[Outcome] = []
        try:
            if (answer := await asyncio.wait_for(player.connect(), TIMEOUT)) != "connected":
                raise EOFError(f"connect: {answer}")
            for step in steps:
                outcomes.append(await asyncio.wait_for(player.play(step), TIMEOUT))
        except (OSError, EOFError, KeyError, ValueError) as error:
            # On a machine that stalls, the daemon may end a session that a step still needs.
            outcomes.append(Outcome(f"stuck: {error!r}", is_stuck=True))
        return outcomes
