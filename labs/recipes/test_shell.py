"""The recipes that need only a shell, and the page as a whole."""

import os
import signal
import unittest

import page
from lab import HERE, LOST, Recipe, until


class Page(unittest.TestCase):
    def test_every_recipe_has_a_test_and_says_whether_it_was_run(self) -> None:
        tests = "".join(file.read_text() for file in HERE.glob("test_*.py"))
        for heading in page.recipes():
            self.assertIn(f'heading = "{heading}"', tests)
            link = f"../../docs/guides/recipes.md#{heading.lower().replace(' ', '-')}"
            self.assertIn(f"| [{heading}]({link}) |", (HERE / "README.md").read_text())


class Licences(Recipe):
    heading = "Licences"
    lock = "simulator"
    program = "simulate"
    block = 1

    def test_the_fifth_gets_the_seat_of_one_that_is_cut_short(self) -> None:
        self.output("sh", "-c", self.blocks[0])
        self.assert_four_seats()

    def test_slots_do_the_same_without_a_pool(self) -> None:
        self.blocks[1] = "distrilock run --slots 4 --wait 2h --conflict-exit-code 75 simulator -- ./simulate"
        self.assert_four_seats()

    def assert_four_seats(self) -> None:
        seats = [(self.start(), self.job(count)) for count in range(1, 5)]
        self.assertCountEqual([job.noted("slot")[0] for _, job in seats], "0123")
        for count, (mishap, status) in enumerate(self.mishaps(), 5):
            waiter = self.queue()
            first = self.listed("holders")[0]
            ((holder, job),) = (seat for seat in seats if seat[1].alive() and seat[1].belongs_to(first))
            mishap(job)
            self.assert_status(holder, status)
            seats.append((waiter, self.job(count)))
            self.assertEqual(self.job(count).noted("slot"), job.noted("slot"))
            self.assertEqual(sum(job.alive() for job in self.jobs()), 4)


class Migration(Recipe):
    heading = "A migration before replicas start"
    lock = "migrate"
    program = "migrate.sh"

    def test_nobody_serves_until_a_migration_has_succeeded(self) -> None:
        self.stand_in("server")
        migration = self.assert_passes_on(self.mishaps())
        self.queue()
        self.assertEqual(self.jobs("server"), [])
        migration.end()
        self.job(2, "server")
        self.start()
        self.job(3, "server")
        self.assertEqual(self.jobs()[-1], migration)


class CentralScheduler(Recipe):
    heading = "A central scheduler"
    lock = "report"
    program = "report.sh"

    def test_each_date_has_one_success(self) -> None:
        self.env["DATE"] = "2027-01-02"
        for count, status in (1, 3), (2, 0):
            run = self.start()
            self.job(count).end(status)
            self.assert_status(run, status)
        self.env["DATE"] = "2027-01-01"
        run = self.start()
        self.job(3).end()
        self.assert_status(run, 0)
        for date in "2027-01-01", "2027-01-02":
            self.env["DATE"] = date
            self.assert_status(self.start(), 0)
        self.assertEqual(len(self.jobs()), 3)


class Backup(Recipe):
    heading = "A backup that must not meet another"
    lock = "db-shop"
    program = "backup.sh"

    def test_both_names_pass_on(self) -> None:
        job = self.assert_passes_on(self.mishaps())
        self.assert_status(self.spawn("distrilock", "run", "-n", "tape", "true"), 1)
        job.end()
        self.assert_status(self.holder, 0)

    def test_reports_meet_each_other_but_not_the_backup(self) -> None:
        self.stand_in("report.sh")
        for count in (1, 2):
            self.spawn("sh", "-c", self.blocks[1])
            self.job(count, "report.sh")
        backup = self.queue()
        for report in self.jobs("report.sh"):
            self.assertEqual(self.jobs(), [])
            report.end()
        self.job(1).end()
        self.assert_status(backup, 0)

    def test_a_cancelled_waiter_never_starts(self) -> None:
        holder, job = self.start(), self.job(1)
        os.killpg(self.queue().pid, signal.SIGTERM)
        until(lambda: not self.listed("waiters"))
        job.end()
        self.assert_status(holder, 0)
        self.assertEqual((self.listed("holders"), self.jobs()), ([], [job]))

    def test_a_job_that_ignores_the_death_of_the_daemon_is_killed(self) -> None:
        holder, job = self.start(), self.job(1)
        self.daemon.kill()
        self.assert_status(holder, LOST)
        self.assertEqual(job.noted("signals"), ["SIGTERM"])
        self.assertFalse(job.alive())
