//! A holder ends its own delay with `stopped`.

use distrilock_testing::{Manager, V1, eventually};
use serde_json::{Value, json};

use super::{LONG, is_granted, patient, waiter};

/// A session that holds a lock, and its stop key.
fn holder(server: &str, lock: &str) -> (V1, String) {
    let mut session = V1::connect(server);
    let reply = session.request(json!({"op": "timing", "silence_ms": LONG.0, "stop_ms": LONG.1}));
    session.acquire(lock);
    (session, reply["stop_key"].as_str().expect("it has a key").to_owned())
}

fn stopped(server: &str, key: &str) -> Value {
    V1::connect(server).request(json!({"op": "stopped", "stop_key": key}))
}

/// Only a session's own key ends it, whether or not the daemon has seen its connection break. No
/// log or listing shows the key.
#[test]
fn only_the_holder_ends_its_delay() {
    let (daemon, elsewhere) = (patient().flag("--audit", "all").start(), patient().start());
    let server = daemon.tcp();
    let ((broken, key), (_connected, other_key)) = (holder(&server, "job"), holder(&server, "other"));
    let (_stranger, foreign_key) = holder(&elsewhere.tcp(), "job");
    drop(broken);
    let mut asker = V1::connect(&server);
    eventually("it is delayed", || asker.request(json!({"op": "peek", "lock": "job"}))["delay"].is_object());
    let (number, secret) = key.split_once('-').unwrap();
    let listed = asker.request(json!({"op": "list", "all": true})).to_string();
    assert!(!listed.contains(secret) && !listed.contains("proxy"), "{listed}");
    let mixed = format!("{number}-{}", other_key.split_once('-').unwrap().1);
    for wrong in ["", number, &key[..key.len() - 1], &mixed, &foreign_key] {
        assert_eq!(stopped(&server, wrong)["error"], "no_session", "{wrong}");
    }
    for (lock, key) in [("other", &other_key), ("job", &key)] {
        assert!(!asker.gets(lock));
        let mut next = waiter(&server, lock);
        assert_eq!(stopped(&server, key)["ok"], true);
        is_granted(&mut next);
        eventually("the key is spent", || stopped(&server, key)["error"] == "no_session");
        next.release(lock);
    }
    eventually("it is logged", || daemon.said().contains("its work has stopped"));
    assert!(!daemon.said().contains(secret));
}

/// After a restart the key is refused, and the lock stays held.
#[test]
fn a_restart_invalidates_the_key() {
    let mut manager = Manager::start();
    let (mut session, key) = holder(&manager.address(), "job");
    manager.leave();
    manager.run("");
    assert_eq!(stopped(&manager.address(), &key)["error"], "no_session");
    session.release("job");
}
