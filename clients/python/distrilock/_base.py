"""What the blocking and the asyncio API share: the base classes of clients and held locks, and the
registry of the locks that this process holds."""

from __future__ import annotations

import sys
import threading
import time
import warnings
import weakref
from collections import defaultdict
from concurrent.futures import Future
from contextlib import suppress
from types import FrameType
from typing import Any, Callable, DefaultDict, Dict, Iterator, List, Optional, Sequence, Set, Tuple

from . import _config, _forks, _holders, _io_thread, _keywords, _stops, _usage
from ._blocks import Begin, Block, Blocks, End, with_frame, working_frame
from ._names import lock_name
from ._params import AcquireParams, Claim, HeldLock
from ._connect import Attempt, Credentials, Opened, Path, Servers, connect, client_info, introductions, servers_of
from ._connection import Connection
from ._errors import DeadlockError, DistrilockError, LostError, RevokedError
from ._futures import Outcome
from ._pages import Pages
from ._pools import Member
from ._reuse import Reuse
from ._session import Grant, PendingAcquire, Reply
from ._timing import DAY, SILENCE_DEFAULT, Seconds, Timing, clock, seconds

#: Held locks, by `id()`.
_Holds = Dict[int, "weakref.ref[BaseHeld]"]

#: A thread's holds are divided into this many buckets by name. Unlike an entry for each name, a
#: bucket never has to be removed, which would race with the next acquire.
_BUCKETS = 256


class _ThreadLocal(threading.local):
    def __init__(self) -> None:
        #: Identifies the thread. Thread ids would not do, since they are reused.
        self.token = object()
        #: The locks that it has acquired. Only it adds any, so this needs no mutex.
        self.buckets: DefaultDict[int, _Holds] = defaultdict(dict)


_thread_local = _ThreadLocal()

#: The locks that this process has acquired and not released, by `id()`.
_registry: _Holds = {}


def thread_token() -> object:
    """An object that identifies the current thread."""
    return _thread_local.token


def is_held_by_thread(held: BaseHeld) -> bool:
    """Whether the current thread acquired it."""
    return held._thread is _thread_local.token


def held_locks() -> List[BaseHeld]:
    """The locks that this process holds."""
    # Iterating over the dictionary itself fails if another thread adds to it meanwhile.
    return [held for each in list(_registry.values()) if (held := each()) and held._valid_for() > 0]


def held_by_thread(names: List[str]) -> List[BaseHeld]:
    """The locks with any of these names that the current thread has acquired, and that are held."""
    found: Dict[int, BaseHeld] = {}
    for name in names:
        for each in _thread_local.buckets[hash(name) % _BUCKETS].copy().values():
            if (held := each()) and name in held._params.names and held._valid_for() > 0:
                found[id(held)] = held
    return list(found.values())


class BaseClient:
    """What clients with and without `await` have in common."""

    #: Lets another thread give up the attempt to connect.
    _attempt: Optional[Attempt] = None
    #: The acquire that was sent with the hello, until its call takes it.
    _pipelined: Optional[PendingAcquire] = None
    #: What decides whether another call may reuse the connection.
    _reuse: Optional[Reuse] = None
    #: The work of `aio.Held.to_thread` under any of its locks, once that has been called. A task
    #: may reuse the connection of a blocking call, so clients of both kinds have this.
    _unfinished: Optional[Set[Future[Any]]] = None

    @_keywords.checked("Client")
    def __init__(
        self,
        server: Servers = None,
        *,
        name: Optional[str] = None,
        note: Optional[str] = None,
        token: Optional[str] = None,
        token_file: Optional[Path] = None,
        token_in_clear: bool = False,
        ca: Optional[Path] = None,
        cert: Optional[Path] = None,
        key: Optional[Path] = None,
        connect_timeout: Seconds = 10.0,
        silence_max: Seconds = SILENCE_DEFAULT,
        stop_within: Optional[Seconds] = None,
    ) -> None:
        """Connects to the first server that answers.

        server: `tcp://HOST:PORT`, `tls://HOST:PORT` or `unix:PATH`; several, to try in turn, in a
            list or separated by commas. Default: that of the command `distrilock`.
        name, note: what others see of this program when they ask who holds a lock.
        token, token_file: a credential for the daemon. It is sent to another host over tcp:// only
            with token_in_clear.
        ca, cert, key: files for tls://: the authority of the server's certificate, and a
            certificate of this client.
        connect_timeout: how many seconds each server has to answer.
        silence_max: how many seconds of the daemon's silence are tolerated. Then the locks are
            given up. Without it, `silence_max` in client.toml applies, if that is set.
        stop_within: how many seconds the program needs to stop its work after that. Default: up to
            10, as fits the daemon.
        """
        # A socket's timeout cannot be as long as math.inf or sys.maxsize.
        connect_timeout = min(seconds(connect_timeout), DAY)
        silence_max = seconds(silence_max)
        stop_within = seconds(stop_within)
        timing = Timing(silence_max=silence_max, heartbeat=silence_max / 4)
        _usage.check_flag("token_in_clear", token_in_clear)
        if stop_within is not None:
            if not stop_within >= 0:
                raise ValueError(f"stop_within={stop_within!r}: give a number of seconds, or None for the default")
            timing = timing._replace(stop_min=stop_within, stop_max=stop_within)
        began = time.time()
        # These import modules.
        with _forks.held_off():
            config = _config.read()
            credentials = Credentials(token, token_file, token_in_clear, ca, cert, key, config)
            servers = servers_of(server, config)
        if silence_max is SILENCE_DEFAULT and config.silence_max:
            timing = Timing.outlasting(config.silence_max)._replace(stop_min=timing.stop_min, stop_max=timing.stop_max)
        attempt, self._attempt = self._attempt or Attempt(), None
        info = client_info(name, note)
        self._connect_timeout, self._server_count = connect_timeout, len(servers)
        if attempt.on_expiry:
            user, host = _config.places(sys.platform)
            sockets = [each.host for each in servers if each.transport == "unix"]
            self._reuse = Reuse([*user, *host, *credentials.files, *sockets], began, attempt.on_expiry)
        try:
            opened = connect(servers, info, credentials, timing, connect_timeout, attempt)
            self._pipelined = opened.ticket
            self._connection = Connection(opened)
            attempt.succeed(self._end)
            self._start(opened)
        except BaseException:
            if hasattr(self, "_connection"):
                self._end()
                self._connection.cancel_start()
            else:
                attempt.close(drains=True)
            raise

    def _start(self, opened: Opened) -> None:
        #: The server that answered.
        self.server = str(opened.server)
        #: What the daemon said of itself and of this session (docs/reference/protocol.md, section
        #: 3).
        self.welcome: Dict[str, Any] = opened.welcome
        #: For how many seconds the program may go on with its work after a lock is lost by the
        #: client's own clock.
        self.stop_within = opened.timing.stop_within
        #: Whether the connection serves a single acquire, and is given up when that lock is
        #: released.
        self._is_dedicated = False
        #: Takes the connection back after that, so that another call can reuse it.
        self._recycle: Optional[Callable[[BaseClient], None]] = None
        #: The garbage collector clears a reference with a callback before any finalizer runs.
        self._reachable = weakref.ref(self, lambda _: None)
        if self._reuse:
            self._reuse.begin(self._connection, self.welcome)
        if not opened.ticket:
            for request in introductions(self.welcome):
                self._request(request)
        self._connection.start()

    @classmethod
    def _open(cls, attempt: Attempt, options: Dict[str, Any]) -> BaseClient:
        """Connects, as the constructor does."""
        client = cls.__new__(cls)
        client._attempt = attempt
        BaseClient.__init__(client, **options)
        return client

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} {self.server}>"

    def __del__(self) -> None:
        connection: Optional[Connection] = getattr(self, "_connection", None)
        if connection and not connection.is_forked() and not sys.is_finalizing():
            self._end()

    def _end(self, *_: object) -> None:
        """Ends the session without waiting for the daemon."""
        session, ticket = self._connection.session, self._pipelined
        if ticket:
            self._connection.post(lambda now: session.abandon(now, ticket))
        self._connection.post(lambda _: session.end("this client was dropped"))

    def _recycle_or_end(self, release: Future[None]) -> None:
        """Recycles a dedicated connection after a clean release, and otherwise closes it."""
        # If the collector has released the lock, it is about to close this client too.
        if self._recycle is None or self._reachable() is None or sys.is_finalizing() or release.exception():
            self._end()
        else:
            self._recycle(self)

    @property
    def ended(self) -> Optional[DistrilockError]:
        """Why the connection has ended; None if it has not."""
        return self._connection.session.ended

    def place(self) -> object:
        """Identifies the lock directory: daemons with the same value exclude each other."""
        return self.welcome.get("directory_id") or self.server

    def _ask(self, op: str, **members: object) -> Future[Reply]:
        return self._request({"op": op, **{name: value for name, value in members.items() if value is not None}})

    def _request(self, request: Dict[str, object]) -> Future[Reply]:
        future: Future[Reply] = Outcome()
        self._connection.post(lambda now: self._connection.session.ask(now, request, future))
        return future

    def _peek(self, name: str, everywhere: bool) -> Future[Reply]:
        return self._ask("peek", lock=lock_name(name), all=everywhere or None)

    def _list(self, pages: Pages, everywhere: bool, runs: bool) -> Future[Reply]:
        """Asks for the locks after those that are listed."""
        after = pages.locks[-1]["lock"] if pages.locks else None
        return self._ask("list", after=after, all=everywhere or runs or None, runs=runs or None)

    def _close_blocking(self) -> None:
        with suppress(DeadlockError):  # The thread says bye when this call no longer interrupts it.
            self._connection.result(self._bye())

    def _bye(self) -> Future[None]:
        future: Future[None] = Outcome()
        if self._connection.is_forked():
            future.set_result(None)
        else:
            self._connection.post(lambda now: self._connection.session.bye(now, future))
        return future


class BaseHeld:
    """What held locks with and without `await` have in common."""

    #: Under `once`, the period or the key that the run serves, such as "2027-01-01".
    period: Optional[str] = None
    #: Whether to warn if it is garbage-collected while held.
    _warns = True
    #: Whether a release has already arranged to recycle the connection.
    _is_recycled = False
    #: Whether the program has learnt of a loss without an exception, or has asked to.
    _is_told = False
    #: Whether an exception has shown the program that its work did not finish.
    _has_raised = False
    #: Whether the program had learnt of the daemon's stop, from any lock, before the release.
    _has_seen_stop = False
    #: The id of the thread that has entered its `with` block.
    _block_thread: Optional[int] = None
    _holds: Sequence[_Holds] = ()

    def __init__(self, client: BaseClient, grant: Grant, params: AcquireParams) -> None:
        # This reference keeps the client and its connection alive.
        self._client, self._grant, self._params = client, grant, params
        self._connection = client._connection
        #: The frame whose `with` block releases it.
        self._block: Optional[FrameType] = None
        self._blocks = Blocks()
        #: Whether it counts as released, and whether the release was passed to the I/O thread.
        self._released = self._release_posted = False
        #: The latest request about the stamp of each name. Only the connection's thread uses it.
        self._stamping: Dict[object, Future[Reply]] = {}
        #: What is held, in the order requested.
        self.locks: List[HeldLock] = grant.locks
        #: The thread that has acquired it. From here on, other threads see this object.
        self._thread = _thread_local.token
        self._holds = [_registry]
        for name in params.names:
            self._holds.append(_thread_local.buckets[hash(name) % _BUCKETS])
        for holds in self._holds:
            holds[id(self)] = weakref.ref(self)

    @property
    def names(self) -> List[str]:
        """The names, in the order requested."""
        return [lock.name for lock in self.locks]

    @property
    def slots(self) -> Tuple[int, ...]:
        """The slots of the first lock, counted from 0; none unless slots were asked for."""
        return self.locks[0].slots

    @property
    def slot(self) -> Optional[int]:
        """The first of its slots."""
        return self.slots[0] if self.slots else None

    @property
    def members(self) -> Tuple[Member, ...]:
        """The members of the first pool, with their labels; none if it has a size."""
        return next((lock.members for lock in self.locks if lock.members or lock.ranges), ())

    @property
    def ranges(self) -> Tuple[range, ...]:
        """The slots of the first pool, counted from 0; none if it has members."""
        return next((lock.ranges for lock in self.locks if lock.members or lock.ranges), ())

    @property
    def fence(self) -> Optional[int]:
        """The fence of the first lock, if one was asked for: a number that only increases for its
        name."""
        return self.locks[0].fence

    @property
    def lost(self) -> Optional[LostError]:
        """Why the locks are lost, according to the daemon or to this host's clock; None while they
        are held. It sends no request. A lost lock stays lost."""
        lost = self._loss()
        if lost:
            self._is_told = True
            _stops.record(lost)
        return lost

    def _loss(self) -> Optional[LostError]:
        grant, connection = self._grant, self._connection
        if grant.lost is None and not self._released:
            if connection.has_no_thread:
                connection.poll_once()
            session, now = connection.session, clock()
            if connection.is_forked():
                connection.forget()
                grant.lose(session.fork_error())
            elif now >= min(session.deadline, grant.until):
                # The connection's thread may not have run since the deadline.
                if now >= grant.until:
                    grant.lose(session.storage_timeout_error(now, grant))
                else:
                    grant.lose(session.silence_error(now))
                connection.post(session.check)
                connection.post(lambda _: session.report(grant))
        return grant.lost

    @property
    def is_suspected(self) -> bool:
        """Whether the daemon doubts that the storage still keeps the locks."""
        return bool(self._grant.suspects) and self._loss() is None

    @property
    def valid_for(self) -> float:
        """For how many seconds the locks are certain to be held if nothing more is heard; 0 if they
        are lost."""
        return 0.0 if self._released or self.lost else self._valid_for()

    def _valid_for(self) -> float:
        """The same for this package's own use: the program learns of no loss by it."""
        if self._released or self._loss():
            return 0.0
        return max(min(self._connection.session.deadline, self._grant.until) - clock(), 0.0)

    def pairs(self) -> Iterator[Tuple[Claim, HeldLock]]:
        """What was asked for, and what is held."""
        return zip(self._params.wanted, self.locks)

    def _may_wait_for_caller(self) -> bool:
        """Whether its holder may be waiting for the calling thread or task. Without a `with` block,
        the holder is unknown."""
        return _holders.thread_may_wait(self._block_thread)

    def is_at(self, client: BaseClient) -> bool:
        """Whether these locks exclude those of another client."""
        return self._client.place() == client.place()

    def check(self) -> None:
        """Raises LostError if the locks are lost or can no longer be relied on. It sends no
        request, so it is cheap."""
        lost = self.lost
        if lost:
            self._has_raised = True
            raise lost._refreshed()
        if self._released:
            raise LostError(f"the lock {', '.join(self.names)} was released")

    def __repr__(self) -> str:
        state = "released" if self._released else "lost" if self._grant.lost else "held"
        return f"<{type(self).__module__}.{type(self).__name__} {', '.join(self.names)}: {state}>"

    def __del__(self) -> None:
        if getattr(self, "_release_posted", True) or sys.is_finalizing() or self._connection.is_forked():
            return
        has_block = self._block is not None  # of a generator that is destroyed together with it
        self._release()
        if not has_block and self._warns:
            text = f"the lock {', '.join(self.names)} was released, since nobody keeps it: use `with`, or keep it"
            _io_thread.call_outside(warnings.warn, text, RuntimeWarning, 3)

    def _begin_block(self, runner: int, is_task: bool) -> Begin:
        """Admits a block of the thread or task with this id. It refuses one that would run beside
        another block, after the release or in a fork."""
        if not self._released:
            if self._connection.is_forked():
                self.check()
            frame = with_frame()
            block = Block(frame, runner, working_frame(frame))
            begin = self._blocks.begin(block, is_task)
            if begin is Begin.OUTERMOST:
                self._block = block.frame
            if begin is not Begin.REFUSED:
                return begin
        raise self._misuse("was released" if self._released else "is in use by another `with` block", is_task)

    def _end_block(self, error: Optional[BaseException], is_task: bool) -> End:
        """Ends a block, and raises LostError if it would succeed although another has released its
        locks."""
        end = self._blocks.end()
        is_success = error is None or isinstance(error, SystemExit) and error.code in (None, 0)
        if end is End.TOO_LATE and is_success and not self._connection.is_forked():
            raise self._misuse("was released by the end of another `with` block", is_task)
        return end

    def _misuse(self, state: str, is_task: bool) -> LostError:
        form = "async with distrilock.aio.lock" if is_task else "with distrilock.lock"
        names = ", ".join(f'"{name}"' for name in self.names)
        advice = f"call lock() again for each `with` block, as in `{form}({names}):`"
        return LostError(f"the lock {', '.join(self.names)} {state}; {advice}")

    def _is_stop_seen(self) -> bool:
        """Whether the program has learnt of the daemon's stop, from any lock."""
        session = self._connection.session
        return _stops.is_seen(session.daemon, session.opened)

    def _may_be_cut_short(self) -> bool:
        """Whether the locks are lost, other than by a stop of the daemon that nobody has noticed."""
        lost = self._loss()
        if lost is None:
            return False
        is_noticed = self._is_told or self._has_raised or self._is_stop_seen()
        return is_noticed or not lost._stop or clock() >= self._grant.until

    def _report_if_cut_short(self) -> None:
        """Call this when the daemon has confirmed the release. The work may have stopped early all
        the same: a stop of the daemon is then an error, and any other revocation a warning."""
        # Another connection may have heard of the stop first, and the release crossed ours.
        if self._has_seen_stop and (stop := self._connection.session.stop()):
            raise stop._refreshed()
        if self._grant.lost and self._is_told and not self._has_raised:
            text = f"the work under the lock {', '.join(self.names)} may have been cut short"
            _usage.warn(f"{text}; call check() before the release to raise this: {self._grant.lost}")

    def _release(self, is_awaited: bool = False) -> Future[None]:
        future: Outcome[None] = Outcome()
        self._block = None
        if self._release_posted or self._connection.is_forked():
            future.set_result(None)
        else:
            if self._client._is_dedicated and not self._is_recycled:
                # Only once: by the second time, the connection may have another holder.
                self._is_recycled = True
                future.add_done_callback(self._client._recycle_or_end if is_awaited else self._client._end)
            self._released = True
            self._has_seen_stop = self._is_stop_seen()
            self._grant.is_unaware = not (self._is_told or self._has_raised or self._has_seen_stop)
            self._connection.release(self._grant, future)
            # If a signal interrupts this before, the destructor does it again.
            self._release_posted = True
            for holds in self._holds:
                holds.pop(id(self), None)
        return future

    def _release_in_io_thread(self) -> None:
        """Releases from code that has interrupted a connection's thread. If it cannot wait for the
        daemon's confirmation there, it raises only a loss that is known already."""
        lost = None if self._released else self._loss()
        try:
            self._connection.result(self._release(is_awaited=True))
        except DeadlockError:
            # The daemon keeps a revoked lock until it is released, or the session ends.
            if lost and (self._connection.session.ended or not isinstance(lost, RevokedError)):
                raise lost._refreshed() from None

    def _verify(self) -> Future[None]:
        future: Future[None] = Outcome()
        self._connection.post(lambda now: self._connection.session.verify(now, self._grant, future))
        return future

    def _ask_about_stamp(self, request: Dict[str, object]) -> Future[Reply]:
        """Sends a request after any earlier one for its name: the daemon takes one at a time."""
        connection, latest = self._connection, self._stamping
        future: Future[Reply] = Outcome()

        def ask(now: float) -> None:
            connection.session.ask(now, request, future)

        def queue(now: float) -> None:
            earlier = latest.get(request["lock"])
            latest[request["lock"]] = future
            if earlier is None or earlier.done():
                ask(now)
            else:
                earlier.add_done_callback(lambda _: connection.post(ask))

        connection.post(queue)
        return future

    def _stamps(self, age: Optional[Seconds]) -> List[Future[Reply]]:
        self.check()
        age = seconds(age)
        _usage.check_age(age)
        request: Dict[str, object] = {"op": "stamp"}
        if age is not None:
            request["age_ms"] = min(int(age * 1000), 2**32 - 1)
        return [self._ask_about_stamp({**request, "lock": name}) for name in self._params.own_names]

    def _records(self, status: Optional[int], age: Seconds, period: Optional[Seconds]) -> List[Future[Reply]]:
        self.check()
        age = seconds(age)
        _usage.check_age(age)
        # The status is there even when it is null: the run has not ended.
        record: Dict[str, object] = {"op": "stamp", "age_ms": min(int(age * 1000), 2**32 - 2), "status": status}
        if period is not None:
            record["period_ms"] = int(seconds(period) * 1000)
        return [self._ask_about_stamp({**record, "lock": name}) for name in self._params.own_names]

    def _reports(self, status: int) -> Iterator[Future[Reply]]:
        usage = f"status={status!r}: give an exit status, 0 for success and 1 to 255 for a failure"
        if isinstance(status, bool) or not isinstance(status, int):
            raise TypeError(usage)
        if not -128 < status <= 255:
            raise ValueError(usage)
        for name in self.names:
            self.check()
            # subprocess has -N for the signal N, where a shell has 128 + N.
            yield self._client._ask("report", lock=name, status=128 - status if status < 0 else status)

    @staticmethod
    def _min_age(replies: List[Reply], is_read: bool) -> Optional[float]:
        ages = [reply["age_ms"] / 1000 for reply in replies if isinstance(reply.get("age_ms"), int)]
        if is_read:
            _usage.check_stamps(ages)
        return min(ages, default=None)
