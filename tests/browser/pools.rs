//! Pools and pauses on the page.

use distrilock_testing::{Daemon, V1, ended, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::commands::{copied, shell};
use crate::page::{is_content, names, open, session, shows, text};

const MARKUP: &str = "<img src=x onerror=document.title='taken'>";

/// Eight rigs have seven holders and a queue, and one is broken: all of that fits the window, with
/// labels, the pause and the reasons for waiting, as text. Names that nobody uses have rows, and a
/// pause is ended by the command that the page shows.
#[test]
fn a_pool_fits_the_window() {
    let folder = TempDir::new().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let daemon = Daemon::setup().tcp(&socket).tcp("127.0.0.1:0").ws("127.0.0.1:0").start();
    let labels = |n| json!({"board": if n == 1 { MARKUP } else { "rpi4" }});
    let members: Vec<Value> = (1..=8).map(|n| json!({"name": format!("rig{n}"), "labels": labels(n)})).collect();
    let changes = json!([
        {"do": "set", "name": "rig", "members": members},
        {"do": "set", "name": "licence", "size": 5},
        {"do": "set", "name": "backup", "hosts": ["db1"]},
        {"do": "pause", "name": "rig", "member": "rig3", "reason": "its <b>SD card</b> broke"},
        {"do": "pause", "name": "deploy.*", "reason": "freeze"},
    ]);
    assert_eq!(V1::connect(&socket).request(json!({"op": "configure", "changes": changes}))["ok"], true);
    let mut sessions: Vec<V1> = (0..11).map(|n| session(&daemon, json!({"name": format!("job-{n}")}))).collect();
    let take = json!({"op": "acquire", "lock": "rig", "mode": "pool", "wait_ms": null});
    sessions[..7].iter_mut().for_each(|holder| assert_eq!(holder.request(take.clone())["ok"], true));
    sessions[7..10].iter_mut().for_each(|waiter| waiter.send(&take));
    sessions[10].send(&json!({"op": "acquire", "lock": "deploy.shop", "wait_ms": null}));

    let browser = open(&daemon);
    browser.resize(1280, 800);
    eventually("all have rows", || names(&browser).len() == 5);
    ["0 of 5", "7 of 8", "1 paused", ": freeze", "only on the hosts db1"]
        .iter()
        .for_each(|part| shows(&browser, "window", part));
    browser.value("location.hash = '#open=rig'");
    for part in ["Members, 7 of 8 in use", "3 requests waiting", "its <b>SD card</b> broke", MARKUP, "board=rpi4"] {
        shows(&browser, "detail", part);
    }
    shows(&browser, "detail", "Not granted now: no member is free");
    (0..10).for_each(|n| shows(&browser, "detail", &format!("job-{n}")));
    let reasons = "[...document.querySelectorAll('.queue .why')].filter((it) => !it.innerText.includes('not known'))";
    eventually("each wait has a reason", || browser.value(&format!("{reasons}.length")) == 3);
    let bottom = |selector: &str| format!("document.querySelector('{selector}').getBoundingClientRect().bottom");
    assert!(browser.is(&format!("{} <= {}", bottom(".queue"), bottom("#detail"))), "it fits");
    assert_eq!(browser.value("document.querySelectorAll('img').length"), 0);

    // A line that was opened by keyboard stays open, and keeps the focus, while the pool changes.
    browser.value("document.querySelector('.holders summary').focus()");
    browser.press(" ");
    shows(&browser, "detail", "It says of itself");
    sessions.remove(9);
    shows(&browser, "detail", "2 requests waiting");
    assert!(browser.is("document.activeElement.matches('.holders li:first-child [open] > summary')"));
    browser.resize(360, 740);
    eventually("it fits on a phone", || browser.is("document.documentElement.scrollWidth <= 360"));
    browser.resize(1280, 800);

    for (name, part) in [("rig2", "held by job-1"), ("rig3", "SD card"), ("backup", "Only on the hosts db1")] {
        browser.value(&format!("location.hash = '#open={name}'"));
        shows(&browser, "detail", part);
    }

    browser.value("location.hash = '#open=deploy.shop'");
    shows(&browser, "detail", "Names that match deploy.*");
    let resume = copied(&browser, "distrilock resume --server");
    assert_eq!(resume, format!("distrilock resume --server {socket} 'deploy.*'"));
    assert_eq!(ended(shell(&resume)).code(), 0);
    eventually("the pause has ended", || !text(&browser, "detail").contains("Paused"));
    is_content(&browser);
}
