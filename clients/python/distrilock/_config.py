"""What files say about connecting, the same ones as for the command `distrilock`: a program and a
command that use one name have to ask the same daemon.

docs/reference/client-toml.md specifies them."""

from __future__ import annotations

import codecs
import io
import os
import re
import stat
import sys
from typing import Any, List, NamedTuple, Optional, Tuple, Union

from . import _toml, _usage
from ._errors import ConnectError, FileDeniedError, FileMissingError, SettingError, printable

OF_HOST = "/etc/distrilock/client.toml"
OF_USER = "distrilock/client.toml"

#: A longer file is neither a client.toml nor a token.
BYTES_MAX = 64 * 1024

#: The longest `silence_max`, in seconds. TCP gives up by itself not much later.
SILENCE_MAX = 600


class Config(NamedTuple):
    """The settings from the files."""

    server: Optional[str] = None
    ca: Optional[str] = None
    cert: Optional[str] = None
    key: Optional[str] = None
    token_file: Optional[str] = None
    #: The silence of the network that a holder is to outlast, in seconds.
    silence_max: Optional[int] = None


class Address(str):
    """A value of `server`, which knows its file for messages."""

    file = ""


def read() -> Config:
    """Reads the files that exist. One with a mistake is an error: without it, another daemon might
    be asked, whose locks mean nothing to the others."""
    user, host = map(_of_first, places(sys.platform))
    # A key without its certificate is of no use.
    pair = user if user.cert else host
    return Config(
        user.server or host.server,
        user.ca or host.ca,
        pair.cert,
        pair.key,
        user.token_file or host.token_file,
        user.silence_max or host.silence_max,
    )


def places(platform: str) -> Tuple[List[str], List[str]]:
    """Where the user's file may be, and where the host's. The first one that exists counts."""

    def under(variable: str, *folders: str) -> List[str]:
        folder = os.environ.get(variable, "")
        return [os.path.join(folder, *folders, OF_USER)] if os.path.isabs(folder) else []

    user, host = under("HOME", ".config"), [OF_HOST]
    if platform == "win32":
        user, host = [*under("APPDATA"), *user, *under("USERPROFILE", ".config")], [*under("PROGRAMDATA"), *host]
    return under("XDG_CONFIG_HOME") or user, host


def warn_if_closed() -> None:
    """Warns if this user may not look for the host's file. Call it before you fall back to this
    host's daemon: the file may name another, whose holders that one does not exclude."""
    for path in places(sys.platform)[1]:
        try:
            os.stat(path)
            return
        except PermissionError:
            _usage.warn_once(
                f"no permission to look for {path}, so this program asks this host's own daemon, which may be the "
                f"wrong one; as root, run: chmod a+x {os.path.dirname(path)}"
            )
        except OSError:
            pass  # `read` has reported any other error than a missing file.


def warn_if_damaged() -> None:
    """Warns of files that seem to have lost their server. Call it with `warn_if_closed`."""
    for damage in damages():
        _usage.warn_once(
            f"{damage}, so this program asks this host's own daemon, which may be the wrong one; "
            "restore the file, or write the right server into it"
        )


def damages() -> List[str]:
    """Describes the files that probably named a server once, given that nothing names one."""
    user, host = places(sys.platform)
    return [f"{path} {sign}" for path in user + host if (sign := _sign_of_damage(path))]


def _sign_of_damage(path: str) -> Optional[str]:
    if not os.path.lexists(path):
        return None
    try:
        size = os.stat(path).st_size
    except PermissionError:
        return None
    except OSError:
        return "is a link to nothing"
    if size == 0:
        return "is empty"
    # This host's daemon is asked without TLS, so certificates are meant for another one. A token
    # may well be meant for this one.
    config = _of_file(path)
    if config and not config.server and (config.ca or config.cert):
        return "names a certificate but no server"
    return None


def token_of_environment() -> Optional[str]:
    """What `$DISTRILOCK_TOKEN` has, unless that is a fence: `distrilock run --fence` sets it to the
    same as `$DISTRILOCK_FENCE`, as it did in release 0.2, which had no other tokens."""
    token = os.environ.get("DISTRILOCK_TOKEN", "")
    return None if token == os.environ.get("DISTRILOCK_FENCE") else unquoted(token) or None


def token_of_file(path: Union[str, "os.PathLike[str]"]) -> str:
    """What a token file has. An error is also of the built-in kind that fits its cause."""
    try:
        return unquoted(read_text(path, BYTES_MAX))
    except ValueError as error:
        raise SettingError(f"{os.fspath(path)}: {error}") from None
    except OSError as error:
        kinds = {FileNotFoundError: FileMissingError, PermissionError: FileDeniedError}
        own = kinds.get(type(error), ConnectError)(f"cannot read the token file {os.fspath(path)}: {error.strerror}")
        own.errno = error.errno
        raise own from error


def _of_first(paths: List[str]) -> Config:
    for path in paths:
        config = _of_file(path)
        if config is not None:
            return config
    return Config()


def _of_file(path: str) -> Optional[Config]:
    """None if there is no such file."""
    try:
        try:
            mode = os.stat(path).st_mode
        except PermissionError:
            # In a directory that this user may not search, there is no file for it: sudo and cron
            # may keep the HOME of another user.
            return None
        # Opening a FIFO would wait for a writer.
        if not stat.S_ISREG(mode):
            raise ConnectError(f"{path} is not a file")
        info = _toml.parse(read_text(path, BYTES_MAX))
        return Config(**{name: _setting(path, name, value) for name, value in info.items()})
    except (FileNotFoundError, NotADirectoryError):
        return None
    except ValueError as error:
        members = 'it may have server, ca, cert, key, token_file and silence_max, as in server = "tcp://db1:40800"'
        raise ConnectError(f"{path}: {error}; {members} (docs/reference/client-toml.md)") from error
    except OSError as error:
        raise ConnectError(f"cannot read {path}: {error.strerror or error}; make it readable") from error


def _setting(path: str, name: str, value: object) -> Any:
    if name == "silence_max":
        return _silence(value)
    if name == "server" and isinstance(value, list) and all(isinstance(each, str) for each in value):
        value = ",".join(map(unquoted, value))
    if name not in Config._fields or not isinstance(value, str):
        raise ValueError(f"{printable(name)} is not known, or has no value of the right type")
    if name == "server":
        if not re.search(r"[^\s,;]", unquoted(value)):
            raise ValueError("server has no address")
        address = Address(value)
        address.file = path
        return address
    if re.search(r"[\x00-\x1f\x7f-\x9f]", value):
        raise ValueError(f"{name} has a control character; write Windows paths in single quotes")
    # Paths are relative to the file's directory, wherever the program is started.
    return os.path.join(os.path.dirname(path), os.path.expanduser(value)) if value else None


def _silence(value: object) -> Optional[int]:
    if value == "":
        return None
    found = re.fullmatch(r" *0*([0-9]{1,3}) *(|s|sec|m|min) *", value) if isinstance(value, str) else None
    if found:
        seconds = int(found[1]) * (60 if found[2].startswith("m") else 1)
        if 1 <= seconds <= SILENCE_MAX:
            return seconds
    raise ValueError('silence_max needs whole seconds or minutes from 1s to 10m, in quotes, such as "90s" or "2m"')


def read_text(path: Union[str, "os.PathLike[str]"], bytes_max: int) -> str:
    """Reads a file that somebody has saved with whatever program: a byte order mark is ignored, and
    another encoding than UTF-8 is a ValueError that names it."""
    # When destructors run at the end of Python, there is no builtin of this name any more, and no
    # codec can be loaded.
    with io.open(path, "rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise ValueError(f"it has more than {bytes_max} bytes")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or b"\0" in data:
        raise ValueError("it is saved as UTF-16; save it as UTF-8")
    try:
        text = data.decode().lstrip("\N{BYTE ORDER MARK}")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8, but perhaps Latin-1; save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def unquoted(text: str) -> str:
    """The text without white space around it, and without a pair of quotes, which files of
    variables may leave there."""
    text = text.strip()
    return text[1:-1].strip() if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'" else text


def has_fast_paths() -> bool:
    """Whether connections may be reused."""
    return os.environ.get("DISTRILOCK_NO_FAST_PATHS", "") in ("", "0")
