//! At a daemon that does not know the op `once`, the command judges the stamps itself.

use std::thread;

use distrilock_testing::{Daemon, Ended, V1, eventually, write_program};
use serde_json::json;

use super::support::{WITHOUT_ONCE, listed, run_through};

fn run(daemon: &Daemon, line: &str) -> Ended {
    run_through(daemon, line, WITHOUT_ONCE)
}

#[test]
fn a_stamp_is_written_only_for_a_run_that_counts() {
    let daemon = Daemon::start();
    let folder = tempfile::tempdir().unwrap();
    // Only execve(2) finds out that the second one cannot start.
    let crlf = folder.path().join("crlf");
    let nested = folder.path().join("nested");
    write_program(&crlf, "#!/bin/sh\r\ntrue\r\n");
    write_program(&nested, &format!("#!{}\n", crlf.display()));
    for (job, failing) in [("--once-per-success 1d a", "false"), ("--once-per 1d b", nested.to_str().unwrap())] {
        assert_ne!(run(&daemon, &format!("run {job} {failing}")).code(), 0);
        for expected in ["ran\n", ""] {
            assert_eq!(run(&daemon, &format!("run {job} echo ran")).out, expected, "{job}");
        }
    }
}

/// The holder ends during the wait without a stamp, and lets go at once. It has done the work,
/// unless its command never started.
#[test]
fn a_run_that_ends_during_the_wait_has_done_the_work() {
    for (status, took_ms, expected) in [(0, 1, ""), (69, 0, "ran\n")] {
        let daemon = Daemon::start();
        let mut holder = V1::connect(&daemon.tcp());
        holder.acquire("job");
        thread::scope(|scope| {
            let waiter = scope.spawn(|| run(&daemon, "run --once-per 1d job echo ran"));
            // It looks at the record after 1.5 s and 3.1 s. A look before the release would skip
            // the run for another reason.
            eventually("it has waited", || listed(&daemon, "job")["waiters"][0]["since_ms"].as_u64() > Some(2000));
            let end = json!({
                "op": "stamp", "lock": "job", "age_ms": 0, "period_ms": 1, "counts": false,
                "status": status, "took_ms": took_ms,
            });
            assert_eq!(holder.request(end)["ok"], true);
            holder.release("job");
            assert_eq!(waiter.join().unwrap().out, expected, "{status}");
        });
    }
}
