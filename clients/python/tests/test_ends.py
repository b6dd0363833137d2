"""Programs that hold locks, or wait for them, and end: they end at once, and their locks are
free."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
import textwrap
import unittest
from pathlib import Path
from typing import Dict, Tuple

from support import CLIENT, TIMEOUT, Daemon, eventually

import distrilock
import scripted

#: Each program uses the lock of its name, and prints what is expected.
PROGRAMS: Dict[str, Tuple[str, str]] = {
    "generator": (
        """
        def jobs():
            with distrilock.lock(NAME):
                yield 1
                yield 2
        left = jobs()
        next(left)
        """,
        "",
    ),
    "destructor": (
        """
        class Worker:
            def __init__(self): self.lock = distrilock.lock(NAME)
            def __del__(self): self.lock.release(); print("released")
        worker = Worker()
        """,
        "released",
    ),
    "client": (
        """
        class Worker:
            def __init__(self): self.client = distrilock.Client(); self.lock = self.client.lock(NAME)
            def __del__(self): self.client.close(); print("closed")
        worker = Worker()
        """,
        "closed",
    ),
    # One of its locks is released, and the other one is still held.
    "one_of_two": (
        """
        class Worker:
            def __init__(self):
                self.client = distrilock.Client()
                self.one, self.other = self.client.lock("another"), self.client.lock(NAME)
            def __del__(self): self.one.release(); self.other.verify(); print(self.client.peek("another")["locked"])
        worker = Worker()
        """,
        "False",
    ),
    "acquired_at_the_end": (
        """
        class Worker:
            def __del__(self):
                with distrilock.lock(NAME, on_lost=print) as held: held.verify(); print("saved")
        worker = Worker()
        """,
        "saved",
    ),
    # The files that say where the daemon is are read as well.
    "configured_at_the_end": (
        """
        import os, pathlib
        os.environ["XDG_CONFIG_HOME"] = os.path.dirname(__file__)
        file = pathlib.Path(__file__).with_name("distrilock") / "client.toml"
        file.parent.mkdir()
        file.write_text('server = "unused"')
        class Worker:
            def __del__(self):
                with distrilock.lock(NAME): print("saved")
        worker = Worker()
        """,
        "saved",
    ),
    # Nobody is left who could release it.
    "acquired_twice_at_the_end": (
        """
        import threading
        class Worker:
            def __del__(self):
                try: distrilock.lock(NAME)
                except distrilock.DeadlockError: print("refused")
        hold = "with distrilock.lock(name): held.set(); wait()"
        held, worker = threading.Event(), Worker()
        known = {"name": NAME, "held": held, "wait": threading.Event().wait, "distrilock": distrilock}
        threading.Thread(target=exec, args=(hold, known), daemon=True).start()
        held.wait()
        """,
        "refused",
    ),
    "filelock": (
        """
        import distrilock.filelock
        def jobs():
            with distrilock.filelock.FileLock("/tmp/x"), distrilock.lock(NAME):
                yield 1
        left = jobs()
        next(left)
        """,
        "",
    ),
    "exit_handler": (
        """
        import atexit
        def save():
            with distrilock.lock(NAME) as held: held.verify(); print("saved")
        atexit.register(save)
        """,
        "saved",
    ),
    "daemon_threads": (
        """
        import threading
        def hold():
            with distrilock.lock(NAME): held.set(); threading.Event().wait()
        held = threading.Event()
        threading.Thread(target=hold, daemon=True).start()
        held.wait()
        threading.Thread(target=distrilock.lock, args=(NAME,), daemon=True).start()
        with distrilock.Client() as client:
            while not client.peek(NAME)["waiters"]: pass
        """,
        "",
    ),
    "thread_that_goes_on": (
        """
        import threading, time
        def hold():
            with distrilock.lock(NAME) as held:
                while threading.main_thread().is_alive(): time.sleep(0.01)
                held.verify(); print("done"); sys.exit()
        threading.Thread(target=hold).start()
        """,
        "done",
    ),
    "closed_loop": (
        """
        import asyncio, logging
        from distrilock import aio
        logging.disable()  # asyncio complains of tasks that have not ended
        async def hold():
            async with aio.lock(NAME): held.set(); await asyncio.sleep(60)
        async def begin():
            global held; held = asyncio.Event()
            tasks.append(asyncio.ensure_future(hold())); await held.wait()
        tasks, loop = [], asyncio.new_event_loop()
        loop.run_until_complete(begin())
        loop.close()
        """,
        "",
    ),
    "asynchronous_generator": (
        """
        import asyncio
        from distrilock import aio
        async def jobs():
            async with aio.lock(NAME): yield 1
        async def begin(): return await left.__anext__()
        left = jobs()
        print(asyncio.run(begin()))
        """,
        "1",
    ),
    "aio_destructor": (
        """
        import asyncio
        from distrilock import aio
        class Worker:
            async def begin(self): self.lock = await aio.lock(NAME)
            def __del__(self): asyncio.run(self.lock.release()); print("released")
        worker = Worker()
        asyncio.run(worker.begin())
        """,
        "released",
    ),
    "fork": (
        """
        import os
        def jobs():
            with distrilock.lock(NAME): yield 1
        left = jobs()
        next(left)
        if os.fork(): print(os.wait()[1])
        """,
        "0",
    ),
    "processes": (
        """
        import multiprocessing
        def hold(name):
            global left
            def jobs():
                with distrilock.lock(name): yield 1
            left = jobs()
            next(left)
        if __name__ == "__main__":
            with distrilock.lock(NAME):
                for method in "fork", "forkserver", "spawn":
                    child = multiprocessing.get_context(method).Process(target=hold, args=(method,))
                    child.start(); child.join(); print(child.exitcode)
        """,
        "0\n0\n0",
    ),
}


class EndsTest(unittest.TestCase):
    daemon: Daemon

    @classmethod
    def setUpClass(cls) -> None:
        cls.daemon = Daemon()
        cls.addClassCleanup(cls.daemon.stop)

    def begin(self, name: str, program: str, server: str = "") -> "subprocess.Popen[str]":
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        path = Path(folder.name, "program.py")
        path.write_text(f"import sys, distrilock\nNAME = {name!r}\n{textwrap.dedent(program)}")
        environment = {**os.environ, "PYTHONPATH": str(CLIENT), "DISTRILOCK_SERVER": server or self.daemon.server}
        # Newer versions of Python warn of every fork with threads.
        command = [sys.executable, "-W", "ignore", str(path)]
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, env=environment)
        self.addCleanup(process.kill)
        return process

    if sys.version_info >= (3, 12):  # The module of older versions refuses to end one that has had threads.

        def test_a_subinterpreter_ends_while_it_holds_a_lock(self) -> None:
            """A subinterpreter ends while a generator holds a lock. A thread that is left would
            abort the process. Isolated ones have no daemon threads."""
            held = """
                import distrilock
                def jobs():
                    with distrilock.lock("inner", on_lost=print) as held: yield held
                left = jobs()
                next(left).verify()
                """
            program = f"""
                import importlib
                module = "_interpreters" if sys.version_info >= (3, 13) else "_xxsubinterpreters"
                interpreters = importlib.import_module(module)
                for isolated in False, True:
                    kind = ("legacy", "isolated")[isolated] if sys.version_info >= (3, 13) else None
                    inner = interpreters.create(kind) if kind else interpreters.create(isolated=isolated)
                    print(interpreters.run_string(inner, {textwrap.dedent(held)!r}))
                    interpreters.destroy(inner)
                    with distrilock.lock("inner", wait=30): pass
                """
            process = self.begin("outer", program)
            self.assertEqual((process.communicate(timeout=TIMEOUT), process.returncode), (("None\nNone\n", ""), 0))

    def test_the_daemon_is_silent(self) -> None:
        """The daemon answers nothing any more, or the thread that talks to it is busy: the program
        ends all the same, after a while, and learns that its release was not confirmed."""
        release = """
            class Worker:
                def __del__(self):
                    try: held.release()
                    except distrilock.LostError: print("lost")
            distrilock._connection.AT_END_MAX = 0.1
            held, worker = distrilock.lock("a"), Worker()
            """
        idle = f"distrilock._connection.CHANGE_MAX = {TIMEOUT}"
        # With globals of its own: otherwise the thread would keep those of the program.
        busy = """
            import threading, time
            distrilock._connection.CHANGE_MAX = 0.1
            began = threading.Event()
            held._connection.post(eval("lambda _: (began.set(), time.sleep(60))", {"began": began, "time": time}))
            began.wait()
            """
        for more, sent in (idle, ["release"]), (textwrap.dedent(busy), []):
            daemon = scripted.Daemon()
            self.addCleanup(daemon.close)
            process = self.begin("silent", f"{textwrap.dedent(release)}\n{more}", daemon.server)
            peer = daemon.accept()
            peer.yes(peer.expect("acquire"), lock="a")
            self.assertEqual((process.communicate(timeout=TIMEOUT), process.returncode), (("lost\n", ""), 0))
            self.assertEqual([each["op"] for each in peer.end()], sent)

    def test_a_signal_ends_a_wait(self) -> None:
        """Somebody presses Ctrl-C, or stops the program, while it waits for a lock: it ends, and
        its request with it."""
        with distrilock.lock("wanted", server=self.daemon.server), distrilock.Client(self.daemon.server) as client:
            for number in (signal.SIGINT, signal.SIGTERM):
                process = self.begin("waits", "with distrilock.lock('wanted'): pass")
                eventually("it waits", lambda: client.peek("wanted")["waiters"] == 1)
                process.send_signal(number)
                process.communicate(timeout=TIMEOUT)
                self.assertEqual(process.returncode, -number)
                eventually("its request ends", lambda: client.peek("wanted")["waiters"] == 0)

    def test_programs_end_and_leave_no_lock(self) -> None:
        """Each program ends by itself, says nothing else, and leaves no lock behind."""
        running = {name: self.begin(name, program) for name, (program, _) in PROGRAMS.items()}
        for name, process in running.items():
            with self.subTest(name):
                said, errors = process.communicate(timeout=TIMEOUT)
                self.assertEqual((said.strip(), errors, process.returncode), (PROGRAMS[name][1], "", 0))
        with distrilock.Client(self.daemon.server) as client:
            eventually("all is free", lambda: not client.ls())
