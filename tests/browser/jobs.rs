//! The page's list of jobs that are to run only so often.

use std::fs;

use distrilock_testing::{Daemon, V1, ended, eventually};
use serde_json::json;

use crate::actions::go;
use crate::chromium::Browser;
use crate::commands::{copied, shell};
use crate::page::{counts, is_content, names, open, session, shows, text};

const HOUR_MS: u64 = 3_600_000;

/// How many jobs need attention, as every view shows it.
const BADGE: &str = "document.querySelector('[data-view=jobs] b').textContent";

/// Records a run of a daily job, which began `hours` ago and ended with `status`.
pub(crate) fn record_daily_run(runner: &mut V1, job: &str, hours: u64, status: u8) {
    runner.acquire(job);
    let run = json!({"op": "stamp", "lock": job, "age_ms": hours * HOUR_MS, "period_ms": 24 * HOUR_MS,
        "status": status, "took_ms": 60_000});
    assert_eq!(runner.request(run)["ok"], true);
    runner.release(job);
}

/// Whether an element has the colour of what is well, which the word "Live" has too.
fn is_green(browser: &Browser, selector: &str) -> bool {
    let colour =
        |selector: &str| browser.value(&format!("getComputedStyle(document.querySelector('{selector}')).color"));
    colour(selector) == colour("#link")
}

/// All jobs are well, and then one fails and one is late. A tile counts those on the first view,
/// and leads to them.
#[test]
fn jobs_in_trouble_have_a_tile() {
    let daemon = Daemon::start();
    let mut runner = session(&daemon, json!({"name": "runner"}));
    record_daily_run(&mut runner, "well", 1, 0);
    let browser = open(&daemon);
    shows(&browser, "trouble", "Jobs in trouble\n0of 1");
    let background = "getComputedStyle(document.getElementById('trouble')).backgroundColor";
    let calm = browser.value(background);

    record_daily_run(&mut runner, "broken", 1, 3);
    record_daily_run(&mut runner, "late", 30, 0);
    // The jobs are read more often while they are listed.
    go(&browser, "view=jobs");
    shows(&browser, "trouble", "2of 3");
    go(&browser, "view=locks");
    shows(&browser, "titles", "Held by");
    assert_ne!(browser.value(background), calm);
    browser.click("#trouble dt");
    counts(&browser, "3 jobs");
    assert_eq!(names(&browser), ["broken", "late", "well"]);
    is_content(&browser);
}

/// The jobs cannot be read: the tile does not claim that none is in trouble.
#[test]
fn unread_jobs_are_not_counted_as_well() {
    let daemon = Daemon::start();
    let browser = Browser::start();
    browser.call("Network.enable", json!({}));
    browser.call("Network.setBlockedURLs", json!({"urls": ["*/api/v1/jobs"]}));
    browser.visit(&format!("http://{}/", daemon.ws()));
    shows(&browser, "trouble", "?incomplete");
}

/// The last runs of two jobs have succeeded, but one job is late. Only the other one is green.
#[test]
fn a_late_job_is_not_green() {
    let daemon = Daemon::start();
    let mut runner = session(&daemon, json!({"name": "runner"}));
    record_daily_run(&mut runner, "late", 30, 0);
    record_daily_run(&mut runner, "well", 1, 0);
    let browser = open(&daemon);
    go(&browser, "view=jobs&open=late");
    shows(&browser, "detail", "Succeeded after 1 min, but too long ago");
    assert_eq!(names(&browser), ["late", "well"]);
    assert!(!is_green(&browser, "#row-0 .who .main"));
    assert!(!is_green(&browser, "#detail-body dd:nth-of-type(2)"));
    assert!(is_green(&browser, "#row-1 .who .main"));
    is_content(&browser);
}

/// A job has succeeded, but a file of its record is damaged. The tile counts the job, and the list
/// says why.
#[test]
fn a_job_of_unknown_state_is_not_green() {
    let daemon = Daemon::start();
    let run = format!("distrilock run --server ws://{} --once-per day nightly true", daemon.ws());
    assert_eq!(ended(shell(&run)).code(), 0);
    fs::write(daemon.directory().join(".distrilock/keys/nightly.key"), "").unwrap();
    let browser = open(&daemon);
    go(&browser, "view=jobs");
    shows(&browser, "trouble", "1");
    shows(&browser, "window", "a file of its record cannot be read");
    assert!(!is_green(&browser, "#row-0 .who .main"));
    is_content(&browser);
}

/// A nightly job is due again at midnight, whenever cron starts it. The page promises no run then.
#[test]
fn no_time_is_called_the_next_run() {
    let daemon = Daemon::start();
    let run = format!("distrilock run --server ws://{} --once-per day nightly true", daemon.ws());
    assert_eq!(ended(shell(&run)).code(), 0);
    let browser = open(&daemon);
    go(&browser, "view=jobs&open=nightly");
    shows(&browser, "titles", "Due again");
    shows(&browser, "detail", "Due again\nFrom");
    shows(&browser, "detail", "The daemon starts no job.");
    assert!(browser.is("!/next run/i.test(document.body.innerText)"));
    is_content(&browser);
}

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
    assert_eq!([&next[1], &next[2], &next[3]], ["1 d 12 h late", "6 h 0 min late", "now"]);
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
