//! Two booted hosts with one lock directory. One runs a job that needs time to stop, as a unit of
//! its own, and the other waits for the lock: whatever ends the daemon, the jobs take turns.

use std::path::Path;

use distrilock::internals::ids;
use distrilock_testing::container::Container;
use distrilock_testing::{comes_true, eventually};

use crate::booted::{self, WITNESS};
use crate::guest::SERVICE;
use crate::jobs::Jobs;
use crate::report::Report;

const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install -y -qq /lab/distrilock.deb";

pub(crate) fn jobs_take_turns(report: &Report) {
    let (hosts, folder) = booted::two_hosts("work", report);
    let [a, b] = hosts.each_ref().map(|host| &host.container);
    [a, b].into_iter().for_each(|host| drop(host.must("systemctl start distrilock.socket")));
    let mishap = |lock: &str, from: &Container, to: &Container, line: &str| {
        let jobs = queued(lock, &folder, from, to);
        jobs.note_mishap();
        from.must(line);
        jobs.judge(report, &format!("{lock}: {line}"));
    };
    // Each host has another version of systemd.
    for (from, to, name) in [(a, b, hosts[0].name), (b, a, hosts[1].name)] {
        mishap(&format!("stop-{name}"), from, to, "systemctl stop distrilock.service");
        for signal in ["KILL", "ABRT"] {
            mishap(&format!("{signal}-{name}"), from, to, &format!("kill -s {signal} $(pidof distrilockd)"));
            let ends = comes_true(|| from.must("pgrep -c -x lock-keeper || true").trim() == "1");
            report.check("only the next daemon's keeper stays", ends, from.must("pgrep -a lock-keeper || true"));
        }
    }
    with_the_keeper(report, &folder, a);
    mishap("remove", b, a, "DEBIAN_FRONTEND=noninteractive apt-get remove -y -qq distrilock");
    b.must(&format!("{INSTALL} && systemctl start distrilock.socket"));
    mishap("poweroff", b, a, "systemctl poweroff");
}

/// Daemon and keeper are killed together: the next daemon of that host withholds the lock.
fn with_the_keeper(report: &Report, folder: &Path, host: &Container) {
    let line = format!("systemctl kill -s KILL {SERVICE}");
    let jobs = Jobs::new("both", folder, WITNESS);
    start(host, "both-first", &jobs.first());
    jobs.await_event("begins");
    jobs.note_mishap();
    host.must(&line);
    start(host, "both-next", &jobs.next());
    jobs.judge(report, &format!("at the next daemon: {line}"));
    let said = host.must(&format!("journalctl -q -o cat MESSAGE_ID={}", ids::LOCKS_WITHHELD));
    report.check("on this host, only that daemon has withheld locks", said.lines().count() == 1, said);
}

/// The first job works on one host, and the next one waits on the other.
fn queued(lock: &str, folder: &Path, from: &Container, to: &Container) -> Jobs {
    let jobs = Jobs::new(lock, folder, WITNESS);
    start(from, &format!("{lock}-first"), &jobs.first());
    jobs.await_event("begins");
    start(to, &format!("{lock}-next"), &jobs.next());
    eventually("the next job waits", || to.must("distrilock status --json").contains("\"waiters_total\":1"));
    jobs
}

fn start(host: &Container, unit: &str, arguments: &[String]) {
    host.must(&format!("systemd-run -q --unit=job-{unit} distrilock {}", arguments.join(" ")));
}
