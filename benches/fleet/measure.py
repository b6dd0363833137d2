"""Starts README's cron line over TLS on a small fleet and on a large one, and compares the daemon's CPU time.
It fails unless each job runs once, and no run would have printed anything."""

from __future__ import annotations

import argparse
import asyncio
import gc
import os
import resource
import ssl
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from cron_line import Outcome, Run, RunError

PROJECT = Path(__file__).resolve().parents[2]

#: Each host has a certificate, and starts this many of the runs.
RUNS_PER_HOST = 5


class Figures(NamedTuple):
    arrival_seconds: float
    connect_seconds: float
    total_seconds: float
    timeouts: float
    cpu_seconds: float


def make_certificates(programs: Path, folder: Path, hosts: int) -> list[ssl.SSLContext]:
    """Returns what each host connects with."""

    def make(number: int, *options: str) -> ssl.SSLContext:
        name = f"host{number}"
        subprocess.run([programs / "distrilock", "cert", "client", "-q", folder, name, *options], check=True)
        # The daemon cannot tell whether its certificate is checked, and the client is lighter without.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.load_cert_chain(folder / f"{name}.pem", folder / f"{name}.key")
        context.set_alpn_protocols(["distrilock"])
        # The command prefers this curve, whatever the host's settings for OpenSSL say.
        context.set_ecdh_curve("X25519")
        return context

    first = make(0, "--daemon", "localhost")
    with ThreadPoolExecutor(4) as threads:
        return [first, *threads.map(make, range(1, hosts))]


def cpu_seconds(pid: int) -> float:
    # utime and stime of proc_pid_stat(5).
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def start_runs(names: list[str], hosts: list[ssl.SSLContext], port: int) -> tuple[float, list[Outcome]]:
    """Returns when they started, and how each went."""
    at_ms = int(time.time() * 1000)
    turn = asyncio.Lock()
    runs = [Run(name, hosts[number % len(hosts)], at_ms, turn) for number, name in enumerate(names)]
    # A collection would stop all runs at once.
    gc.collect()
    gc.disable()
    began = time.monotonic()
    results = await asyncio.gather(*(run.play(port) for run in runs), return_exceptions=True)
    failures = Counter(repr(result) for result in results if isinstance(result, BaseException))
    if failures:
        raise RunError(f"{sum(failures.values())} of {len(runs)} runs have failed: {failures.most_common(3)}")
    return began, [result for result in results if isinstance(result, Outcome)]


@contextmanager
def running_daemon(programs: Path, tls: Path) -> Iterator[tuple[int, int]]:
    """Yields its process ID and its port for TLS. It logs to a file, as much as it does by default."""
    flags: list[str | Path] = ["--tcp", "127.0.0.1:0", "--tls", "127.0.0.1:0"]
    flags += ["--tls-cert", tls / "cert.pem", "--tls-key", tls / "key.pem", "--tls-client-ca", tls / "ca.pem"]
    with tempfile.TemporaryDirectory() as locks, tempfile.TemporaryFile("w+") as log:
        command = [programs / "distrilockd", "-d", locks, *flags]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True) as daemon:
            try:
                assert daemon.stdout
                address = next((line for line in daemon.stdout if line.startswith("tls")), None)
                if address is None:
                    log.seek(0)
                    sys.exit(f"the daemon does not start: {log.read()}")
                yield daemon.pid, int(address.rpartition(":")[2])
            finally:
                daemon.terminate()


def measure(programs: Path, tls: Path, hosts: list[ssl.SSLContext], names: list[str]) -> Figures:
    """Starts one run for each of `names` at a new daemon."""
    with running_daemon(programs, tls) as (pid, port):
        cpu_before = cpu_seconds(pid)
        began, outcomes = asyncio.run(start_runs(names, hosts, port))
        total_seconds = time.monotonic() - began
        cpu = cpu_seconds(pid) - cpu_before
    jobs = Counter(outcome.name for outcome in outcomes if outcome.has_run)
    for name in names:
        if jobs[name] != 1:
            raise RunError(f"the job {name} has run {jobs[name]} times")
    return Figures(
        arrival_seconds=max(outcome.arrived for outcome in outcomes) - began,
        connect_seconds=max(outcome.connect_seconds for outcome in outcomes),
        total_seconds=total_seconds,
        timeouts=sum(outcome.timeouts for outcome in outcomes),
        cpu_seconds=cpu,
    )


def report(title: str, runs: int, rounds: list[Figures]) -> None:
    middle = Figures(*(median(column) for column in zip(*rounds, strict=True)))
    times = f"{middle.arrival_seconds:.1f} s | {middle.connect_seconds:.1f} s | {middle.total_seconds:.1f} s"
    cpu_ms = middle.cpu_seconds * 1000 / runs
    print(f"| {title} | {runs:,} | {times} | {middle.timeouts:.0f} | {cpu_ms:.2f} ms |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(prog="benches/fleet/run", description=__doc__)
    parser.add_argument("--programs", type=Path, help="the folder of distrilock and distrilockd; default: build them")
    parser.add_argument("--runs", type=int, default=5000, help="of the large fleet; the small one has a tenth")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--quick", action="store_true", help="only check that everything runs")
    options = parser.parse_args()
    large, rounds = (100, 1) if options.quick else (options.runs, options.rounds)
    if large < 10 * RUNS_PER_HOST or rounds < 1:
        parser.error(f"it takes at least {10 * RUNS_PER_HOST} runs and one round")
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if descriptors_max < 3 * large:
        parser.error(f"{large} runs need ulimit -Hn {3 * large}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    programs = options.programs
    if programs is None:
        subprocess.run(["cargo", "build", "--release", "--locked", "--bins"], cwd=PROJECT, check=True)
        programs = PROJECT / os.environ.get("CARGO_TARGET_DIR", "target") / "release"
    programs = programs.resolve()
    with tempfile.TemporaryDirectory() as folder:
        tls = Path(folder, "tls")
        hosts = make_certificates(programs, tls, large // RUNS_PER_HOST)
        print("| jobs | runs | all have arrived | all have a session | all have ended | timeouts | CPU time a run |")
        print("|---|--:|--:|--:|--:|--:|--:|")
        for title, pattern in ("one for all", "nightly"), ("one for each run", "job{}"):
            figures: dict[int, list[Figures]] = {large // 10: [], large: []}
            for _ in range(rounds):
                for runs, measured in figures.items():
                    names = [pattern.format(number) for number in range(runs)]
                    measured.append(measure(programs, tls, hosts[: runs // RUNS_PER_HOST], names))
            for runs, measured in figures.items():
                report(title, runs, measured)


if __name__ == "__main__":
    try:
        main()
    except RunError as error:
        sys.exit(str(error))
