"""The adapter of the Python client for clients/conformance: `adapter.py` for the blocking client,
`adapter.py aio` for the other one."""

from __future__ import annotations

import asyncio
import json
import os
import queue
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Callable, Dict, List, Optional, Union

sys.path.insert(0, str(Path(__file__).parents[1]))

import distrilock
from distrilock import _queue

if sys.argv[1:] == ["aio"]:
    from distrilock import aio

Message = Dict[str, Any]

CAN = "cancel close exit fence limit many priority queue replace run several shared slots spawn".split()
CAN += "cycles detached history job names pipeline pool roles sequence settings tasks token verify watch".split()
CAN += "changes lead localtime nest once overdue pieces report select".split()


class Cancelled(Exception):
    """Interrupts a wait, as a signal's handler may."""


class WorkError(Exception):
    """The failure of a function that the library runs."""


#: Set by the command `finish`, even while the event loop is blocked.
FINISHED = threading.Event()


def say(**message: object) -> None:
    """Prints a message, in one piece."""
    os.write(1, json.dumps(message).encode() + b"\n")


def report(_: distrilock.LostError) -> None:
    """Reports that the lock is lost."""
    say(event="lost")


def options(command: Message) -> Message:
    """The options of a client for the members of a connect."""
    return {"token": command.get("token"), "connect_timeout": command.get("timeout_ms", 30_000) / 1000}


def wanted(command: Message) -> Message:
    """The arguments of lock() for the members of an acquire."""
    wait_ms = command.get("wait_ms", 0)
    arguments: Message = {"wait": None if wait_ms is None else wait_ms / 1000, "on_lost": report}
    if command.get("mode") == "pool":
        command = {name: value for name, value in command.items() if name != "take"}
    alike = ("slots", "take", "fence", "priority", "replace", "sequence", "resources", "no_wait")
    arguments.update({name: command[name] for name in alike if name in command})
    arguments["shared"] = command.get("mode") == "shared"
    return arguments


def entering(command: Message) -> Message:
    """The arguments of lock() for the members of an enter."""
    arguments = {**wanted(command), "on_lost": None}
    if command.get("watch") == "listen":
        arguments["on_lost"] = lambda _: say(event="lost", id=command["id"])
    if "server" in command:
        arguments["server"] = command["server"]
    return arguments


def names(command: Message) -> List[Union[str, distrilock.Pool]]:
    """The names of an acquire. A pool is the last of them."""
    *others, last = command.get("locks") or [command["lock"]]
    if kinds := command.get("kinds"):
        fields = [(each["take"], each.get("where"), each.get("members"), each.get("except", ())) for each in kinds]
        last = distrilock.Pool.of(last, *map(distrilock.Selector._make, fields))
    elif command.get("mode") == "pool":
        last = distrilock.Pool(last, command.get("take", 1), command.get("where"))
    return [*others, last]


def manage(client: Union[distrilock.Client, aio.Client], command: Message) -> Any:
    """Makes the call for a command about settings or the history."""
    if command["do"] == "settings":
        return client.settings()
    if command["do"] == "pause":
        return client.configure(distrilock.Change.pause(command["lock"], command["reason"], member=command["member"]))
    flags = {name: command[name] for name in ("summary", "by_member", "changes") if name in command}
    return client.history(age=command["age_ms"] / 1000, **flags)


def member_changes(command: Message) -> List[distrilock.Change]:
    """One change for each pool of a set_members command."""
    return [distrilock.Change.members(name, command["names"]) for name in command["locks"]]


def managed_said(result: Any, word: str = "listed") -> None:
    """Prints the result of that call."""
    if isinstance(result, distrilock.Configured):
        say(result="configured", unconfirmed=[each["node"] for each in result.unconfirmed])
    elif isinstance(result, list):
        members = [member["name"] for each in result for member in each.get("members", [])]
        members += [pause["member"] for each in result for pause in each.get("pauses", [])]
        say(result=word, names=[each["name"] for each in result], members=members)
    else:
        rows = [row for kind in ("events", "summaries", "changes") for row in result.get(kind, [])]
        say(result=word, names=[row["lock"] for row in rows], members=[row.get("member") for row in rows])


def error_said(error: BaseException) -> None:
    """Prints why something failed."""
    if isinstance(error, distrilock.LostError):
        say(result="lost")
    elif isinstance(error, distrilock.RefusedError):
        say(result="refused", error=error.word, why=str(error), paused=getattr(error, "paused", False))
    elif isinstance(error, distrilock.IncompleteHistoryError):
        managed_said(error.history, "incomplete")
    elif isinstance(error, Warning):
        say(result="warned")
    else:
        print(repr(error), file=sys.stderr)
        say(result="failed")


def held_said(held: Union[distrilock.Held, aio.Held]) -> None:
    """Prints what is held."""
    members, ranges = [each._asdict() for each in held.members], [[each.start, len(each)] for each in held.ranges]
    say(result="held", slots=held.slots, fence=held.fence, members=members, ranges=ranges)


def stamp_age(command: Message) -> Optional[float]:
    """The argument of stamp() for a stamp command."""
    return None if command["age_ms"] is None else float(command["age_ms"] / 1000)


def stamp_said(age: Optional[float]) -> None:
    """Prints the result of stamp()."""
    if age is None:
        say(result="unstamped")
    else:
        say(result="stamped", hours=round(age / 3600))


def state(held: Union[distrilock.Held, aio.Held]) -> str:
    """What check() says."""
    try:
        held.check()
    except distrilock.LostError:
        return "lost"
    return "held"


def spawn() -> None:
    """Starts another program, as any program may."""
    say(
        result="spawned", pid=subprocess.Popen(["sleep", "60"], stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL).pid
    )


def fork(held: distrilock.Held) -> None:
    """Forks. The child uses the lock, releases it, and lives on."""
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        seen = state(held)
        held.release()
        os.write(writer, seen.encode())
        for descriptor in range(3):
            os.close(descriptor)
        time.sleep(60)
        os._exit(0)
    say(result="forked", pid=child, check=os.read(reader, 100).decode())


def task_options(command: Message) -> List[Message]:
    """The arguments of lock() for each task."""
    sequences = command.get("sequences") or [None] * len(command["priorities"])
    return [{"priority": each, "sequence": sequence} for each, sequence in zip(command["priorities"], sequences)]


def convert(command: Message) -> None:
    """Encodes a text as a name, or the other way round."""
    say(result="text", text=getattr(distrilock, command["do"])(command["text"]))


def start_threads(
    command: Message, lock: Callable[..., distrilock.Held], order: List[int], threads: List[Future[None]]
) -> None:
    """Starts each thread when the one before it has made its call."""

    def work(index: int, arguments: Message, done: Future[None]) -> None:
        try:
            with lock(command["lock"], **arguments):
                order.append(index)
            done.set_result(None)
        except distrilock.DistrilockError as error:
            done.set_exception(error)

    def queued() -> int:
        return sum(len(each) for each in _queue._queues.copy().values())

    for index, arguments in enumerate(task_options(command), len(threads)):
        threads.append(Future())
        threading.Thread(target=work, args=(index, arguments, threads[-1]), daemon=True).start()
        while "server" in command and queued() <= index and not any(each.done() for each in threads):
            time.sleep(0.001)


def shows(changes: distrilock.Changes, command: Message) -> bool:
    """Whether the lock of a watch command is among the changes."""
    return any(each["lock"] == command["lock"] for each in changes.locks)


def call_of(library: Any, command: Message, work: Callable[[Any], Any]) -> Any:
    """Makes the call for a command `once` or `lead`."""
    if command["do"] == "lead":
        return library.lead(command["lock"], work, server=command["server"], **options(command))
    names = "server", "per", "zone", "success", "join"
    arguments: Message = {name: command[name] for name in names if name in command}
    for argument, member in ("per", "every_ms"), ("wait", "wait_ms"):
        if member in command:
            arguments[argument] = command[member] / 1000
    return library.once(*command["locks"], for_key=command.get("key"), **arguments, **options(command)).run(work)


def run_function(command: Message, finishes: queue.Queue[Message]) -> None:
    """Carries out a command `once` or `lead` with the blocking client."""

    def work(held: distrilock.Held) -> None:
        say(result="working", key=held.period)
        if command.get("blind"):
            FINISHED.wait()
            return
        while finishes.empty():
            if held.wait_lost(0.02):
                say(event="lost")
                if not command.get("lingers"):
                    return
                break
        if finishes.get().get("fails"):
            raise WorkError

    try:
        say(result="skipped" if call_of(distrilock, command, work) is False else "done")
    except WorkError:
        say(result="work_failed")
    except distrilock.DistrilockError as error:
        error_said(error)


async def await_function(command: Message, finishes: asyncio.Queue[Message]) -> None:
    """The same with asyncio."""

    async def work(held: aio.Held) -> None:
        say(result="working", key=held.period)
        if command.get("blind"):
            FINISHED.wait()
            return
        try:
            finish = await finishes.get()
        except asyncio.CancelledError:
            say(event="lost")
            finish = await finishes.get() if command.get("lingers") else {}
        if finish.get("fails"):
            raise WorkError

    try:
        say(result="skipped" if await call_of(aio, command, work) is False else "done")
    except WorkError:
        say(result="work_failed")


def commands(
    on_cancel: Callable[[], None], take: Callable[[Optional[Message]], None], on_interrupt: Callable[[], None]
) -> None:
    """Reads commands. A cancel arrives while another command is carried out."""
    for line in sys.stdin:
        command = json.loads(line)
        if command["do"] == "exit":
            break
        if command["do"] == "finish":
            FINISHED.set()
        if command["do"] == "cancel":
            on_cancel()
        elif command["do"] == "interrupt":
            on_interrupt()
        else:
            take(command)
    take(None)


def blocking() -> None:
    """Drives the blocking client in the main thread, which a signal interrupts."""

    unhandled: List[Cancelled] = []

    def cancelled(*_: object) -> None:
        if unhandled:
            raise unhandled.pop()

    is_posix = os.name == "posix"
    if is_posix:
        signal.signal(signal.SIGUSR1, cancelled)
    todo: queue.Queue[Optional[Message]] = queue.Queue()

    def interrupt() -> None:
        unhandled.append(Cancelled())
        # If a signal comes just before a wait begins, Python runs its handler only after that wait.
        while unhandled:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            time.sleep(0.05)

    def interrupt_call() -> None:
        interrupt()
        say(result="interrupted")

    threading.Thread(target=commands, args=(interrupt, todo.put, interrupt_call), daemon=True).start()
    say(can=[*CAN, "fork"] if is_posix else [each for each in CAN if each != "cancel"])
    client: distrilock.Client
    held: distrilock.Held
    order: List[int] = []
    threads: List[Future[None]] = []
    entered: Dict[int, distrilock.Held] = {}
    finishes: queue.Queue[Message] = queue.Queue()
    for command in iter(todo.get, None):
        assert command is not None
        try:
            if command["do"] == "connect":
                client = distrilock.Client(command["server"], **options(command))
                say(result="connected")
            elif command["do"] == "acquire":
                held = client.lock(*names(command), **wanted(command))
                held_said(held)
            elif command["do"] == "connect_and_acquire":
                held = distrilock.lock(*names(command), server=command["server"], **options(command), **wanted(command))
                held_said(held)
            elif command["do"] == "enter":
                call = distrilock.lock if "server" in command else client.lock
                entered[command["id"]] = call(command["lock"], **entering(command))
                held_said(entered[command["id"]])
            elif command["do"] == "look":
                say(result=state(entered[command["id"]]))
            elif command["do"] == "leave":
                entered.pop(command["id"]).release()
                say(result="released")
            elif command["do"] == "release":
                held.release()
                say(result="released")
            elif command["do"] == "close":
                client.close()
                say(result="closed")
            elif command["do"] == "check":
                say(result=state(held))
            elif command["do"] in ("name_of_text", "shown_name"):
                convert(command)
            elif command["do"] == "spawn":
                spawn()
            elif command["do"] == "verify":
                held.verify()
                say(result="held")
            elif command["do"] == "acquire_each":
                many = [client.lock(name, wait=0) for name in command["locks"]]
                say(result="held")
            elif command["do"] == "check_each":
                say(result="checked", lost=[each.names[0] for each in many if each.lost])
            elif command["do"] == "release_each":
                for each in many:
                    with suppress(distrilock.LostError):
                        each.release()
                say(result="released")
            elif command["do"] == "start_tasks":
                lock = partial(distrilock.lock, server=command["server"]) if "server" in command else client.lock
                start_threads(command, lock, order, threads)
                say(result="started")
            elif command["do"] == "join_tasks":
                for thread in threads:
                    thread.result()
                say(result="joined", order=order)
            elif command["do"] == "watch":
                say(result="seen" if any(shows(each, command) for each in client.watch()) else "failed")
            elif command["do"] in ("settings", "pause", "history"):
                managed_said(manage(client, command))
            elif command["do"] == "set_members":
                with ThreadPoolExecutor() as callers:
                    list(callers.map(client.configure, member_changes(command)))
                say(result="configured")
            elif command["do"] == "report":
                held.report(command["status"])
                say(result="reported")
            elif command["do"] == "stamp":
                stamp_said(held.stamp(stamp_age(command)))
            elif command["do"] == "once" and command.get("interruptible"):
                run_function(command, finishes)
            elif command["do"] in ("once", "lead"):
                threading.Thread(target=run_function, args=(command, finishes), daemon=True).start()
            elif command["do"] == "finish":
                finishes.put(command)
            elif command["do"] == "fork":
                fork(held)
        except Cancelled:
            say(result="cancelled")
        except (distrilock.DistrilockError, Warning) as error:
            error_said(error)


class Entered:
    """A lock of the command `enter`, with asyncio. A block runs in a task of its own, and outlasts
    its cancellation until the command `leave`."""

    held: aio.Held
    _block: Optional[asyncio.Task[None]] = None

    async def enter(self, opening: aio.Opening[aio.Held], is_block: bool) -> None:
        self.held = await opening
        if is_block:
            self._may_end = asyncio.Event()
            self._block = asyncio.create_task(self._run())
            await asyncio.sleep(0)

    async def _run(self) -> None:
        async with self.held:
            with suppress(asyncio.CancelledError):
                await self._may_end.wait()
            await self._may_end.wait()

    async def leave(self) -> None:
        if self._block:
            self._may_end.set()
            await self._block
        else:
            await self.held.release()


async def with_await() -> None:
    """Drives the client for asyncio."""
    loop = asyncio.get_running_loop()
    todo: asyncio.Queue[Optional[Message]] = asyncio.Queue()
    task: Optional[asyncio.Task[None]] = None
    client: aio.Client
    held: aio.Held
    many: List[aio.Held] = []
    tasks: List[asyncio.Task[None]] = []
    entered: Dict[int, Entered] = {}
    finishes: asyncio.Queue[Message] = asyncio.Queue()
    order: List[int] = []

    async def work(command: Message, index: int, arguments: Message) -> None:
        lock = partial(aio.lock, server=command["server"]) if "server" in command else client.lock
        async with lock(command["lock"], **arguments):
            order.append(index)

    async def carry_out(command: Message) -> None:
        nonlocal client, held
        try:
            if command["do"] == "connect":
                client = await aio.connect(command["server"], **options(command))
                say(result="connected")
            elif command["do"] == "acquire":
                held = await client.lock(*names(command), **wanted(command))
                held_said(held)
            elif command["do"] == "connect_and_acquire":
                held = await aio.lock(*names(command), server=command["server"], **options(command), **wanted(command))
                held_said(held)
            elif command["do"] == "enter":
                call = aio.lock if "server" in command else client.lock
                each_lock = entered[command["id"]] = Entered()
                await each_lock.enter(call(command["lock"], **entering(command)), command.get("block", False))
                held_said(each_lock.held)
            elif command["do"] == "look":
                say(result=state(entered[command["id"]].held))
            elif command["do"] == "leave":
                await entered.pop(command["id"]).leave()
                say(result="released")
            elif command["do"] == "release":
                await held.release()
                say(result="released")
            elif command["do"] == "close":
                await client.close()
                say(result="closed")
            elif command["do"] == "check":
                say(result=state(held))
            elif command["do"] in ("name_of_text", "shown_name"):
                convert(command)
            elif command["do"] == "spawn":
                spawn()
            elif command["do"] == "verify":
                await held.verify()
                say(result="held")
            elif command["do"] == "acquire_each":
                many.extend(await asyncio.gather(*(client.lock(name, wait=0) for name in command["locks"])))
                say(result="held")
            elif command["do"] == "check_each":
                say(result="checked", lost=[each.names[0] for each in many if each.lost])
            elif command["do"] == "release_each":
                for error in await asyncio.gather(*(each.release() for each in many), return_exceptions=True):
                    if error and not isinstance(error, distrilock.LostError):
                        raise error
                say(result="released")
            elif command["do"] == "start_tasks":
                for each in enumerate(task_options(command), len(tasks)):
                    tasks.append(asyncio.create_task(work(command, *each)))
                await asyncio.sleep(0)
                say(result="started")
            elif command["do"] == "join_tasks":
                await asyncio.gather(*tasks)
                say(result="joined", order=order)
            elif command["do"] in ("settings", "pause", "history"):
                managed_said(await manage(client, command))
            elif command["do"] == "set_members":
                await asyncio.gather(*map(client.configure, member_changes(command)))
                say(result="configured")
            elif command["do"] == "report":
                await held.report(command["status"])
                say(result="reported")
            elif command["do"] == "stamp":
                stamp_said(await held.stamp(stamp_age(command)))
            elif command["do"] in ("once", "lead"):
                await await_function(command, finishes)
            elif command["do"] == "watch":
                async for changes in await client.watch():
                    if shows(changes, command):
                        return say(result="seen")
                say(result="failed")
        except asyncio.CancelledError:
            say(result="cancelled")
        except (distrilock.DistrilockError, Warning) as error:
            error_said(error)

    def take(command: Optional[Message]) -> None:
        loop.call_soon_threadsafe(todo.put_nowait, command)

    handlers = lambda: take({"do": "cancel"}), take, lambda: take({"do": "interrupt"})
    reader = threading.Thread(target=commands, args=handlers, daemon=True)
    reader.start()
    say(can=CAN)
    while True:
        command = await todo.get()
        if command is None:
            return
        if command["do"] == "cancel":
            assert task
            task.cancel()
        elif command["do"] == "interrupt":
            assert task
            task.cancel()
            say(result="interrupted")
        elif command["do"] == "finish":
            finishes.put_nowait(command)
        else:
            task = asyncio.create_task(carry_out(command))


if __name__ == "__main__":
    asyncio.run(with_await()) if sys.argv[1:] == ["aio"] else blocking()
