"""A session in the raw protocol (docs/reference/protocol.md), over any transport."""

import json
import socket
import ssl
import struct
from collections.abc import Callable
from typing import Any

Message = dict[str, Any]

# How long anything may take. Only a hang should reach it, even on a very busy machine.
PATIENCE_S = 180

HANDSHAKE = (
    b"GET /distrilock HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


class Failure(Exception):
    """The product did not do what the manual says."""


def expect(is_true: bool, what: object) -> None:
    if not is_true:
        raise Failure(what)


def port_of(server: str) -> int:
    return int(server.rpartition(":")[2])


class Session:
    """The end of its `with` block closes the connection without a `bye`."""

    def __init__(self, server: str, tls: ssl.SSLContext | None = None) -> None:
        if server.startswith("unix:"):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(server.removeprefix("unix:"))
            self.socket.settimeout(PATIENCE_S)
        else:
            self.socket = socket.create_connection(("127.0.0.1", port_of(server)), PATIENCE_S)
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.startswith("tls:"):
            assert tls is not None
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.input = self.socket.makefile("rb")
        self.unclaimed: list[Message] = []
        self.last_id = 0
        self.is_websocket = server.startswith("ws:")
        if self.is_websocket:
            self.socket.sendall(HANDSHAKE)
            status = self.input.readline()
            expect(b" 101 " in status, status)
            while self.input.readline().strip():
                pass

    def __enter__(self) -> "Session":  # noqa: PYI034, since Python 3.10 has no Self
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def reset(self) -> None:
        """Closes the connection with a TCP reset."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def send(self, op: str, **members: object) -> int:
        """Sends a request, and returns its id."""
        self.last_id += 1
        text = json.dumps({"id": self.last_id, "op": op, **members}).encode()
        if not self.is_websocket:
            self.socket.sendall(text + b"\n")
        elif len(text) < 126:
            # A mask of zeros leaves the text as it is.
            self.socket.sendall(struct.pack("!BBI", 0x81, 0x80 | len(text), 0) + text)
        else:
            self.socket.sendall(struct.pack("!BBHI", 0x81, 0x80 | 126, len(text), 0) + text)
        return self.last_id

    def granted(self, request: int) -> Message:
        reply = self._receive(lambda message: message.get("id") == request)
        expect(reply["ok"], reply)
        return reply

    def refused(self, request: int, error: str) -> Message:
        reply = self._receive(lambda message: message.get("id") == request)
        expect(reply.get("error") == error, f"expected the error {error}: {reply}")
        return reply

    def event(self, name: str) -> Message:
        return self._receive(lambda message: message.get("event") == name)

    def ask(self, op: str, **members: object) -> Message:
        return self.granted(self.send(op, **members))

    def acquire(self, lock: str, **members: object) -> Message:
        return self.ask("acquire", lock=lock, wait_ms=None, **members)

    def cycle(self, lock: str, **members: object) -> None:
        self.acquire(lock, **members)
        self.ask("release", lock=lock)

    def configure(self, do: str, name: str, **members: object) -> None:
        self.ask("configure", changes=[{"do": do, "name": name, **members}])

    def _receive(self, is_wanted: Callable[[Message], bool]) -> Message:
        for message in self.unclaimed:
            if is_wanted(message):
                self.unclaimed.remove(message)
                return message
        while True:
            text = self._read_frame() if self.is_websocket else self.input.readline()
            expect(text != b"", f"the daemon closed the connection, after {self.unclaimed}")
            message = dict(json.loads(text))
            if is_wanted(message):
                return message
            self.unclaimed.append(message)

    def _read_frame(self) -> bytes:
        """Returns the next text message, or nothing at the end of the connection."""
        while head := self.input.read(2):
            length = head[1]
            if length >= 126:
                length = int.from_bytes(self.input.read(2 if length == 126 else 8), "big")
            payload = self.input.read(length)
            if head[0] == 0x81:
                return payload
        return b""
