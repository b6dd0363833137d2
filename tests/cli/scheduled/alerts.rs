//! The metrics from which the alerts for jobs follow. labs/prometheus tests the rules themselves.

use std::fs;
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

/// A run has no end, and neither another daemon's board nor the job's lock file can be read. The
/// job does not pass for running. Once the file shows that the lock is free, the job has failed.
#[test]
fn a_run_that_may_be_cut_off_is_unknown() {
    let daemon = Daemon::start();
    stamp(&daemon, "nightly", json!({"age_ms": HOUR_MS, "period_ms": DAY_MS, "status": null}));
    let mut board = hold_file(&daemon.directory().join(".distrilock/board-later"));
    board.write_all(b"distrilock board 9 of a later release").unwrap();
    let file = daemon.file("nightly");
    let _ = fs::remove_file(&file);
    std::os::unix::fs::symlink("elsewhere", &file).unwrap();
    let metrics = metrics_beside(&daemon);
    assert_eq!(state_of(&metrics, "nightly"), Some("unknown"));
    assert!(metrics.contains("\ndistrilock_jobs_readable 0"), "{metrics}");
    let checked = run(&daemon, "last-run --check");
    assert!(checked.code() == 3 && checked.out.starts_with("nightly: unknown: "), "{}", checked.out);

    fs::remove_file(&file).unwrap();
    assert_eq!(state_of(&metrics_beside(&daemon), "nightly"), Some("failed"));
}

/// A job starts long after its `distrilock run` did, at a daemon that shows no holders to others.
#[test]
fn a_running_job_is_not_failed_at_another_daemon() {
    let daemon = Daemon::setup().tcp("127.0.0.1:0").flag("--open", "--no-board").start();
    let mut host = V1::connect(&daemon.tcp());
    host.acquire("work");
    let begun = json!({"op": "stamp", "lock": "work", "age_ms": 30_000, "period_ms": DAY_MS, "status": null});
    assert_eq!(host.request(begun)["ok"], true);
    assert_eq!(state_of(&metrics_beside(&daemon), "work"), Some("running"));
    let other = Daemon::setup().directory(daemon.directory()).start();
    assert_eq!(output(&other, "last-run --check"), "");
    assert!(output(&other, "last-run").contains("work  running"));

    host.release("work");
    assert_eq!(state_of(&metrics_beside(&daemon), "work"), Some("failed"));
    assert!(run(&other, "last-run --check").out.starts_with("work: failed: "));
}

/// More jobs are late than have room in the metrics. Each keeps its state, the newest trouble its
/// age too, and a healthy job is omitted. That is a problem until enough jobs are forgotten.
#[test]
fn no_job_in_trouble_is_cut_from_the_metrics() {
    const PROBLEM: &str = "distrilock_problem{problem=\"jobs_omitted\",impact=\"degraded\"}";
    let daemon = Daemon::start();
    stamp(&daemon, "report-0", json!({"age_ms": 10 * DAY_MS, "period_ms": DAY_MS}));
    multiply(&daemon, "stamps/report-0.run", 4096);
    stamp(&daemon, "vacuum", json!({"age_ms": 28 * HOUR_MS, "period_ms": DAY_MS}));
    stamp(&daemon, "healthy", json!({"age_ms": 0, "period_ms": DAY_MS}));
    let metrics = metrics_beside(&daemon);
    assert_eq!(metrics.matches("distrilock_job_state{").count(), 4097);
    assert_eq!(metrics.matches("distrilock_job_age_seconds{").count(), 4096);
    assert_eq!((state_of(&metrics, "vacuum"), state_of(&metrics, "healthy")), (Some("late"), None));
    assert!(metrics.contains("distrilock_job_age_seconds{lock=\"vacuum\"}"));
    assert!(metrics.contains("distrilock_jobs{state=\"late\"} 4097"));
    assert!(metrics.contains(&format!("{PROBLEM} 1")));

    output(&daemon, "last-run --forget report-0,report-1");
    let metrics = metrics_beside(&daemon);
    assert_eq!(state_of(&metrics, "healthy"), Some("ok"));
    assert!(metrics.contains(&format!("{PROBLEM} 0")));
}
