"""A program as one was written for the Python client of c4ab0a0. DISTRILOCK_SERVER says where the
daemon is."""

import asyncio
from datetime import timedelta

import distrilock
from distrilock import aio

served = []
migration = distrilock.once("migrate", for_key="v42", join=True)
assert migration.run(lambda held: served.append(held.period))
assert not distrilock.once("migrate", for_key="v42", join=True).run(served.append)
assert served == ["v42"], served


@distrilock.once("report", per=timedelta(hours=20))
def report() -> None:
    served.append("report")


report()
report()
assert served == ["v42", "report"], served


@distrilock.locked("deploy", wait=timedelta(minutes=1))
def deploy() -> str:
    return "deployed"


assert deploy() == "deployed"
assert distrilock.lead("scheduler", lambda held: "led") == "led"


async def export() -> str:
    async with aio.Client() as client, client.lock("export") as held:
        return await held.to_thread(lambda: "exported")


assert asyncio.run(export()) == "exported"
