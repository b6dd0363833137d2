"""A program asks for what it holds itself: it is refused where nobody else can release the lock,
and only there."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import threading
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Iterator, List, Tuple
from unittest import mock

from support import CLIENT, TIMEOUT, Daemon, eventually, program

import distrilock
from distrilock import Client, DeadlockError, Wanted, _job, _nesting, aio


class NestingTest(unittest.TestCase):
    daemon: Daemon

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        environment = mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": cls.daemon.server})
        environment.start()
        cls.addClassCleanup(environment.stop)
        cls.addClassCleanup(cls.daemon.stop)

    def run_python(self, code: str, *before: str) -> "subprocess.CompletedProcess[str]":
        command = [*before, sys.executable, "-c", f"import distrilock\n{code}"]
        environment = {**os.environ, "PYTHONPATH": str(CLIENT)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def test_nobody_else_could_release_it(self) -> None:
        """A program with one thread acquires a lock twice."""
        ended = self.run_python("a = distrilock.lock('a'); b = distrilock.lock('b', 'a')")
        self.assertIn("DeadlockError: this thread holds the lock a already", ended.stderr)
        self.assertIn("acquire it only once", ended.stderr)

    def test_a_signal_handler_asks_for_what_it_has_interrupted(self) -> None:
        """The interrupted call is granted first, and cannot return before the handler."""
        ended = self.run_python(
            "import signal, threading, time\n"
            "holder = distrilock.Client(); held = holder.lock('i')\n"
            "def then(waiters, action):\n"
            "    while holder.peek('i')['waiters'] < waiters: time.sleep(0.005)\n"
            "    action()\n"
            "def interrupt(*_):\n"
            "    signal.signal(signal.SIGUSR1, signal.SIG_IGN)\n"
            "    threading.Thread(target=then, args=(2, held.release)).start()\n"
            "    distrilock.lock('i')\n"
            "signal.signal(signal.SIGUSR1, interrupt)\n"
            "def signal_when_queued(*_):\n"
            "    then(1, lambda: signal.raise_signal(signal.SIGUSR1))\n"
            "    return ()\n"
            "distrilock._nesting.detect_deadlock = signal_when_queued\n"
            "distrilock.lock('i')"
        )
        self.assertIn("DeadlockError: the lock i was granted to the call that this signal handler", ended.stderr)

    def test_a_blocking_call_stops_the_coroutine_that_holds_it(self) -> None:
        """Two tasks of one loop use the blocking API."""
        ended = self.run_python(
            "import asyncio\n"
            "async def work():\n"
            "    with distrilock.lock('c'): await asyncio.sleep(0)\n"
            "async def main(): await asyncio.gather(work(), work())\n"
            "asyncio.run(main())"
        )
        self.assertRegex(ended.stderr, "DeadlockError: this thread holds the lock c already.*distrilock.aio")

    def test_a_blocking_call_stops_the_task_that_is_granted_it(self) -> None:
        """The task has asked first, with its hello or over a connection that it had before, and
        cannot go on. A thread waits in between. Both get the lock after the refusal."""

        async def job(opening: aio.Opening[aio.Held]) -> None:
            async with opening:
                pass

        async def main(holder: Client, is_connected: bool) -> None:
            async with aio.connect() as client:
                held = holder.lock("w")
                task = asyncio.create_task(job(client.lock("w") if is_connected else aio.lock("w", note="new")))
                await asyncio.sleep(0)
                eventually("the task waits", lambda: holder.peek("w")["waiters"] == 1)
                thread = asyncio.get_running_loop().run_in_executor(None, lambda: distrilock.lock("w").release())
                eventually("the thread waits", lambda: holder.peek("w")["waiters"] == 2)
                held.release()
                self.assertRaisesRegex(DeadlockError, "granted to a task", distrilock.lock, "w")
                self.assertRaisesRegex(DeadlockError, "granted to a task", distrilock.lock, "w", replace="waiting")
                await asyncio.gather(task, thread)

        with Client() as holder:
            for is_connected in False, True:
                asyncio.run(main(holder, is_connected))

    def test_a_fork_enters_its_parents_lock(self) -> None:
        """So does python-daemon with its `pidfile`. The block must not run."""
        ended = self.run_python(
            "import os\nheld = distrilock.lock('f')\nif os.fork(): os.wait()\nelse:\n    with held: print('works')"
        )
        self.assertEqual(ended.stdout, "")
        self.assertRegex(ended.stderr, "LostError: .*the parent process's")

    def test_a_signal_handler_releases_it(self) -> None:
        """A program with one thread gives its lock back in a signal handler, long after it has
        asked again. It is neither refused nor warned."""
        for options in "", "slots=1":
            ended = self.run_python(
                "import signal; distrilock._nesting.WARN_AFTER = 0.01\n"
                f"held = distrilock.lock('p', {options})\n"
                "signal.signal(signal.SIGALRM, lambda *_: held.release())\n"
                "detect = distrilock._nesting.detect_deadlock\n"
                "def then_signal(*all): yield from detect(*all); signal.setitimer(signal.ITIMER_REAL, 0.1)\n"
                "distrilock._nesting.detect_deadlock = then_signal\n"
                f"distrilock.lock('p', {options}).release()"
            )
            self.assertEqual((ended.stderr, ended.returncode), ("", 0))

    def test_a_thread_that_threading_does_not_know_releases_it(self) -> None:
        """It is started through `_thread`, as C libraries start theirs."""
        ended = self.run_python(
            "import _thread, threading; held, runs = distrilock.lock('u'), threading.Event()\n"
            "warned = threading.Event(); distrilock._nesting.WARN_AFTER = 0.01\n"
            "distrilock._nesting._warn_of_wait = lambda _: warned.set()\n"
            "_thread.start_new_thread(lambda: (runs.set(), warned.wait(), held.release()), ()); runs.wait()\n"
            "distrilock.lock('u').release()"
        )
        self.assertEqual(ended.returncode, 0, ended.stderr)

    def test_only_garbage_refers_to_it(self) -> None:
        """The lock is in a cycle of objects that nobody refers to."""
        ended = self.run_python(
            "import gc; gc.disable(); cycle = [distrilock.lock('q')]; cycle.append(cycle); del cycle\n"
            "distrilock.lock('q').release()"
        )
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertIn("since nobody keeps it", ended.stderr)

    def test_a_suspicion_ends_no_wait(self) -> None:
        """Warnings are errors, and another thread releases the lock after the warning."""
        with mock.patch.object(_nesting, "WARN_AFTER", 0.01), warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("error")
            held = distrilock.lock("r")
            with ThreadPoolExecutor() as threads:
                threads.submit(eventually, "it has warned", lambda: caught).add_done_callback(lambda _: held.release())
                distrilock.lock("r").release()
        self.assertIn("waits for itself", str(caught[0].message))

    def test_tasks_wait_for_each_other_in_silence(self) -> None:
        """A task waits for a long time for the lock of another task."""

        async def job() -> None:
            async with aio.lock("s"):
                await asyncio.sleep(0.2)

        async def main() -> None:
            await asyncio.gather(job(), job())

        with mock.patch.object(_nesting, "WARN_AFTER", 0.01), warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", RuntimeWarning)
            asyncio.run(main())
        self.assertEqual([each for each in caught if each.category is RuntimeWarning], [])

    def test_tasks_of_the_only_thread_wait_for_each_other(self) -> None:
        """Unlike asyncio.run(), this loop sets no signal handler that might release the lock."""
        ended = self.run_python(
            "import asyncio; from distrilock import aio, _nesting\n"
            "loop, detect = asyncio.new_event_loop(), _nesting.detect_deadlock\n"
            "held = loop.run_until_complete(aio.lock('aa'))\n"
            "def then_release(*all): yield from detect(*all); loop.create_task(held.release())\n"
            "_nesting.detect_deadlock = then_release\n"
            "loop.run_until_complete(loop.run_until_complete(aio.lock('aa')).release())"
        )
        self.assertEqual(ended.returncode, 0, ended.stderr)

    def test_no_other_thread_releases_it_while_the_program_ends(self) -> None:
        """Python has stopped the other threads for good by then."""
        with ThreadPoolExecutor(1) as thread:
            held = thread.submit(distrilock.lock, "bb").result(TIMEOUT)
        with mock.patch.object(_nesting, "sys", mock.Mock(is_finalizing=lambda: True, modules=sys.modules)):
            self.assertRaisesRegex(DeadlockError, "this program ends", distrilock.lock, "bb")
        held.release()

    def test_others_are_queued_in_between(self) -> None:
        """A thread asks for the lock of its own block while another thread waits for it."""
        with ThreadPoolExecutor() as threads, Client() as client, distrilock.lock("t"):
            threads.submit(lambda: distrilock.lock("t").release())
            eventually("it waits", lambda: client.peek("t")["waiters"] == 1)
            self.assertRaises(DeadlockError, distrilock.lock, "t")

    def test_the_block_is_around_the_call(self) -> None:
        """A thread, one of several, asks for a lock inside of the block that releases it. That ends
        neither block nor lock."""

        def nest() -> None:
            with distrilock.lock("b") as held:
                for again in (Client().lock, distrilock.lock):
                    with self.assertRaises(DeadlockError) as error:
                        again("b")
                    self.assertEqual(error.exception.lock, "b")
                held.verify()

        with ThreadPoolExecutor() as threads:
            threads.submit(nest).result(TIMEOUT)

    def test_what_can_succeed(self) -> None:
        """Shared locks, slots that are left, waits with a limit, and other locks are not
        refused."""
        with distrilock.lock("c", shared=True), distrilock.lock("c", shared=True):
            with self.assertRaises(distrilock.LockTimeoutError):
                distrilock.lock("c", wait=0.1)
            self.assertRaises(DeadlockError, distrilock.lock, "c")
        with distrilock.lock("d", slots=3), distrilock.lock("d", slots=3), distrilock.lock("e"):
            with self.assertRaises(DeadlockError):
                distrilock.lock("d", slots=3, take=2)
            with distrilock.lock("d", slots=3):
                pass

    def test_a_wait_for_others_inside_a_block_is_not_refused(self) -> None:
        """The block has the same name, but the call lacks only what another thread holds."""
        elsewhere = Daemon()
        self.addCleanup(elsewhere.stop)

        server = self.daemon.server
        cases: List[Tuple[Wanted, List[Wanted], str]] = [
            (Wanted("x", shared=True), [Wanted("x", shared=True), Wanted("y")], server),
            (Wanted("z", slots=2), [Wanted("z", slots=2)], server),
            (Wanted("x"), [Wanted("x")], elsewhere.server),
        ]
        detect = _nesting.detect_deadlock

        def then_release(*arguments: Any) -> _nesting.Steps:
            yield from detect(*arguments)
            threads.submit(rivals.release)

        with ThreadPoolExecutor(1) as threads, mock.patch.object(_nesting, "detect_deadlock", then_release):
            for own, wanted, where in cases:
                rivals = threads.submit(distrilock.lock, wanted[-1], server=where, wait=TIMEOUT).result()
                with distrilock.lock(own, wait=TIMEOUT):
                    distrilock.lock(*wanted, server=where).release()

    def test_another_thread_releases_it(self) -> None:
        """The thread that waits holds the lock, and another one releases it: that is no deadlock,
        but worth a warning if it takes long."""
        with mock.patch.object(_nesting, "WARN_AFTER", 0.05), warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            held = distrilock.lock("f")

            def release() -> None:
                eventually("it has warned", lambda: caught)
                held.release()

            thread = threading.Thread(target=release)
            thread.start()
            with distrilock.lock("f"):
                thread.join()
        self.assertEqual([(each.category, each.filename) for each in caught], [(RuntimeWarning, __file__)])

    def test_another_thread_continues_the_generator(self) -> None:
        """Web frameworks enter the block of a generator in one thread and leave it in another: the
        first one may ask for the lock meanwhile."""

        def hold() -> Iterator[None]:
            with distrilock.lock("g"):
                yield

        soon, warning = mock.patch.object(_nesting, "WARN_AFTER", 0.01), mock.patch.object(_nesting, "_warn_of_wait")
        with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other, soon, warning as warn:
            request = hold()
            one.submit(next, request).result()
            waits = one.submit(distrilock.lock, "g")
            eventually("it has looked for a deadlock", lambda: warn.called or waits.done())
            other.submit(next, request, None).result()
            waits.result(TIMEOUT).release()

    def test_a_task_is_refused_only_the_lock_of_its_own_block(self) -> None:
        """A task asks for the lock whose block it is in. Another task's lock is waited for."""

        async def nest() -> None:
            async with aio.lock("h"):
                with self.assertRaises(DeadlockError):
                    await aio.lock("h")

        async def main() -> None:
            await asyncio.gather(nest(), nest())
            held = await aio.lock("h")
            waits = asyncio.ensure_future(aio.lock("h", wait=None))
            await asyncio.sleep(0.1)
            await held.release()
            await (await waits).release()

        asyncio.run(asyncio.wait_for(main(), TIMEOUT))

    def test_in_a_run(self) -> None:
        """The `distrilock run` around the program holds the lock, and waits for the program."""
        run = (program("distrilock"), "run", "-q")
        for names in ("i",), ("i", "--", program("distrilock"), "run", "-q", "j"):
            ended = self.run_python("distrilock.lock('k', 'i')", *run, *names, "--")
            self.assertIn("DeadlockError: the distrilock run around this program holds the lock i", ended.stderr)
        self.assertEqual(
            self.run_python("distrilock.lock('i', shared=True).release()", *run, "-s", "i", "--").stderr, ""
        )
        ended = self.run_python("distrilock.lock('i', wait=0.1)", *run, "i", "--")
        self.assertIn("LockTimeoutError", ended.stderr)

    def test_a_slot_in_a_run_without_a_key(self) -> None:
        """A run of an early release, which the daemon does not know as one, holds the whole lock."""
        run = (program("distrilock"), "run", "-q", "v", "--", "env", "-u", "DISTRILOCK_JOB")
        ended = self.run_python("distrilock.lock('v', slots=2)", *run)
        self.assertIn("DeadlockError: the distrilock run around this program holds the lock v", ended.stderr)

    def test_an_inherited_environment(self) -> None:
        """The environment is that of a run that does not wait for this process: what counts is that
        the holder is above it."""
        variables = {"DISTRILOCK_HELD": "1", "DISTRILOCK_LOCK": "l,m", "DISTRILOCK_SESSION": "s-5"}
        with mock.patch.dict(os.environ, {**variables, "DISTRILOCK_OUTER": "n/s-4/@guard o//"}):
            runs = _job.outer_runs()
        self.assertEqual(runs, [(["l", "m"], "s-5"), (["n"], "s-4"), (["o"], "")])
        with subprocess.Popen(["sleep", "60"]) as sibling:
            # The first process of a container has none above it.
            above = [(pid, True) for pid in (os.getpid(), os.getppid()) if pid]
            for pid, is_above in (*above, (sibling.pid, False)):
                self.assertEqual(_nesting._is_outer_run("m", {"session": "s-5", "pid": pid}, runs), is_above)
            self.assertFalse(_nesting._is_outer_run("n", {"session": "s-5", "pid": os.getpid()}, runs))
            sibling.kill()


if __name__ == "__main__":
    unittest.main()
