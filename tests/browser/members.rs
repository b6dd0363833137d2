//! The members of pools: their list, and the words for what requests want of them.

use distrilock_testing::{V1, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::actions::{begin, configure, confirm, go, permissive_daemon, take};
use crate::page::{counts, is_content, names, open, session, shows, write};

/// A pool has ten thousand members, each with its own label: the page draws few of them, finds and
/// pauses any, and says which ones the waiters want.
#[test]
fn ten_thousand_members() {
    let folder = TempDir::new().expect("a folder");
    let daemon = permissive_daemon(&folder);
    let mut admin = session(&daemon, json!({"name": "tester"}));
    let member = |n| json!({"name": format!("rig{n}"), "labels": {"serial": format!("sn{n}x")}});
    for part in 0..20 {
        let members: Vec<Value> = (part * 500..(part + 1) * 500).map(member).collect();
        let changes = json!([{"do": "set", "name": "rig", "members": members}]);
        let reply = admin.request(json!({"op": "configure", "changes": changes, "part": part, "more": part < 19}));
        assert_eq!(reply["ok"], true, "{reply}");
    }
    configure(&mut admin, &json!({"do": "pause", "name": "rig", "member": "rig8", "reason": "broken"}));
    assert!(take(&mut admin, "rig7"));
    let wishes = [
        (1, json!({"@member": "rig7,rig8"}), "wants 1 named rig7 or rig8"),
        (
            3,
            json!({"1/@take": "1", "1/serial": "sn7x", "2/@take": "2", "2/@except": "rig1"}),
            "wants 1 with serial=sn7x, and 2 other than rig1",
        ),
    ];
    let _waiters = wishes.each_ref().map(|(take, conditions, _)| {
        let mut waiter = V1::connect(&daemon.tcp());
        waiter.send(&json!({"op": "acquire", "lock": "rig", "mode": "pool", "take": take, "where": conditions,
            "wait_ms": null}));
        waiter
    });
    let browser = open(&daemon);
    browser.resize(1280, 800);
    go(&browser, "open=rig");
    shows(&browser, "detail", "Members, 1 of 10,000 in use");
    wishes.iter().for_each(|(.., words)| shows(&browser, "detail", words));
    browser.value("document.querySelector('.fold').click()");
    assert_eq!(browser.value("document.querySelectorAll('.holders > li').length"), 200);
    browser.value("document.querySelector('.fold + .fold').click()");
    counts(&browser, "10,000 members");
    assert_eq!(names(&browser)[..3], ["rig0", "rig1", "rig2"]);
    assert!(names(&browser).len() < 100, "only what can be seen is drawn");
    ["tester", "broken", "free"].iter().for_each(|part| shows(&browser, "window", part));
    write(&browser, "sn9876x");
    counts(&browser, "1 of 10,000 members");
    browser.click("#window .row");
    begin(&browser, "Pause rig9876 of rig", &[("reason", "no power")]);
    confirm(&browser, "is paused");
    eventually("both are counted", || browser.is("document.getElementById('paused').textContent === '2'"));
    shows(&browser, "window", "no power");
    is_content(&browser);
}
