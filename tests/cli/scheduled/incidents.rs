//! A failure or a lost run is still reported after the next run has begun. tests/scheduled plays
//! whole weeks of that.

use std::time::UNIX_EPOCH;

use distrilock_testing::{Daemon, V1};
use serde_json::{Value, json};

use super::support::{listed, metrics_beside, output, run, state_of};
use crate::json::described;

const HOUR_MS: u64 = 3_600_000;

/// Records a run of `job` with `--once-per 1d` that began so many hours ago, and ends now unless it
/// has no status.
fn record(daemon: &Daemon, hours: u64, status: Option<u8>) {
    let mut host = V1::connect(&daemon.tcp());
    let described = json!({"every_ms": 24 * HOUR_MS});
    let mut step = json!({"op": "once", "lock": "job", "step": "begin", "age_ms": hours * HOUR_MS, "run": described});
    host.acquire("job");
    assert_eq!(host.request(step.clone())["ok"], true);
    if let Some(status) = status {
        step["step"] = json!("end");
        step["status"] = json!(status);
        step["took_ms"] = json!(1000);
        assert_eq!(host.request(step)["ok"], true);
    }
    host.release("job");
}

/// One key fails and the next succeeds. Every view shows the failure, and the job is `ok`.
#[test]
fn all_views_show_an_earlier_failure() {
    let daemon = Daemon::start();
    assert_eq!(run(&daemon, "run --once-for v1 job false").code(), 1);
    output(&daemon, "run --once-for v2 job true");
    let mail = output(&daemon, "last-run --check");
    assert!(mail.starts_with("job: an earlier run for v1 on ") && mail.ends_with(" ago with status 1\n"), "{mail}");
    assert!(output(&daemon, "last-run job").contains("; an earlier run for v1 on "));
    let as_json = run(&daemon, "last-run --check --json");
    assert!(as_json.code() == 0 && as_json.out.is_empty() && as_json.err.contains("for v1"), "{}", as_json.err);
    let job = &described("last-run", &output(&daemon, "last-run --json"))[0];
    assert_eq!((&job["state"], &job["schedule"]["last_failure"]["status"]), (&json!("ok"), &json!(1)));
    let metrics = metrics_beside(&daemon);
    assert_eq!(state_of(&metrics, "job"), Some("ok"));
    let series = "distrilock_job_incident_timestamp_seconds{lock=\"job\",kind=\"failure\"} ";
    let failed_s: f64 = metrics.lines().find_map(|line| line.strip_prefix(series)).unwrap().parse().unwrap();
    assert!((UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - failed_s).abs() < 3600.0, "{failed_s}");

    output(&daemon, "last-run --forget job");
    output(&daemon, "run --once-for v3 job true");
    assert_eq!(output(&daemon, "last-run --check"), "");
}

/// A gap is reported for 25 hours from the moment at which the job became late, and shown for good.
#[test]
fn a_gap_is_reported_for_25_hours() {
    for (hours, mail) in
        [(26, ""), (51, "job: the job became late 1 d 0 h ago, and no run began for another 22 h 0 min\n"), (53, "")]
    {
        let daemon = Daemon::start();
        record(&daemon, hours, Some(0));
        record(&daemon, 2, Some(0));
        // The two readings of the directory's clock may differ by a moment.
        let said = output(&daemon, "last-run --check").replace("23 h 59 min", "1 d 0 h");
        assert_eq!(said.replace("21 h 59 min", "22 h 0 min"), mail);
        assert_eq!(output(&daemon, "last-run job").contains("; the job became late"), hours > 27);
    }
}

/// A run fails or cannot start, and is repeated for its period or key.
#[test]
fn a_repair_leaves_nothing_to_report() {
    let daemon = Daemon::start();
    for (number, options) in
        ["--once-per 1d", "--once-per month", "--once-for v1", "--once-for v1 --join"].iter().enumerate()
    {
        for (job, failing) in [("failed", "false"), ("unstarted", "/not/installed")] {
            assert_ne!(run(&daemon, &format!("run {options} {job}{number} {failing}")).code(), 0);
            output(&daemon, &format!("run {options} --force {job}{number} true"));
        }
    }
    assert_eq!(output(&daemon, "last-run --check"), "");
}

/// Each retry follows the last within the job's length, but together they have used up a period.
#[test]
fn retries_that_never_succeed_are_no_repair() {
    let daemon = Daemon::start();
    for hours in [24, 16, 8] {
        record(&daemon, hours, Some(1));
    }
    assert_eq!(listed(&daemon, "job")["schedule"]["last_failure"], Value::Null);
    record(&daemon, 0, Some(0));
    assert!(output(&daemon, "last-run --check").contains("with status 1"));
}

/// The run that replaces a record cannot start, and so reports only an end.
#[test]
fn a_run_that_cannot_start_keeps_the_failure_before_it() {
    let daemon = Daemon::start();
    record(&daemon, 24, None);
    assert_eq!(run(&daemon, "run --once-per 1d job /not/installed").code(), 69);
    output(&daemon, "run --once-per 1d job true");
    let mail = output(&daemon, "last-run --check");
    assert!(mail.starts_with("job: an earlier run was killed or lost its host"), "{mail}");
}
