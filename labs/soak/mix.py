"""The load. Each operation checks its own effect, and raises an exception if that is missing.

No outcome depends on the machine's speed: a wait either has no limit, or cannot be granted.
"""

import http.client
import itertools
import os
import signal
import ssl
import subprocess
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import distrilock
from measure import Daemon
from wire import PATIENCE_S, Session, expect, port_of

# The pools that all workers use, and change, from the start to the end.
RIGS = "rigs"
LICENCES = "licences"
BURST = 32
LONG_HOLDS_MAX = 16
# How many locks one worker can hold or wait for at a time.
LOCKS_MAX = BURST + LONG_HOLDS_MAX + 4


def create_pools(session: Session) -> None:
    session.configure("set", RIGS, members=[{"name": "rig1"}, {"name": "rig2"}])
    session.configure("set", LICENCES, size=3)


class Worker:
    """One process of the load. It keeps the records of `records_kept` names of each kind."""

    def __init__(self, daemon: Daemon, number: int, records_kept: int) -> None:
        self.daemon = daemon
        self.number = number
        self.records_kept = records_kept
        self.serial = itertools.count()
        self.turn = 0
        self.jobs: deque[str] = deque()
        self.sequences: deque[str] = deque()
        self.long_holds: deque[tuple[float, str]] = deque()
        self.ca = f"{daemon.home}/tls/ca.pem"
        self._make_certificate()
        # This session and its first lock last for the whole run.
        self.lasting = Session(daemon.servers["tcp" if number % 2 else "unix"])
        self.first_lock = self.new("lasting")
        self.lasting.acquire(self.first_lock)

    def finish(self) -> None:
        self.lasting.ask("verify", lock=self.first_lock)
        self.lasting.ask("bye")
        self.lasting.close()

    def new(self, kind: str) -> str:
        return f"{kind}-{self.number}-{next(self.serial)}"

    def contended(self, kind: str) -> str:
        """Returns a name that all workers use during this second."""
        return f"{kind}-{int(time.monotonic())}"

    def server(self, transports: tuple[str, ...] = ("tcp", "unix", "ws", "tls")) -> str:
        """Returns the address for this operation. Each kind takes the transports in turn."""
        return self.daemon.servers[transports[(self.turn + self.number) % len(transports)]]

    def connect(self, server: str | None = None) -> Session:
        session = Session(server or self.server(), self.tls)
        session.ask("hello", name=self.new("client"), host=self.new("host"), user=self.new("user"))
        return session

    def library_options(self) -> dict[str, Any]:
        server = self.server(("tcp", "unix", "tls"))
        options: dict[str, Any] = {"server": server, "connect_timeout": PATIENCE_S}
        if server.startswith("tls:"):
            options.update(ca=self.ca, cert=self.cert, key=self.key)
        return options

    def command_line(self, verb: str, *words: str) -> list[str]:
        server = self.server()
        options = [f"--server={server}", f"--connect-timeout={PATIENCE_S}"]
        if server.startswith("tls:"):
            options += [f"--ca={self.ca}", f"--cert={self.cert}", f"--key={self.key}"]
        return ["distrilock", verb, *options, *words]

    def execute(self, command: list[str], status: int = 0) -> str:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        expect(done.returncode == status, done)
        return done.stdout

    def run(self, *words: str) -> None:
        printed = self.execute(self.command_line("run", *words, "--", "echo", "ran"))
        expect(printed == "ran\n", f"the job of {words} did not run")

    @contextmanager
    def job(self, name: str, status: int) -> Iterator[tuple[int, int]]:
        """Yields the process ids of `run` and of its job, which the block has to end."""
        command = self.command_line("run", name, "--", "sh", "-c", "echo $$; exec cat")
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT, text=True) as process:
            assert process.stdout is not None
            line = process.stdout.readline()
            expect(line.strip().isdigit(), line)
            yield process.pid, int(line)
            if process.wait(PATIENCE_S) != status:
                expect(False, process.communicate() + (process.returncode,))
            self.lasting.cycle(name)

    def _make_certificate(self) -> None:
        name = self.new("cert")
        folder = f"{self.daemon.home}/tls"
        self.execute(["distrilock", "cert", "client", folder, name])
        self.identity = f"cert:{name}"
        self.cert = f"{folder}/{name}.pem"
        self.key = f"{folder}/{name}.key"
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.tls.load_cert_chain(self.cert, self.key)

    def certificate(self) -> None:
        os.unlink(self.cert)
        os.unlink(self.key)
        self._make_certificate()
        with Session(self.daemon.servers["tls"], self.tls) as session:
            hello = session.ask("hello")
            expect(self.identity in hello["identity"], hello)
            session.cycle(self.new("certified"))

    def burst(self) -> None:
        names = [self.new("burst") for _ in range(BURST)]
        for request in [self.lasting.send("acquire", lock=name, wait_ms=None) for name in names]:
            self.lasting.granted(request)
        self.lasting.ask("release", locks=names)

    def long_hold(self) -> None:
        """The history and the board have only holds of a second or more."""
        while self.long_holds and time.monotonic() - self.long_holds[0][0] > 1.5:
            self.lasting.ask("release", lock=self.long_holds.popleft()[1])
        if len(self.long_holds) == LONG_HOLDS_MAX:
            self.lasting.ask("release", lock=self.long_holds.pop()[1])
        name = self.new("long")
        self.lasting.acquire(name)
        self.long_holds.append((time.monotonic(), name))

    def exclusive(self) -> None:
        with self.connect() as session:
            session.cycle(self.contended("gate"))
            session.ask("bye")

    def fence(self) -> None:
        with self.connect() as session:
            expect(session.acquire(self.new("fenced"), fence=True)["fence"] > 0, "a fence")

    def shared(self) -> None:
        with self.connect() as session:
            session.cycle(self.contended("gate"), mode="shared")

    def slots(self) -> None:
        with self.connect() as session:
            session.cycle(self.contended("slots"), slots=3, take=2)

    def several_names(self) -> None:
        names = [self.new("several"), self.contended("gate"), self.new("several")]
        with self.connect() as session:
            session.ask("acquire", locks=names, wait_ms=None)
            session.ask("release", locks=names)

    def pool(self) -> None:
        with self.connect() as session:
            session.cycle(RIGS, mode="pool")
            session.cycle(LICENCES, mode="pool", take=2)

    def changed_pool(self) -> None:
        member = self.new("rig")
        self.lasting.configure("set", RIGS, members=[{"name": member, "labels": {"serial": member}}])
        self.lasting.cycle(RIGS, mode="pool", where={"serial": member})
        self.lasting.configure("pause", RIGS, member=member, reason=self.new("repair"))
        self.lasting.configure("resume", RIGS, member=member)
        self.lasting.configure("remove", RIGS, members=[member])
        self.lasting.configure("set", LICENCES, size=2 + self.turn % 4)

    def new_pool(self) -> None:
        name = self.new("pool")
        with self.connect() as session:
            session.configure("set", name, members=[{"name": self.new("member")} for _ in range(3)])
            session.cycle(name, mode="pool", take=2)
            session.configure("remove", name)

    def pause(self) -> None:
        name = self.new("paused")
        with self.connect() as session:
            self.lasting.configure("pause", name, reason=self.new("freeze"))
            expect(session.refused(session.send("acquire", lock=name), "busy")["paused"], "a pause")
            waiting = session.send("acquire", lock=name, wait_ms=None)
            self.lasting.configure("resume", name)
            session.granted(waiting)

    def replace(self) -> None:
        name = self.new("replaced")
        with self.connect() as old, self.connect() as new:
            old.acquire(name, replace="waiting", stop_ms=PATIENCE_S * 1000)
            waiting = new.send("acquire", lock=name, wait_ms=None, replace="all")
            expect(old.event("revoke")["replaced"], "a replacement")
            old.ask("release", lock=name)
            new.granted(waiting)

    def timeout(self) -> None:
        with self.connect() as session:
            session.refused(session.send("acquire", lock=self.first_lock, wait_ms=5), "timeout")

    def abandoned_wait(self) -> None:
        with self.connect() as session:
            waiting = session.send("acquire", lock=self.first_lock, wait_ms=None)
            session.ask("cancel", request=waiting)
            session.refused(waiting, "cancelled")
            session.send("acquire", lock=self.first_lock, wait_ms=None)
            session.ask("ping")

    def kick(self) -> None:
        name = self.new("kicked")
        with self.connect() as session:
            session.acquire(name)
            self.lasting.ask("kick", lock=name, reason=self.new("reason"))
            session.event("revoke")
        self.lasting.cycle(name)

    def reset(self) -> None:
        """The connection breaks, and the lock is free after a delay."""
        name = self.new("reset")
        with self.connect(self.server(("tcp", "ws", "tls"))) as session:
            session.ask("timing", silence_ms=10, stop_ms=10)
            session.acquire(name)
            session.reset()
        self.lasting.cycle(name)

    def new_key(self) -> None:
        name = f"keyed-{self.number}"
        run = {"key": self.new("key")}
        with self.connect() as session:
            session.acquire(name)
            expect(session.ask("once", lock=name, step="check", run=run)["due"], "a new key is due")
            session.ask("once", lock=name, step="begin", run=run)
            session.ask("once", lock=name, step="end", run=run, age_ms=0, status=0)
            expect(not session.ask("once", lock=name, step="check", run=run)["due"], "a key is served once")

    def views(self) -> None:
        with self.connect() as session:
            expect(session.ask("peek", lock=self.first_lock, all=True)["locked"], "a held lock")
            expect(session.ask("list", all=True)["locks"] != [], "a list of locks")
            session.ask("list", all=True, jobs=True)
            session.ask("settings")
            session.ask("health")
            session.ask("history", age_ms=10_000)
            session.ask("watch")
            session.event("locks")

    def scrape(self) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", port_of(self.daemon.servers["ws"]), timeout=PATIENCE_S)
        for path, word in ("/metrics", b"distrilock_sessions"), ("/api/v1/sessions", b"session"):
            connection.request("GET", path)
            response = connection.getresponse()
            body = response.read()
            expect(response.status == 200 and word in body, body)
        connection.close()

    def library_lock(self) -> None:
        with distrilock.lock(self.new("library"), self.contended("gate"), **self.library_options()) as held:
            held.check()

    def library_once(self) -> None:
        once = distrilock.once(f"library-{self.number}", for_key=self.new("key"), **self.library_options())
        expect(once.run(lambda _: True) is True, "a new key is due")

    def run_replace(self) -> None:
        self.run("--replace=waiting", f"{self.new('run')},{self.new('run')}")

    def run_sequence(self) -> None:
        name = self.new("build")
        self.run("--sequence=2", name)
        self.lasting.refused(self.lasting.send("acquire", lock=name, sequence=1), "replaced")
        self.sequences.append(name)
        if len(self.sequences) > self.records_kept:
            self._delete_records(self.sequences.popleft())

    def _delete_records(self, name: str) -> None:
        self.execute(["distrilock", "gc", f"{self.daemon.home}/locks", f"--records={name}", "--idle=0"])

    def run_once_per(self) -> None:
        self._run_scheduled("--once-per=day")

    def run_once_for(self) -> None:
        self._run_scheduled(f"--once-for={self.new('key')}")

    def _run_scheduled(self, option: str) -> None:
        name = self.new("job")
        self.run(option, name)
        self.jobs.append(name)
        if len(self.jobs) > self.records_kept:
            oldest = self.jobs.popleft()
            self.execute(self.command_line("last-run", "--forget", oldest))
            self._delete_records(oldest)

    def run_kicked(self) -> None:
        name = self.new("run")
        with self.job(name, status=74):
            self.lasting.ask("kick", lock=name, reason=self.new("reason"))

    def job_killed(self) -> None:
        with self.job(self.new("run"), status=128 + signal.SIGKILL) as (_, job):
            os.kill(job, signal.SIGKILL)

    def run_killed(self) -> None:
        with self.job(self.new("run"), status=-signal.SIGKILL) as (run, _):
            os.kill(run, signal.SIGKILL)


# How often a round of the full form plays each operation. Those that start a process or write to
# the disk are rarer, or they would leave the daemon idle.
MIX: dict[Callable[[Worker], None], int] = {
    Worker.burst: 20,
    Worker.long_hold: 4,
    Worker.exclusive: 20,
    Worker.fence: 4,
    Worker.shared: 20,
    Worker.slots: 20,
    Worker.several_names: 10,
    Worker.pool: 10,
    Worker.changed_pool: 1,
    Worker.new_pool: 1,
    Worker.pause: 1,
    Worker.replace: 4,
    Worker.timeout: 4,
    Worker.abandoned_wait: 4,
    Worker.kick: 4,
    Worker.reset: 2,
    Worker.new_key: 2,
    Worker.views: 1,
    Worker.scrape: 1,
    Worker.certificate: 4,
    Worker.library_lock: 4,
    Worker.library_once: 1,
    Worker.run_replace: 1,
    Worker.run_sequence: 1,
    Worker.run_once_per: 1,
    Worker.run_once_for: 1,
    Worker.run_kicked: 1,
    Worker.job_killed: 1,
    Worker.run_killed: 1,
}


def record_names_max(workers: int, records_kept: int) -> int:
    """Each worker has two names for its keys, and one that it is about to retire."""
    return workers * (records_kept + 3)
