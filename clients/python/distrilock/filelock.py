"""A FileLock like that of the package filelock, which locks through a distrilock daemon, on every
host that uses it.

    from distrilock.filelock import FileLock, Timeout

    with FileLock("/srv/data/index.lock", timeout=10):
        ...

No file is locked, opened or created. The path becomes a lock name, the same as with `distrilock run
PATH`: see `name_of_path`. The other differences from filelock 4 are:

- The path may be a directory. A missing parent directory is created, and the file only for
  `on_acquired`.
- Programs that use flock(2) or filelock itself on the same file are not excluded. Change all of
  them at the same time.
- Symbolic links are followed, even by singletons, whereas filelock refuses to lock a path that is a
  link.
- Nothing is polled: a waiting program gets the lock when it is released, in the order of arrival.
  `poll_interval` is only how often `cancel_check` is called.
- `release()` raises `LostError` if the lock was lost. If a `with` block itself fails, its own
  error is raised with the loss as its context, or both with `context_error_policy="group"`. If
  `on_acquired` fails, only its own error is raised.
- `lifetime` is ignored with a warning, as by filelock's `FileLock`. `fallback_to_soft` and
  `preserve_lock_file` are about the file, and have no effect; `mode` and `close_error_policy` have
  one only with `on_acquired`.
- If the thread that created the lock sets `timeout`, `blocking` or `poll_interval`, the value
  applies to all threads that have not set their own.
- A singleton keeps the first `on_lost` that it is given. Like `mode`, `fallback_to_soft` and
  `preserve_lock_file`, it may differ between calls; other arguments may not.
- After a fork, the child holds nothing, as with filelock. But an inherited instance or singleton
  stays usable there, whereas filelock raises RuntimeError or makes a new singleton. So a child that
  acquires a lock which its parent holds waits for the parent, even inside the same `with` block.
- An acquire that has to connect takes one or two milliseconds.
- `FileLock` has no `pid`, `is_lock_held_by_us` or `break_lock()`, which filelock has for the marker
  file of its soft fallback. Use `is_locked`, `distrilock who` and `distrilock kick`.
- There is no `SoftFileLock`, `ReadWriteLock`, `AsyncFileLock` or `lock_descriptor`."""

from __future__ import annotations

import builtins
import contextlib
import errno
import hashlib
import inspect
import logging
import math
import os
import sys
import threading
import time
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Callable, Dict, Optional, SupportsFloat, Tuple, Type, TypeVar, Union
from weakref import WeakValueDictionary

from . import _io_thread, _keywords
from ._params import AcquireParams, Wanted
from ._base import thread_token
from ._client import Client, Held, ReleasedByBlock, lock_dedicated
from ._config import Config
from ._connect import servers_of
from ._errors import BusyError, DeniedError, LimitError, LostError
from ._names import NAME_BYTES_MAX, escape
from ._usage import warn

__all__ = ["BaseFileLock", "FileLock", "Timeout", "name_of_path"]

Path = Union[str, "os.PathLike[str]"]
_Function = TypeVar("_Function", bound=Callable[..., Any])


#: As filelock does, so that a program's settings for its messages apply.
_logger = logging.getLogger("filelock")

#: What Client takes.
_CLIENT_OPTIONS = _keywords.options_of(Client.__init__)

#: A singleton keeps its own, whatever a later call says. Each call makes new functions, and
#: the others do not change who waits for whom.
_NOT_COMPARED = {"on_lost", "mode", "fallback_to_soft", "preserve_lock_file"}

_POLICIES = {"context_error_policy": ("chain", "group"), "close_error_policy": ("default", "raise", "suppress")}


def _debug(text: str, *arguments: object) -> None:
    if _logger.isEnabledFor(logging.DEBUG):
        _io_thread.call_outside(partial(_logger.debug, stacklevel=3), text, *arguments)


def name_of_path(path: Path) -> str:
    """The lock name of a path. Links are followed first. Then `/` becomes `__`, and each byte that
    lock names cannot contain, and `_` itself, becomes `_` and two hexadecimal digits. If that is
    too long for a name, it is `_sha256-` and the digest of the path. So different paths have
    different names, and a file has the same name wherever it has the same place."""
    data = os.fsencode(os.path.realpath(path))
    name = escape(data)
    return name if len(name) <= NAME_BYTES_MAX else f"_sha256-{hashlib.sha256(data).hexdigest()}"


def _names_of_path(path: Path) -> Tuple[str, ...]:
    """The lock name of a path, and the one that `distrilock run PATH` of release 0.2 uses if a link
    is in the path: it did not follow links. Whoever takes both excludes commands of all releases."""
    name = name_of_path(path)
    former = escape(b"/" + os.fsencode(os.path.abspath(path)).lstrip(b"/"))
    return (name,) if os.name == "nt" or former == name or len(former) > NAME_BYTES_MAX else (name, former)


class Timeout(TimeoutError):
    """The lock could not be acquired in time."""

    def __init__(self, lock_file: str) -> None:
        super().__init__(lock_file)
        #: The path.
        self.lock_file = lock_file

    def __str__(self) -> str:
        return f"The file lock '{self.lock_file}' could not be acquired."


class _State:
    """What one thread holds, or all of them together, and how it acquires it."""

    def __init__(self) -> None:
        #: What was set for this thread alone.
        self.settings: Dict[str, Any] = {}
        self.reset()

    def reset(self) -> None:
        """Holds nothing."""
        self.held: Optional[Held] = None
        self.counter = 0
        self.process = os.getpid()
        #: Taken by an acquire, so that threads that share the lock do not acquire it twice.
        self.mutex = threading.RLock()
        #: The file, if `on_acquired` wants it.
        self.file: Optional[int] = None

    def take_mutex(self, within: Optional[float]) -> bool:
        """Returns whether it got the mutex in time."""
        return self.mutex.acquire(timeout=-1 if within is None else min(within, threading.TIMEOUT_MAX))


class _ThreadState(threading.local, _State):
    pass


class _ThreadLocal(threading.local):
    """What this thread has acquired, by name, to notice that it would wait for itself."""

    def __init__(self) -> None:
        self.held: WeakValueDictionary[str, Held] = WeakValueDictionary()


_thread_local = _ThreadLocal()


class _Singletons(type):
    """With `is_singleton`, there is one lock of a class for a path."""

    _mutex = threading.Lock()
    _instances: WeakValueDictionary[str, BaseFileLock]

    def __init__(cls, *arguments: Any) -> None:
        super().__init__(*arguments)
        cls._instances = WeakValueDictionary()

    def _construct(cls, lock_file: Path, *args: Any, is_singleton: bool = False, **options: Any) -> Any:
        if not is_singleton:
            return super().__call__(lock_file, *args, **options)
        key = os.path.realpath(lock_file)
        with _Singletons._mutex:
            lock, params = cls._instances.get(key), {**_DEFAULTS, **dict(zip(_DEFAULTS, args)), **options}
            if lock is None:
                lock = super().__call__(lock_file, *args, **options)
                lock.is_singleton, lock._params = True, params
                cls._instances[key] = lock
            own = lock._params
            names = [name for name in {**own, **params} if name not in _NOT_COMPARED]
            others = [name for name in names if own.get(name) != params.get(name)]
            if others:
                texts = [f"{name} (existing lock has {own.get(name)}, not {params.get(name)})" for name in others]
                text = "Singleton lock instances cannot be initialized with differing arguments"
                raise ValueError(f"{text}: {', '.join(texts)}")
            lock._on_lost = lock._on_lost or options.get("on_lost")
            return lock

    # A type checker that saw this would take each lock for `Any`, and not check its arguments.
    if not TYPE_CHECKING:
        __call__ = _construct


def _reset_mutex() -> None:
    """In a fork: a thread of the parent may have had it."""
    _Singletons._mutex = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_mutex)


def _number(name: str, value: object) -> float:
    """A time in seconds, as filelock wants it."""
    if isinstance(value, bool) or not isinstance(value, SupportsFloat):
        raise TypeError(f"{name} must be a finite non-negative number, not {type(value).__name__}")
    if not 0 <= float(value) < math.inf:
        raise ValueError(f"{name} must be finite and non-negative, not {value!r}")
    return float(value)


def _timeout(value: float) -> float:
    """An integer that is too large for a float means no limit."""
    try:
        return float(value)
    except OverflowError:
        return math.inf


def _interval(value: Optional[float]) -> float:
    """A `poll_interval`. Unlike filelock, this class needs none."""
    return math.inf if value is None or value == math.inf else _number("poll_interval", value)


class Proxy:
    """What acquire() returns: the end of its `with` block releases the lock once."""

    def __init__(self, lock: BaseFileLock) -> None:
        self.lock = lock
        self._held = lock._state.held

    def __enter__(self) -> BaseFileLock:
        held = self._held
        if held and held._released:
            # The program may have acquired it again since.
            held = self.lock._state.held
            if held is None:
                raise LostError(f"{self.lock.lock_file} was released; call acquire() again for each `with` block")
        if held:
            try:
                held.check()
            except LostError as lost:
                # Python ends only a block that has begun.
                ReleasedByBlock.__exit__(self.lock, type(lost), lost, None)
                raise
        return self.lock

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.lock.__exit__(kind, error, trace)


class BaseFileLock(ReleasedByBlock, contextlib.ContextDecorator, metaclass=_Singletons):
    """A reentrant lock. Other instances, threads, processes and hosts are excluded while it is
    held."""

    _params: Dict[str, Any]
    #: None until the constructor has run. A subclass may set attributes before that.
    _creator: object = None

    def __init__(
        self,
        lock_file: Path,
        timeout: float = -1,
        mode: int = -1,
        thread_local: bool = True,
        *,
        blocking: bool = True,
        is_singleton: bool = False,
        poll_interval: float = 0.05,
        lifetime: Optional[float] = None,
        context_error_policy: str = "chain",
        close_error_policy: str = "default",
        fallback_to_soft: bool = True,
        preserve_lock_file: bool = False,
        on_acquired: Optional[Callable[[int], object]] = None,
        on_lost: Optional[Callable[[LostError], object]] = None,
        **options: Any,
    ) -> None:
        """The arguments are those of filelock, `on_lost`, and those of distrilock.Client, such as
        `server`."""
        self._lock_file, self.is_singleton = os.fspath(lock_file), is_singleton
        if options.keys() - _CLIENT_OPTIONS:
            _keywords.check(type(self).__name__, options, _keywords.options_of(FileLock.__init__, Client.__init__))
        if options.get("server") is not None:
            servers_of(options["server"], Config())  # A wrong address is refused now.
        if on_acquired is not None and mode != -1 and ~mode & 0o600:
            raise ValueError(f"mode={mode:#o} must grant the owner read and write")
        for name, policy in (
            ("context_error_policy", context_error_policy),
            ("close_error_policy", close_error_policy),
        ):
            if policy is not None and policy not in _POLICIES[name]:
                raise ValueError(f"{name} must be one of {', '.join(_POLICIES[name])}, not {policy!r}")
        if context_error_policy == "group" and sys.version_info < (3, 11):
            raise ValueError("context_error_policy='group' needs Python 3.11")
        self._mode, self._thread_local = mode, thread_local
        self.context_error_policy = context_error_policy or "chain"
        self.close_error_policy = close_error_policy or "default"
        self.fallback_to_soft, self.preserve_lock_file = fallback_to_soft, preserve_lock_file
        self.on_acquired, self._on_lost = on_acquired, on_lost
        self.lifetime = lifetime
        self._options: Dict[str, Any] = {"note": self._lock_file, **options}
        self._shared_state: _State = _ThreadState() if thread_local else _State()
        self._creator = thread_token()
        self._settings = {"timeout": _timeout(timeout), "blocking": blocking, "poll_interval": _interval(poll_interval)}

    def _setting(self, name: str) -> Any:
        return self._state.settings.get(name, self._settings[name])

    def _set(self, name: str, value: Any) -> None:
        """The thread that has made the lock sets it up for all. Another one sets only its own."""
        if self._creator is None:
            return  # The constructor overwrites it.
        is_for_all = not self._thread_local or thread_token() is self._creator
        (self._settings if is_for_all else self._state.settings)[name] = value

    @property
    def _state(self) -> _State:
        state = self._shared_state
        if state.process != os.getpid():
            # In a fork, the lock is the parent's.
            state.reset()
        return state

    @property
    def lock_file(self) -> str:
        """The path."""
        return self._lock_file

    @property
    def timeout(self) -> float:
        """How many seconds acquire() waits; without limit if it is negative."""
        return float(self._setting("timeout"))

    @timeout.setter
    def timeout(self, value: float) -> None:
        self._set("timeout", _timeout(value))

    @property
    def blocking(self) -> bool:
        """Whether acquire() waits."""
        return bool(self._setting("blocking"))

    @blocking.setter
    def blocking(self, value: bool) -> None:
        self._set("blocking", value)

    @property
    def poll_interval(self) -> float:
        """How often `cancel_check` is called. Otherwise nothing is polled."""
        return float(self._setting("poll_interval"))

    @poll_interval.setter
    def poll_interval(self, value: float) -> None:
        self._set("poll_interval", _interval(value))

    @property
    def lifetime(self) -> Optional[float]:
        """None: a lock ends with its holder, and never while it works."""
        return None

    @lifetime.setter
    def lifetime(self, value: Optional[float]) -> None:
        if value is not None:
            _number("lifetime", value)
            text = "lifetime is ignored for FileLock: a lock is free as soon as its holder is gone, and not before"
            warn(text, UserWarning)

    @property
    def mode(self) -> int:
        """The permissions of the file, which only `on_acquired` needs."""
        return 0o644 if self._mode == -1 else self._mode

    @mode.setter
    def mode(self, value: int) -> None:
        self._mode = value

    @property
    def has_explicit_mode(self) -> bool:
        """Whether there was a `mode`."""
        return self._mode != -1

    @property
    def is_locked(self) -> bool:
        """Whether this lock is held, and not lost."""
        held = self._state.held
        return held is not None and held.lost is None

    @property
    def lock_counter(self) -> int:
        """How often it was acquired and not yet released."""
        return self._state.counter

    def is_thread_local(self) -> bool:
        """Whether each thread holds this lock for itself."""
        return self._thread_local

    def check(self) -> None:
        """Raises LostError if the lock is lost or can no longer be relied on. It sends no request,
        so it is cheap."""
        held = self._state.held
        if held is None:
            raise LostError(f"{self._lock_file} is not locked")
        held.check()

    @_keywords.checked("FileLock.acquire")
    def acquire(
        self,
        timeout: Optional[float] = None,
        poll_interval: Optional[float] = None,
        *,
        poll_intervall: Optional[float] = None,
        blocking: Optional[bool] = None,
        cancel_check: Optional[Callable[[], bool]] = None,
    ) -> Proxy:
        """Acquires the lock once more. Raises Timeout if it does not become free in time."""
        if poll_intervall is not None:
            warn("use poll_interval instead of poll_intervall", DeprecationWarning)
            poll_interval = poll_intervall
        state, began = self._state, time.monotonic()
        timeout = self.timeout if timeout is None else _timeout(timeout)
        wait = None if timeout < 0 else timeout
        if not (self.blocking if blocking is None else blocking):
            wait = 0
        interval = self.poll_interval if poll_interval is None else _interval(poll_interval)
        # Another thread may be acquiring this very lock.
        most = min(wait if wait is not None else math.inf, interval if cancel_check else math.inf)
        while not _io_thread.bounded(state.take_mutex, None if most == math.inf else most):
            if cancel_check is None or wait is not None and time.monotonic() - began >= wait:
                raise Timeout(self._lock_file)
            self._give_up_if(cancel_check())
        try:
            if state.held is None:
                _debug("Attempting to acquire lock %s on %s", id(self), self._lock_file)
                # A wait that has expired stays a wait: a silent daemon would hold up a try.
                left = max(wait - (time.monotonic() - began), 0.001) if wait else wait
                state.held = self._acquire(left, interval, cancel_check)
                state.counter = 1
                self._call_on_acquired(state)
            else:
                state.held.check()
                state.counter += 1
        finally:
            state.mutex.release()
        _debug("Lock %s acquired on %s", id(self), self._lock_file)
        return Proxy(self)

    def _call_on_acquired(self, state: _State) -> None:
        """Hands the file to the program, which may write into it who holds the lock."""
        if self.on_acquired is not None:
            try:
                # Windows translates line ends without O_BINARY. It has fchmod() from Python 3.13.
                flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | getattr(os, "O_BINARY", 0)
                state.file = os.open(self._lock_file, flags, 0o666)
                if self.has_explicit_mode and hasattr(os, "fchmod"):
                    os.fchmod(state.file, self._mode)
                self.on_acquired(state.file)
            except BaseException:
                # That error says more than those of the release.
                with contextlib.suppress(LostError, OSError):
                    self.release(force=True)
                raise

    def _give_up_if(self, is_cancelled: bool) -> None:
        if is_cancelled:
            _debug("Cancellation requested for lock %s on %s", id(self), self._lock_file)
            raise Timeout(self._lock_file)

    def _acquire(self, wait: Optional[float], interval: float, cancel_check: Optional[Callable[[], bool]]) -> Held:
        if not self._lock_file:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), self._lock_file)
        # As filelock does. It also gives the path its final form, which decides about the name.
        os.makedirs(os.path.dirname(os.path.abspath(self._lock_file)), exist_ok=True)
        names = _names_of_path(self._lock_file)
        name = names[0]
        own = _thread_local.held.get(name)
        if wait is None and own is not None and own._valid_for() > 0:
            raise RuntimeError(
                f"Deadlock: lock '{self._lock_file}' is already held by a different FileLock instance in this thread. "
                "Use is_singleton=True to enable reentrant locking across instances."
            )

        def acquire(*names: str) -> Held:
            poll = (interval, lambda: self._give_up_if(cancel_check())) if cancel_check else None
            return lock_dedicated(
                AcquireParams([Wanted(each) for each in names], wait), self._options, self._on_lost, poll
            )

        try:
            try:
                held = acquire(*names)
            except (DeniedError, LimitError):
                if len(names) == 1:
                    raise
                # Access rules may allow only the present name, and limits only one.
                held = acquire(name)
        except BusyError as error:
            _debug("Timeout on acquiring lock %s on %s", id(self), self._lock_file)
            # Programs take a Timeout to mean that another one does the work.
            if error.paused or error._holder_is_gone:
                why = "is paused" if error.paused else "is in a lock delay"
                warn(f"{self._lock_file} {why}, so perhaps nobody does its work; see `distrilock who {name}`")
            raise Timeout(self._lock_file) from error
        held._warns = False  # as filelock
        _thread_local.held[name] = held
        return held

    def release(self, force: bool = False) -> None:
        """Releases the lock once; with `force`, as often as it was acquired. Raises LostError if it
        was lost before."""
        state = self._state
        if state.held is None:
            return
        with state.mutex:
            state.counter = 0 if force else max(state.counter - 1, 0)
            held = state.held if state.counter == 0 else None
            state.held = None if held else state.held
            file, state.file = (state.file, None) if held else (None, state.file)
        if held:
            _debug("Attempting to release lock %s on %s", id(self), self._lock_file)
            try:
                self._close(file)
            finally:
                held.release()
            _debug("Lock %s released on %s", id(self), self._lock_file)

    def _close(self, file: Optional[int]) -> None:
        """Closes the file, which reports that something was not written (close(2))."""
        try:
            if file is not None:
                os.close(file)
        except OSError as error:
            # By default, as in filelock, FUSE's EIO means nothing.
            if self.close_error_policy == "raise" or self.close_error_policy == "default" and error.errno != errno.EIO:
                raise

    def __call__(self, func: _Function) -> _Function:
        """Decorates a function, so that each call holds the lock."""
        if inspect.iscoroutinefunction(func) or inspect.isasyncgenfunction(func):
            raise TypeError(
                "an async function would run only after the release: "
                "use `async with distrilock.aio.lock(name_of_path(path))` inside it"
            )
        if inspect.isgeneratorfunction(func):
            raise TypeError("a generator would run only after the release: use `with` inside it")
        return super().__call__(func)

    def __enter__(self) -> BaseFileLock:
        self.acquire()
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if error is None or self.context_error_policy == "chain":
            return super().__exit__(kind, error, trace)
        try:
            self.release()
        except (LostError, OSError) as other:
            other.__context__ = None  # It is beside it.
            group: Any = vars(builtins)["BaseExceptionGroup"]  # from Python 3.11 on
            raise group("the block has failed, and so has its end", [error, other]) from None

    def __del__(self) -> None:
        state: Optional[_State] = getattr(self, "_shared_state", None)
        if state and state.held and not sys.is_finalizing():
            state.held._release()
            with contextlib.suppress(OSError):
                self._close(state.file)


#: The arguments besides the path, in their order.
_DEFAULTS = {
    each.name: each.default
    for each in inspect.signature(BaseFileLock.__init__).parameters.values()
    if each.default is not each.empty
}


class FileLock(BaseFileLock):
    """See BaseFileLock."""
