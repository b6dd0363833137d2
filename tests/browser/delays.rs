//! Locks that are closed although nobody works under them: lock delays and reservations.

use std::fs;

use distrilock_testing::{Daemon, V1, reset};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::page::{is_content, open, session, shows};

fn holder(daemon: &Daemon, name: &str, lock: &str) -> V1 {
    let mut holder = session(daemon, json!({"name": name, "note": "pipeline 815"}));
    let address = holder.stream().local_addr().expect("it is connected").to_string();
    holder.request(json!({"op": "timing", "silence_ms": 1000, "stop_ms": 200_000, "address": address}));
    holder.acquire(lock);
    holder
}

/// One holder's connection breaks, and another's daemon is killed: the list and the details say why
/// each lock is closed and for how long, and the past has the hold that ended with its daemon.
#[test]
fn closed_locks_say_why() {
    let daemon = Daemon::setup().flag("--lock-delay", "1h").start();
    let other = Daemon::setup().flag("--lock-delay", "1h").directory(daemon.directory()).start();
    let (cut_off, _orphan) = (holder(&daemon, "deploy@web2", "deploy"), holder(&other, "backup@db1", "nightly"));
    let browser = open(&daemon);
    shows(&browser, "window", "deploy@web2");
    shows(&browser, "window", "backup@db1");
    reset(cut_off.into_stream());
    other.signal(Signal::SIGKILL);
    shows(&browser, "window", "min more: its holder's connection broke");
    shows(&browser, "window", "min more: its holder's daemon died");
    browser.value(
        "[...document.querySelectorAll('#window .row')].find((row) => row.innerText.includes('nightly')).click()",
    );
    shows(&browser, "detail", "Lock delay, up to ");
    shows(&browser, "detail", "its daemon died");
    assert!(browser.is("!document.body.innerText.includes('nother program')"));
    fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/page-delays.png"), browser.picture()).expect("there is space");
    is_content(&browser);
}

/// A request has gathered one lock and waits for another: the page does not call that a hold.
#[test]
fn a_reserved_lock_says_what_it_waits_for() {
    let daemon = Daemon::start();
    let _tape = holder(&daemon, "restore@db2", "tape");
    let mut backup = session(&daemon, json!({"name": "backup@db1"}));
    backup.send(&json!({"op": "acquire", "locks": ["shop", "tape"], "wait_ms": null}));
    let browser = open(&daemon);
    shows(&browser, "window", "reserved, waits for tape");
    browser
        .value("[...document.querySelectorAll('#window .row')].find((row) => row.innerText.includes('shop')).click()");
    shows(&browser, "detail", "reserved, waits for tape");
    is_content(&browser);
}
