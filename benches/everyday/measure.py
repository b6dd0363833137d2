"""Measures what users feel: starting a command, passing a lock round, and the time after kill -9.
It does that over TCP, and over TLS with client certificates. It fails if two jobs overlap."""

from __future__ import annotations

import argparse
import ctypes
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import NamedTuple, TextIO

from servers import etcdctl, launch_daemon, make_site, running, start_etcd, start_redis

FOLDER = Path(__file__).resolve().parent
PROJECT = FOLDER.parents[1]
WORKER = [sys.executable, "-B", str(FOLDER / "worker.py")]

#: The title of each library, and its name in worker.py.
LIBRARIES = {
    "`distrilock.lock()` over TLS": "distrilock-tls",
    "python-redis-lock over TLS": "python-redis-lock-tls",
    "redis-py over TLS": "redis-py-tls",
    "`distrilock.lock()`": "distrilock",
    "python-redis-lock": "python-redis-lock",
    "redis-py": "redis-py",
    "`fcntl.flock`": "fcntl",
}

#: The locks that stay with a killed holder until they expire.
EXPIRING = ["`etcdctl lock`", "python-redis-lock", "redis-py"]
EXPIRING += [f"{title} over TLS" for title in EXPIRING]

RUN = "`distrilock run`"
RUN_OVER_TLS = "`distrilock run` over TLS"

COMPETITORS = 8

#: How many seconds a waiter gets to send its request before the holder is killed.
SETTLE_SECONDS = 0.2


class Effort(NamedTuple):
    starts: int
    rounds: int
    round_seconds: float
    kills: int


FULL = Effort(starts=101, rounds=5, round_seconds=3, kills=5)
QUICK = Effort(starts=1, rounds=1, round_seconds=0.2, kills=1)


class Job(NamedTuple):
    """Its times are those of the monotonic clock, which all processes share."""

    asked: float
    began: float
    ended: float


class Round(NamedTuple):
    """Each half has its own rate, since the daemon pauses more often in a busy lock's first second."""

    first_jobs_per_second: float
    later_jobs_per_second: float
    longest_wait_ms: float


class Succession(NamedTuple):
    """The command lines of a holder and of the waiter that follows it. Both print what worker.py does."""

    holder: list[str]
    waiter: list[str]


def time_start(command: list[str]) -> float:
    """Returns the milliseconds that a command takes. subprocess would add more time of its own."""
    began = time.monotonic()
    _, status = os.waitpid(os.posix_spawnp(command[0], command, os.environb), 0)
    ended = time.monotonic()
    if status != 0:
        sys.exit(f"{command} has failed")
    return 1000 * (ended - began)


def measure_starts(commands: dict[str, list[str]], effort: Effort) -> dict[str, float]:
    times: dict[str, list[float]] = {title: [] for title in commands}
    for _ in range(effort.starts):
        for title, command in commands.items():
            times[title].append(time_start([*command, "true"]))
    return {title: median(each) for title, each in times.items()}


def cpu_ms(pid: int) -> float:
    """Returns the CPU time of all threads of a process, more exactly than /proc/PID/stat has it."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        sys.exit(f"cannot read the CPU time of process {pid}: {os.strerror(error)}")
    return 1000 * time.clock_gettime(clock.value)


def measure_daemons(commands: dict[str, list[str]], daemons: dict[str, int], effort: Effort) -> dict[str, float]:
    """Returns the milliseconds of CPU time that each daemon needs for one run of its command."""
    times: dict[str, list[float]] = {title: [] for title in daemons}
    for _ in range(effort.rounds):
        for title, pid in daemons.items():
            before = cpu_ms(pid)
            for _ in range(effort.starts):
                time_start([*commands[title], "true"])
            times[title].append((cpu_ms(pid) - before) / effort.starts)
    return {title: median(each) for title, each in times.items()}


def line_of(worker: subprocess.Popen[str]) -> str:
    assert worker.stdout
    return worker.stdout.readline() or sys.exit(f"{worker.args!r} has failed")


def pass_round(title: str, workers: list[subprocess.Popen[str]], seconds: float) -> Round:
    deadline = time.monotonic() + seconds
    for worker in workers:
        print(deadline, file=worker.stdin, flush=True)
    jobs = [Job(**job) for worker in workers for job in json.loads(line_of(worker))]
    jobs.sort(key=lambda job: job.began)
    for earlier, later in pairwise(jobs):
        if later.began < earlier.ended:
            sys.exit(f"{title}: two jobs overlapped: {earlier} and {later}")
    # After the deadline, fewer and fewer workers compete.
    half = seconds / 2
    in_first_half = sum(job.ended <= deadline - half for job in jobs)
    in_second_half = sum(deadline - half < job.ended <= deadline for job in jobs)
    longest_wait = max((job.began - job.asked for job in jobs), default=0)
    return Round(in_first_half / half, in_second_half / half, 1000 * longest_wait)


def measure_passing(effort: Effort) -> dict[str, Round]:
    rounds: dict[str, list[Round]] = {title: [] for title in LIBRARIES}
    with ExitStack() as stack:
        teams = {}
        for title, library in LIBRARIES.items():
            teams[title] = [stack.enter_context(running(*WORKER, library, "compete")) for _ in range(COMPETITORS)]
            for worker in teams[title]:
                line_of(worker)
        for _ in range(effort.rounds):
            for title, workers in teams.items():
                rounds[title].append(pass_round(title, workers, effort.round_seconds))
    return {title: Round(*map(median, zip(*each))) for title, each in rounds.items()}


def await_word(title: str, lines: TextIO, word: str) -> None:
    """Reads up to this word. Only the holder's `works` may come before it."""
    while (found := lines.readline().strip()) != word:
        if found == "follows":
            sys.exit(f"{title}: two jobs overlapped: the next one began before the holder was killed")
        if found != "works":
            sys.exit(f"{title}: expected {word!r}, but read {found!r}")


def kill_group(leader: subprocess.Popen[bytes]) -> None:
    if leader.returncode is None:
        os.killpg(leader.pid, signal.SIGKILL)


def time_kill(title: str, succession: Succession) -> float:
    """Returns the milliseconds from the kill until the next job works.

    Both jobs write to one pipe, so the order of their lines shows whether they overlapped."""
    reading, writing = os.pipe()
    with ExitStack() as stack:
        lines = stack.enter_context(open(reading))
        with open(writing, "w") as pipe:
            # The whole group is killed, since the job would outlive flock(1) or etcdctl alone.
            holder = stack.enter_context(subprocess.Popen(succession.holder, stdout=pipe, start_new_session=True))
            stack.callback(kill_group, holder)
            while not select.select([lines], [], [], 0.1)[0]:
                if holder.poll() is not None:
                    sys.exit(f"{succession.holder} has failed")
            waiter = stack.enter_context(subprocess.Popen(succession.waiter, stdout=pipe))
            stack.callback(waiter.kill)
        await_word(title, lines, "asks")
        settled = time.monotonic() + SETTLE_SECONDS
        while time.monotonic() < settled:
            await_word(title, lines, "works")
        killed = time.monotonic()
        kill_group(holder)
        await_word(title, lines, "follows")
        followed = time.monotonic()
        if lines.readline():
            sys.exit(f"{title}: two jobs overlapped: the holder still worked after the next one began")
        if waiter.wait() != 0:
            sys.exit(f"{succession.waiter} has failed")
    return 1000 * (followed - killed)


def measure_kills(commands: dict[str, list[str]], effort: Effort) -> dict[str, float]:
    successions = {}
    for title, command in commands.items():
        waiter = ["sh", "-c", 'echo asks; exec "$@"', "sh", *command, "echo", "follows"]
        successions[title] = Succession([*command, *WORKER, "none", "hold"], waiter)
    for title, library in LIBRARIES.items():
        successions[title] = Succession([*WORKER, library, "hold"], [*WORKER, library, "follow"])
    times = {}
    for title, succession in successions.items():
        if title not in EXPIRING:
            times[title] = median(time_kill(title, succession) for _ in range(effort.kills))
    # These only wait for their expiry, so they run once, and side by side.
    with ThreadPoolExecutor(len(EXPIRING)) as threads:
        futures = {title: threads.submit(time_kill, title, successions[title]) for title in EXPIRING}
    return times | {title: future.result() for title, future in futures.items()}


def duration(milliseconds: float) -> str:
    if milliseconds >= 1000:
        return f"{milliseconds / 1000:.1f} s"
    if milliseconds >= 40:
        return f"{milliseconds:.0f} ms"
    return f"{milliseconds:.1f} ms"


def report(starts: dict[str, float], cpu: dict[str, float], passing: dict[str, Round], kills: dict[str, float]) -> None:
    after_kill = "from `kill -9` of the holder until the next job"
    print(f"| a command | a free lock around `true` | {after_kill} |\n|---|--:|--:|")
    for title, start in starts.items():
        print(f"| {title} | {duration(start)} | {duration(kills[title])} |")
    print(f"\n| Python | jobs a second, at first | later | the longest wait | {after_kill} |\n|---|--:|--:|--:|--:|")
    for title, (first, later, wait) in passing.items():
        print(f"| {title} | {first:.0f} | {later:.0f} | {duration(wait)} | {duration(kills[title])} |")
    print("\n| `distrilock run NAME true` | over TCP | over TLS | TLS : TCP |\n|---|--:|--:|--:|")
    for title, times in ("the command's time", starts), ("the daemon's CPU time", cpu):
        tcp, tls = times[RUN], times[RUN_OVER_TLS]
        print(f"| {title} | {tcp:.2f} ms | {tls:.2f} ms | {tls / tcp:.2f} |")
    print(f"\n{RUN} takes {starts[RUN] / starts['`flock`']:.2f} times as long as `flock`.")
    for over in "", " over TLS":
        ours = passing[f"`distrilock.lock()`{over}"]
        theirs = passing[f"python-redis-lock{over}"]
        if theirs.first_jobs_per_second and theirs.later_jobs_per_second:
            at_first = ours.first_jobs_per_second / theirs.first_jobs_per_second
            afterwards = ours.later_jobs_per_second / theirs.later_jobs_per_second
            print(f"Jobs{over}, ours : python-redis-lock's: {at_first:.2f} at first, and {afterwards:.2f} later.")
    print("No two jobs overlapped.")


def start_servers(stack: ExitStack, programs: Path, parent: str) -> tuple[dict[str, list[str]], dict[str, int]]:
    """Starts each server twice, for TCP and for TLS, and names them in the workers' environment.

    Returns the start of each command line, and the process IDs of the daemons for ours."""

    def directory() -> str:
        return stack.enter_context(tempfile.TemporaryDirectory(dir=parent))

    command = programs / "distrilock"
    site = make_site(command, directory())
    plain = launch_daemon(stack, programs / "distrilockd", directory())
    secure = launch_daemon(stack, programs / "distrilockd", directory(), site)
    flock = directory()
    ca, cert, key = site.client
    os.environ.update(
        DISTRILOCK_SERVER=plain.address,
        REDIS_PORT=str(start_redis(stack, directory())),
        LOCK_FILE=f"{flock}/python",
        TLS_SERVER=secure.address,
        TLS_REDIS_PORT=str(start_redis(stack, directory(), site)),
        TLS_CA=ca,
        TLS_CERT=cert,
        TLS_KEY=key,
    )
    over_tls = ["--server", secure.address, "--ca", ca, "--cert", cert, "--key", key]
    commands = {
        RUN_OVER_TLS: [str(command), *over_tls, "run", "command"],
        "`etcdctl lock` over TLS": [*etcdctl(start_etcd(stack, directory(), site), site), "lock", "command", "--"],
        RUN: [str(command), "run", "command"],
        "`etcdctl lock`": [*etcdctl(start_etcd(stack, directory())), "lock", "command", "--"],
        "`flock`": ["flock", f"{flock}/command"],
    }
    return commands, {RUN: plain.pid, RUN_OVER_TLS: secure.pid}


def main() -> None:
    parser = argparse.ArgumentParser(prog="benches/everyday/run", description=__doc__)
    parser.add_argument(
        "--programs", type=Path, help="the directory of distrilock and distrilockd; default: a new release build"
    )
    parser.add_argument(
        "--library",
        type=Path,
        default=PROJECT / "clients/python",
        help="the directory that contains the Python package; default: clients/python",
    )
    parser.add_argument("--directory", default="/var/tmp", help="where the servers keep files; default: %(default)s")
    parser.add_argument("--quick", action="store_true", help="only check that everything runs")
    options = parser.parse_args()
    if not (options.library / "distrilock/__init__.py").exists():
        parser.error(f"{options.library} does not contain the package distrilock")
    programs = options.programs
    if programs is None:
        subprocess.run(["cargo", "build", "--release", "--locked", "--bins"], cwd=PROJECT, check=True)
        programs = PROJECT / os.environ.get("CARGO_TARGET_DIR", "target") / "release"
    programs = programs.resolve()
    for name in "distrilock", "distrilockd":
        if not (programs / name).is_file():
            parser.error(f"{programs} does not contain {name}")
    effort = QUICK if options.quick else FULL
    with ExitStack() as stack:
        os.environ["PYTHONPATH"] = str(options.library)
        commands, daemons = start_servers(stack, programs, options.directory)
        print("measuring the start of a command", file=sys.stderr)
        starts = measure_starts(commands, effort)
        cpu = measure_daemons(commands, daemons, effort)
        print(f"measuring {COMPETITORS} processes on one lock", file=sys.stderr)
        passing = measure_passing(effort)
        print("measuring the time after kill -9", file=sys.stderr)
        kills = measure_kills(commands, effort)
    report(starts, cpu, passing, kills)


if __name__ == "__main__":
    main()
