//! The page's list of jobs that are to run only so often.

use distrilock_testing::{Daemon, ended, eventually};
use serde_json::json;

use crate::actions::go;
use crate::commands::{copied, shell};
use crate::page::{counts, is_content, names, open, session, shows, text};

const HOUR_MS: u64 = 3_600_000;

/// How many jobs need attention, as every view shows it.
const BADGE: &str = "document.querySelector('[data-view=jobs] b').textContent";

/// No job has run: the list has a first one to copy. Then there are some, and those that failed or
/// are late come before those that are due next.
#[test]
fn jobs_by_urgency() {
    let daemon = Daemon::start();
    let browser = open(&daemon);
    browser.value("document.querySelector('[data-view=jobs]').click()");
    shows(&browser, "empty", "No scheduled job is on record");
    let first = copied(&browser, "distrilock run");
    assert_eq!(first, format!("distrilock run --server ws://{} --once-per 1d nightly -- ./backup.sh", daemon.ws()));
    assert_eq!(ended(shell(&first.replace("./backup.sh", "true"))).code(), 0);

    let mut runner = session(&daemon, json!({"name": "runner", "host": "web2"}));
    for (job, age_ms, period_ms) in [
        ("hourly", HOUR_MS / 2, HOUR_MS),
        ("late", 30 * HOUR_MS, 24 * HOUR_MS),
        ("missing", 60 * HOUR_MS, 24 * HOUR_MS),
        ("due", 25 * HOUR_MS, 24 * HOUR_MS),
    ] {
        runner.acquire(job);
        let run = json!({"op": "stamp", "lock": job, "age_ms": age_ms, "period_ms": period_ms});
        assert_eq!(runner.request(run)["ok"], true);
        runner.release(job);
    }
    runner.acquire("broken");
    let run = json!({"op": "stamp", "lock": "broken", "age_ms": HOUR_MS, "period_ms": 24 * HOUR_MS, "status": 3, "took_ms": 720_000});
    assert_eq!(runner.request(run)["ok"], true);
    runner.release("broken");
    counts(&browser, "6 jobs");
    assert_eq!(browser.value(BADGE), "3");
    assert_eq!(names(&browser), ["broken", "missing", "late", "due", "hourly", "nightly"]);
    for part in ["Failed", "after 12 min with status 3", "web2", "Succeeded"] {
        shows(&browser, "window", part);
    }
    let cells = |kind: &str| {
        browser.value(&format!("[...document.querySelectorAll('#window .{kind} .main')].map((it) => it.textContent)"))
    };
    let next = cells("amount");
    assert_eq!([&next[1], &next[2], &next[3]], ["1 d 12 h late", "6 h 0 min late", "due"]);
    assert!(next[5].as_str().is_some_and(|next| next.starts_with("in 23 h")), "{next}");

    browser.value("document.querySelectorAll('#window .row')[1].click()");
    shows(&browser, "detail", "1 d 12 h late");
    let forget = copied(&browser, "distrilock last-run");
    assert_eq!(ended(shell(&forget)).code(), 0);
    eventually(&format!("it is forgotten: {}", text(&browser, "count")), || names(&browser)[1] == "late");
    is_content(&browser);
}

/// A daily job has been running for 28 hours. The page counts it at once, and says that it hangs,
/// as the metrics do. So does the list of locks, until the job has ended.
#[test]
fn a_job_that_hangs() {
    let daemon = Daemon::start();
    let mut runner = session(&daemon, json!({"name": "runner", "host": "web2"}));
    runner.acquire("nightly");
    let run =
        json!({"op": "stamp", "lock": "nightly", "age_ms": 28 * HOUR_MS, "period_ms": 24 * HOUR_MS, "status": null});
    assert_eq!(runner.request(run)["ok"], true);
    let browser = open(&daemon);
    eventually("the first view counts it", || browser.value(BADGE) == "1");
    shows(&browser, "window .flag.bad", "hung");
    browser.value("document.querySelector('#window .row').click()");
    shows(&browser, "detail", "The job hangs.");
    browser.value("document.querySelector('[data-view=jobs]').click()");
    shows(&browser, "window", "Hangs");

    go(&browser, "view=locks&open=nightly");
    shows(&browser, "detail", "The job hangs.");
    runner.release("nightly");
    eventually("it hangs no longer", || !text(&browser, "detail").contains("The job hangs."));
    is_content(&browser);
}

/// A migration has failed, and the next version has succeeded. The page still shows the failure.
#[test]
fn an_earlier_failure_is_shown() {
    let daemon = Daemon::start();
    let run = format!("distrilock run --server ws://{} --once-for", daemon.ws());
    assert_eq!(ended(shell(&format!("{run} '<i>v1</i>' schema false"))).code(), 1);
    assert_eq!(ended(shell(&format!("{run} v2 schema true"))).code(), 0);
    let browser = open(&daemon);
    go(&browser, "view=jobs");
    shows(&browser, "window", "an earlier run failed");
    go(&browser, "view=jobs&open=schema");
    shows(&browser, "detail", "status 1, for <i>v1</i>");
    is_content(&browser);
}

/// Two migrations have run, and one has failed. The list and the details say for which keys.
#[test]
fn a_migration_shows_its_key() {
    let daemon = Daemon::start();
    let run = format!("distrilock run --server ws://{} --once-for", daemon.ws());
    assert_eq!(ended(shell(&format!("{run} '<i>v42</i>' schema true"))).code(), 0);
    assert_eq!(ended(shell(&format!("{run} v7 search false"))).code(), 1);
    let browser = open(&daemon);
    go(&browser, "view=jobs");
    shows(&browser, "window", "for <i>v42</i>");
    shows(&browser, "window", "for v7");
    go(&browser, "view=jobs&open=search");
    shows(&browser, "detail", "Key\nv7");
    is_content(&browser);
}
