//! The last runs of jobs, as `/api/v1/jobs` tells them.

use std::collections::BTreeSet;

use distrilock_testing::{Daemon, V1};
use serde_json::{Value, json};

use super::pages::{get, members, object, table};

const DAY_MS: u64 = 86_400_000;

/// Remembers a run that began so long ago.
fn ran(daemon: &Daemon, job: &str, run: &Value) {
    let mut session = V1::connect(&daemon.tcp());
    assert_eq!(session.request(json!({"op": "hello", "host": "web2"}))["ok"], true);
    session.acquire(job);
    let mut request = json!({"op": "stamp", "lock": job});
    request.as_object_mut().expect("an object").extend(run.as_object().expect("an object").clone());
    assert_eq!(session.request(request)["ok"], true);
}

/// Gives a job a failure and a gap, and then a run that has followed them.
fn ran_after_incidents(daemon: &Daemon, job: &str) {
    let mut session = V1::connect(&daemon.tcp());
    assert_eq!(session.request(json!({"op": "hello", "host": "web2"}))["ok"], true);
    session.acquire(job);
    for (key, age_ms, status) in [("v1", 2 * DAY_MS, 3), ("v2", 0, 0)] {
        let run = json!({"key": key, "late_after_ms": DAY_MS});
        let begin = json!({"op": "once", "lock": job, "step": "begin", "age_ms": age_ms, "run": run});
        let mut end = begin.clone();
        end["step"] = json!("end");
        end["status"] = json!(status);
        end["took_ms"] = json!(1);
        assert_eq!(session.request(begin)["ok"], true);
        assert_eq!(session.request(end)["ok"], true);
    }
}

/// Jobs ran through one daemon of the directory, and another one tells of them, page by page. The
/// marks of services that hold a lock are no jobs.
#[test]
fn jobs_of_a_directory() {
    let daemon = Daemon::start();
    ran(&daemon, "nightly", &json!({"age_ms": DAY_MS / 2, "period_ms": DAY_MS}));
    ran(&daemon, "weekly", &json!({"age_ms": DAY_MS, "period_ms": 7 * DAY_MS, "status": 3, "took_ms": 5000}));
    ran(&daemon, "service", &json!({"age_ms": 1000}));
    ran_after_incidents(&daemon, "worrying");
    let other = Daemon::setup().directory(daemon.directory()).start();
    let names = |path: &str| {
        let page = object(&other, path);
        assert_eq!(page["more"], false);
        let jobs = page["jobs"].as_array().expect("a list").iter();
        jobs.map(|job| job["lock"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(names("/api/v1/jobs"), ["nightly", "weekly", "worrying"]);
    assert_eq!(names("/api/v1/jobs?after=nightly"), ["weekly", "worrying"]);
    assert_eq!(get(&other, "/api/v1/jobs?after=a/b").status, 400);
    let jobs = &object(&other, "/api/v1/jobs")["jobs"];
    let age_ms = jobs[0]["run"]["age_ms"].as_u64().expect("a number");
    assert!((DAY_MS / 2..DAY_MS).contains(&age_ms) && jobs[0]["run"]["period_ms"] == DAY_MS, "{jobs}");
    let attempt = ["host", "took_ms", "status"].map(|member| &jobs[1]["attempt"][member]);
    assert_eq!(attempt, [&json!("web2"), &json!(5000), &json!(3)]);
    assert_eq!((&jobs[2]["state"], &jobs[2]["last_failure"]["key"]), (&json!("ok"), &json!("v1")));

    let documented = table("### `/api/v1/jobs`");
    let mut found = BTreeSet::new();
    members(&object(&other, "/api/v1/jobs"), "", &mut found);
    assert_eq!(found.iter().map(String::as_str).collect::<Vec<_>>(), documented.into_keys().collect::<Vec<_>>());
}

/// A job ends just after the daemon has read its record. It has succeeded, and was not cut off.
#[test]
fn a_run_that_has_just_ended_has_not_failed() {
    let daemon = Daemon::start();
    let mut host = V1::connect(&daemon.tcp());
    let state = || object(&daemon, "/api/v1/jobs")["jobs"][0]["state"].clone();
    let run =
        |status: Value| json!({"op": "stamp", "lock": "sync", "age_ms": 60_000, "period_ms": DAY_MS, "status": status});
    host.acquire("sync");
    assert_eq!(host.request(run(Value::Null))["ok"], true);
    assert_eq!(state(), "running");
    assert_eq!(host.request(run(json!(0)))["ok"], true);
    host.release("sync");
    assert_eq!(state(), "ok");
}
