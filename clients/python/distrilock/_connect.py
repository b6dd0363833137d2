"""Connecting: one server after another, until one answers the hello.

A call that connects in order to acquire sends its request together with the hello. The daemon acts
on it only if it agrees to the client's times (docs/reference/protocol.md, `if_agreed`)."""

from __future__ import annotations

import errno
import ipaddress
import json
import math
import os
import re
import socket
import ssl
import stat
import struct
import sys
import time
import weakref
from concurrent.futures import CancelledError
from contextlib import suppress
from typing import Any, Callable, Dict, List, Mapping, NamedTuple, Optional, Sequence, Tuple, Type, TypeVar, Union

from . import _certificates, _forks, _host_names, _job, _poller
from ._config import Address, Config, token_of_environment, token_of_file, unquoted, warn_if_closed, warn_if_damaged
from ._errors import ConnectError, DeniedError, DistrilockError, SettingError, excerpt, refused, printable
from ._session import FRAME_BYTES_MAX, PendingAcquire, decode, encode
from ._timing import SILENCE_DEFAULT, Timing, clock
from ._token_mask import NO_TOKEN, TokenMask

VERSION = 1

#: However slow this process or the resolver was, a server has this long to answer.
ANSWER_MIN = 0.1

#: How long a client waits for the daemon to close after a last `bye`.
DRAIN_MAX = 1.0

#: Where the package's socket unit listens, and where a daemon listens by default.
LOCAL_SOCKET = "/run/distrilock/distrilock.sock"
LOCAL_PORT = "tcp://127.0.0.1:40800"

#: Where `systemctl mask` puts its link for the packaged service.
UNIT_MASK = "/etc/systemd/system/distrilock.service"

PORTS = {"tcp": 40800, "ws": 40801, "tls": 40802, "wss": 40803}
FORMS = "write tcp://HOST:PORT, tls://HOST:PORT or unix:PATH"

_HOST_AND_PORT = re.compile(
    r"(?:\[(?P<six>[0-9A-Fa-f:.]+(?:%[\w.-]+)?)\]|(?P<host>[^\s:/@\[\]]+))(?::(?P<port>\d{1,5}))?"
)

#: Every socket of this package, from its first moment. A fork closes its copies.
streams: "weakref.WeakSet[socket.socket]" = weakref.WeakSet()

T = TypeVar("T")
Servers = Union[None, str, Sequence[str]]
Path = Union[str, "os.PathLike[str]"]


class Server(NamedTuple):
    """The address of a daemon."""

    transport: str
    host: str
    port: int = 0

    def __str__(self) -> str:
        if self.transport == "unix":
            return f"unix:{self.host}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.transport}://{host}:{self.port}"


def parse(text: str) -> Server:
    """Reads the address of a daemon. Schemes and hosts ignore letter case (RFC 3986, 6.2.2.1)."""
    if text[:5].lower() == "unix:":
        path = text[5:]
        path = path[2:] if path.startswith("//") else path
        if path:
            return Server("unix", path)
    transport, _, rest = text.rpartition("://")
    transport = transport.lower() or "tcp"
    rest, _, path = rest.partition("/")
    if path and transport not in ("ws", "wss"):
        rest = ""
    found = _HOST_AND_PORT.fullmatch(rest)
    if not found or transport not in PORTS or found["port"] and not 0 < int(found["port"]) < 65536:
        raise SettingError(f'"{printable(text[:200])}" is not a server address; {FORMS}')
    return Server(transport, found["six"] or found["host"].lower(), int(found["port"] or PORTS[transport]))


def servers_of(server: Servers, config: Config) -> List[Server]:
    """The servers to try, in this order. The default is that of the command `distrilock`."""
    if server is None:
        server = unquoted(os.environ.get("DISTRILOCK_SERVER", "")) or config.server
    if server is None:
        warn_if_closed()
        warn_if_damaged()
        sockets = filter(None, (LOCAL_SOCKET, _own_socket()))
        server = next((f"unix:{path}" for path in sockets if _is_usable(path)), LOCAL_PORT)
        return [parse(server)]
    texts = split(server) if isinstance(server, str) else list(server)
    try:
        return [parse(text.strip()) for text in texts if text.strip()]
    except SettingError as error:
        if isinstance(server, Address):
            raise SettingError(f"{server.file}: {error}") from None
        raise


def split(servers: str) -> List[str]:
    """The addresses of a list: commas, semicolons and white space separate them. The path of a
    socket may contain spaces, so it reaches to the next comma or semicolon."""
    found: List[str] = []
    for text in map(str.strip, re.split("[,;]", unquoted(servers))):
        found += [text] if text[:5].lower() == "unix:" else text.split()
    return found


def _own_socket() -> Optional[str]:
    """The socket of a daemon that this user has started by hand, if its directory belongs to this
    user alone: in /tmp, anybody can create anything."""
    if not hasattr(os, "geteuid"):
        return None
    user, runtime = os.geteuid(), os.environ.get("XDG_RUNTIME_DIR", "")
    try:
        # After su, the variable may still be that of the previous user.
        has_runtime = os.path.isabs(runtime) and os.stat(runtime).st_uid == user
    except OSError:
        has_runtime = False
    folder = os.path.join(runtime, "distrilock") if has_runtime else f"/tmp/distrilock-{user}"
    try:
        found = os.lstat(folder)
    except OSError:
        return None
    is_private = stat.S_ISDIR(found.st_mode) and found.st_uid == user and not found.st_mode & 0o077
    return os.path.join(folder, _own_socket_name()) if is_private else None


def _own_socket_name() -> str:
    """Its name has the network namespace: a container that shares the directory may have a daemon
    of its own."""
    try:
        network = os.stat("/proc/self/ns/net").st_ino
    except OSError:
        network = 0
    return f"distrilock-{network}.sock"


def _is_usable(path: str) -> bool:
    """Whether a process listens on a Unix socket, and lets this one connect. One that listens and
    does not answer is the one to talk to: another daemon might use another lock directory."""
    if not hasattr(socket, "AF_UNIX"):
        return False
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        unusable = (
            errno.EACCES,
            errno.ECONNREFUSED,
            errno.ELOOP,
            errno.ENOENT,
            errno.ENOTDIR,
            errno.EPERM,
            errno.EPROTOTYPE,
        )
        try:
            return probe.connect_ex(path) not in unusable
        except OSError:
            return False  # The path is too long for a socket.


class Credentials:
    """A token and a certificate. Their contents never appear in a repr or an error."""

    def __init__(
        self,
        token: Optional[str],
        token_file: Optional[Path],
        token_in_clear: bool,
        ca: Optional[Path],
        cert: Optional[Path],
        key: Optional[Path],
        config: Config,
    ) -> None:
        if token is None and token_file is None:
            token = token_of_environment()
            token_file = None if token else os.environ.get("DISTRILOCK_TOKEN_FILE") or config.token_file
        elif token is not None and token_file is not None:
            raise ValueError("give either token= or token_file=")
        source = f"the token in {os.fspath(token_file)}" if token_file else "the token"
        if token_file:
            token = token_of_file(token_file)
        if token is not None and not re.fullmatch("[!-~]{1,256}", token):
            raise SettingError(f"{source} is not one: it has 1 to 256 visible characters of ASCII")
        self._token, self._in_clear = token, token_in_clear
        self.mask = TokenMask(token)
        self._ca = ca or os.environ.get("DISTRILOCK_CA") or config.ca
        # A key belongs to its certificate.
        by_variable = os.environ.get("DISTRILOCK_CERT"), os.environ.get("DISTRILOCK_KEY")
        pairs: List[Tuple[Optional[Path], Optional[Path]]] = [(cert, key), by_variable, (config.cert, config.key)]
        self._cert, self._key = next((pair for pair in pairs if pair[0]), (None, None))
        #: The files that they come from.
        self.files = [os.fspath(path) for path in (token_file, self._ca, self._cert, self._key) if path]

    def hello(self, server: Server, stream: socket.socket, client_info: Mapping[str, object]) -> bytes:
        """The hello, with the token unless somebody on the way could read it."""
        members: Dict[str, object] = {"id": 1, "op": "hello", "version": VERSION, **client_info}
        if self._token is not None:
            if server.transport == "tcp" and not self._in_clear and not _is_loopback(stream):
                raise ConnectError("the token would be sent in clear; use tls://, or allow it with token_in_clear=True")
            members["token"] = self._token
        return _line(members)

    def redact(self, text: str) -> str:
        """What a server sent, without the token: a server may send back whatever it gets."""
        return text.replace(self._token, "[token]") if self._token else text

    def context(self) -> ssl.SSLContext:
        """The TLS settings: the server's certificate must match its host."""
        return _certificates.context(self._ca, self._cert, self._key)


def _is_loopback(stream: socket.socket) -> bool:
    address = ipaddress.ip_address(str(stream.getpeername()[0]).partition("%")[0])
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)


def _line(members: Mapping[str, object]) -> bytes:
    return json.dumps(members, separators=(",", ":")).encode() + b"\n"


def client_info(name: Optional[str], note: Optional[str]) -> Dict[str, object]:
    """The fields of hello that describe this process. Arguments of its command are left out: they
    may contain secrets."""
    try:
        with _forks.held_off():
            import pwd

        # This may wait for a directory server, so it must not hold a fork off.
        user = pwd.getpwuid(os.geteuid()).pw_name
    except (ImportError, KeyError):  # another system, or a user without a name
        user = ""
    command = os.path.basename((getattr(sys, "argv", None) or [""])[0]) or "python"
    host = socket.gethostname()
    texts = {"name": (name or f"{user or 'somebody'}@{host}", 128), "note": (note, 256), "host": (host, 64)}
    texts.update({"command": (command, 256), "user": (user, 64)})
    info: Dict[str, object] = {member: _truncated(text, most) for member, (text, most) in texts.items() if text}
    return {**info, "pid": os.getpid()}


def _truncated(text: str, bytes_max: int) -> str:
    text = "".join(char if char.isprintable() else " " for char in text)
    return text.encode("utf-8", "replace")[:bytes_max].decode("utf-8", "ignore")


class Opened(NamedTuple):
    """A connection whose hello was answered."""

    server: Server
    stream: socket.socket
    welcome: Dict[str, Any]
    timing: Timing
    #: When the hello was sent.
    sent: float
    #: What came after the reply.
    rest: bytes
    #: The id of the last request that was sent.
    last_id: int = 1
    #: The acquire that was sent with the hello, if the daemon acts on it.
    ticket: Optional[PendingAcquire] = None
    mask: TokenMask = NO_TOKEN

    def has_lock_delay(self) -> bool:
        """Whether the daemon knows `timing` and `stopping`."""
        delay = self.welcome.get("lock_delay_ms")
        return type(delay) is int and delay > 0

    def address(self) -> Optional[str]:
        """The address by which the daemon detects a proxy (docs/reference/protocol.md,
        `timing`)."""
        return _address(self.server, self.stream, self.welcome.get("both_ends") is True)


def _address(server: Server, stream: socket.socket, has_both_ends: bool) -> Optional[str]:
    try:
        if server.transport == "unix":
            file = os.stat(server.host)
            return f"unix:{file.st_ino}:{file.st_mtime_ns // 10**9}"
        ends = [stream.getsockname()[:2]]
        if has_both_ends:
            ends.append(stream.getpeername()[:2])
    except (OSError, ValueError):  # An abstract socket has no file.
        return None
    return " ".join(f"[{ip.partition('%')[0]}]:{port}" if ":" in ip else f"{ip}:{port}" for ip, port in ends)


def introductions(welcome: Mapping[str, Any]) -> List[Dict[str, object]]:
    """The requests that describe this process further, as far as the daemon knows them."""
    requests: List[Dict[str, object]] = []
    if welcome.get("host_names") is True and len(names := _host_names.of_this_host()) > 1:
        requests.append({"op": "host_names", "names": names})
    if _job.has_jobs(welcome) and (keys := _job.keys()):
        requests.append({"op": "job", "within": keys})
    return requests


class Attempt:
    """An attempt to connect, which another thread can give up."""

    def __init__(self, end: float = math.inf) -> None:
        """`end` is when it has to be over, on the monotonic clock."""
        self._end = end
        self._stream: Optional[socket.socket] = None
        self.is_given_up = False
        #: Whether `end` has left a server less than its usual time.
        self.was_shortened = False
        #: Makes the acquire to send with the hello.
        self.make_ticket: Optional[Callable[[], PendingAcquire]] = None
        #: Whether the current socket may have carried an acquire.
        self.owes_bye = False
        #: If later calls may reuse the connection: called with its `id()` when that time is over.
        self.on_expiry: Optional[Callable[[int], object]] = None
        self._end_client: Optional[Callable[[], None]] = None

    def time_for_next(self, usual: float, servers: int) -> float:
        """How long the next of so many servers has. A silent one leaves time for the others."""
        share = max((self._end - time.monotonic()) / servers, ANSWER_MIN)
        self.was_shortened |= share < usual
        return min(usual, round(share, 2))

    def new_socket(self, family: int, kind: int = socket.SOCK_STREAM, protocol: int = 0) -> socket.socket:
        """Makes a socket and notes it, with no fork in between."""
        with _forks.held_off():
            return self.uses(socket.socket(family, kind, protocol))

    def uses(self, stream: socket.socket) -> socket.socket:
        """Notes the socket. Raises CancelledError if the attempt was given up."""
        streams.add(stream)
        self._stream = stream
        if self.is_given_up:
            stream.close()
            raise CancelledError()
        return stream

    def give_up(self) -> None:
        """Interrupts whatever the thread waits for, except for the name of a host, or ends the
        client that it has made."""
        self.is_given_up = True
        if self._end_client:
            self._end_client()
        if (stream := self._stream) is not None:
            try:
                # SSLSocket.shutdown would drop the TLS state under the connecting thread.
                socket.socket.shutdown(stream, socket.SHUT_RD if self.owes_bye else socket.SHUT_RDWR)
            except OSError:
                pass  # It is closed already.

    def succeed(self, end_client: Callable[[], None]) -> None:
        """Leaves the socket to a client. Raises CancelledError if the attempt was given up."""
        self._stream, self._end_client = None, end_client
        if self.is_given_up:
            raise CancelledError()

    def close(self, drains: bool = False) -> None:
        """Closes the socket. Behind a proxy, a late grant would get a lock delay without `bye`.
        With `drains`, it first reads until the daemon closes, since unread replies would cause a
        reset that can overtake the `bye`."""
        stream, self._stream = self._stream, None
        if stream:
            with stream, suppress(OSError):
                if self.owes_bye:
                    stream.setblocking(False)
                    stream.send(b'{"op":"bye"}\n')
                    until = time.monotonic() + DRAIN_MAX
                    while drains and (left := until - time.monotonic()) > 0:
                        stream.settimeout(left)
                        if not stream.recv(FRAME_BYTES_MAX):
                            break
        self.owes_bye = False


def connect(
    servers: List[Server],
    info: Mapping[str, object],
    credentials: Credentials,
    timing: Timing,
    timeout: float,
    attempt: Attempt,
) -> Opened:
    """Tries one server after another, each for `timeout` seconds at most. If this raises, the
    caller must close the attempt."""
    failures: List[str] = []
    kind: Type[DistrilockError] = ConnectError
    for tried, server in enumerate(servers):
        within = attempt.time_for_next(timeout, len(servers) - tried)
        try:
            until = time.monotonic() + within
            stream = _open(server, credentials, within, attempt)
            return _handshake(server, stream, info, credentials, timing, until, attempt)
        except (OSError, ValueError, DistrilockError) as error:
            failures.append(f"{server}: {credentials.redact(_why(server, error, within))}")
            kind = DeniedError if isinstance(error, DeniedError) else kind
            attempt.close()
    if not failures:
        raise ConnectError(f"no server was named; {FORMS}")
    raise kind("\n".join(failures))


def _open(server: Server, credentials: Credentials, within: float, attempt: Attempt) -> socket.socket:
    if server.transport in ("ws", "wss"):
        raise ConnectError(f"this client does not speak WebSocket; {FORMS}")
    if server.transport == "unix":
        return _connected(attempt.new_socket(socket.AF_UNIX), server.host, within)
    until = time.monotonic() + within
    stream = _open_tcp(server, within, attempt)
    try:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.transport == "tls":
            host = server.host.partition("%")[0]
            with _forks.held_off():
                stream = credentials.context().wrap_socket(stream, server_hostname=host, do_handshake_on_connect=False)
                attempt.uses(stream)
            _call_openssl(stream, stream.do_handshake, max(until - time.monotonic(), ANSWER_MIN))
    except BaseException:
        stream.close()
        raise
    return stream


def _call_openssl(stream: ssl.SSLSocket, call: Callable[[], T], within: float) -> T:
    """Makes a call that may wait for the server. A fork waits for OpenSSL, but not for the server."""
    until = time.monotonic() + within
    poller = _poller.for_reading(stream.fileno())
    stream.setblocking(False)
    try:
        while True:
            try:
                with _forks.held_off():
                    return call()
            except ssl.SSLWantReadError:
                poller.register(stream.fileno(), _poller.READ)
            except ssl.SSLWantWriteError:
                poller.register(stream.fileno(), _poller.WRITE)
            left = until - time.monotonic()
            if left <= 0:
                raise socket.timeout()
            poller.poll(left * 1000)
    finally:
        stream.settimeout(within)


def _open_tcp(server: Server, within: float, attempt: Attempt) -> socket.socket:
    """As socket.create_connection does, which hides its sockets from a fork until they are
    connected. An address that does not answer leaves time for the others."""
    failure = OSError("the host has no address")
    # As text, the name would need a codec, which cannot be loaded any more when Python ends.
    host = server.host.encode() if server.host.isascii() else server.host
    # This may wait for a name server, so it must not hold a fork off.
    found = socket.getaddrinfo(host, server.port, type=socket.SOCK_STREAM)
    for family, kind, protocol, _, address in found:
        try:
            return _connected(attempt.new_socket(family, kind, protocol), address, within / len(found))
        except OSError as error:
            failure = error
    raise failure


def _connected(stream: socket.socket, address: Any, within: float) -> socket.socket:
    try:
        stream.settimeout(within)
        stream.connect(address)
        if isinstance(address, tuple) and _is_self_connected(stream):
            # Nothing listens, and the kernel chose that port as the source. A reset leaves no
            # TIME_WAIT, which would keep the daemon from its port for a minute.
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
    except BaseException:
        stream.close()
        raise
    return stream


def _is_self_connected(stream: socket.socket) -> bool:
    try:
        return bool(stream.getsockname() == stream.getpeername())
    except OSError:
        return False  # The peer has closed already, and may have said why.


class _Replies:
    """Reads the replies of a handshake."""

    def __init__(self, stream: socket.socket, until: float, mask: TokenMask) -> None:
        self._stream, self._until = stream, max(until, time.monotonic() + ANSWER_MIN)
        self._mask = mask
        #: The events between them, and what has come after them.
        self.events = self.rest = b""

    def next(self, ident: int) -> Dict[str, Any]:
        """The reply to this request. A refusal may lack the id."""
        while True:
            line = self._line()
            reply = decode(line, self._mask)
            if reply.get("ok") is False or reply.get("ok") is True and reply.get("id") == ident:
                return reply
            if "event" not in reply:
                shown = excerpt(self._mask.line(line))
                raise ConnectError(f"what listens there does not speak the protocol of distrilock: {shown}")
            if ident > 1 and reply["event"] == "revoke":  # No other one concerns a session without locks.
                self.events = line + b"\n"

    def _receive(self, within: float) -> bytes:
        stream = self._stream
        # In TLS 1.3, the last messages of the handshake come before the first reply.
        if isinstance(stream, ssl.SSLSocket):
            return _call_openssl(stream, lambda: stream.recv(FRAME_BYTES_MAX), within)
        stream.settimeout(within)
        return stream.recv(FRAME_BYTES_MAX)

    def _line(self) -> bytes:
        while b"\n" not in self.rest:
            left = self._until - time.monotonic()
            if left <= 0:
                raise socket.timeout()
            more = self._receive(left)
            self.rest += more
            if not more:
                raise ConnectError("the connection ended before the first reply")
            if len(self.rest) > 2 * FRAME_BYTES_MAX:
                raise ConnectError("what listens there does not speak the protocol of distrilock: a line without end")
        line, _, self.rest = self.rest.partition(b"\n")
        return line


def _pipelined(server: Server, stream: socket.socket, timing: Timing, ticket: PendingAcquire) -> List[bytes]:
    """The requests that follow the hello at once."""
    address = _address(server, stream, has_both_ends=True)
    requests = introductions({"host_names": True, "jobs": True})
    requests.append({"op": "timing", **timing.announced(), **({"address": address} if address else {})})
    requests.append({**ticket.params.request, "if_agreed": True})
    return [encode(ident, request) for ident, request in enumerate(requests, 2)]


def _is_agreed(replies: _Replies, acquire_id: int) -> bool:
    """Reads the replies to the pipelined requests, except that to an acquire which counts."""
    *_, of_timing = [replies.next(ident) for ident in range(2, acquire_id)]
    if of_timing["ok"] and of_timing.get("agreed") is True:
        return True
    if replies.next(acquire_id)["ok"]:
        raise ConnectError("it grants a lock without agreeing to the client's times")
    return False


def _handshake(
    server: Server,
    stream: socket.socket,
    info: Mapping[str, object],
    credentials: Credentials,
    timing: Timing,
    until: float,
    attempt: Attempt,
) -> Opened:
    ticket = attempt.make_ticket() if attempt.make_ticket else None
    lines = [credentials.hello(server, stream, info)]
    if ticket:
        lines += _pipelined(server, stream, timing, ticket)
    sent = clock()
    attempt.owes_bye = ticket is not None
    stream.sendall(b"".join(lines))
    replies = _Replies(stream, until, credentials.mask)
    welcome = replies.next(1)
    is_older = welcome.get("error") == "bad_request"
    if ticket:
        # Any other refusal of the hello ends this attempt, so the further replies do not matter.
        has_replies = welcome["ok"] or is_older
        if not (has_replies and _is_agreed(replies, len(lines))):
            # Nothing can be granted, so the call asks again after the handshake.
            ticket = None
            attempt.owes_bye = False
    if is_older and not ticket:
        # Daemons up to 0.2.0 know only these fields.
        older = {name: text for name, text in info.items() if name in ("name", "note")}
        stream.sendall(credentials.hello(server, stream, older))
        welcome = replies.next(1)
    if not welcome["ok"]:
        raise refused(str(server), welcome)
    fitted = _fitted(welcome, timing)
    if ticket and fitted.stop_allowed is not None:
        raise ConnectError("it agrees to a stop time that its file server's lease does not allow")
    if fitted.silence_max > SILENCE_DEFAULT:
        _retransmit_beyond(fitted.silence_max, stream)
    rest = replies.events + replies.rest
    return Opened(server, stream, welcome, fitted, sent, rest, len(lines), ticket, credentials.mask)


def _retransmit_beyond(deadline: float, stream: socket.socket) -> None:
    """Keeps Linux from giving the connection up before the deadline. By default it does after
    924 s, but with tcp_retries2 at 5, as on many database servers, after 13 s (tcp(7))."""
    option = getattr(socket, "TCP_USER_TIMEOUT", None)
    if option is None:
        return
    try:
        stream.setsockopt(socket.IPPROTO_TCP, option, min(math.ceil(max(deadline, 924.0) * 1000), 2**31 - 1))
    except OSError:
        pass  # A Unix socket has no such option, and needs none.


def _fitted(welcome: Mapping[str, Any], timing: Timing) -> Timing:
    if welcome.get("version") != VERSION:
        raise ConnectError(f"it speaks another version of the protocol than {VERSION}; upgrade the older one")
    times = [welcome.get(name) for name in ("dead_after_ms", "stop_ms", "valid_ms_min")]
    if any(type(time) is not int and time is not None for time in times) or times[0] is None:
        raise ConnectError("its reply to hello has times that are no whole numbers")
    dead_after, stop, valid_min = (None if time is None else time / 1000 for time in times)
    lock_delay_ms = welcome.get("lock_delay_ms")
    lock_delay = lock_delay_ms / 1000 if type(lock_delay_ms) is int else 0.0
    fitted = timing.fit(dead_after or 0.0, stop, valid_min, lock_delay)
    if fitted is None:
        raise ConnectError(
            f"the daemon gives up a silent client after {dead_after} s, and this one needs {timing.stop_within} s to "
            "stop its work (stop_within); that leaves no time to notice; raise --dead-after of the daemon, or lower "
            "the stop time"
        )
    return fitted


def _is_turned_off(server: Server) -> bool:
    """Whether this is the address of the packaged daemon, and the administrator has masked that."""
    return str(server) in (LOCAL_PORT, f"unix:{LOCAL_SOCKET}") and os.path.realpath(UNIT_MASK) == "/dev/null"


def _why(server: Server, error: Exception, within: float) -> str:
    """Why an attempt failed, and what to do about it."""
    if isinstance(error, DistrilockError):
        return str(error).replace(f"{server}: ", "", 1)
    if isinstance(error, socket.timeout):
        return f"no answer within {within:g} s"
    if isinstance(error, ssl.SSLError):
        return _certificates.explain(error)
    if isinstance(error, socket.gaierror):
        return f"the host is not known: {error.strerror}"
    if not isinstance(error, OSError):
        return f"what listens there does not speak the protocol of distrilock: {error}"
    text = error.strerror or str(error)
    if isinstance(error, (ConnectionRefusedError, FileNotFoundError)) and error.filename is None:
        # A second daemon would grant the locks that the right one has granted.
        if _is_turned_off(server):
            return (
                f"{text}; this host's own daemon is turned off (masked), so name the right server in "
                "/etc/distrilock/client.toml"
            )
        where = "" if server.transport == "unix" else " on that host, or check the address"
        return f"{text}; start the daemon (systemctl start distrilock.socket, or distrilockd){where}"
    if isinstance(error, PermissionError) and server.transport == "unix":
        return f"{text}; use TCP, as in {LOCAL_PORT}, or join the socket's group"
    return f"{text}: {error.filename}" if error.filename else text
