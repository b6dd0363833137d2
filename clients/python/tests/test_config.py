"""client.toml: the vectors that bind all readers, and its places on other systems."""

from __future__ import annotations

import errno
import json
import os
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any, Dict
from unittest import mock

from support import CONFORMANCE, Daemon

import distrilock
from distrilock import _config, _connect


def create(path: Path, content: Any) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if isinstance(content, str):
        path.write_bytes(content.encode())
    elif "directory" in content:
        path.mkdir()
    elif "link" in content:
        path.symlink_to(content["link"])
    elif "hex" in content:
        path.write_bytes(bytes.fromhex(content["hex"]))
    else:
        path.write_bytes(content["text"].encode().ljust(content["pad_to"], b"\n"))


def settings() -> Dict[str, Any]:
    """What a client would connect with, in the form of the vectors. It opens no socket."""
    config = _config.read()
    said = _connect.Credentials(None, None, False, None, None, None, config)
    found: Dict[str, Any] = {"ca": said._ca, "cert": said._cert, "key": said._key or said._cert, "token": said._token}
    found["silence_max"] = config.silence_max
    if config.server or os.environ.get("DISTRILOCK_SERVER", "").strip(" \"'"):
        found["servers"] = [str(each) for each in _connect.servers_of(None, config)]
        if not found["servers"]:
            distrilock.Client()
    return {name: value for name, value in found.items() if value is not None}


class SilenceTest(unittest.TestCase):
    def test_the_file_extends_the_deadline_as_far_as_the_daemon_allows(self) -> None:
        """It never outlasts `--dead-after` or the lock delay, and an argument comes first, even if
        that equals the default."""
        cases = [(["--dead-after=5m"], 262), ([], 34), (["--dead-after=5m", "--lock-delay=1m"], 49)]
        with tempfile.TemporaryDirectory() as root, mock.patch.dict(os.environ, {"XDG_CONFIG_HOME": root}):
            create(Path(root, "distrilock/client.toml"), 'silence_max = "2m"')
            for flags, deadline in cases:
                daemon = Daemon(*flags)
                self.addCleanup(daemon.stop)
                with distrilock.Client(daemon.server) as client:
                    timing = client._connection.session.timing
                    self.assertEqual((int(timing.silence_max), timing.heartbeat), (deadline, 5))
                with distrilock.Client(daemon.server, silence_max=20.0) as client:
                    self.assertEqual(client._connection.session.timing.silence_max, 20)


class VectorsTest(unittest.TestCase):
    def test_with_the_parser_of_this_python(self) -> None:
        """Every case gives its settings or its error."""
        for case in json.loads((CONFORMANCE / "client-toml.json").read_text(encoding="utf-8")):
            with self.subTest(case["name"]), tempfile.TemporaryDirectory() as root:
                self.play(json.loads(json.dumps(case).replace("{root}", root)), root)

    def test_files_read_the_same_without_tomllib(self) -> None:
        """Older versions of Python read the same."""
        with mock.patch.dict(sys.modules, {"tomllib": None}):
            self.test_with_the_parser_of_this_python()

    def play(self, case: Dict[str, Any], root: str) -> None:
        for path, content in case.get("files", {}).items():
            create(Path(root, path), content)
        variables = mock.patch.dict(os.environ, {"HOME": f"{root}/home", **case.get("env", {})}, clear=True)
        with variables, mock.patch.object(_config, "OF_HOST", f"{root}/etc/client.toml"):
            try:
                found = settings()
            except distrilock.ConnectError as error:
                self.assertTrue("error" in case or case.get("or_error"), error)
                for text in case.get("error", []):
                    self.assertIn(text, str(error))
            else:
                self.assertEqual(found, case.get("settings"))
                self.assertEqual([] if "servers" in found else _config.damages(), case.get("warnings", []))


class PlacesTest(unittest.TestCase):
    def test_each_system_has_its_places(self) -> None:
        """Windows has more places than the others. XDG_CONFIG_HOME replaces those of the user."""
        file, host = "distrilock/client.toml", "/etc/distrilock/client.toml"
        variables = {"HOME": "/h", "APPDATA": "/a", "USERPROFILE": "/u", "PROGRAMDATA": "/p", "XDG_CONFIG_HOME": "x"}
        with mock.patch.dict(os.environ, variables):
            self.assertEqual(_config.places("darwin"), ([f"/h/.config/{file}"], [host]))
            of_user = [f"/a/{file}", f"/h/.config/{file}", f"/u/.config/{file}"]
            self.assertEqual(_config.places("win32"), (of_user, [f"/p/{file}", host]))
            os.environ["XDG_CONFIG_HOME"] = "/x"
            self.assertEqual(_config.places("win32")[0], [f"/x/{file}"])

    def test_the_first_file_that_exists_counts(self) -> None:
        """It does so even if it is empty."""
        with tempfile.TemporaryDirectory() as root:
            missing, empty, full = (f"{root}/{name}" for name in "abc")
            Path(empty).touch()
            Path(full).write_text('server = "db1"')
            self.assertEqual(_config._of_first([missing, full, empty]).server, "db1")
            self.assertIsNone(_config._of_first([missing, empty, full]).server)

    def test_errors_are_of_the_built_in_kinds_too(self) -> None:
        """Programs catch a missing token file as FileNotFoundError."""
        with self.assertRaises(FileNotFoundError) as missing:
            _config.token_of_file("/nonexistent/token")
        self.assertIsInstance(missing.exception, distrilock.ConnectError)
        self.assertEqual(missing.exception.errno, errno.ENOENT)


if __name__ == "__main__":
    unittest.main()
