"""Mistakes with which a call might end normally without having done what was meant."""

from __future__ import annotations

import asyncio
import inspect
import json
import tempfile
import threading
import time
import unittest
import warnings
from contextlib import suppress
from typing import Any, Dict, List, Tuple
from unittest import mock

from support import CONFORMANCE, TIMEOUT, Daemon

import distrilock
from distrilock import Change, _host_names, aio, filelock

TOLD = "stop = threading.Event()\nwith {}, on_lost=lambda lost: stop.set()) as held:\n end(); stop.wait(TIMEOUT)"

#: Programs that stop their work early after `end()`, and rely on the release to say so.
STYLES = [
    TOLD.format("lock(NAME"),
    TOLD.format("Client().lock(NAME, 'other'"),
    TOLD.format("FileLock(PATH"),
    "held = lock(NAME); end(); held.wait_lost(TIMEOUT); held.release()",
    """async def main():
        stop = asyncio.Event()
        async def on_lost(lost): stop.set()
        held = await aio.lock(NAME, on_lost=on_lost)
        end(); await asyncio.wait_for(stop.wait(), TIMEOUT); await held.release()""",
    """async def main():
        async with aio.lock(NAME):
            with suppress(asyncio.CancelledError): end(); await asyncio.sleep(TIMEOUT)""",
]

#: A program, and a pattern for its warnings and its error.
MISTAKES: List[Tuple[str, str]] = [
    ("with lock('a', 'b', wait=TIMEOUT, on_lost=print) as held: held.stamp(0)", "^$"),
    ("async def main():\n async with aio.lock('a'): pass", "^$"),
    ("lock('')", "BadNameError"),
    ("lock(['a', 'b'])", "BadNameError"),
    ("lock('lock:user:42')", "BadNameError.*name_of_text"),
    ("@locked\ndef work(): pass", "BadNameError"),
    ("@locked('a')\nasync def work(): pass", "TypeError.*after the release"),
    ("@locked('a')\ndef work(): yield", "TypeError.*after the release"),
    ("import contextlib\n@locked('a')\n@contextlib.contextmanager\ndef work(): yield\nwork()", "TypeError.*generator"),
    ("def work(): yield\nonce('lazy', per=60).run(lambda _: work())", "TypeError.*generator"),
    ("async def work(): yield\nlead('a', lambda _: work())", "TypeError.*generator"),
    ("@aio.lock('a')\ndef work(): pass", "TypeError.*only async"),
    ("@admin.lock('a')\ndef work(): pass", "TypeError.*no decorator"),
    ("once('a', per='day')", "Warning.*has run nothing"),
    ("once('a')", "TypeError.*either per= or for_key="),
    ("once('a', per='1d')", "ValueError.*none of hour"),
    ("once('a', for_key='').run(repr)", "BadRequestError.*for_key= must not be empty"),
    ("once('a', for_key='v1', zone='UTC')", "ValueError.*zone="),
    ("import datetime; once('a', per='day', zone=datetime.timezone.utc)", "TypeError.*zone= must be a name"),
    ("once('a', per='day', zone='Asia/Nowhere').run(repr)", "BadRequestError"),
    ("once('new', per=60).run(lambda _: asyncio.sleep(0))", "TypeError.*after the release"),
    ("lead('a', repr, wait=5)", "TypeError.*unexpected keyword"),
    ("lock('a', 60)", "BadNameError"),
    ("lock(name='a')", "BadRequestError"),
    ("lock('a', timeout=5)", r"^TypeError..lock\(\).*'timeout'; use wait=SECONDS.*are: wait, .*on_lost, server, name"),
    ("lock('a').release(); lock('a', timeout=None)", "TypeError.*use wait=SECONDS"),
    ("lock(pool='rig')", r"^TypeError.*pool.*; use distrilock.Pool"),
    ("aio.lock(pool='rig')", r"^TypeError.*pool.*; use distrilock.Pool"),
    ("Client(pool='rig')", "^TypeError.*'pool'; its options"),
    ("with lock('a') as held: [getattr(each, name) for each in (held, type(held)) for name in dir(each)]", "^$"),
    (
        (
            "from contextlib import AbstractAsyncContextManager as Manager\n"
            "with lock('a') as held: assert not isinstance(held, Manager)\n"
            "assert not hasattr(held, '__aenter__') and not hasattr(type(held), '__aenter__')"
        ),
        "^$",
    ),
    ("lock('a', blocking=False)", "TypeError.*use wait=0"),
    ("lock('a', tokn='secret')", "^(?!.*secret)TypeError.*'tokn'; its options are: .* token,"),
    ("admin.lock('a', timeout=5)", "^TypeError..Client.lock.*use wait=SECONDS.*are: wait, .*on_lost..$"),
    ("Client(timeout=5)", r"^TypeError..Client\(\).*wait=SECONDS to lock.*connect_timeout=.*are: server, name"),
    ("aio.lock('a', timeout=5)", "^TypeError..aio.lock.*use wait=SECONDS.*are: wait, .*stop_within"),
    ("aio.connect(timeout=5)", "^TypeError..aio.connect.*connect_timeout=.*are: server, name"),
    ("async def main():\n async with aio.connect() as it: await it.lock('a', timeout=5)", "TypeError.*use wait="),
    ("FileLock(PATH, wait=5)", "^TypeError..FileLock.*use timeout=SECONDS.*are: lock_file, timeout, .*server"),
    ("FileLock(PATH).acquire(wait=5)", "^TypeError..FileLock.acquire.*use timeout=SECONDS.*are: timeout, "),
    ("lock('a', wait='60')", "TypeError.*seconds"),
    ("lock('a', server='')", "ConnectError|SettingError"),
    ("lock('a', take=2)", "BadRequestError"),
    ("lock('a', shared='false')", "TypeError.*count as True"),
    ("Client(token_in_clear='0')", "TypeError.*count as True"),
    ("lock('a', stop_within=-1)", "ValueError.*stop_within"),
    ("lock('a')", "Warning.*nobody keeps it"),
    ("aio.lock('a')", "Warning.*never awaited"),
    ("held = lock('a')\nfor _ in 1, 2:\n with held: pass", "LostError.*call lock"),
    ("async def main():\n held = await aio.lock('a')\n for _ in 1, 2:\n  async with held: pass", "LostError"),
    (
        (
            "from concurrent.futures import ThreadPoolExecutor\n"
            "def work(held):\n with held: held.verify()\n"
            "with ThreadPoolExecutor() as pool: pool.submit(work, lock('a').__enter__()).result()"
        ),
        "^$",
    ),
    (
        (
            "from contextlib import ExitStack\n"
            "with ExitStack() as stack: held = stack.enter_context(lock('a')); stack.pop_all()\n"
            "with held: pass\nassert not held.valid_for"
        ),
        "^$",
    ),
    (
        (
            "async def main():\n held = await (await aio.lock('a')).__aenter__()\n"
            " async with held: pass\n assert not held.valid_for"
        ),
        "^$",
    ),
    ("import sys\nlock('a', wait=sys.maxsize).release()", "^$"),
    ("from distrilock import Client\nwith Client() as client, client.watch() as watch: watch.next(1e30)", "^$"),
    ("from distrilock import Client\nClient(connect_timeout=float('inf')).close()", "^$"),
    ("from distrilock.filelock import FileLock\nwith FileLock('a', 10**400).acquire(10**400): pass", "^$"),
    ("held = lock('a'); held.release(); assert held.wait_lost(float('inf')) is None", "^$"),
    ("lock(Wanted('a'), slots=4).release()", "Warning.*only to names that are strings"),
    ("lock('a', on_lost=threading.Event()).release()", "Warning.*takes the error"),
    ("lock('a', on_lost=threading.Event().set).release()", "Warning.*takes the error"),
    ("lock('a', on_lost=asyncio.sleep).release()", "Warning.*would never run"),
    ("with lock('a') as held: held.stamp(time.time())", "Warning.*seconds ago"),
    ("with lock('a') as held: held.record(0, time.time())", "Warning.*seconds ago"),
    ("@FileLock(PATH)\ndef work(): assert admin.peek(NAME)['locked']\nwork()", "^$"),
    ("@FileLock(PATH)\nasync def work(): pass", "TypeError.*after the release"),
    ("@FileLock(PATH)\ndef work(): yield", "TypeError.*after the release"),
    ("with FileLock(PATH): FileLock(PATH).acquire(0)", "^Timeout"),
    ("admin.configure(Change.pause(NAME, 'freeze')); FileLock(PATH).acquire(0)", "Warning.*nobody does.*Timeout"),
    ("Change.members('rig', 'rig1')", "TypeError.*list"),
    ("Change.hosts('a', 'db1')", "TypeError.*list"),
    ("admin.configure(Change.hosts('a', ['db1,db2']))", "not a host"),
    ("admin.configure(Change.pause('a', 'broken', member=''))", "not a member"),
    ("Change.pause('a', 'freeze', until=3600)", "TypeError.*datetime"),
]


class UsageTest(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.daemon = Daemon("--tcp", f"unix:{folder.name}/socket")
        self.addCleanup(self.daemon.stop)
        self.admin = distrilock.Client(f"unix:{folder.name}/socket")
        self.addCleanup(self.admin.close)
        self.path = f"{folder.name}/index"
        self.name = filelock.name_of_path(self.path)

    def outcome(self, program: str, **more: object) -> str:
        """Runs a program, and its async `main` if it has one. Returns its warnings and its error."""
        scope: Dict[str, Any] = {name: getattr(distrilock, name) for name in distrilock.__all__}
        scope.update(more, aio=aio, asyncio=asyncio, threading=threading, time=time, suppress=suppress)
        scope.update(FileLock=filelock.FileLock, admin=self.admin, NAME=self.name, PATH=self.path, TIMEOUT=TIMEOUT)
        errors = []
        variables = mock.patch.dict("os.environ", DISTRILOCK_SERVER=self.daemon.server)
        with variables, warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("ignore")
            warnings.simplefilter("always", RuntimeWarning)
            try:
                exec(program, scope)  # noqa: S102
                if "main" in scope:
                    asyncio.run(scope["main"]())
            except Exception as error:  # noqa: BLE001
                errors.append(repr(error))
        return " ".join([*(repr(each.message) for each in caught), *errors])

    def kick(self) -> None:
        self.admin._ask("kick", lock=self.name, reason="maintenance", after_ms=60_000).result()

    def test_usage_errors_are_refused_or_warned_of(self) -> None:
        """Each mistake is refused or warned of, and correct use is quiet."""
        for program, expected in MISTAKES:
            with self.subTest(program):
                self.assertRegex(self.outcome(program), expected)

    def test_work_that_was_cut_short_is_no_success(self) -> None:
        """In each style, the release warns of a kick, and raises the daemon's stop."""
        for program in STYLES:
            with self.subTest(program):
                self.setUp()
                self.assertRegex(self.outcome(program, end=self.kick), "^RuntimeWarning.*cut short.*maintenance")
                self.assertRegex(self.outcome(program, end=self.daemon.process.terminate), "^RevokedError.*stops")

    def test_work_that_ignores_a_kick_is_complete(self) -> None:
        """A block that never looks at its lock, and ends in time, gets no warning."""
        program = "with lock(NAME) as held: end(); assert held._grant.reported.wait(TIMEOUT)"
        self.assertEqual(self.outcome(program, end=self.kick), "")

    def test_work_that_a_stop_has_waited_for_is_complete(self) -> None:
        """A block that never looks at its lock succeeds. One that has seen the loss does not."""
        until_revoked = "end(); assert held._grant.reported.wait(TIMEOUT)"
        for program, expected in [
            (f"with lock(NAME) as held: {until_revoked}", "^$"),
            (f"with Client().lock(NAME, 'other') as held: {until_revoked}", "^$"),
            (f"async def main():\n held = await aio.lock(NAME); {until_revoked}; await held.release()", "^$"),
            (f"with lock(NAME) as held: {until_revoked}; held.valid_for", "^RevokedError"),
        ]:
            with self.subTest(program):
                self.setUp()
                self.assertRegex(self.outcome(program, end=self.daemon.process.terminate), expected)

    def test_work_that_watches_another_lock_is_no_success(self) -> None:
        """The inner work ends early for the outer lock's loss. The next line must not run."""
        listening = "stop = threading.Event()\nwith lock(NAME, on_lost=lambda lost: stop.set()):"
        inner = "end(); assert inner._grant.reported.wait(TIMEOUT)"
        for program in [
            f"c = Client()\nwith c.lock(NAME) as job:\n with c.lock('t') as inner: {inner}; job.wait_lost(TIMEOUT)\n 1 / 0",
            f"with FileLock(PATH) as job:\n with lock('t') as inner:\n  {inner}\n  while job.is_locked: pass\n 1 / 0",
            f"{listening}\n with lock('t') as inner: {inner}; stop.wait(TIMEOUT)\n 1 / 0",
        ]:
            with self.subTest(program):
                self.setUp()
                self.assertRegex(self.outcome(program, end=self.daemon.process.terminate), "^RevokedError.*stops")

    def test_calls_show_their_arguments(self) -> None:
        """Frameworks read them by getfullargspec(), which does not look behind a decorator."""
        for call, argument in [
            (distrilock.lock, "wait"),
            (distrilock.Client, "server"),
            (distrilock.Client.lock, "wait"),
            (aio.lock, "wait"),
            (aio.connect, "server"),
            (aio.Client, "token"),
            (aio.Client.lock, "wait"),
            (filelock.FileLock.acquire, "timeout"),
        ]:
            with self.subTest(call):
                found = inspect.getfullargspec(call)
                self.assertIn(argument, [*found.args, *found.kwonlyargs])
                self.assertNotIsInstance(found.annotations[argument], str)

    def test_a_callback_that_fails_still_cancels_the_block(self) -> None:
        """`on_lost` raises an error. The task must not go on with its work."""
        program = """async def main():
            async with aio.lock(NAME, on_lost=lambda lost: 1 / 0): end(); await asyncio.sleep(TIMEOUT)"""
        with self.assertLogs("asyncio"):
            self.assertRegex(self.outcome(program, end=self.kick), "^RevokedError")

    def test_tasks_share_one_call(self) -> None:
        """Two tasks use one `aio.lock` like a semaphore. Each keeps its slot until its own end."""
        program = """async def main():
            gpu, entered, left = aio.lock("gpu", slots=2), asyncio.Event(), asyncio.Event()
            async def second():
                async with gpu as held: entered.set(); await left.wait(); held.check()
            async with gpu: task = asyncio.create_task(second()); await entered.wait()
            left.set(); await task
            assert not admin.peek("gpu")["locked"]"""
        self.assertEqual(self.outcome(program), "")

    def test_one_pause_is_lifted(self) -> None:
        """The end of a window leaves the pause of an incident."""
        self.admin.configure(Change.pause("a", "incident"), Change.pause("a", "window"))
        self.admin.configure(Change.lift("a", "window"))
        self.assertEqual([each["reason"] for each in self.admin.settings("a")[0]["pauses"]], ["incident"])

    def test_a_host_is_known_by_its_domain(self) -> None:
        """The client finds the same names as all others, and the daemon judges it by them."""
        for case in json.loads((CONFORMANCE / "host-names.json").read_bytes()):
            self.assertEqual(_host_names.names_in(case["host"], case["file"]), case["names"])
        self.admin.configure(Change.hosts("a", ["*.test"]), Change.hosts("b", ["db1.prod"]))
        with mock.patch.object(_host_names, "of_this_host", return_value=["db1", "db1.test"]):
            self.assertRegex(self.outcome("with lock('a'): lock('b')"), "^WrongHostError.*db1.test .* hosts of b")


if __name__ == "__main__":
    unittest.main()
