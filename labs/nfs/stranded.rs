//! A daemon restarts while its host is cut off, and a call hangs on the file of a lock that is
//! held. That lock cannot be handed over, so the keeper of the old process has to keep it.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{Manager, V1, comes_true, eventually};
use serde_json::{Value, json};

use crate::host::SCRATCH;
use crate::hosts::{Host, Server};
use crate::report::Report;

/// It is longer than the rest of the restart takes, once the holder has been told.
const STOP_TIME: Duration = Duration::from_secs(20);

/// The holder learns of its loss a moment after the daemon has begun to count.
const NOTICE_TIME: Duration = Duration::from_secs(2);

/// The lease has to outlast the cut.
pub(crate) fn lock_stays_closed(server: &Server, report: &Report) {
    server.with_lease(90, || play(server, report));
}

fn play(server: &Server, report: &Report) {
    let [host, other_host] = server.hosts("stranded", ["sa", "sb"]);
    let other = other_host.daemon(report, &[]);
    let log = format!("{SCRATCH}/stranded.log");
    let said = || fs::read_to_string(&log).unwrap_or_default();
    let arguments = vec!["--stop-time".to_owned(), STOP_TIME.as_secs().to_string()];
    let mut manager = Manager::idle(&["tcp"], arguments);
    manager.run(&start_on(&host, &log));

    let mut holder = V1::connect(&manager.address());
    assert_eq!(holder.request(acquire_slots(1))["ok"], true);
    let mut bystander = V1::connect(&manager.address());
    bystander.ping();
    let mut second = V1::connect(&manager.address());
    host.cut();
    second.send(&acquire_slots(1));
    second.ping();

    let told_at = thread::scope(|scope| {
        scope.spawn(|| manager.leave());
        holder.closed();
        let told_at = Instant::now();
        let is_stranded = comes_true(|| said().contains("lock-keeper keeps those"));
        host.heal();
        report.check("the lock is left to the keeper", is_stranded, said());
        told_at
    });
    manager.run(&start_on(&host, &log));
    let reply = bystander.request(json!({"op": "ping"}));
    report.check("another session goes on", reply["ok"] == true, &reply);

    let mut rival = other.session();
    eventually("the lock becomes free", || rival.request(acquire_slots(2))["ok"] == true);
    let closed_for = told_at.elapsed();
    let has_had_time = closed_for + NOTICE_TIME >= STOP_TIME;
    report.check("its holder has had its time to stop", has_had_time, format!("closed for {closed_for:?}"));
    manager.stop();
}

/// Returns the line of shell that runs the manager's daemon on a host, with that host's mount in
/// place of the manager's own directory.
fn start_on(host: &Host, log: &str) -> String {
    let process = host.process_id();
    format!(r#"shift 2; exec nsenter -t {process} -n -u -m "$0" -d /mnt "$@" 2>>{log}"#)
}

/// A try for one or both slots of the name. Each slot takes a call on the same file.
fn acquire_slots(take: u32) -> Value {
    json!({"op": "acquire", "lock": "slots", "slots": 2, "take": take})
}
