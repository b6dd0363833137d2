//! A daemon of an old release beside settings that only this one can make.

use std::fs;

use distrilock_testing::{Daemon, V1, eventually, not_run};
use serde_json::{Value, json};

use crate::recorded::old;

/// The old daemon grants from a large pool, and takes a reservation for a pause. Its own change
/// keeps both, and this release puts back what it drops.
#[test]
#[ignore = "tests/releases/run runs it"]
fn a_reservation_is_a_plain_pause() {
    let folder = tempfile::tempdir().expect("a folder");
    let (locks, socket) = (folder.path().join("locks"), |name| format!("unix:{}/{name}", folder.path().display()));
    fs::create_dir(&locks).expect("it is ours");
    let _old = Daemon::setup().program(&old("distrilockd")).directory(&locks).tcp(&socket("old")).start();
    let new = Daemon::setup().directory(&locks).tcp(&socket("new")).start();
    let (mut at_old, mut at_new) = (V1::connect(&socket("old")), V1::connect(&socket("new")));
    let configure = |session: &mut V1, changes: Value| session.request(json!({"op": "configure", "changes": changes}));
    // Only 0.4 has settings, but no policies.
    if configure(&mut at_old, json!([{"do": "policy", "name": "rig"}]))["error"] != "bad_request"
        || at_old.request(json!({"op": "settings"}))["ok"] != true
    {
        return not_run("only release 0.4 has settings without policies");
    }
    let member = |number: u32| json!({"name": format!("Pixel {number}"), "labels": {"n": number.to_string()}});
    let set = json!({"do": "set", "name": "rig", "members": (0..1200).map(member).collect::<Value>()});
    let reserve = json!({"do": "reserve", "name": "rig", "member": "Pixel 7", "reason": "night", "allow": ["me"]});
    assert_eq!(configure(&mut at_new, json!([set, reserve]))["ok"], true);
    let take = |session: &mut V1, n: &str| {
        session.request(json!({"op": "acquire", "lock": "rig", "mode": "pool", "where": {"n": n}}))
    };
    assert_eq!(take(&mut at_old, "7")["error"], "busy");
    assert_eq!(take(&mut at_old, "8")["ok"], true);
    assert_eq!(take(&mut at_new, "8")["error"], "busy");
    assert_eq!(take(&mut at_new, "7")["ok"], true);
    at_new.release("rig");
    assert_eq!(configure(&mut at_old, json!([{"do": "set", "name": "other", "size": 1}]))["ok"], true);
    eventually("it is logged", || new.said().contains("of rig, and that is put back"));
    assert_eq!(take(&mut at_new, "7")["ok"], true);
    at_new.release("rig");
    assert_eq!(take(&mut at_new, "1199")["ok"], true);
}

/// An old daemon reads settings with a moved member, waits for its job, and rewrites them. This
/// release still ends the pause when the job has ended.
#[test]
#[ignore = "tests/releases/run runs it"]
fn a_moved_member_waits_at_an_old_daemon() {
    let folder = tempfile::tempdir().expect("a folder");
    let (locks, socket) = (folder.path().join("locks"), |name| format!("unix:{}/{name}", folder.path().display()));
    fs::create_dir(&locks).expect("it is ours");
    let _old = Daemon::setup().program(&old("distrilockd")).directory(&locks).tcp(&socket("old")).start();
    let _new = Daemon::setup().directory(&locks).tcp(&socket("new")).start();
    let (mut at_old, mut at_new) = (V1::connect(&socket("old")), V1::connect(&socket("new")));
    if at_old.request(json!({"op": "settings"}))["ok"] != true {
        return not_run("this release has no pools");
    }
    let add = |pool: &str| json!({"do": "set", "name": pool, "members": [{"name": "env1"}]});
    let take = |session: &mut V1, pool: &str| session.request(json!({"op": "acquire", "lock": pool, "mode": "pool"}));
    at_new.configure(&json!([add("staging")]));
    assert_eq!(take(&mut at_old, "staging")["ok"], true);
    at_new.configure(&json!([{"do": "remove", "name": "staging"}, add("perf")]));
    assert_eq!(take(&mut at_old, "perf")["error"], "busy");
    at_old.configure(&json!([{"do": "set", "name": "other", "size": 1}]));
    assert_eq!(take(&mut at_new, "perf")["error"], "busy");
    at_old.release("staging");
    eventually("the member is granted", || take(&mut at_old, "perf")["ok"] == true);
}
