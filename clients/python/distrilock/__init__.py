"""Named locks from a distrilock daemon.

    import distrilock

    with distrilock.lock("nightly", wait=60) as held:
        for part in parts:
            held.check()  # raises LostError if the lock is lost
            work_on(part)

`locked` is the same as a decorator. `once` runs a function once for a period among all hosts, and
`lead` runs one on one host at a time.

`Client` has several locks on one connection, `distrilock.aio` has the same for asyncio, and
`distrilock.filelock` has a FileLock like that of the package filelock."""

from __future__ import annotations

from ._params import HeldLock, Wanted
from ._client import Client, Held, current, lock
from ._errors import (
    AlreadyHeldError,
    BadNameError,
    BadRequestError,
    BusyError,
    ClosingError,
    ConnectError,
    DeadlockError,
    DeniedError,
    DisconnectedError,
    DistrilockError,
    IncompleteHistoryError,
    IncompleteListError,
    LimitError,
    LockTimeoutError,
    LostError,
    MismatchError,
    NotHeldError,
    RefusedError,
    ReplacedError,
    RevokedError,
    StorageError,
    TooSlowError,
    UnknownOpError,
    WaitCancelledError,
    WrongHostError,
)
from ._functions import Once, lead, locked, once
from ._names import name_of_text, shown_name
from ._pools import Member, Pool
from ._selector import Selector
from ._settings import Change, Configured
from ._watch import Watch
from ._changes import Changes

__version__ = "0.9.0"

__all__ = [
    "AlreadyHeldError",
    "BadNameError",
    "BadRequestError",
    "BusyError",
    "Change",
    "Changes",
    "Client",
    "ClosingError",
    "Configured",
    "ConnectError",
    "DeadlockError",
    "DeniedError",
    "DisconnectedError",
    "DistrilockError",
    "Held",
    "HeldLock",
    "IncompleteHistoryError",
    "IncompleteListError",
    "LimitError",
    "LockTimeoutError",
    "LostError",
    "Member",
    "MismatchError",
    "NotHeldError",
    "Once",
    "Pool",
    "RefusedError",
    "ReplacedError",
    "RevokedError",
    "Selector",
    "StorageError",
    "TooSlowError",
    "UnknownOpError",
    "WaitCancelledError",
    "Wanted",
    "Watch",
    "WrongHostError",
    "current",
    "lead",
    "lock",
    "locked",
    "name_of_text",
    "once",
    "shown_name",
]
