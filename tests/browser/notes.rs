//! Which notes are links.

use distrilock_testing::{Daemon, eventually};
use serde_json::json;

use crate::actions::go;
use crate::page::{counts, is_content, open, session, shows};

const BUILD: &str = "https://ci.example.com/job/firmware/job/a-branch-with-a-long-name/job/hardware-tests/815/";

/// Only a note that is an http or https address and nothing else is a link. Its end stays in sight.
#[test]
fn only_web_addresses_are_links() {
    let daemon = Daemon::start();
    let notes = [
        BUILD,
        "HTTP://ci:8080",
        "javascript:alert(1)//https://ci/",
        "data:text/html,x",
        "//ci/1",
        "https://ci.example.com@other.example/",
        "https://ci/\u{202e}1",
        "see https://ci/1",
        "https://ci/1 <b>",
        "https://[",
    ];
    let holder = |(n, note)| {
        let mut holder = session(&daemon, json!({"name": "job", "command": "https://ci/command", "note": note}));
        holder.acquire(&format!("lock{n}"));
        holder
    };
    let _holders: Vec<_> = notes.into_iter().enumerate().map(holder).collect();
    let browser = open(&daemon);
    browser.resize(1280, 800);
    counts(&browser, "10 locks");
    assert_eq!(browser.value("[...document.links].map((link) => link.href).sort()"), json!(["http://ci:8080/", BUILD]));
    go(&browser, "open=lock0");
    shows(&browser, "detail .claims a", BUILD);
    assert_eq!(browser.value("document.querySelector('.follow').href"), BUILD);
    assert!(browser.is("[...document.links].every((link) => link.rel === 'noopener noreferrer')"));
    let ends_in_sight = "[...document.querySelectorAll('#window a, .line .short')].every((link) =>
        link.firstChild.getBoundingClientRect().right <= link.parentNode.getBoundingClientRect().right + 1)";
    eventually("the build's number is not cut off", || browser.is(ends_in_sight));
    is_content(&browser);
}
