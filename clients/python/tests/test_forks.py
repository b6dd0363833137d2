"""One thread forks while another one connects."""

from __future__ import annotations

import os
import pwd
import socket
import ssl
import tempfile
import threading
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable, List
from unittest import mock

from support import TIMEOUT, Daemon

import distrilock
from distrilock import _config, _connect, _forks

TLS = Path(__file__).parent / "tls"

#: How long a step lasts, so that a fork which does not wait for it falls into it.
STEP = 0.2


def in_a_fork(check: Callable[[], bool]) -> bool:
    """What the check returns in a child."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # for a fork with threads
        child = os.fork()
    if child == 0:
        try:
            os._exit(0 if check() else 1)
        finally:
            os._exit(2)
    return os.waitpid(child, 0)[1] == 0


class ForksTest(unittest.TestCase):
    def setUp(self) -> None:
        self.pool = ThreadPoolExecutor(2)
        self.addCleanup(self.pool.shutdown)
        # A fork that waits for the wrong thing would take longer than the test allows.
        patient = mock.patch.object(_forks, "TURN_MAX", 2 * TIMEOUT)
        patient.start()
        self.addCleanup(patient.stop)

    def test_no_child_begins_in_the_middle_of_a_step(self) -> None:
        """Each of these calls has a mutex, or a socket that is not registered yet."""
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        own = Path(folder.name, "server.pem")
        own.touch(0o600)
        own.write_bytes((TLS / "server.pem").read_bytes())
        daemon = Daemon("--tls", "127.0.0.1:0", "--tls-cert", str(own), "--tls-key", str(own))
        self.addCleanup(daemon.stop)
        assert daemon.process.stdout
        secure = f"tls://{daemon.process.stdout.readline().split()[1]}"
        steps: List[Any] = [
            (secure, _config, "read"),
            (daemon.server, _connect.Attempt, "uses"),
            (secure, ssl.SSLContext, "wrap_socket"),
            (secure, ssl.SSLSocket, "do_handshake"),
            (secure, ssl.SSLSocket, "recv"),
        ]
        for server, owner, name in steps:
            with self.subTest(name):
                self.assertTrue(self.is_whole_in_a_fork(server, owner, name))

    def is_whole_in_a_fork(self, server: str, owner: object, name: str) -> bool:
        call, mutex, begun = getattr(owner, name), threading.Lock(), threading.Event()

        def slow(*arguments: object, **keywords: object) -> object:
            if not begun.is_set():
                with mutex:
                    begun.set()
                    time.sleep(STEP)
            return call(*arguments, **keywords)

        with mock.patch.object(owner, name, slow):
            connecting = self.pool.submit(distrilock.Client, server, ca=TLS / "ca.pem")
            self.assertTrue(begun.wait(TIMEOUT))
            is_whole = in_a_fork(lambda: not mutex.locked())
            connecting.result(TIMEOUT).close()
        return is_whole

    def test_a_lookup_holds_up_no_fork(self) -> None:
        """A lookup of a host or a user may wait for the network."""
        turns: List[int] = []

        def fail(*_: object, **__: object) -> None:
            turns.append(len(_forks._turns))
            raise socket.gaierror()

        # A container may have no list of users.
        user = pwd.struct_passwd(("root", "x", 0, 0, "", "/root", "/bin/sh"))

        def find(_: int) -> object:
            turns.append(len(_forks._turns))
            return user

        with mock.patch.object(socket, "getaddrinfo", fail), mock.patch.object(pwd, "getpwuid", find):
            self.assertRaises(distrilock.ConnectError, distrilock.Client, "tcp://127.0.0.1:1")
        self.assertEqual(set(turns), {0})

    def test_a_silent_server_holds_up_no_fork(self) -> None:
        for scheme in "tcp", "tls":
            with self.subTest(scheme), socket.create_server(("127.0.0.1", 0)) as listener:
                listener.settimeout(TIMEOUT)
                server = f"{scheme}://127.0.0.1:{listener.getsockname()[1]}"
                connecting = self.pool.submit(distrilock.Client, server, ca=TLS / "ca.pem", connect_timeout=TIMEOUT)
                with listener.accept()[0] as peer:
                    peer.recv(1)
                    self.assertTrue(in_a_fork(lambda: True))
                    self.assertFalse(connecting.done())
                self.assertRaises(distrilock.ConnectError, connecting.result, TIMEOUT)

    def test_a_step_that_hangs_holds_up_a_fork_only_for_a_while(self) -> None:
        """The child does not wait for its parent's step either."""
        begun, may_end = threading.Event(), threading.Event()

        def hang() -> None:
            with _forks.held_off():
                begun.set()
                may_end.wait(TIMEOUT)

        with mock.patch.object(_forks, "TURN_MAX", STEP):
            hanging = self.pool.submit(hang)
            begun.wait(TIMEOUT)
            self.assertTrue(in_a_fork(lambda: not _forks._turns))
        self.assertFalse(hanging.done())
        may_end.set()

    def test_a_step_waits_for_a_fork_that_is_under_way(self) -> None:
        def step() -> None:
            with _forks.held_off():
                pass

        _forks._before_fork()
        try:
            stepping = self.pool.submit(step)
            time.sleep(STEP)
            self.assertFalse(stepping.done())
        finally:
            _forks._after_fork()
        stepping.result(TIMEOUT)

    def test_a_step_does_not_hold_up_its_own_thread(self) -> None:
        """A signal handler has interrupted it, and forks."""
        began = time.monotonic()
        with _forks.held_off():
            self.assertTrue(in_a_fork(lambda: True))
        self.assertLess(time.monotonic() - began, TIMEOUT)


if __name__ == "__main__":
    unittest.main()
