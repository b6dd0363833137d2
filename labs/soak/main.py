"""Keeps one daemon under load, and checks that nothing in it keeps growing (labs/README.md)."""

import argparse
import multiprocessing
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import judge
import mix
from judge import KIB, MIB, Sample
from measure import Daemon, descriptors_of, keeper_of, measure, measure_grants, started
from wire import PATIENCE_S, Session, expect

SAMPLES = 120
QUICK_WORKERS = 4
QUICK_ROUNDS = judge.SPARE // QUICK_WORKERS + 1
# How often each operation has to succeed in each quarter of the full form, for each of its minutes.
SUCCESSES_PER_MINUTE_MIN = 5


@dataclass(frozen=True)
class Plan:
    # None in the short form, which plays a fixed number of rounds however long they take.
    seconds: int | None
    workers: int
    records_kept: int
    history_bytes: int

    @staticmethod
    def quick() -> "Plan":
        return Plan(None, QUICK_WORKERS, records_kept=2, history_bytes=MIB)

    @staticmethod
    def full(seconds: int) -> "Plan":
        """The records and the history are sized to be full in the first quarter of the run."""
        # Workers also wait, so each processor needs several.
        workers = min(4 * len(os.sched_getaffinity(0)), 16)
        records = min(seconds // 8, 4000)
        return Plan(seconds, workers, max(records // workers, 1), min(max(seconds * KIB, MIB), 64 * MIB))


class Load:
    """The workers' processes, and how often each operation has succeeded."""

    def __init__(self, daemon: Daemon, plan: Plan) -> None:
        self.daemon = daemon
        self.plan = plan
        context = multiprocessing.get_context("fork")
        self.successes = [context.RawArray("q", len(mix.MIX)) for _ in range(plan.workers)]
        self.must_stop = context.RawValue("b", 0)
        self.processes = [context.Process(target=self._work, args=(number,)) for number in range(plan.workers)]

    def _work(self, number: int) -> None:
        worker = mix.Worker(self.daemon, number, self.plan.records_kept)
        is_quick = self.plan.seconds is None
        operations = list(mix.MIX)
        order = [index for index, weight in enumerate(mix.MIX.values()) for _ in range(1 if is_quick else weight)]
        successes = self.successes[number]
        shuffler = random.Random(number)
        rounds = 0
        while not self.must_stop.value and not (is_quick and rounds == QUICK_ROUNDS):
            shuffler.shuffle(order)
            for index in order:
                worker.turn = successes[index]
                operations[index](worker)
                successes[index] += 1
            rounds += 1
        worker.finish()

    @contextmanager
    def running(self) -> Iterator[None]:
        try:
            for process in self.processes:
                process.start()
            yield
        finally:
            for process in self.processes:
                if process.is_alive():
                    process.kill()
                    process.join()

    def is_running(self) -> bool:
        statuses = [process.exitcode for process in self.processes]
        expect(not any(statuses), "an operation has failed; see above")
        return None in statuses

    def wait(self) -> None:
        while self.is_running():
            time.sleep(0.05)

    def counts(self) -> Counter[str]:
        totals = map(sum, zip(*self.successes))
        return Counter({operation.__name__: total for operation, total in zip(mix.MIX, totals)})


def watch(load: Load, keeper: int, seconds: int) -> tuple[list[Sample], list[str]]:
    """Samples the daemon under load. Returns the samples, and the operations that were too rare."""
    samples: list[Sample] = []
    faults = []
    earlier = load.counts()
    least = max(SUCCESSES_PER_MINUTE_MIN * seconds // 4 // 60, 1)
    start = time.monotonic()
    with Session(load.daemon.servers["tcp"]) as probe:
        for number in range(1, SAMPLES + 1):
            time.sleep(max(start + seconds * number / SAMPLES - time.monotonic(), 0))
            expect(load.is_running(), "the load has ended early")
            samples.append(measure(load.daemon, keeper) | measure_grants(probe))
            counts = load.counts()
            if number % (SAMPLES // 4) == 0:
                in_quarter = {kind: count - earlier[kind] for kind, count in counts.items()}
                faults += judge.check_work(in_quarter, least, f"in quarter {number * 4 // SAMPLES}")
                earlier = counts
            if number % 5 == 0:
                memory = samples[-1]["daemon: memory"] / MIB
                print(f"{time.monotonic() - start:5.0f} s: {counts.total():,} operations, {memory:.1f} MiB", flush=True)
    return samples, faults


def await_rest(daemon: Daemon, keeper: int, before: Sample) -> tuple[Sample, list[str]]:
    """Waits until the daemon has given back what its clients used."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        after = measure(daemon, keeper)
        faults = judge.check_rest(before, after)
        if not faults:
            return after, []
        if time.monotonic() > deadline:
            print("still open:", *sorted(descriptors_of(daemon.pid))[:100], sep="\n  ")
            return after, faults
        time.sleep(0.1)


def report(before: Sample, samples: list[Sample], after: Sample, limits: dict[str, int]) -> None:
    titles = ["1st quarter", "2nd", "3rd", "4th", "highest"] if samples else []
    print(f"\n{'':26}" + "".join(f"{title:>12}" for title in ["before", *titles, "after", "limit"]))
    for figure in sorted({figure for sample in [before, *samples, after] for figure in sample}):
        series = judge.series_of(samples, figure)
        during = [*judge.quarters(series), max(series)] if samples else []
        values = [before.get(figure), *during, after.get(figure), limits.get(figure)]
        digits = 2 if figure == "grant: pings" else 0
        cells = ["" if value is None else f"{value:,.{digits}f}" for value in values]
        print(f"{figure:26}" + "".join(f"{cell:>12}" for cell in cells))


def soak(daemon: Daemon, plan: Plan) -> list[str]:
    with Session(daemon.servers["unix"]) as session:
        mix.create_pools(session)
    keeper = keeper_of(daemon)
    before = measure(daemon, keeper)
    samples: list[Sample] = []
    faults: list[str] = []
    load = Load(daemon, plan)
    with load.running():
        if plan.seconds is not None:
            samples, faults = watch(load, keeper, plan.seconds)
            faults += judge.check_levels(samples)
            load.must_stop.value = 1
        load.wait()
    after, left_over = await_rest(daemon, keeper, before)
    records = mix.record_names_max(plan.workers, plan.records_kept)
    limits = judge.limits(plan.history_bytes, records, plan.workers * mix.LOCKS_MAX)
    faults += left_over
    faults += judge.check_limits([*samples, after], limits)
    faults += judge.check_work(load.counts(), judge.SPARE + 1, "in all")
    report(before, samples, after, limits)
    print("\nsucceeded:", ", ".join(f"{kind} {count:,}" for kind, count in load.counts().items()))
    return faults


def main() -> int:
    parser = argparse.ArgumentParser(prog="labs/soak/run", description=__doc__)
    parser.add_argument("programs", help=argparse.SUPPRESS)
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--quick", action="store_true", help="play a few rounds, and judge only what is left after them")
    form.add_argument("--seconds", type=int, default=7200, help="how long the load lasts (default: %(default)s)")
    arguments = parser.parse_args()
    plan = Plan.quick() if arguments.quick else Plan.full(arguments.seconds)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))

    with tempfile.TemporaryDirectory(prefix="soak-") as home:
        for variable in [name for name in os.environ if name.startswith("DISTRILOCK")]:
            del os.environ[variable]
        os.environ.update(HOME=home, XDG_CONFIG_HOME=home, PATH=f"{arguments.programs}:{os.environ['PATH']}")
        # Unoptimized programs multiply their internal timeouts by this.
        os.environ["DISTRILOCK_TEST_PATIENCE"] = "5"
        with started(Path(home), plan.history_bytes) as daemon:
            faults = soak(daemon, plan)
    for fault in faults:
        print("FAILED:", fault)
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
