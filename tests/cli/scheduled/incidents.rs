//! A failure or a lost run is still reported after the next run has begun. tests/scheduled plays
//! whole weeks of that.

use std::time::UNIX_EPOCH;

use distrilock_testing::story::Story;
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
    let [repaired, too_late] = [Daemon::start(), Daemon::start()];
    for hours in [24, 16, 8] {
        record(&repaired, hours, Some(1));
        record(&too_late, hours, Some(1));
    }
    record(&repaired, 4, Some(0));
    assert_eq!(listed(&repaired, "job")["schedule"]["last_failure"], Value::Null);
    record(&too_late, 0, Some(0));
    assert!(output(&too_late, "last-run --check").contains("with status 1"));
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

/// Records failed tries that began so many hours ago, and then begins the next. Returns its
/// session, and the request that ends it with a success.
fn retry(daemon: &Daemon, described: &Value, failed_hours: &[u64]) -> (V1, Value) {
    let step = json!({"op": "once", "lock": "job", "step": "begin", "age_ms": 0, "run": described});
    let mut end = step.clone();
    end["step"] = json!("end");
    end["status"] = json!(0);
    end["took_ms"] = json!(HOUR_MS);
    for hours in failed_hours {
        let mut host = V1::connect(&daemon.tcp());
        host.acquire("job");
        for mut request in [step.clone(), end.clone()] {
            request["age_ms"] = json!(hours * HOUR_MS);
            if request["step"] == "end" {
                request["status"] = json!(1);
            }
            assert_eq!(host.request(request)["ok"], true);
        }
        host.release("job");
    }
    let mut host = V1::connect(&daemon.tcp());
    host.acquire("job");
    assert_eq!(host.request(step)["ok"], true);
    (host, end)
}

/// The check comes during a retry. It is silent on the first day, and again after the repair.
#[test]
fn tries_that_fail_for_a_day_are_reported_until_one_succeeds() {
    for described in [json!({"key": "v1", "success": true}), json!({"every_ms": 30 * 24 * HOUR_MS, "success": true})] {
        for (failed_hours, is_reported) in [(&[20, 2][..], false), (&[24][..], true), (&[72, 48, 24][..], true)] {
            let daemon = Daemon::start();
            let (mut host, success) = retry(&daemon, &described, failed_hours);
            let mail = output(&daemon, "last-run --check");
            assert_eq!(mail.contains("ago with status 1"), is_reported, "{described} {failed_hours:?}: {mail}");
            assert_eq!(metrics_beside(&daemon).contains("kind=\"failure\""), is_reported);
            assert_eq!(host.request(success)["ok"], true);
            host.release("job");
            assert_eq!(output(&daemon, "last-run --check"), "");
        }
    }
}

/// The failure is older than any other that the check reports, but its repair has not ended.
#[test]
fn a_failure_is_reported_while_its_repair_takes_days() {
    const NEW_YEAR_S: i64 = 1_798_761_600;
    let mut story = Story::begin(NEW_YEAR_S);
    let daemon = story.daemon().start();
    let _repair = retry(&daemon, &json!({"key": "v1", "success": true}), &[0]);
    story.advance(NEW_YEAR_S + 48 * 3600);
    let mail = output(&daemon, "last-run --check");
    assert!(mail.contains("ago with status 1"), "{mail}");
}

/// The key of the run before has failed for good, and the repair of this one must not erase that.
#[test]
fn a_repair_keeps_the_failure_of_another_key() {
    let daemon = Daemon::start();
    assert_eq!(run(&daemon, "run --once-for v1 job false").code(), 1);
    let (mut host, success) = retry(&daemon, &json!({"key": "v2", "success": true}), &[0]);
    assert_eq!(host.request(success)["ok"], true);
    host.release("job");
    assert!(output(&daemon, "last-run --check").starts_with("job: an earlier run for v1 "));
}
