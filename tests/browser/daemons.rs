//! The page's list of daemons.

use distrilock_testing::{Daemon, eventually};
use serde_json::json;

use crate::actions::go;
use crate::page::{counts, is_content, open, session, shows, text};

/// A daemon is alone, and no view speaks of several. Then a second one holds a lock, and the page
/// says whose each lock is.
#[test]
fn one_daemon_gets_no_words_about_several() {
    let daemon = Daemon::start();
    let mut holder = session(&daemon, json!({"name": "backup@db1"}));
    holder.acquire("nightly");
    let browser = open(&daemon);
    browser.resize(1400, 900);
    shows(&browser, "window", "nightly");
    for (place, id, part) in [
        ("open=nightly", "past-extent", "Holds and waits"),
        ("view=jobs", "empty", "No scheduled job"),
        ("view=history", "titles", "Top users"),
        ("view=sessions", "window", "backup@db1"),
        ("view=daemons", "window", "Running"),
        ("view=locks", "window", "nightly"),
    ] {
        go(&browser, place);
        shows(&browser, id, part);
        let words = browser.value(r"document.body.innerText.match(/.*(daemons|\bhere\b).*/gi)");
        assert!(words.is_null(), "{place}: {words}");
        assert!(!text(&browser, "detail").contains("\nDaemon\n"), "{place}");
    }
    assert_eq!(text(&browser, "titles"), "Lock\nHeld by\nHeld for\nWaiting");
    let spare = "document.getElementById('row-0').getBoundingClientRect().right
        - document.querySelector('#row-0 .amount').getBoundingClientRect().right";
    assert!(browser.is(&format!("{spare} < 20")), "no empty column is left");

    let other = Daemon::setup().directory(daemon.directory()).start();
    let mut holder = session(&other, json!({"name": "deploy@web2"}));
    holder.acquire("deploy");
    shows(&browser, "titles", "Held by\nDaemon\nHeld for");
    shows(&browser, "extent", "through all daemons of the lock directory");
    shows(&browser, "daemon", "Sessions here");
    shows(&browser, "views", "Daemons");
    go(&browser, "open=nightly");
    shows(&browser, "detail", "\nDaemon\n");
    is_content(&browser);
}

/// Of three daemons, one is idle and one is killed with a lock: the dead one comes first, and the
/// button of the list counts it.
#[test]
fn a_dead_daemon_comes_first() {
    let daemon = Daemon::start();
    let [_idle, mut busy] = [(); 2].map(|()| Daemon::setup().directory(daemon.directory()).start());
    let pid = busy.pid();
    let mut holder = session(&busy, json!({"name": "backup@db1"}));
    holder.acquire("nightly");
    eventually("its board has the lock", || {
        session(&daemon, json!({})).request(json!({"op": "list", "all": true})).to_string().contains("backup@db1")
    });
    busy.kill();
    let browser = open(&daemon);
    browser.value("document.querySelector('[data-view=daemons]').click()");
    counts(&browser, "3 daemons");
    let health = "[...document.querySelectorAll('#window .who .main')].map((it) => it.textContent)";
    eventually("it is dead", || browser.value(health) == json!(["Dead", "Running", "Running"]));
    assert_eq!(browser.value("document.querySelector('[data-view=daemons] b').textContent"), "1");
    browser.value("document.querySelector('#window .row').click()");
    for part in [&format!("pid {pid}"), "Last seen", env!("CARGO_PKG_VERSION")] {
        shows(&browser, "detail", part);
    }
    is_content(&browser);
}

/// All names are paused, for a reason with markup: the page shows that as text, until it is over.
#[test]
fn the_daemons_problems_are_shown() {
    let folder = tempfile::tempdir().unwrap();
    let daemon = Daemon::setup().tcp(&format!("unix:{}/socket", folder.path().display())).ws("127.0.0.1:0").start();
    let mut admin = session(&daemon, json!({}));
    let mut change = |change| assert_eq!(admin.request(json!({"op": "configure", "changes": [change]}))["ok"], true);
    change(json!({"do": "pause", "name": "*", "reason": "<i>freeze</i>"}));
    let browser = open(&daemon);
    for part in ["Every lock is paused", "<i>freeze</i>", "distrilock resume '*'"] {
        shows(&browser, "problems", part);
    }
    browser.value("document.querySelector('[data-view=daemons]').click()");
    shows(&browser, "window", "Closed");
    change(json!({"do": "resume", "name": "*"}));
    eventually("it is over", || browser.is("document.getElementById('problems').textContent === ''"));
    is_content(&browser);
}
