"""The key exchange of TLS with the real daemon, as it appears on the wire."""

from __future__ import annotations

import os
import select
import socket
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from support import CLIENT, TIMEOUT, Daemon

TLS = Path(__file__).parent / "tls"

#: The start of the extension key_share with a key for X25519. A HelloRetryRequest has no key
#: (RFC 8446, section 4.2.8).
X25519_SHARE = bytes.fromhex("00330024001d0020")

PROGRAM = """
import sys, distrilock
with distrilock.Client(sys.argv[1], ca=sys.argv[2]) as client, client.lock("a"):
    pass
"""


def relay(listener: socket.socket, address: str) -> bytes:
    """Relays one connection, and returns all that the daemon has sent."""
    host, _, port = address.partition(":")
    answers = b""
    with listener.accept()[0] as near, socket.create_connection((host, int(port))) as far, suppress(OSError):
        while data := (ready := select.select([near, far], [], [])[0][0]).recv(65_536):
            if ready is far:
                answers += data
            (far if ready is near else near).sendall(data)
    return answers


class KeyExchangeTest(unittest.TestCase):
    def test_x25519_takes_one_round_trip(self) -> None:
        """The daemon's first record has its key."""
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        # The daemon wants a key that others cannot read.
        own = Path(folder.name, "server.pem")
        own.touch(0o600)
        own.write_bytes((TLS / "server.pem").read_bytes())
        daemon = Daemon("--tls", "127.0.0.1:0", "--tls-cert", str(own), "--tls-key", str(own))
        self.addCleanup(daemon.stop)
        assert daemon.process.stdout
        _, address = daemon.process.stdout.readline().split()
        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
            listener.settimeout(TIMEOUT)
            relayed = threads.submit(relay, listener, address)
            server = f"tls://127.0.0.1:{listener.getsockname()[1]}"
            # The host's settings for OpenSSL may prefer another group, and the client follows them.
            variables = {**os.environ, "OPENSSL_CONF": os.devnull, "PYTHONPATH": str(CLIENT)}
            subprocess.run([sys.executable, "-c", PROGRAM, server, str(TLS / "ca.pem")], env=variables, check=True)
            answers = relayed.result()
        self.assertIn(X25519_SHARE, answers[: 5 + int.from_bytes(answers[3:5], "big")])


if __name__ == "__main__":
    unittest.main()
