//! The metrics from which the alerts for jobs follow. labs/prometheus tests the rules themselves.

use std::io::Write;

use distrilock_testing::{Daemon, V1, eventually, hold_file};
use serde_json::json;

use super::support::{metrics_beside, multiply, output, run, stamp, state_of};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Jobs ran through one daemon, and another one reports the state of each.
#[test]
fn any_daemon_knows_the_state_of_each_job() {
    let daemon = Daemon::start();
    let mut host = V1::connect(&daemon.tcp());
    let jobs = [
        ("ok", 26, Some(0), "ok"),
        ("late", 28, Some(0), "late"),
        ("failed", 1, Some(3), "failed"),
        ("cut-off", 1, None, "failed"),
        ("running", 26, None, "running"),
        ("hung", 28, None, "hung"),
    ];
    for (job, hours, status, _) in jobs {
        stamp(&daemon, job, json!({"age_ms": hours * HOUR_MS, "period_ms": DAY_MS, "status": status}));
    }
    let other = Daemon::setup().directory(daemon.directory()).start();
    for job in ["running", "hung"] {
        host.acquire(job);
        eventually("its holder is shown", || run(&other, &format!("who {job}")).out.contains("of the daemon at"));
    }
    let metrics = metrics_beside(&daemon);
    for (job, _, _, state) in jobs {
        assert_eq!(state_of(&metrics, job), Some(state), "{job}: {metrics}");
    }
    assert!(
        metrics.contains("distrilock_jobs{state=\"failed\"} 2") && metrics.contains("\ndistrilock_jobs_readable 1")
    );

    output(&daemon, "last-run --forget late");
    assert_eq!(state_of(&metrics_beside(&daemon), "late"), None, "a retired job has no alert");
}

/// A run has no end, and another daemon's board cannot be read. The job does not pass for running.
#[test]
fn a_run_that_may_be_cut_off_is_unknown() {
    let daemon = Daemon::start();
    stamp(&daemon, "nightly", json!({"age_ms": HOUR_MS, "period_ms": DAY_MS, "status": null}));
    let mut board = hold_file(&daemon.directory().join(".distrilock/board-later"));
    board.write_all(b"distrilock board 9 of a later release").unwrap();
    let metrics = metrics_beside(&daemon);
    assert_eq!(state_of(&metrics, "nightly"), Some("unknown"));
    assert!(metrics.contains("\ndistrilock_jobs_readable 0"), "{metrics}");
}

/// Hundreds of dated names were given up. They are counted, but do not hide a job that is late now.
#[test]
fn the_series_are_limited_and_have_the_newest_trouble() {
    let daemon = Daemon::start();
    stamp(&daemon, "report-0", json!({"age_ms": 10 * DAY_MS, "period_ms": DAY_MS}));
    multiply(&daemon, "stamps/report-0.run", 600);
    stamp(&daemon, "vacuum", json!({"age_ms": 28 * HOUR_MS, "period_ms": DAY_MS}));
    let metrics = metrics_beside(&daemon);
    assert_eq!(metrics.matches("distrilock_job_state{").count(), 500);
    assert_eq!(state_of(&metrics, "vacuum"), Some("late"));
    assert!(metrics.contains("distrilock_jobs{state=\"late\"} 601"));
}
