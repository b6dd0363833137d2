"""The lock delay with the real daemon, and losses that a block must not hide."""

from __future__ import annotations

import asyncio
import os
import select
import socket
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import List

from support import CLIENT, TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import aio
from distrilock._errors import refused
from distrilock.filelock import FileLock, name_of_path

#: With these, a lock that is delayed stays closed for longer than a test waits.
SLOW_DAEMON = ("--dead-after", "300s")
STOP_WITHIN = 120


def relay(listener: socket.socket, server: str) -> None:
    """A proxy for one connection."""
    host, _, port = server.rpartition("/")[2].partition(":")
    with listener, listener.accept()[0] as near, socket.create_connection((host, int(port))) as far, suppress(OSError):
        while data := (ready := select.select([near, far], [], [])[0][0]).recv(65_536):
            (far if ready is near else near).sendall(data)


class DelayTest(unittest.TestCase):
    def daemon(self, *flags: str) -> Daemon:
        daemon = Daemon(*SLOW_DAEMON, *flags)
        self.addCleanup(daemon.stop)
        return daemon

    def rival(self, daemon: Daemon) -> distrilock.Client:
        """A client of another daemon of the same directory."""
        other = Daemon(directory=daemon.directory)
        self.addCleanup(other.stop)
        client = distrilock.Client(other.server)
        self.addCleanup(client.close)
        return client

    def behind_a_proxy(self, daemon: Daemon, program: str) -> str:
        """Runs a program that holds the lock `a` to its end, and returns its output."""
        listener = socket.create_server(("127.0.0.1", 0))
        server = f"tcp://127.0.0.1:{listener.getsockname()[1]}"
        proxy = threading.Thread(target=relay, args=(listener, daemon.server), daemon=True)
        proxy.start()
        lock = f"held = distrilock.lock('a', server={server!r}, stop_within={STOP_WITHIN})"
        command = [sys.executable, "-c", textwrap.dedent(program).replace("LOCK", f"import distrilock; {lock}")]
        environment = {**os.environ, "PYTHONPATH": str(CLIENT), "DISTRILOCK_SERVER": daemon.server}
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual((ended.returncode, ended.stderr), (0, ""))
        proxy.join(TIMEOUT)
        return ended.stdout

    def test_the_daemon_stops(self) -> None:
        """The holder of a FileLock is told, and keeps the lock until its block ends. That end
        raises the loss, and the daemon ends then."""
        daemon = self.daemon()
        rival, path = self.rival(daemon), daemon.directory / "index"
        reported: List[distrilock.LostError] = []
        lock = FileLock(path, server=daemon.server, on_lost=reported.append, stop_within=STOP_WITHIN)
        with self.assertRaises(distrilock.RevokedError), lock:
            daemon.process.terminate()
            eventually("on_lost is called", lambda: reported)
            self.assertIsInstance(reported[0], distrilock.RevokedError)
            self.assertRaises(distrilock.BusyError, rival.lock, name_of_path(path), wait=0)
        self.assertEqual(daemon.process.wait(TIMEOUT), 0)
        rival.lock(name_of_path(path), wait=TIMEOUT).release()

    def test_the_daemon_stops_under_a_task(self) -> None:
        """The block is cancelled, and cleans up under the lock."""
        daemon = self.daemon()
        rival = self.rival(daemon)

        async def work() -> None:
            async with aio.lock("a", server=daemon.server, stop_within=STOP_WITHIN):
                try:
                    daemon.process.terminate()
                    await asyncio.sleep(TIMEOUT)
                finally:
                    self.assertRaises(distrilock.BusyError, rival.lock, "a", wait=0)

        self.assertRaises(distrilock.RevokedError, asyncio.run, work())
        self.assertEqual(daemon.process.wait(TIMEOUT), 0)

    def test_the_daemon_is_killed(self) -> None:
        """The lock stays closed until the holder has stopped, and no longer."""
        for is_unix in False, True:
            with self.subTest(is_unix=is_unix), tempfile.TemporaryDirectory() as folder:
                daemon = self.daemon("--tcp", f"unix:{folder}/socket")
                rival, server = self.rival(daemon), f"unix:{folder}/socket" if is_unix else daemon.server
                held = distrilock.lock("a", server=server, stop_within=STOP_WITHIN)
                daemon.process.kill()
                self.assertIsNotNone(held.wait_lost(TIMEOUT))
                self.assertRaises(distrilock.LockTimeoutError, rival.lock, "a", wait=0.3)
                self.assertRaises(distrilock.LostError, held.release)
                rival.lock("a", wait=TIMEOUT).release()

    def test_a_program_ends_behind_a_proxy(self) -> None:
        """Its exit handlers and destructors still have the lock. After them it is free at once."""
        daemon = self.daemon()
        program = """
            import atexit
            def look(): print(len(watcher.peek("a")["holders"]))
            class Last:
                def __del__(self): look()
            atexit.register(look)
            LOCK
            watcher, last = distrilock.Client(), Last()
            """
        self.assertEqual(self.behind_a_proxy(daemon, program), "1\n1\n")
        distrilock.lock("a", server=daemon.server, wait=TIMEOUT).release()

    def test_a_program_vanishes_behind_a_proxy(self) -> None:
        """The daemon cannot know that it is dead, and shows the delay."""
        daemon = self.daemon()
        self.behind_a_proxy(daemon, "import os; LOCK; os._exit(0)")
        with distrilock.Client(daemon.server) as client:
            eventually("the lock is delayed", lambda: "delay" in client.peek("a"))
            self.assertEqual([each["delay"]["cause"] for each in client.ls()], ["connection"])

    def test_a_file_lock_warns_of_a_delay(self) -> None:
        """Its Timeout would pass for another program that does the work."""
        daemon = self.daemon()
        path = daemon.directory / "index"
        self.behind_a_proxy(daemon, f"import os; LOCK; both = held._client.lock({name_of_path(path)!r}); os._exit(0)")
        with distrilock.Client(daemon.server) as client:
            eventually("the lock is delayed", lambda: "delay" in client.peek(name_of_path(path)))
        with self.assertWarnsRegex(RuntimeWarning, "lock delay"), self.assertRaises(TimeoutError):
            FileLock(path, server=daemon.server).acquire(0)

    def test_only_an_older_daemon_names_a_delay_in_words(self) -> None:
        text = "held by s-1; lock delay, up to 5 ms more: its holder's daemon died"
        cases: list[tuple[dict[str, object], bool]] = [
            ({"message": text}, True),
            ({"message": text, "paused": False}, False),
            ({"message": "other words", "paused": False, "delay_cause": "crash"}, True),
            ({"message": "other words", "paused": False, "delay_cause": "revoked"}, False),
        ]
        for members, is_gone in cases:
            error = refused("db1", {"error": "busy", **members})
            assert isinstance(error, distrilock.BusyError)
            self.assertEqual(error._holder_is_gone, is_gone, members)


class LossTest(unittest.TestCase):
    def hold(self) -> distrilock.Held:
        """A lock at a scripted daemon, whose end is `self.peer`."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        with ThreadPoolExecutor(1) as pool:
            held = pool.submit(distrilock.lock, "a", server=daemon.server)
            self.peer = daemon.accept()
            self.peer.yes(self.peer.expect("acquire"), lock="a")
            return held.result()

    def test_the_error_of_a_block_names_the_loss(self) -> None:
        """A block fails after its lock was lost. Its own exception is raised, with the loss."""
        with self.assertRaises(KeyError) as raised, self.hold():
            self.peer.close()
            raise KeyError
        self.assertIsInstance(raised.exception.__context__, distrilock.LostError)

    def test_an_exit_does_not_hide_the_loss(self) -> None:
        """A block that ends the program with status 0 would report success."""
        with self.assertRaises(distrilock.LostError), self.hold():
            self.peer.close()
            sys.exit(0)

    def test_time_that_has_passed_is_not_promised(self) -> None:
        """The program sees a revocation only after the time to stop."""
        held = self.hold()
        self.peer.say({"event": "revoke", "after_ms": 50})
        held.wait_lost(TIMEOUT)
        time.sleep(0.05)
        with self.assertRaises(distrilock.RevokedError) as raised:
            held.check()
        self.assertEqual(raised.exception.time_left, 0)
        self.peer.close()
        self.assertRaises(distrilock.RevokedError, held.release)


if __name__ == "__main__":
    unittest.main()
