"""Servers, tokens and TLS."""

from __future__ import annotations

import os
import socket
import ssl
import sys
import tempfile
import threading
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Dict, List, Tuple
from unittest import mock

from support import TIMEOUT, Daemon, eventually

import distrilock
import scripted
from distrilock import Client, _config, _connect, _toml

TLS = Path(__file__).parent / "tls"
TOKEN = "correct-horse"

#: None of the variables and files that somebody has for himself.
CLEAN = {name: value for name, value in os.environ.items() if not name.startswith("DISTRILOCK_")}
CLEAN.update({"HOME": "/nonexistent", "XDG_CONFIG_HOME": ""})


def serve(daemon: scripted.Daemon) -> Dict[str, Any]:
    """Answers the hello of one client, and returns it."""
    peer = daemon.accept()
    hello = peer.request()
    assert hello
    peer.courtesy(hello)
    peer.end()
    return hello


def servers_of(server: _connect.Servers) -> List[str]:
    """The servers that a client tries."""
    return [str(each) for each in _connect.servers_of(server, _config.read())]


@mock.patch.dict(os.environ, CLEAN, clear=True)
@mock.patch.object(_config, "OF_HOST", "/nonexistent")
class ConnectTest(unittest.TestCase):
    def setUp(self) -> None:
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)

    def scripted(self, context: Any = None, **welcome: object) -> Tuple[str, Future[Dict[str, Any]]]:
        daemon = scripted.Daemon(context, **welcome)
        self.addCleanup(daemon.close)
        return daemon.server, self.threads.submit(serve, daemon)

    def test_addresses_are_read_or_refused(self) -> None:
        """Addresses are read, with the default ports, and what is none is refused with the forms
        that there are."""
        for text, shown in {
            "db1:40800": "tcp://db1:40800",
            "db1": "tcp://db1:40800",
            "tcp://[::1]:1": "tcp://[::1]:1",
            "tls://db1": "tls://db1:40802",
            "tls://[fe80::1%eth0]": "tls://[fe80::1%eth0]:40802",
            "unix:/run/a": "unix:/run/a",
            "unix:///run/a b": "unix:/run/a b",
            "UNIX:/run/A/": "unix:/run/A/",
            "TCP://DB1.Example:40800/": "tcp://db1.example:40800",
            "Tls://[FE80::1%Eth0]/": "tls://[FE80::1%Eth0]:40802",
            "ws://db1/distrilock/": "ws://db1:40801",
        }.items():
            self.assertEqual(str(_connect.parse(text)), shown)
        for text in (
            "",
            "http://db1",
            "db1:0",
            "db1:65536",
            "db1:x",
            ":1",
            "::1",
            "unix:",
            "a\nb:1",
            "tcp://a/b",
            "/a",
        ):
            with self.assertRaises(ValueError) as error:
                _connect.parse(text)
            self.assertIn("tcp://HOST:PORT", str(error.exception))
            self.assertNotIn("\n", str(error.exception))

    def test_lists_of_servers(self) -> None:
        """Commas, semicolons, spaces and lines separate addresses, in whatever mixture. The path of
        a socket keeps its spaces."""
        for text, expected in {
            " db1 , db2;db3\tdb4\ndb5,": ["db1", "db2", "db3", "db4", "db5"],
            "'db1 db2'": ["db1", "db2"],
            '"tcp://db1/ tcp://db2/"': ["tcp://db1/", "tcp://db2/"],
            "db1 tls://db2, unix:/run/a b ,db3": ["db1", "tls://db2", "unix:/run/a b", "db3"],
            "unix:/run/a b; db2": ["unix:/run/a b", "db2"],
            "": [],
        }.items():
            self.assertEqual(_connect.split(text), expected, text)
        with mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": '"db1; db2"'}):
            self.assertEqual(servers_of(None), ["tcp://db1:40800", "tcp://db2:40800"])

    def test_how_files_are_saved(self) -> None:
        """Editors, spreadsheets and other systems save files in their ways: they are read, or the
        error says what they are."""
        text = '\N{BYTE ORDER MARK}server = "db1"\r\n# M\N{LATIN SMALL LETTER U WITH DIAERESIS}nchen\r\nca = "~/ca"\r\n'
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(_config, "OF_HOST", f"{folder}/client.toml"):
            file = Path(folder, "client.toml")
            for data in (text.encode(), text[1:].replace("\r\n", "\r").encode()):
                file.write_bytes(data)
                with mock.patch.dict(os.environ, {"HOME": "/of/a"}):
                    self.assertEqual(_config.read(), _config.Config("db1", "/of/a/ca"))
            for data, why in (
                (text.encode("utf-16-le"), "UTF-16; save it as UTF-8"),
                (text[1:].encode("utf-16-be"), "UTF-16; save it as UTF-8"),
                (text[1:].encode("latin-1"), "line 2 is not UTF-8, but perhaps Latin-1; save the file as UTF-8"),
                ("server = \N{LEFT DOUBLE QUOTATION MARK}db1\N{RIGHT DOUBLE QUOTATION MARK}".encode(), "straight ones"),
                (b"server = db1", 'as in server = "tcp://db1:40800"'),
            ):
                file.write_bytes(data)
                with self.assertRaises(distrilock.ConnectError) as error:
                    _config.read()
                self.assertIn(why, str(error.exception))
                self.assertIn(str(file), str(error.exception))

    def test_how_tokens_are_saved(self) -> None:
        """A token has quotes, a byte order mark and line ends around it, and is the same."""

        def credentials(token_file: str) -> _connect.Credentials:
            return _connect.Credentials(None, token_file, False, None, None, None, _config.Config())

        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "token")
            for text in ('"{}"\n', "\N{BYTE ORDER MARK}{}\r\n", " '{}' \n\n"):
                file.write_text(text.format(TOKEN), encoding="utf-8")
                self.assertEqual(credentials(str(file))._token, TOKEN)
            file.write_text(TOKEN, encoding="utf-16")
            with self.assertRaises(ValueError) as error:
                credentials(str(file))
            self.assertIn(f"{file}: it is saved as UTF-16; save it as UTF-8", str(error.exception))
            with mock.patch.dict(os.environ, {"DISTRILOCK_TOKEN": f"'{TOKEN}'"}):
                self.assertEqual(
                    _connect.Credentials(None, None, False, None, None, None, _config.Config())._token, TOKEN
                )

    def test_the_servers_of_the_environment(self) -> None:
        """Without an argument, it is the variable that decides, then the local socket, if anybody
        listens on it, then that of a daemon that the user has started."""
        self.assertEqual(servers_of("a:1, b:2"), ["tcp://a:1", "tcp://b:2"])
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(_connect, "LOCAL_SOCKET", f"{folder}/socket"):
            os.environ["XDG_RUNTIME_DIR"] = folder
            self.assertEqual(servers_of(None), ["tcp://127.0.0.1:40800"])
            own = Path(folder, "distrilock")
            own.mkdir(0o700)
            self.assertEqual(servers_of(None), ["tcp://127.0.0.1:40800"])
            socket = own / f"distrilock-{os.stat('/proc/self/ns/net').st_ino}.sock"
            by_hand = Daemon("--tcp", f"unix:{socket}")
            self.addCleanup(by_hand.stop)
            self.assertEqual(servers_of(None), [f"unix:{socket}"])
            own.chmod(0o755)  # Somebody else may have made it.
            self.assertEqual(servers_of(None), ["tcp://127.0.0.1:40800"])
            own.chmod(0o700)
            daemon = Daemon("--tcp", f"unix:{folder}/socket")
            self.addCleanup(daemon.stop)
            self.assertEqual(servers_of(None), [f"unix:{folder}/socket"])
            with distrilock.lock("a") as held:
                held.verify()
            with mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": "db1:1"}):
                self.assertEqual(servers_of(None), ["tcp://db1:1"])

    def test_the_commands_files_name_the_daemon(self) -> None:
        """The files that name the daemon for the command name it for programs as well. The user's
        counts, and the host's has the rest. A mistake is an error, since another daemon might be
        asked otherwise."""
        with tempfile.TemporaryDirectory() as folder, mock.patch.object(_config, "OF_HOST", f"{folder}/host.toml"):
            user, host = Path(folder, "distrilock/client.toml"), Path(folder, "host.toml")
            user.parent.mkdir()
            with mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": folder}):
                self.assertEqual(_config.read(), _config.Config())
                user.write_text("# mine\nserver = \"db1, db2:1\" # two\n\ncert = 'mine.pem'\n")
                host.write_text('server = "db3"\nca = "/ca.pem"\ncert = "host.pem"\nkey = "host.key"')
                self.assertEqual(servers_of(None), ["tcp://db1:40800", "tcp://db2:1"])
                mine = f"{folder}/distrilock/mine.pem"
                self.assertEqual(_config.read()[1:], ("/ca.pem", mine, None, None, None))
                with mock.patch("os.stat", side_effect=PermissionError):  # the HOME of another user
                    self.assertEqual(_config.read(), _config.Config())
                with mock.patch.dict(os.environ, {"DISTRILOCK_SERVER": "db9"}):
                    self.assertEqual(servers_of(None), ["tcp://db9:40800"])
                for text in ('\nservers = "db1"', "server = 5", "server =", 'server = ""', "x", "ca = ['a']"):
                    user.write_text(text)
                    with self.assertRaises(distrilock.ConnectError) as error:
                        distrilock.lock("a")
                    self.assertIn(f"{user}: ", str(error.exception))
                    self.assertIn("server, ca, cert, key, token_file and silence_max", str(error.exception))

    @unittest.skipUnless(sys.platform == "linux", "only Linux has tcp_retries2")
    def test_the_kernel_retransmits_until_a_long_deadline(self) -> None:
        """The host's own limit may be a few seconds."""
        daemon = Daemon()
        self.addCleanup(daemon.stop)
        before = set(_connect.streams)
        with Client(daemon.server, silence_max=30) as client, client.lock("a"):
            streams = [stream for stream in set(_connect.streams) - before if stream.fileno() >= 0]
            limits_ms = [stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) for stream in streams]
            self.assertGreater(min(limits_ms), 30_000)

    def test_files_without_tomllib(self) -> None:
        """Older versions of Python read the same, and name the line of a mistake."""
        text = """
            # the daemons
            server = ["db1", 'db2',
                      "db3"]  # three
            ca = "/etc/ca # 1.pem"\r
            """
        expected = {"server": ["db1", "db2", "db3"], "ca": "/etc/ca # 1.pem"}
        self.assertEqual(_toml.parse_plain(text), expected)
        self.assertEqual(_toml.parse(text), expected)
        self.assertEqual(_toml.parse_plain(""), {})
        for text in ('ca = "a\\q"', "ca = 5", '[table]\nca = "x"', "ca = 'a'\nca = 'b'", 'ca = "a" "b"', "ca"):
            with self.assertRaises(ValueError) as error:
                _toml.parse_plain(f"\n{text}")
            self.assertRegex(str(error.exception), "^line [23]:")

    def test_servers_are_tried_in_turn(self) -> None:
        """The first server that answers is taken; if none does, the error says why, for each of
        them."""
        server, hello = self.scripted()
        nobody = "unix:/nonexistent/distrilock.sock"
        with Client([nobody, "wss://127.0.0.1/distrilock", server], name="n", note="why", connect_timeout=5) as client:
            self.assertEqual(client.server, server)
        said = hello.result()
        self.assertEqual((said["name"], said["note"], said["pid"]), ("n", "why", os.getpid()))
        self.assertNotIn("token", said)
        with self.assertRaises(distrilock.ConnectError) as error:
            Client(f"{nobody},ws://127.0.0.1:1")
        lines = str(error.exception).splitlines()
        self.assertIn("systemctl start distrilock.socket", lines[0])
        self.assertIn("WebSocket", lines[1])
        self.assertRaises(distrilock.ConnectError, Client, [])

    def test_an_address_that_does_not_answer(self) -> None:
        """A host has two addresses, and nothing answers at the first: there is time left for the
        second."""
        server, _ = self.scripted()
        deaf = socket.create_server(("127.0.0.1", 0), backlog=0)
        self.addCleanup(deaf.close)
        # The kernel drops attempts to connect when its queue is full.
        self.addCleanup(socket.create_connection(deaf.getsockname()).close)
        ports = deaf.getsockname()[1], int(server.rpartition(":")[2])
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
        with mock.patch.object(socket, "getaddrinfo", return_value=found):
            Client("db1", connect_timeout=4).close()

    @unittest.skipUnless(sys.platform == "linux", "other kernels may refuse it themselves")
    def test_a_connection_to_itself_is_refused(self) -> None:
        """A socket that is connected to itself counts as refused, and leaves the port free."""
        with socket.socket() as stream:
            stream.bind(("127.0.0.47", 0))
            address = stream.getsockname()
            self.assertRaises(ConnectionRefusedError, _connect._connected, stream, address, 30)
        socket.create_server(address).close()

    def test_an_error_keeps_no_connection(self) -> None:
        """The program keeps the error of a refused lock(): the connection is closed all the
        same."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        refused = self.threads.submit(distrilock.lock, "a", wait=0, server=daemon.server)
        peer = daemon.accept()
        peer.no(peer.expect("acquire"), "busy")
        self.assertIsInstance(refused.exception(), distrilock.BusyError)
        peer.end()

    def test_interrupted_while_it_connects(self) -> None:
        """Somebody presses Ctrl-C when the thread has begun to wait: neither it nor the connection
        stays, although the program keeps the error."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        served = self.threads.submit(serve, daemon)
        start, threads = threading.Thread.start, set(threading.enumerate())

        def interrupted(thread: threading.Thread) -> None:
            start(thread)
            seen: List[str] = []

            def waits() -> bool:
                seen.append(sys._current_frames()[thread.ident or 0].f_code.co_name)
                return seen[-5:] == ["select"] * 5

            eventually("it waits", waits)
            raise KeyboardInterrupt

        with mock.patch.object(threading.Thread, "start", interrupted), self.assertRaises(KeyboardInterrupt):
            Client(daemon.server)
        served.result()
        eventually("the thread ends", lambda: set(threading.enumerate()) <= threads)

    def test_an_older_daemon(self) -> None:
        """A daemon that refuses most of the hello is told less."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        client = self.threads.submit(Client, daemon.server, name="n")
        peer = daemon.accept()
        for _ in range(2):
            hello = peer.request()
            assert hello
            peer.no(hello, "bad_request") if "pid" in hello else peer.yes(hello, **scripted.WELCOME)
        self.assertEqual(set(hello or ()), {"id", "op", "version", "name"})
        self.assertEqual(client.result().welcome["node"], "db1")

    def test_no_time_to_notice(self) -> None:
        """A daemon that gives a silent client up too early is refused, with the remedy."""
        server, _ = self.scripted(dead_after_ms=5000)
        with self.assertRaises(distrilock.ConnectError) as error:
            Client(server)
        self.assertIn("--dead-after", str(error.exception))
        server, _ = self.scripted(dead_after_ms=5000)
        Client(server, stop_within=1).close()

    def test_where_a_token_comes_from(self) -> None:
        """An argument comes before the environment, and a token that is none is not shown."""
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(f"{TOKEN}\n")
            file.flush()
            for arguments, variables in (
                ({"token": TOKEN}, {"DISTRILOCK_TOKEN": "other"}),
                ({"token_file": file.name}, {"DISTRILOCK_TOKEN": "other"}),
                ({}, {"DISTRILOCK_TOKEN": TOKEN, "DISTRILOCK_TOKEN_FILE": "/nonexistent"}),
                # distrilock run --fence sets both to the same.
                ({}, {"DISTRILOCK_TOKEN": "91", "DISTRILOCK_FENCE": "91", "DISTRILOCK_TOKEN_FILE": file.name}),
                ({}, {"DISTRILOCK_TOKEN_FILE": file.name}),
            ):
                server, hello = self.scripted()
                options: Dict[str, Any] = arguments
                with mock.patch.dict(os.environ, variables), Client(server, **options) as client:
                    self.assertNotIn(TOKEN, repr(client) + repr(vars(client)))
                self.assertEqual(hello.result()["token"], TOKEN)
        for wrong in ("two words", "", "x" * 257, "\N{SNOWMAN}"):
            with self.assertRaises(ValueError) as error:
                Client("127.0.0.1:1", token=wrong)
            self.assertNotIn(wrong or "''", str(error.exception))

    def test_a_token_is_not_sent_in_clear(self) -> None:
        """Over plain TCP, a token leaves this host only if the program allows that."""
        server, hello = self.scripted()
        with mock.patch.object(_connect, "_is_loopback", return_value=False):
            with self.assertRaises(distrilock.ConnectError) as error:
                Client(server, token=TOKEN)
            self.assertIn("token_in_clear=True", str(error.exception))
            self.assertRaises(AssertionError, hello.result)
            server, hello = self.scripted()
            Client(server, token=TOKEN, token_in_clear=True).close()
            self.assertEqual(hello.result()["token"], TOKEN)

    def test_a_server_that_repeats_what_it_gets(self) -> None:
        """What listens there is an echo: the error shows what came, without the token."""
        daemon = scripted.Daemon()
        self.addCleanup(daemon.close)
        client = self.threads.submit(Client, daemon.server, token=TOKEN)
        peer = daemon.accept()
        peer.request()
        peer.send(b'{"token":"' + TOKEN.encode() + b'"}\n')
        error = client.exception()
        self.assertIsInstance(error, distrilock.ConnectError)
        self.assertIn("[token]", str(error))
        self.assertNotIn(TOKEN, str(error))

    def test_a_server_that_quotes_the_token_later(self) -> None:
        """No error shows it, nor the part of it that fits into an excerpt."""
        token = 's3cr3t-"' + "0123456789" * 7
        for answer in ({"token": token}, {"ok": False, "error": "denied", "message": token}):
            daemon = scripted.Daemon()
            self.addCleanup(daemon.close)
            connecting = self.threads.submit(Client, daemon.server, token=token)
            peer = daemon.accept()
            peer.yes(peer.request() or {}, **scripted.WELCOME)
            client = connecting.result()
            self.addCleanup(client.close)
            peeking = self.threads.submit(client.peek, "a")
            peer.expect("peek")
            peer.say(answer)
            self.assertIn("[token]", str(peeking.exception()))
            self.assertNotIn("s3cr3t", str(peeking.exception()))

    def test_both_certificates_are_checked(self) -> None:
        """The server's certificate is checked, and its name; the client shows its own one."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(TLS / "server.pem")
        context.load_verify_locations(TLS / "ca.pem")
        context.verify_mode = ssl.CERT_REQUIRED
        daemon = scripted.Daemon(context)
        self.addCleanup(daemon.close)

        def hold() -> None:
            peer = daemon.accept()
            peer.yes(peer.expect("acquire"), lock="a", more="x" * 60_000)
            peer.yes(peer.expect("release"), lock="a")
            peer.end()

        served = self.threads.submit(hold)
        with Client(daemon.server, ca=TLS / "ca.pem", cert=TLS / "client.pem", token=TOKEN) as client:
            with client.lock("a"):
                pass
        served.result()

    def test_failures_of_tls_are_explained(self) -> None:
        """A certificate of an unknown authority, an authority without a file, and a server without
        TLS are errors with a remedy."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(TLS / "server.pem")
        daemon, plain = scripted.Daemon(context), Daemon()
        self.addCleanup(daemon.close)
        self.addCleanup(plain.stop)
        for server, ca, why in (
            (daemon.server, None, "name its authority with ca="),
            (daemon.server, "/nonexistent/ca.pem", "/nonexistent/ca.pem"),
            (plain.server.replace("tcp", "tls"), TLS / "ca.pem", "40802 for tls://"),
        ):
            served = self.threads.submit(daemon.accept) if server == daemon.server else None
            with self.assertRaises(distrilock.ConnectError) as error:
                # Loading the authorities of the system takes seconds on a busy machine.
                Client(server, ca=ca, connect_timeout=TIMEOUT)
            self.assertIn(why, str(error.exception))
            if served:
                self.assertIsInstance(served.exception(), OSError)


if __name__ == "__main__":
    unittest.main()
