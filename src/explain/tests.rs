//! The sentences that say why a request waits.

use serde_json::{Value, json};

use super::LockView;
use super::obstacle::UNSHOWN;
use distrilock_protocol::v1::NameSettings;

/// The reasons of a lock's waiters, in their order.
fn reasons(mut lock: Value, mut settings: Value) -> Vec<String> {
    (lock["lock"], settings["name"]) = (json!("n"), json!("n"));
    let mut lock: LockView = serde_json::from_value(lock).unwrap();
    let settings: NameSettings = serde_json::from_value(settings).unwrap();
    lock.settings.pauses.clone_from(&settings.pauses);
    lock.explain(Some(&settings), None);
    lock.waiters.into_iter().map(|waiter| waiter.obstacle.unwrap().why).collect()
}

/// A pool in this use, for which requests wait that want this many, of this board.
fn pool(used: &Value, wanted: &[(u32, &str)]) -> Value {
    let waiter = |n| json!({"session": format!("s-{n}"), "mode": "pool"});
    let detail = |(n, (take, board)): (usize, &(u32, &str))| {
        let labels = if board.is_empty() { json!({}) } else { json!({"board": board}) };
        json!({"session": format!("s-{n}"), "take": take, "where": labels})
    };
    let details: Vec<Value> = wanted.iter().enumerate().map(detail).collect();
    json!({"pool": used, "waiters": (0..wanted.len()).map(waiter).collect::<Vec<_>>(), "details": details})
}

/// A waiter for slots learns whether too few are free, or whose turn it is.
#[test]
fn a_waiter_for_slots_learns_how_many_are_free() {
    let of_eight = |in_use: u32| reasons(pool(&json!({"in_use": in_use}), &[(7, ""), (1, "")]), json!({"size": 8}));
    assert_eq!(of_eight(2), ["6 slots are free, but it needs 7", "6 slots are free, but an earlier request needs 7"]);
    assert_eq!(of_eight(8)[1], "all 8 slots are in use");
    assert_eq!(of_eight(9)[1], "9 slots are in use, and the pool has shrunk to 8");
    let slots = |n: u8, take: u8| json!({"session": format!("s-{n}"), "mode": "slots", "slots": 3, "take": take});
    let holder = json!({"session": "s-0", "mode": "slots", "slots": 3, "taken": [0, 2]});
    assert_eq!(
        reasons(json!({"holders": [holder], "waiters": [slots(1, 2), slots(2, 1)]}), json!({})),
        ["1 slot is free, but it needs 2", "1 slot is free, but an earlier request needs 2"]
    );
}

/// A waiter for members learns which kind is missing, and who has paused one.
#[test]
fn a_waiter_for_members_learns_which_kind_is_missing() {
    let member = |name: &str| json!({"name": name, "labels": {"board": &name[..1]}});
    let pause = json!({"member": "a2", "by": "joe", "reason": "broken", "since_unix_ms": 0});
    let settings = json!({"members": (["a1", "a2", "b1", "b2"].map(member)), "pauses": [pause]});
    let used = json!({"in_use": 2, "members_in_use": ["a1", "b1"]});
    assert_eq!(
        reasons(pool(&used, &[(1, "a"), (2, "b"), (1, "")]), settings),
        [
            "no free member has board=a; a2 is paused by joe: broken",
            "1 member with board=b is free, but it needs 2",
            "1 member is free, but an earlier request needs 2"
        ]
    );
}

/// Plain locks explain themselves as well, and a pause comes before all else.
#[test]
fn a_plain_lock_names_its_pause_before_its_holder() {
    let session = |n: u8, mode: &str| json!({"session": format!("s-{n}"), "name": "job", "mode": mode});
    let lock = json!({"holders": [session(0, "shared")], "waiters": [session(1, "exclusive"), session(2, "shared")]});
    assert_eq!(
        reasons(lock.clone(), json!({})),
        ["held by job", "it is shared, but an earlier request needs it alone"]
    );
    let pause = json!({"by": "joe", "reason": "freeze", "since_unix_ms": 0});
    assert_eq!(reasons(lock, json!({"pauses": [pause]})), ["paused by joe: freeze"; 2]);
    assert_eq!(reasons(json!({"waiters": [session(1, "exclusive")]}), json!({})), [UNSHOWN]);
}
