//! The metrics of pools and pauses.

use distrilock_testing::{Daemon, V1, eventually};
use serde_json::json;

use super::pages::{get, metric};

/// Two daemons serve a pool: each reports the size and the pauses, and its own holders and waiters.
#[test]
fn each_daemon_reports_its_part_of_a_pool() {
    let folder = tempfile::tempdir().expect("a folder");
    let socket = format!("unix:{}", folder.path().join("socket").display());
    let one = Daemon::setup().tcp(&socket).ws("127.0.0.1:0").start();
    let other = Daemon::setup().directory(one.directory()).start();
    let mut admin = V1::connect(&socket);
    let changes = json!([
        {"do": "set", "name": "licence", "size": 8},
        {"do": "set", "name": "rig", "members": [{"name": "rig1"}, {"name": "rig2"}]},
        {"do": "pause", "name": "rig", "member": "rig2", "reason": "broken"},
        {"do": "pause", "name": "rig", "member": "rig2", "reason": "lent", "until_unix_ms": 9_000_000_000_000_u64},
        {"do": "pause", "name": "deploy.*", "reason": "window", "until_unix_ms": 8_000_000_000_000_u64},
        {"do": "pause", "name": "deploy.*", "reason": "freeze", "until_unix_ms": 9_000_000_000_000_u64},
    ]);
    assert_eq!(admin.request(json!({"op": "configure", "changes": changes}))["ok"], true);
    eventually("both know it", || get(&other, "/metrics").body.contains("distrilock_pool_size"));
    let take = |count: u32| json!({"op": "acquire", "lock": "licence", "mode": "pool", "take": count, "wait_ms": null});
    let (mut holder, mut waiter) = (V1::connect(&other.tcp()), V1::connect(&other.tcp()));
    assert_eq!(admin.request(take(2))["ok"], true);
    assert_eq!(holder.request(take(5))["ok"], true);
    waiter.send(&take(3));
    eventually("it waits", || metric(&other, "distrilock_pool_waiters{pool=\"licence\"}") == 1.0);
    for (sample, expected) in [
        ("distrilock_pool_size{pool=\"licence\"}", [8.0, 8.0]),
        ("distrilock_pool_in_use{pool=\"licence\"}", [2.0, 5.0]),
        ("distrilock_pool_waiters{pool=\"licence\"}", [0.0, 1.0]),
        ("distrilock_pool_size{pool=\"rig\"}", [2.0, 2.0]),
        ("distrilock_pool_in_use{pool=\"rig\"}", [0.0, 0.0]),
        ("distrilock_pause_end_timestamp_seconds{lock=\"deploy.*\"}", [9e9, 9e9]),
    ] {
        assert_eq!([metric(&one, sample), metric(&other, sample)], expected, "{sample}");
    }
    let pause = &admin.request(json!({"op": "settings", "lock": "rig"}))["names"][0]["pauses"][0];
    let began = metric(&other, "distrilock_pause_start_timestamp_seconds{lock=\"rig\",member=\"rig2\"}");
    assert_eq!((began * 1000.0).round(), pause["since_unix_ms"].as_f64().expect("a time"));
    assert_eq!(
        get(&one, "/metrics").body.matches("start_timestamp_seconds{").count(),
        2,
        "stacked pauses are one series"
    );
    assert!(!get(&one, "/metrics").body.contains("end_timestamp_seconds{lock=\"rig\""), "that pause has no end");
}
