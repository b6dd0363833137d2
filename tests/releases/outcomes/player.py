"""Plays the steps of library.sh. STYLE is client, shortcut or asyncio."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
from typing import Any

import distrilock
from distrilock import aio

STYLE = os.environ["STYLE"]
OPTIONS: dict[str, dict[str, Any]] = {
    "": {},
    "try": {"wait": 0},
    "limit": {"wait": 0.05},
    "long": {"wait": 50},
    "shared": {"shared": True},
    "slots": {"slots": 3},
    "take": {"slots": 3, "take": 2},
    "fence": {"fence": True},
    "priority": {"priority": 5},
    "waiting": {"replace": "waiting"},
    "all": {"replace": "all"},
}


async def result(of_call: Any) -> Any:
    return await of_call if STYLE == "asyncio" else of_call


class Player:
    client: Any = None
    held: Any = None

    async def connected(self) -> Any:
        self.client = self.client or (await aio.connect() if STYLE == "asyncio" else distrilock.Client())
        return self.client

    async def play(self, verb: str, names: str = "", option: str = "") -> object:
        if verb == "lock":
            locker = distrilock if STYLE == "shortcut" else await self.connected()
            self.held = await result(locker.lock(*names.split(","), **OPTIONS[option]))
            return f"held {list(self.held.slots)}{' with a fence' if self.held.fence else ''}"
        if verb == "list":
            return len(await result((await self.connected()).ls()))
        if verb == "lost":
            while STYLE == "asyncio" and not self.held.lost:
                await asyncio.sleep(0.01)
            return type(self.held.lost or self.held.wait_lost()).__name__
        if verb == "stamp":
            age = await result(self.held.stamp())
            await result(self.held.stamp(0))
            return age is not None
        await result(getattr(self.held, verb)())
        return "ok"


async def main() -> None:
    player, kept = Player(), []
    for step in sys.argv[1:]:
        if step.startswith("sh "):
            subprocess.run(["bash", "-c", step[3:]], check=True)
            continue
        try:
            print(await player.play(*step.split()), flush=True)
        except Exception as error:
            print(type(error).__name__, flush=True)
        kept.append(player.held)


if STYLE == "asyncio":
    asyncio.run(main())
else:
    # It awaits nothing, and the library must not find an event loop.
    with contextlib.suppress(StopIteration):
        main().send(None)
