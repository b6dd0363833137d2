//! No request is granted after a newer one: sequence numbers, and `replace` across stalls. A
//! request that replaces takes the older one's place, unless it is refused.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use distrilock_testing::queue::{enqueue, granted};
use distrilock_testing::{Daemon, Manager, V1, eventually, not_run};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const RULES: &str = r#"
[[rule]]
who = ["anyone"]
may = ["look"]
names = ["x"]
"#;

fn two() -> [Daemon; 2] {
    let one = Daemon::start();
    let two = Daemon::setup().directory(one.directory()).start();
    [one, two]
}

/// The reply to an acquire of `x`, or of the request's `locks`, and its session.
fn asks(daemon: &Daemon, mut request: Value) -> (Value, V1) {
    request["op"] = json!("acquire");
    if request["locks"].is_null() {
        request["lock"] = json!("x");
    }
    let mut session = V1::connect(&daemon.tcp());
    (session.request(request), session)
}

#[track_caller]
fn holds(daemon: &Daemon, request: Value) -> V1 {
    let (reply, session) = asks(daemon, request);
    assert_eq!(reply["ok"], true, "{reply}");
    session
}

fn waits(daemon: &Daemon, request: Value) -> V1 {
    let waiter = enqueue(V1::connect(&daemon.tcp()), "x", request);
    // Arrivals within 10 ms have no order.
    thread::sleep(Duration::from_millis(15));
    waiter
}

#[track_caller]
fn is_replaced(waiter: &mut V1) {
    assert_eq!(waiter.receive()["error"], "replaced");
}

fn number(daemon: &Daemon, lock: &str) -> Value {
    V1::connect(&daemon.tcp()).request(json!({"op": "sequence", "lock": lock}))["sequence"].clone()
}

/// Numbers that wait are served in their order of arrival. Once a higher one has the lock, lower
/// ones stop waiting at every daemon, and the number outlives the daemon that granted it.
#[test]
fn a_lower_number_stops_waiting() {
    let [mut one, two] = two();
    let mut holder = holds(&one, json!({}));
    let [mut five, mut seven] = [5, 7].map(|sequence| waits(&one, json!({"sequence": sequence})));
    // These wait for another name first, so they cannot get in between.
    holder.acquire("a");
    let lower = [&one, &two].map(|daemon| {
        let mut waiter = V1::connect(&daemon.tcp());
        waiter.send(&json!({"op": "acquire", "locks": ["a", "x"], "wait_ms": null, "sequence": 6}));
        waiter.ping();
        waiter
    });
    holder.release("x");
    granted(&mut five);
    five.release("x");
    granted(&mut seven);
    lower.into_iter().for_each(|mut waiter| is_replaced(&mut waiter));
    seven.release("x");
    holder.release("a");
    one.terminate();
    assert_eq!(asks(&two, json!({"sequence": 6})).0["error"], "replaced");
    holds(&two, json!({"sequence": 7}));
}

/// An old request waits at a daemon that stands still while a newer one comes and goes, together
/// with its daemon and all that it has said in the queue.
#[test]
fn an_old_request_outlives_no_stall() {
    let by_arrival = [(); 2].map(|()| json!({"replace": "waiting"}));
    for [old, new] in [by_arrival, [1, 2].map(|sequence| json!({"sequence": sequence}))] {
        let [stalls, mut other] = two();
        let mut holder = holds(&other, json!({}));
        let mut old = waits(&stalls, old);
        stalls.signal(Signal::SIGSTOP);
        let status = format!("/proc/{}/status", stalls.pid());
        eventually("it has stopped", || fs::read_to_string(&status).unwrap().contains("State:\tT"));
        let mut new = waits(&other, new);
        holder.release("x");
        granted(&mut new);
        new.release("x");
        other.terminate();
        stalls.signal(Signal::SIGCONT);
        is_replaced(&mut old);
        holds(&stalls, json!({"replace": "waiting", "wait_ms": null}));
    }
}

/// With `replace`, a lower number that comes last replaces nobody, and is replaced itself. Requests
/// without a number are left alone.
#[test]
fn the_number_decides_who_is_older() {
    let [one, two] = two();
    for elsewhere in [&one, &two] {
        V1::connect(&one.tcp()).request(json!({"op": "sequence", "lock": "x", "reset": true}));
        let mut holder = holds(&one, json!({"replace": "all", "wait_ms": null}));
        let mut six = waits(&one, json!({"replace": "all", "sequence": 6}));
        assert_eq!(asks(elsewhere, json!({"replace": "all", "sequence": 5, "wait_ms": null})).0["error"], "replaced");
        let mut seven = waits(elsewhere, json!({"replace": "all", "sequence": 7}));
        is_replaced(&mut six);
        assert_eq!(holder.request(json!({"op": "verify", "lock": "x"}))["ok"], true);
        holder.release("x");
        granted(&mut seven);
        seven.release("x");
    }
}

/// The newer request is served before a stranger who came between the two, at whichever daemon it
/// is, and for each of its names.
#[test]
fn a_place_is_inherited() {
    for (at, locks) in [(0, json!(["x", "z"])), (1, json!(["x", "z"])), (0, json!(["a", "x"]))] {
        let daemons = two();
        let mut holder = holds(&daemons[0], json!({}));
        let mut old = waits(&daemons[0], json!({"replace": "waiting"}));
        let mut stranger = waits(&daemons[at], json!({}));
        let mut new = V1::connect(&daemons[at].tcp());
        new.send(&json!({"op": "acquire", "locks": locks, "wait_ms": null, "replace": "waiting"}));
        is_replaced(&mut old);
        eventually("it is first", || new.request(json!({"op": "peek", "lock": "x"}))["place"] == 1);
        holder.release("x");
        granted(&mut new);
        new.release("x");
        granted(&mut stranger);
    }
}

/// A request that is refused for its second name, because of its slots or its number, replaces
/// nobody and records nothing.
#[test]
fn a_refused_request_replaces_nobody() {
    let [one, two] = two();
    holds(&one, json!({"locks": ["y", "z"], "sequence": 9})).request(json!({"op": "bye"}));
    let mut old = holds(&one, json!({"replace": "all", "sequence": 1, "wait_ms": null}));
    let _pool = holds(&two, json!({"locks": ["a", {"lock": "y", "slots": 4}]}));
    let pool = json!({"lock": "y", "slots": 3, "resource": true});
    for (second, error) in [(pool, "mismatch"), (json!("z"), "replaced")] {
        let (reply, _) = asks(&one, json!({"locks": ["x", second], "replace": "all", "sequence": 2, "wait_ms": null}));
        assert_eq!(reply["error"], error);
    }
    assert_eq!(
        (old.request(json!({"op": "verify", "lock": "x"}))["ok"].clone(), number(&one, "x")),
        (json!(true), json!(1))
    );
    assert_eq!(old.request(json!({"op": "acquire", "lock": "b"}))["ok"], true, "it has not been told to stop");
}

/// A replacing request that closes a cycle is refused, and the older holder is not told to stop.
#[test]
fn a_request_in_a_deadlock_replaces_nobody() {
    let daemon = Daemon::start();
    let old = holds(&daemon, json!({"replace": "all", "wait_ms": null}));
    let mut new = holds(&daemon, json!({"locks": ["y", "z"]}));
    let mut old = enqueue(old, "y", json!({}));
    let reply = new.request(json!({"op": "acquire", "lock": "x", "replace": "all", "wait_ms": null}));
    assert_eq!(reply["error"], "deadlock", "{reply}");
    drop(new);
    assert_eq!(old.receive(), json!({"ok": true, "lock": "y"}));
    assert_eq!(old.request(json!({"op": "acquire", "lock": "b"}))["ok"], true, "it has not been told to stop");
}

/// A damaged record refuses every number, and says what to do. Requests without one go on.
#[test]
fn a_damaged_record() {
    let daemon = Daemon::start();
    holds(&daemon, json!({"sequence": 5})).release("x");
    for file in ["sequences/x.seq", "arrivals"] {
        fs::write(daemon.directory().join(".distrilock").join(file), "junk".repeat(1 << 20)).unwrap();
    }
    let (reply, mut session) = asks(&daemon, json!({"sequence": 6}));
    assert!(reply["error"] == "storage" && reply["message"].to_string().contains("sequence --reset"), "{reply}");
    assert_eq!(session.request(json!({"op": "sequence", "lock": "x"}))["error"], "storage");
    holds(&daemon, json!({"replace": "all", "wait_ms": null})).release("x");
    assert_eq!(session.request(json!({"op": "sequence", "lock": "x", "reset": true}))["ok"], true);
    holds(&daemon, json!({"sequence": 1}));
}

/// One who may only look sees the number, and cannot reset it.
#[test]
fn a_reset_needs_the_right_to_lock() {
    let folder = tempfile::tempdir().unwrap();
    let rules = folder.path().join("access.toml");
    fs::write(&rules, RULES).unwrap();
    let daemon = Daemon::setup().flag("--access", &rules.to_string_lossy()).start();
    let mut session = V1::connect(&daemon.tcp());
    let mut error =
        |lock, reset| session.request(json!({"op": "sequence", "lock": lock, "reset": reset}))["error"].clone();
    assert_eq!(
        [error("x", false), error("x", true), error("y", false)],
        [Value::Null, json!("denied"), json!("denied")]
    );
}

/// Waiting requests keep their numbers in the next process.
#[test]
fn numbers_survive_a_hand_over() {
    let mut manager = Manager::start();
    let mut holder = V1::connect(&manager.address());
    holder.acquire("x");
    let waits = |sequence| enqueue(V1::connect(&manager.address()), "x", json!({"sequence": sequence}));
    let [mut new, mut old] = [2, 1].map(waits);
    manager.leave();
    manager.run("");
    holder.release("x");
    granted(&mut new);
    is_replaced(&mut old);
}

/// A daemon whose boot clock is an hour ahead is replaced by a later request at another one.
#[test]
fn a_daemon_in_a_time_namespace() {
    let unshare = "unshare --time --boottime 3600";
    let works = Command::new("sh")
        .args(["-c", &format!("{unshare} sh -c '[ /proc/self/ns/time -ef /proc/self/ns/time_for_children ]'")])
        .output();
    if !works.is_ok_and(|output| output.status.success()) {
        return not_run("this user cannot enter a time namespace");
    }
    let one = Daemon::start();
    let ahead = Daemon::setup().directory(one.directory()).script(&format!(r#"exec {unshare} "$0" "$@""#)).start();
    let _holder = holds(&one, json!({}));
    let mut old = waits(&ahead, json!({"replace": "waiting"}));
    let mut new = waits(&one, json!({"replace": "waiting"}));
    is_replaced(&mut old);
    let _newest = waits(&ahead, json!({"replace": "waiting"}));
    is_replaced(&mut new);
}
