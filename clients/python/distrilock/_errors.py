"""Why something failed. Every error is a DistrilockError; each has its word of the protocol, if
there is one."""

from __future__ import annotations

import builtins
import copy
import re
from typing import Any, Dict, List, Mapping, Optional, Tuple, Type

from ._timing import clock

TEXT_CHARS_MAX = 1000


class DistrilockError(Exception):
    """The base of all errors of this package."""

    #: The protocol's word for it (docs/reference/protocol.md, section 5).
    word: Optional[str] = None
    #: What to do about it. It is part of the message.
    remedy: str = ""

    def __init__(self, message: str = "", lock: Optional[str] = None) -> None:
        super().__init__(message)
        #: The lock that the error is about, if it is about one.
        self.lock = lock


class ConnectError(DistrilockError, builtins.ConnectionError):
    """No daemon could be reached, or none of them serves this client."""


class SettingError(ConnectError, ValueError):
    """A server's address or a token is not valid."""


class FileMissingError(ConnectError, FileNotFoundError):
    """The token file does not exist."""


class FileDeniedError(ConnectError, PermissionError):
    """The token file may not be read."""


class DisconnectedError(DistrilockError, builtins.ConnectionError):
    """The connection has ended. A new one is a new session, and holds nothing."""


class IncompleteListError(DistrilockError):
    """A part of a list may be missing."""

    def __init__(self, message: str = "", locks: Optional[List[Dict[str, Any]]] = None) -> None:
        super().__init__(message)
        #: What is known.
        self.locks = locks or []


class IncompleteHistoryError(DistrilockError):
    """A part of the history may be missing."""

    def __init__(self, message: str = "", history: Optional[Dict[str, Any]] = None) -> None:
        super().__init__(message)
        #: What is known.
        self.history = history or {}


class RefusedError(DistrilockError):
    """The daemon refuses a request."""


class BusyError(RefusedError):
    """Somebody else holds the lock, or others wait for it."""

    word = "busy"
    #: Whether the daemon gives a pause as the cause. The message says whose, and why.
    paused = False
    _holder_is_gone = False


class LockTimeoutError(BusyError, builtins.TimeoutError):
    """The lock did not become free in time."""

    word = "timeout"


class WaitCancelledError(RefusedError):
    """The wait was cancelled."""

    word = "cancelled"


class ReplacedError(RefusedError):
    """A newer request has replaced this one while it waited. Both asked for that with `replace`."""

    word = "replaced"


class NotHeldError(RefusedError):
    """This session does not hold the lock."""

    word = "not_held"


class BadNameError(RefusedError, ValueError):
    """The name is not a lock name."""

    word = "bad_name"


class BadRequestError(RefusedError, ValueError):
    """The request is not valid for this daemon."""

    word = "bad_request"
    remedy = "check the arguments; if they are right, the daemon is older than what they ask for: upgrade it"


class UnknownOpError(RefusedError):
    """The daemon is older than what it was asked for."""

    word = "unknown_op"
    remedy = "upgrade the daemon"


class LimitError(RefusedError):
    """The request exceeds a limit of the daemon."""

    word = "limit"


class MismatchError(RefusedError):
    """The mode or the number of slots is not that of the other holders, or a pool could never grant
    the request."""

    word = "mismatch"
    remedy = "everyone who uses the name has to agree on it"


class DeadlockError(RefusedError, RuntimeError):
    """This program would wait for itself without end, or this session and others for each other."""

    word = "deadlock"
    remedy = "release what this client holds, and start again"


class StorageError(RefusedError):
    """The daemon's lock directory failed."""

    word = "storage"
    remedy = "see the daemon's log: journalctl -u distrilock"


class ClosingError(RefusedError):
    """The daemon is stopping."""

    word = "closing"
    remedy = "connect again"


class DeniedError(RefusedError, PermissionError):
    """The daemon does not allow it."""

    word = "denied"
    remedy = "give a token that allows it (token=, token_file=, $DISTRILOCK_TOKEN), or ask the daemon's administrator"


class WrongHostError(RefusedError):
    """The settings of the lock do not list this host."""

    word = "wrong_host"


class AlreadyHeldError(DistrilockError):
    """This client holds the lock, or is acquiring it. A session holds a lock at most once."""


class TooSlowError(DistrilockError):
    """This program stops more slowly than the file server's lease allows."""


class LostError(DistrilockError):
    """A lock is no longer held, although nobody released it. Stop the work that it guards."""

    word = "lost"
    #: Whether a newer request with `replace="all"` takes the lock. Then this is a RevokedError.
    replaced = False
    #: If the cause is that a daemon stops: that daemon, and when this was heard.
    _stop: Optional[Tuple[str, float]] = None

    def __init__(self, message: str = "", lock: Optional[str] = None, time_left: float = 0.0) -> None:
        super().__init__(message, lock)
        #: For how many seconds nobody else gets the lock, at least. It counts from when the error
        #: was raised or passed to `on_lost`, and for `Held.lost` from when the loss was noticed.
        self.time_left = time_left
        self._noticed = clock()

    def _refreshed(self) -> LostError:
        """A copy whose `time_left` counts from now."""
        aged = copy.copy(self)
        aged._noticed = clock()
        aged.time_left = max(self.time_left - (aged._noticed - self._noticed), 0.0)
        return aged


class RevokedError(LostError):
    """An administrator, a daemon that stops or a newer request (`replaced`) takes the locks away.
    Stop the work and release them within `time_left` seconds."""

    #: Who does it, if the daemon says so.
    by: Optional[str] = None


def _refusals(base: Type[RefusedError]) -> Dict[str, Type[RefusedError]]:
    found = {base.word: base} if base.word else {}
    for kind in base.__subclasses__():
        found.update(_refusals(kind))
    return found


_BY_WORD = _refusals(RefusedError)


def printable(text: str) -> str:
    """Untrusted text, made safe for a message: shortened, and without control characters."""
    return "".join(char if char.isprintable() else "\ufffd" for char in text[:TEXT_CHARS_MAX])


def excerpt(data: bytes) -> str:
    """The first bytes of an invalid message, for an error."""
    more = f" and {len(data) - 60} bytes more" if len(data) > 60 else ""
    return f"{ascii(data[:60])[1:]}{more}"


def flag(message: Mapping[str, Any], name: str, by_text: bool) -> bool:
    """A flag of a refusal or an event. Daemons up to 0.7 send none, and then the text decides."""
    value = message.get(name)
    return value if isinstance(value, bool) else by_text


def _is_holder_gone(reply: Mapping[str, Any], text: str) -> bool:
    """Whether a refusal says that the lock stays closed although its holder has lost it."""
    if "paused" in reply:
        return reply.get("delay_cause") in ("crash", "connection")
    # Daemons up to 0.7 send neither member.
    return re.search(r"lock delay, up to \d+ ms more: its holder's (daemon died|connection broke)", text) is not None


def refused(server: str, reply: Mapping[str, Any], of_pool: bool = False) -> DistrilockError:
    """The error that a reply with `"ok":false` means. The mismatch of a pool has its own remedy."""
    word, message, lock = reply.get("error"), reply.get("message"), reply.get("lock")
    word = printable(word) if isinstance(word, str) else "no reason"
    text = printable(message) if isinstance(message, str) and message else "the daemon refuses"
    lock = printable(lock) if isinstance(lock, str) else None
    if word == LostError.word:
        return LostError(f"{server}: {text}", lock)
    kind = _BY_WORD.get(word, RefusedError)
    has_remedy = text.endswith(kind.remedy) or (of_pool and kind is MismatchError)
    remedy = "" if has_remedy else f"; {kind.remedy}"
    error = kind(f"{server}: {text}{remedy} ({word})", lock)
    error.word = word
    if isinstance(error, BusyError):
        error.paused = flag(reply, "paused", text.startswith("paused by "))
        error._holder_is_gone = _is_holder_gone(reply, text)
    return error
