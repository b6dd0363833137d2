//! Units that users write themselves: a restart hands over only if systemd keeps the daemon's
//! descriptors, and is an orderly stop otherwise.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};

use distrilock_testing::{comes_true, eventually};

use crate::guest::{self, attempt, events, main_pid, sh, state};
use crate::report::Report;

/// The daemon that is restarted, and another one on its directory.
const UNIT: &str = "own.service";
const SERVER: &str = "unix:/run/own.sock";
const OTHER: &str = "unix:/run/other.sock";
const DAEMON: &str = "/usr/sbin/distrilockd -d /srv/locks --tcp";

/// Exists while the first job works.
const AT_WORK: &str = "/run/at-work";
/// The first job creates this when it is told to stop, and stops once [`MAY_STOP`] exists.
const TOLD: &str = "/run/told";
const MAY_STOP: &str = "/run/may-stop";

const STORE: &str = "Type=notify\nFileDescriptorStoreMax=2";

pub(crate) fn restarts(report: &Report) {
    guest::install();
    sh(&format!("mkdir /srv/locks && systemd-run -u other -p Type=notify {DAEMON} {OTHER}"));
    let daemon = format!("ExecStart={DAEMON} {SERVER}");
    let with_store = format!("{STORE}\n{daemon}");
    let without_store = format!("Type=notify\n{daemon}");

    let job = start(&with_store);
    hands_over(report, "a new store");
    hands_over(report, "a store that was passed on");
    write_unit(&without_store);
    stops_in_order(report, "a store that a reload has dropped", job);

    stops_in_order(report, "no store", start(&without_store));
    let job = start(&format!("Type=notify\nFileDescriptorStoreMax=1\n{daemon}"));
    stops_in_order(report, "a store that is too small", job);
    // The shell stays the main process, and systemd accepts only its messages.
    let wrapper = format!("ExecStart=/bin/sh -c 'trap : USR2; {DAEMON} {SERVER}; exit'");
    let job = start(&format!("NotifyAccess=main\nFileDescriptorStoreMax=2\n{wrapper}"));
    stops_in_order(report, "messages that systemd ignores", job);
}

fn write_unit(lines: &str) {
    let unit = format!("[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestartKillSignal=SIGUSR2\n{lines}\n");
    fs::write(format!("/etc/systemd/system/{UNIT}"), unit).expect("memory is left");
    sh("systemctl daemon-reload");
}

/// Starts the daemon under a unit with these lines, and a job that holds a lock there.
fn start(lines: &str) -> Child {
    write_unit(lines);
    sh(&format!("rm -f {TOLD} {MAY_STOP}; systemctl start {UNIT}"));
    await_daemon();
    let script = format!(
        "trap 'touch {TOLD}' TERM; touch {AT_WORK}; until [ -e {MAY_STOP} ]; do sleep 0.05; done; rm {AT_WORK}"
    );
    let mut command = Command::new("distrilock");
    command.args(["--server", SERVER, "run", "--kill-after", "20", "job", "-c", &script]);
    let job = command.spawn().expect("the package is installed");
    eventually("the job works", || Path::new(AT_WORK).exists());
    job
}

fn await_daemon() {
    eventually("the daemon serves", || attempt(&format!("distrilock --server {SERVER} ls")).0);
}

/// Whether the other daemon refuses the job's lock.
fn is_closed() -> bool {
    sh(&format!("distrilock --server {OTHER} run -n job echo granted; echo $?")).lines().last() == Some("1")
}

fn hands_over(report: &Report, what: &str) {
    let old = main_pid(UNIT);
    sh(&format!("systemctl restart {UNIT}"));
    let held = sh(&format!("distrilock --server {SERVER} ls --here"));
    let continues = main_pid(UNIT) != old && held.contains("job") && is_closed() && !Path::new(TOLD).exists();
    report.check(&format!("{what}: the job keeps its lock in the next process"), continues, held);
}

fn stops_in_order(report: &Report, what: &str, mut job: Child) {
    let old = main_pid(UNIT);
    let invocation = guest::property(UNIT, "InvocationID");
    sh(&format!("systemctl restart --no-block {UNIT}"));
    eventually("the job is told to stop", || Path::new(TOLD).exists());
    report.check(&format!("{what}: the lock stays closed while the job works"), is_closed(), "");
    fs::write(MAY_STOP, "").expect("memory is left");
    let (follows, said) = attempt(&format!("distrilock --server {OTHER} run --wait 60 job test ! -e {AT_WORK}"));
    report.check(&format!("{what}: the next job starts after it"), follows, said);
    job.wait().expect("it is our child");
    let explains = comes_true(|| {
        let said = events(&format!("_SYSTEMD_INVOCATION_ID={invocation}"));
        said.iter().filter_map(|event| event["MESSAGE"].as_str()).any(|line| line.contains("FileDescriptorStoreMax=2"))
    });
    report.check(&format!("{what}: the journal names the remedy"), explains, "");
    eventually("the unit has restarted", || main_pid(UNIT) != old && state(UNIT) == "active");
    await_daemon();
    sh(&format!("systemctl stop {UNIT}"));
}
