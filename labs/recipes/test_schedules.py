"""The recipes for cron and systemd, installed where the page says."""

import email
import os
import time
from pathlib import Path

from lab import LOST, Job, Process, Recipe, children, until, words, write_script

DAY_S = 86400
TEST_S_MAX = 180


class Schedule(Recipe):
    lock = "nightly"
    program = "/usr/local/bin/backup"

    def setUp(self) -> None:
        super().setUp()
        Path("/etc/distrilock").mkdir(exist_ok=True)
        Path("/etc/distrilock/client.toml").write_text(f'server = "{self.server}"\n')
        # The recipes count calendar days, so a test must not meet midnight, which is in UTC here.
        until(lambda: time.time() % DAY_S < DAY_S - TEST_S_MAX, 2 * TEST_S_MAX)

    def install(self, block: str, suffix: str = "") -> None:
        """Writes a block to the file that its first line names."""
        Path(block.splitlines()[0].removeprefix("# ") + suffix).write_text(block)


class Cron(Schedule):
    heading = "cron"

    def strike(self, hour: int) -> Process:
        """Starts cron in a time zone where the hour is about to begin, and waits until it has.

        If cron starts too slowly and misses it, the next one gets more time.
        """
        struck = self.folder / f"struck-{hour}"
        Path("/etc/cron.d/witness").write_text(f"0 {hour} * * * root touch {struck}\n")
        for lead_s in (2, 8, 32):
            west_s = (int(time.time()) + lead_s - hour * 3600) % DAY_S
            cron = self.spawn("env", time.strftime("TZ=LAB%H:%M:%S", time.gmtime(west_s)), "cron", "-f")
            try:
                until(struck.exists, lead_s + 20)
                return cron
            except TimeoutError:
                cron.kill()
                cron.wait()
        self.fail(f"cron runs nothing: {self.log()}")

    def await_running(self, cron: Process, count: int) -> None:
        # cron sleeps again once it has started all jobs of the minute.
        until(lambda: words(Path(f"/proc/{cron.pid}/stat"))[2] == "S")
        until(lambda: len(children(cron.pid)) == count)

    def mails(self, cron: Process) -> list[str]:
        """Lets cron finish, and returns the last line of each new mail."""
        self.await_running(cron, 0)
        cron.kill()
        cron.wait()
        lines = []
        for file in self.folder.glob("mail.*"):
            mail = email.message_from_string(file.read_text())
            self.assertEqual(mail["To"], "ops@example.com")
            lines.append(str(mail.get_payload()).splitlines()[-1])
            file.unlink()
        return lines

    def test_a_night_with_one_mail_for_each_mishap(self) -> None:
        write_script(Path("/usr/sbin/sendmail"), f"cat > {self.folder}/mail.$$")
        self.install(self.blocks[0])
        self.install(self.blocks[0], "-of-another-host")
        endings = [*self.mishaps(), (Job.end, 0)]
        # When one host fails, the other takes over within the same hour.
        for hour, counts in (3, (1, 2)), (4, (3, 4)):
            cron = self.strike(hour)
            expected = []
            for count, hosts_left in zip(counts, (2, 1)):
                ending, status = endings[count - 1]
                job = self.job(count)
                self.await_running(cron, hosts_left)
                ending(job)
                if status:
                    expected.append(f"backup: status {status}")
            self.assertCountEqual(self.mails(cron), expected)
        self.assertEqual(self.mails(self.strike(8)), [])
        self.assertEqual(len(self.jobs()), 4)


class Timer(Schedule):
    heading = "systemd timers"

    def shown(self, name: str) -> str:
        return self.output("systemctl", "show", "--value", "-p", name, "backup").strip()

    def assert_fails(self, status: int) -> None:
        until(lambda: self.shown("ActiveState") == "failed" and not self.listed("holders"))
        self.assertEqual(self.shown("ExecMainStatus"), str(status))

    def test_a_missed_night_is_tried_until_it_succeeds(self) -> None:
        service, timer, commands = self.blocks
        self.install(service)
        self.install(timer)
        self.assertEqual(self.output("sh", "-c", "systemd-analyze verify backup.service backup.timer 2>&1"), "")
        # systemd takes the time of this file for the timer's latest run.
        stamp = Path("/var/lib/systemd/timers/stamp-backup.timer")
        stamp.parent.mkdir(exist_ok=True)
        stamp.touch()
        os.utime(stamp, (time.time() - 2 * DAY_S,) * 2)
        self.assert_status(self.spawn("sh", "-ec", commands), 0)
        job = self.job(1)
        # The real 03:00 must not interfere.
        self.output("systemctl", "stop", "backup.timer")

        stop = self.spawn("systemctl", "stop", "backup")
        self.assert_cleans_up(job)
        self.assert_status(stop, 0)
        self.assert_fails(3)
        for count, (mishap, status) in enumerate([(self.kill, 9), (self.lose, LOST)], 2):
            self.spawn("systemctl", "start", "backup")
            mishap(self.job(count))
            self.assert_fails(status)

        start = self.spawn("systemctl", "start", "backup")
        self.job(4).end()
        self.assert_status(start, 0)
        self.assert_status(self.spawn("systemctl", "start", "backup"), 0)
        self.assertEqual(len(self.jobs()), 4)
