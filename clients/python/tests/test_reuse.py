"""`distrilock.lock` reuses connections, and a program cannot tell."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, List, Tuple
from unittest import mock

from support import CLIENT, TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import _call, _idle, _nesting, _reuse, aio


def visit(**options: Any) -> Any:
    """Takes a lock and releases it. Returns its client, once that is idle or closed."""
    with distrilock.lock("a", **options) as held:
        client = held._client
    eventually("it is put away", lambda: id(client._connection) in _idle._idle or client.ended)
    return client


def settle(file: Path) -> None:
    eventually("its next change would show", lambda: time.time() > file.stat().st_ctime + 2 * _reuse.TIMESTAMP_STEP)


class WithoutAging(unittest.TestCase):
    def setUp(self) -> None:
        self.stack = stack = ExitStack()
        self.addCleanup(stack.close)
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.threads = stack.enter_context(ThreadPoolExecutor())
        stack.enter_context(mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(self.folder)))
        stack.enter_context(mock.patch.object(_reuse, "AGE_MAX", 3600))
        stack.callback(_idle.close_all, TIMEOUT)
        _idle.close_all(TIMEOUT)


class RealTest(WithoutAging):
    def setUp(self) -> None:
        super().setUp()
        self.daemon = Daemon("--tcp", f"unix:{self.folder}/socket")
        self.addCleanup(self.daemon.stop)
        os.environ["DISTRILOCK_SERVER"] = self.daemon.server
        self.admin = distrilock.Client(f"unix:{self.folder}/socket")

    def run_program(self, program: str) -> Tuple[int, str]:
        """Runs a program that has an idle connection."""
        start = "import distrilock, os\ndistrilock._reuse.AGE_MAX = 3600\n"
        start += "for _ in range(9): (first := distrilock.lock('a')).release()\n"
        start += "while id(first._connection) not in distrilock._idle._idle: pass\n"
        command = [sys.executable, "-W", "always", "-c", start + textwrap.dedent(program)]
        os.environ["PYTHONPATH"] = str(CLIENT)
        ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        return ended.returncode, ended.stderr

    def test_a_collected_holder_does_not_end_the_next_one(self) -> None:
        stack, taken = ExitStack(), []
        self.addCleanup(stack.close)

        def rows(cycle: List[Any]) -> Any:
            try:
                with distrilock.lock("a"):
                    yield cycle
            finally:
                taken.append(stack.enter_context(distrilock.lock("b")))

        cycle: List[Any] = []
        cycle.append(rows(cycle))
        next(cycle[0])
        del cycle
        gc.collect()
        taken[0].verify()
        self.assertIsNone(taken[0].lost)

    def test_one_connection_serves_call_after_call(self) -> None:
        """They have other names, are refused, or come from a task."""

        async def task() -> object:
            async with aio.lock("c") as held:
                return held._client

        client = visit()
        with self.admin.lock("b"):
            for wait in 0, 0.01:
                self.assertRaises(distrilock.BusyError, distrilock.lock, "b", wait=wait)
        self.assertIs(asyncio.run(task()), client)

    def test_few_are_kept_and_not_for_long(self) -> None:
        """Their number and their age have a bound."""
        with mock.patch.object(_idle, "IDLE_MAX", 2):
            clients = [visit(note=str(each)) for each in range(5)]
            eventually("the oldest end", lambda: [not each.ended for each in clients] == [0, 0, 0, 1, 1])
        with mock.patch.object(_reuse, "AGE_MAX", 0.2):
            client = visit()
        eventually("it ends", lambda: client.ended)

    def test_the_program_exits(self) -> None:
        """It neither waits for the idle connection nor complains of it."""
        self.assertEqual(self.run_program(""), (0, ""))

    def test_the_program_is_killed(self) -> None:
        """Its lock is free without a lock delay."""
        self.assertEqual(self.run_program("with distrilock.lock('a'): os.kill(os.getpid(), 9)"), (-9, ""))
        visit(wait=15)

    def test_the_program_forks(self) -> None:
        """The child has a session of its own, and Python does not warn of a thread."""
        program = """
            child = os.fork()
            for _ in range(20):
                with distrilock.lock("a") as held:
                    assert held._client.peek("a")["holders"][0]["pid"] == os.getpid()
            assert not child or os.wait()[1] == 0
            """
        self.assertEqual(self.run_program(program), (0, ""))

    def test_the_program_blocks_a_signal(self) -> None:
        """No thread of the library takes it, so it stays pending until the program waits for it."""
        program = """
            import signal
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            os.kill(os.getpid(), signal.SIGTERM)
            distrilock.lock("a").release()
            assert signal.sigwait([signal.SIGTERM]) == signal.SIGTERM
            """
        self.assertEqual(self.run_program(program), (0, ""))

    def test_the_program_closes_all_descriptors(self) -> None:
        """Its own files get their numbers. The library neither writes to them nor closes them,
        whether a call, a fork, its timer or the program's end finds that out."""
        for then in (
            "distrilock.lock('a').release()",
            "os.fork() or os._exit(0)",
            "while first._connection.thread.is_alive(): time.sleep(0.01)",
            "pass",
        ):
            program = f"""
                import time, warnings
                warnings.simplefilter("ignore")
                distrilock._idle.close_all(30)
                distrilock._reuse.AGE_MAX = 1.0
                for _ in range(9): (first := distrilock.lock('a')).release()
                while not first._connection.is_idle(): time.sleep(0.001)
                time.sleep(0.05)
                os.closerange(3, 1024)
                files = [open(f"{self.folder}/data{{number}}", "w") for number in range(9)]
                {then}
                for file in files: file.write("ours")
                """
            with self.subTest(then):
                self.assertEqual(self.run_program(program), (0, ""))
                self.assertEqual({file.read_text() for file in self.folder.glob("data*")}, {"ours"})

    def test_two_threads_find_the_descriptors_closed(self) -> None:
        """The connection's thread ends while a caller is still letting go of the descriptors."""
        program = f"""
            import threading, time, warnings
            warnings.simplefilter("ignore")
            connection, caller_lets_go = first._connection, threading.Event()
            has_its_descriptors, disown = connection.has_its_descriptors, connection._descriptors.disown

            def look_after_the_caller():
                if threading.current_thread() is connection.thread:
                    caller_lets_go.wait()
                return has_its_descriptors()

            def disown_after_the_thread():
                if threading.current_thread() is not connection.thread:
                    caller_lets_go.set()
                    connection.thread.join()
                disown()

            while not connection.is_idle(): time.sleep(0.001)
            connection.has_its_descriptors = look_after_the_caller
            connection._descriptors.disown = disown_after_the_thread
            os.closerange(3, 1024)
            files = [open(f"{self.folder}/data{{number}}", "w") for number in range(20)]
            distrilock.lock("a").release()
            for file in files: file.write("ours")
            """
        self.assertEqual(self.run_program(program), (0, ""))
        self.assertEqual({file.read_text() for file in self.folder.glob("data*")}, {"ours"})

    def test_green_threads_and_the_switch_end_reuse(self) -> None:
        """Each call has a new connection, and its thread ends with it."""
        green, switch = {"gevent.monkey": sys}, {"DISTRILOCK_NO_FAST_PATHS": "1"}
        for patch in mock.patch.dict(sys.modules, green), mock.patch.dict(os.environ, switch):
            earlier = visit()
            with patch:
                client = visit()
            self.assertIsNot(client, earlier)
            self.assertTrue(client.ended)

    def test_the_server_changes(self) -> None:
        """It is given by an argument, the variable, or a file that is rewritten."""
        other = Daemon()
        self.addCleanup(other.stop)
        servers = [self.daemon.server, other.server] * 2
        for server in servers:
            self.assertEqual(visit(server=server).server, server)
            os.environ["DISTRILOCK_SERVER"] = server
            self.assertEqual(visit().server, server)
        del os.environ["DISTRILOCK_SERVER"]
        file = self.folder / "distrilock/client.toml"
        file.parent.mkdir()
        for server in servers:
            file.write_text(f'server = "{server}"')
            self.assertEqual(visit().server, server)
            settle(file)
            self.assertIs(visit(), visit())

    def test_a_kick_ends_one_lock(self) -> None:
        """Its holder is told without asking. Other locks and later calls are not affected."""
        losses: List[distrilock.LostError] = []
        client = visit()
        with distrilock.lock("b", on_lost=losses.append) as kicked, distrilock.lock("c") as other:
            self.assertIs(kicked._client, client)
            self.admin._ask("kick", lock="b", reason="test", after_ms=60_000).result()
            eventually("on_lost is called", lambda: losses)
            self.assertRaises(distrilock.RevokedError, kicked.check)
            other.verify()
        self.assertIsNot(idle := visit(), client)
        self.admin._ask("kick", session=idle.welcome["session"], reason="test").result()
        eventually("it is told", lambda: not idle._connection.session.is_usable())
        self.assertIsNot(visit(), idle)

    def test_the_daemon_drains_and_stops(self) -> None:
        """It waits for no idle connection, and the next call goes to the next server."""
        other = Daemon()
        self.addCleanup(other.stop)
        servers = [self.daemon.server, other.server]
        visit(server=servers, stop_within=40)
        self.assertEqual(self.admin._ask("drain").result()["locks"], 0)
        self.daemon.process.send_signal(signal.SIGTERM)
        self.assertEqual(self.daemon.process.wait(TIMEOUT), 0)
        self.assertEqual(visit(server=servers, stop_within=40).server, other.server)


class ScriptedTest(WithoutAging):
    def listen(self, **welcome: Any) -> None:
        self.daemon = scripted.Daemon(**welcome)
        self.addCleanup(self.daemon.close)
        os.environ["DISTRILOCK_SERVER"] = self.daemon.server

    def serve(self) -> scripted.Peer:
        """Serves a lock on a new connection."""
        peer = self.daemon.accept()
        for op in "acquire", "release":
            peer.yes(peer.expect(op), lock="a")
        return peer

    def visit(self, **options: Any) -> scripted.Peer:
        visited = self.threads.submit(visit, **options)
        peer = self.serve()
        visited.result(TIMEOUT)
        return peer

    def test_the_token_changes(self) -> None:
        """It is given by an argument, a file that is rewritten, or the variable."""
        self.listen()
        file = self.folder / "token"
        for token in "one", "two":
            file.write_text(token)
            settle(file)
            peers = [self.visit(token=token), self.visit(token_file=file)]
            with mock.patch.dict(os.environ, DISTRILOCK_TOKEN=token):
                peers.append(self.visit())
            self.assertEqual([each.requests[0]["token"] for each in peers], [token] * 3)

    def test_it_has_died_unnoticed(self) -> None:
        """The next request finds that out, and is repeated on a new connection."""
        self.listen()
        peer = self.visit()
        for refusal in None, "closing", "denied":
            visited = self.threads.submit(visit)
            request = peer.expect("acquire")
            peer.no(request, refusal) if refusal else peer.close()
            peer = self.serve()
            visited.result(TIMEOUT)

    def test_its_host_has_died(self) -> None:
        """Nothing answers any more, and the call goes on to the next server."""
        self.listen()
        first = self.daemon
        self.listen()
        self.daemon, second = first, self.daemon
        servers = [first.server, second.server]
        visited = self.threads.submit(visit, server=servers)
        self.serve()
        visited.result(TIMEOUT)._connect_timeout = 0.01
        first._listener.close()
        self.daemon = second
        self.visit(server=servers)

    def test_a_wait_that_is_kicked_is_not_repeated(self) -> None:
        """The connection has answered since the call began."""
        self.listen()
        peer = self.visit()
        with mock.patch.object(_nesting, "detect_deadlock", return_value=[]) as waits:
            visited = self.threads.submit(visit)
            peer.expect("acquire")
            peer.yes(peer.expect("ping"))
            eventually("it waits", lambda: waits.called)
        peer.say({"event": "revoke", "after_ms": 1000})
        self.assertIsInstance(visited.exception(TIMEOUT), distrilock.RevokedError)

    def test_a_pipelined_wait_on_nfs_takes_one_round_trip(self) -> None:
        """A prompt grant needs no heartbeat to renew it."""
        self.listen(agrees=True, lock_delay_ms=45_000)
        with mock.patch("distrilock._host_names.of_this_host", return_value=[]):
            visited = self.threads.submit(visit)
            peer = self.daemon.accept()
            peer.yes(peer.expect("acquire"), lock="a", valid_ms=600_000)
        peer.yes(peer.expect("release"), lock="a")
        visited.result(TIMEOUT)
        self.assertEqual([each["op"] for each in peer.requests], ["hello", "timing", "acquire", "release"])

    def test_a_pipelined_request_is_given_up(self) -> None:
        """It ends with `bye`, so that a late grant gets no lock delay."""
        self.listen(agrees=True)
        self.assertRaises(distrilock.ConnectError, visit, connect_timeout=0.1)
        requests = list(iter(self.daemon.accept().request, None))
        self.assertEqual([each["op"] for each in requests[-2:]], ["acquire", "bye"])

    def test_a_late_hello_does_not_extend_the_wait(self) -> None:
        """The daemon answers heartbeats, and has begun to count long after the call."""
        self.listen(agrees=True, lock_delay_ms=45_000)
        self.stack.enter_context(mock.patch("distrilock._host_names.of_this_host", return_value=[]))
        visited = self.threads.submit(visit, wait=3600)
        peer = self.daemon.accept()
        # The acquire has its limit once the hello is sent. Only then may the time run out.
        hello = peer.expect("hello")
        with mock.patch.object(_call.Call, "left", return_value=0.0):
            peer.courtesy(hello)
            peer.expect("acquire")
            peer.end()
        self.assertIsInstance(visited.exception(TIMEOUT), distrilock.LockTimeoutError)

    def test_sessions_are_limited(self) -> None:
        """An idle connection would keep another process out, so it is closed."""
        self.listen(sessions_limited=True)
        self.assertEqual(self.visit().end(), [])
