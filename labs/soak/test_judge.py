"""The judge fails what grows, passes what levels off, and does not pass for lack of evidence."""

import math
import unittest
from collections.abc import Callable

import judge
from judge import MIB, Sample

STEADY: Sample = {
    "daemon: memory": 20 * MIB,
    "daemon: threads": 16,
    "daemon: other descriptors": 50,
    "keeper: memory": MIB,
    "keeper: threads": 1,
    "keeper: other descriptors": 50,
    "other files": 14,
    "other files: bytes": 300_000,
    "grant: pings": 4,
}
RECORDS: Sample = {f"{folder}: files": 1 for folder in judge.RECORD_BYTES_MAX}


def faults_of(figure: str, factor: Callable[[int], float]) -> list[str]:
    """Judges 120 samples, in which one figure is its steady value times a factor."""
    return judge.check_levels([STEADY | {figure: math.ceil(STEADY[figure] * factor(n))} for n in range(120)])


class Levels(unittest.TestCase):
    def test_series_that_level_off_pass(self) -> None:
        shapes: dict[str, Callable[[int], float]] = {
            "constant": lambda n: 1,
            "a table that fills": lambda n: min(n + 1, 30) / 30,
            "an approach to a limit": lambda n: 1 - math.exp(-(n + 1) / 12),
            "a sawtooth": lambda n: 1 + n % 10 / 10,
            "bursts near the end": lambda n: 10 if n > 90 and n % 4 == 0 else 1,
            "a decline": lambda n: 2 - n / 120,
        }
        for figure in judge.LEVELS:
            for name, shape in shapes.items():
                with self.subTest(figure=figure, shape=name):
                    self.assertEqual(faults_of(figure, shape), [])

    def test_series_that_grow_fail(self) -> None:
        shapes: dict[str, Callable[[int], float]] = {
            "a line": lambda n: 1 + n / 30,
            "a table that doubles": lambda n: 1 << (n + 1).bit_length(),
            "a rising sawtooth": lambda n: 1 + n / 20 + n % 10 / 10,
            "a late start": lambda n: 1 + max(n - 80, 0) / 20,
        }
        for figure in judge.LEVELS:
            for name, shape in shapes.items():
                with self.subTest(figure=figure, shape=name):
                    (fault,) = faults_of(figure, shape)
                    self.assertIn(f"{figure} does not level off", fault)

    def test_a_slow_leak_of_memory_fails(self) -> None:
        self.assertNotEqual(faults_of("daemon: memory", lambda n: 1 + n / 300), [])

    def test_missing_measurements_fail(self) -> None:
        self.assertNotEqual(judge.check_levels([STEADY] * 8), [])
        self.assertEqual(faults_of("keeper: memory", lambda n: 0), ["keeper: memory was not measured"])


class Limits(unittest.TestCase):
    limits = judge.limits(history_bytes=MIB, record_names=10, locks_in_use=5)

    def test_one_sample_above_a_limit_fails(self) -> None:
        for figure, limit in self.limits.items():
            with self.subTest(figure=figure):
                self.assertEqual(judge.check_limits([RECORDS | {figure: limit}, RECORDS], self.limits), [])
                self.assertEqual(len(judge.check_limits([RECORDS | {figure: limit + 1}, RECORDS], self.limits)), 1)

    def test_a_run_without_records_fails(self) -> None:
        self.assertNotEqual(judge.check_limits([STEADY], self.limits), [])


class Rest(unittest.TestCase):
    def test_anything_left_beyond_the_spare_fails(self) -> None:
        for figure, spare in judge.AT_REST.items():
            with self.subTest(figure=figure):
                level = STEADY.get(figure, 0) + spare
                self.assertEqual(judge.check_rest(STEADY, STEADY | {figure: level}), [])
                self.assertEqual(len(judge.check_rest(STEADY, STEADY | {figure: level + 1})), 1)


class Work(unittest.TestCase):
    def test_a_rare_operation_fails(self) -> None:
        faults = judge.check_work({"kick": 10, "pause": 9}, 10, "in all")
        self.assertEqual(faults, ["pause succeeded 9 times in all, not 10 or more"])
