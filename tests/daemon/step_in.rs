//! An administrator steps in: ends the session of a holder, who is told and has time to stop, or
//! lets the daemon grant nothing new. And somebody watches the locks meanwhile.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Gob, V1, eventually};
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A daemon that also listens on a Unix socket, which only its user can use.
struct Administered {
    daemon: Daemon,
    socket: String,
    _folder: TempDir,
}

impl Administered {
    fn start() -> Self {
        let folder = TempDir::new().expect("a folder");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let setup = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag("--audit", "all");
        Self { daemon: setup.script("umask 0077").start(), socket, _folder: folder }
    }

    fn admin(&self) -> V1 {
        let mut admin = V1::connect(&self.socket);
        admin.request(json!({"op": "hello", "name": "root@db1"}));
        admin
    }

    fn client(&self) -> V1 {
        V1::connect(&self.daemon.tcp())
    }
}

fn next_event(session: &mut V1, event: &str) -> Value {
    loop {
        let object = session.receive();
        if object["event"] == event {
            return object;
        }
    }
}

/// A holder is kicked: it is told who, why and for how long it may go on, gets nothing new, and
/// keeps its lock until it releases it.
#[test]
fn a_kicked_holder_stops_in_time() {
    let place = Administered::start();
    let (mut holder, mut waiter, mut admin) = (place.client(), place.client(), place.admin());
    holder.acquire("nightly");
    waiter.send(&json!({"id": 1, "op": "acquire", "lock": "nightly", "wait_ms": null}));
    waiter.ping();
    let kicked = admin.request(json!({"op": "kick", "lock": "nightly", "reason": "hangs", "after_ms": 60_000}));
    assert!(kicked["ok"] == true && kicked["sessions"].as_array().is_some_and(|told| told.len() == 1), "{kicked}");
    let told = next_event(&mut holder, "revoke");
    assert!(told["after_ms"].as_u64().is_some_and(|left| (50_000..=60_000).contains(&left)), "{told}");
    let by = told["by"].as_str().unwrap();
    assert!(told["reason"] == "hangs" && by.starts_with("unix:") && by.contains(" (root@db1, unix:pid="), "{told}");
    let lost = holder.receive();
    let reason = lost["reason"].as_str().unwrap_or_default();
    assert!(lost["event"] == "lost" && lost["lock"] == "nightly" && reason.contains("hangs"), "{lost}");
    let refused = holder.request(json!({"op": "acquire", "lock": "weekly"}));
    assert!(refused["error"] == "closing" && refused["message"].as_str().unwrap().contains("hangs"), "{refused}");
    waiter.ping();
    holder.release("nightly");
    assert_eq!(waiter.receive(), json!({"id": 1, "ok": true, "lock": "nightly"}));
}

/// A client of release 0.2 knows only `lost`, so it is told that of each of its locks, however many
/// they are, and of one that it is granted just then. All of them stay held.
#[test]
fn a_kicked_client_that_knows_only_lost() {
    let place = Administered::start();
    let (mut holder, mut admin) = (place.client(), place.admin());
    let names: Vec<String> = (0..800).map(|n| format!("lock-{n:03}-{}", "x".repeat(200))).collect();
    for some in names.chunks(50) {
        assert_eq!(holder.request(json!({"op": "acquire", "locks": some}))["ok"], true);
    }
    admin.request(json!({"op": "kick", "lock": names[0], "reason": "hangs", "after_ms": 60_000}));
    let lost: Vec<String> =
        names.iter().map(|_| next_event(&mut holder, "lost")["lock"].as_str().unwrap().to_owned()).collect();
    assert_eq!(lost, names);
    assert!(!place.client().gets(&names[0]) && !place.client().gets(&names[799]));
    drop(holder);
    eventually("they are free", || place.client().gets(&names[799]));
}

/// A holder that does not react loses its session when its time is over, and not before.
#[test]
fn a_kicked_holder_that_does_not_react() {
    let place = Administered::start();
    let (mut holder, mut waiter, mut admin) = (place.client(), place.client(), place.admin());
    holder.acquire("nightly");
    let session = admin.request(json!({"op": "peek", "lock": "nightly"}))["holders"][0]["session"].clone();
    waiter.send(&json!({"id": 1, "op": "acquire", "lock": "nightly", "wait_ms": null}));
    waiter.ping();
    let begun = Instant::now();
    let kicked = admin.request(json!({"op": "kick", "session": session, "reason": "hangs", "after_ms": 500}));
    assert_eq!((&kicked["sessions"][0], &kicked["after_ms"]), (&session, &json!(500)));
    assert_eq!(waiter.receive(), json!({"id": 1, "ok": true, "lock": "nightly"}));
    assert!(begun.elapsed() >= Duration::from_millis(500), "the lock was free after {:?}", begun.elapsed());
    holder.closed();
    let gone = admin.request(json!({"op": "kick", "session": session, "reason": "hangs"}));
    assert_eq!(gone["error"], "no_session", "{gone}");
    let logs = |parts: [&str; 2]| place.daemon.log().iter().any(|line| parts.iter().all(|part| line.contains(part)));
    eventually("the log has the order", || logs(["(root@db1, unix:pid=", "ends session"]));
    eventually("the history has it, too", || logs(["held the lock nightly", "ended the session: hangs"]));
}

/// A client of the original, whose protocol has no word for it, is told by the end of the
/// connection. Its lock is not given away before its time is over, unless it ends the connection as
/// well.
#[test]
fn a_kicked_client_of_the_original() {
    let place = Administered::start();
    for reacts in [false, true] {
        let (mut holder, mut waiter, mut admin) = (Gob::connect(&place.daemon.tcp()), place.client(), place.admin());
        assert!(holder.gets("nightly"));
        waiter.send(&json!({"id": 1, "op": "acquire", "lock": "nightly", "wait_ms": null}));
        waiter.ping();
        let begun = Instant::now();
        let after_ms = if reacts { 60_000 } else { 700 };
        admin.request(json!({"op": "kick", "lock": "nightly", "reason": "hangs", "after_ms": after_ms}));
        holder.bytes().closed();
        if reacts {
            assert!(begun.elapsed() < Duration::from_millis(after_ms), "it was told after {:?}", begun.elapsed());
            drop(holder);
            assert_eq!(waiter.receive()["ok"], true);
        } else {
            assert_eq!(waiter.receive()["ok"], true);
            assert!(begun.elapsed() >= Duration::from_millis(700), "the lock was free after {:?}", begun.elapsed());
        }
        waiter.release("nightly");
    }
}

/// Over TCP nobody knows who asks, and a socket that is open to everyone proves nothing: neither
/// may end sessions. The refusal says what to do.
#[test]
fn who_may_step_in() {
    let place = Administered::start();
    let mut holder = place.client();
    holder.acquire("nightly");
    let refused = place.client().request(json!({"op": "kick", "lock": "nightly", "reason": "mine"}));
    let message = refused["message"].as_str().unwrap();
    assert!(refused["error"] == "denied" && message.contains("with --server unix:"), "{refused}");
    assert_eq!(place.client().request(json!({"op": "drain"}))["error"], "denied");
    assert_eq!(place.client().request(json!({"op": "drain", "summary": true}))["error"], "denied");
    holder.ping();
    let nobody = place.admin().request(json!({"op": "kick", "lock": "weekly", "reason": "x"}));
    assert_eq!(nobody["error"], "not_held", "{nobody}");
}

/// A daemon that is drained grants nothing new and refuses its waiters; what is held stays held.
/// Then it grants again.
#[test]
fn a_drained_daemon() {
    let place = Administered::start();
    let (mut holder, mut waiter, mut admin) = (place.client(), place.client(), place.admin());
    let mut gatherer = place.client();
    holder.acquire("nightly");
    waiter.send(&json!({"id": 1, "op": "acquire", "lock": "nightly", "wait_ms": null}));
    waiter.ping();
    gatherer.send(&json!({"id": 1, "op": "acquire", "locks": ["a", "nightly"], "wait_ms": null}));
    gatherer.ping();
    let drained = admin.request(json!({"op": "drain"}));
    // What the gatherer has so far is given back, and may be free already.
    let (draining, locks) = (&drained["draining"], drained["locks"].as_u64());
    assert!(*draining == true && matches!(locks, Some(1 | 2)), "{drained}");
    for refused in [waiter.receive(), gatherer.receive()] {
        assert!(refused["error"] == "closing" && refused["message"].as_str().unwrap().contains("drain"), "{refused}");
    }
    assert_eq!(waiter.request(json!({"op": "acquire", "lock": "free"}))["error"], "closing");
    assert!(!Gob::connect(&place.daemon.tcp()).gets("free"));
    holder.request(json!({"op": "verify", "lock": "nightly"}));
    eventually("only one is left", || admin.request(json!({"op": "drain"}))["locks"] == 1);
    let summary = json!({"op": "drain", "summary": true});
    let counted = admin.request(summary.clone());
    assert_eq!((&counted["draining"], &counted["locks"]), (&json!(true), &json!(1)));
    holder.release("nightly");
    assert_eq!(admin.request(json!({"op": "drain", "summary": true, "end": true}))["error"], "bad_request");
    assert_eq!(admin.request(json!({"op": "drain", "end": true}))["draining"], false);
    assert_eq!(admin.request(summary)["draining"], false);
    waiter.acquire("nightly");
}

/// What a client knows that watches: it adds up the events.
#[derive(Default)]
struct Watched(BTreeMap<String, Value>);

impl Watched {
    /// Whether there are so many locks, all held by the session with this name.
    fn are_held_by(&self, name: &str, count: usize) -> bool {
        self.0.len() == count && self.0.values().all(|lock| lock["holders"][0]["name"] == name)
    }

    /// Takes the events of one moment.
    fn next(&mut self, session: &mut V1) {
        loop {
            let event = next_event(session, "locks");
            if event["reset"] == true {
                self.0.clear();
            }
            for gone in event["gone"].as_array().into_iter().flatten() {
                self.0.remove(gone.as_str().expect("a name"));
            }
            for lock in event["locks"].as_array().expect("a list") {
                self.0.insert(lock["lock"].as_str().expect("a name").into(), lock.clone());
            }
            if event["more"] != true {
                return;
            }
        }
    }
}

/// Somebody watches: first all locks, thousands of them, then only what changes, those of another
/// daemon included.
#[test]
fn a_watcher_gets_all_locks_and_then_changes() {
    const LOCKS: usize = 2000;
    let one = Daemon::setup().flag("--locks-per-session", "4000").start();
    let other = Daemon::setup().directory(one.directory()).start();
    let (mut holder, mut far) = (V1::connect(&one.tcp()), V1::connect(&other.tcp()));
    for n in 0..LOCKS {
        holder.send(&json!({"id": n, "op": "acquire", "lock": format!("n{n:04}")}));
        holder.receive();
    }
    far.acquire("far");
    let (mut watcher, mut watched) = (V1::connect(&one.tcp()), Watched::default());
    assert_eq!(watcher.request(json!({"op": "watch", "all": true}))["ok"], true);
    while watched.0.len() <= LOCKS {
        watched.next(&mut watcher);
    }
    assert!(watched.0["far"]["holders"][0]["node_pid"].is_u64(), "{}", watched.0["far"]);
    assert_eq!(watched.0["n0000"]["holders"][0]["node"], Value::Null);
    holder.release("n0007");
    while watched.0.contains_key("n0007") {
        let event = next_event(&mut watcher, "locks");
        assert!(event["locks"].as_array().unwrap().len() < 10, "only what has changed");
        for gone in event["gone"].as_array().into_iter().flatten() {
            watched.0.remove(gone.as_str().unwrap());
        }
    }
    assert_eq!(watched.0.len(), LOCKS);
}

/// A session with a long note that holds this many locks.
fn holder_of_many(daemon: &Daemon, name: &str, count: usize) -> V1 {
    let mut holder = V1::connect(&daemon.tcp());
    holder.request(json!({"op": "hello", "name": name, "note": "x".repeat(256)}));
    for first in (0..count).step_by(50) {
        let locks: Vec<String> = (first..first + 50).map(|n| format!("n{n:04}")).collect();
        let granted = holder.request(json!({"op": "acquire", "locks": locks, "wait_ms": null}));
        assert_eq!(granted["ok"], true, "{granted}");
    }
    holder
}

/// Watchers do not read while thousands of locks change hands, again and again: the daemon does not
/// keep each change for them, and serves the others. Once they read again, they are shown the locks
/// as they are.
#[test]
fn watchers_that_do_not_read() {
    const LOCKS: usize = 1000;
    const WATCHERS: usize = 10;
    /// Half of what the changes of the last rounds take for all watchers.
    const GROWTH_MAX: u64 = 10 * 1024 * 1024;
    // A peer that reads nothing for this long counts as dead.
    let daemon = Daemon::setup().flag("--dead-after", "600").start();
    let watcher = |receive_bytes: usize| {
        let mut watcher = V1::connect(&daemon.tcp());
        setsockopt(watcher.stream(), sockopt::RcvBuf, &receive_bytes).expect("SO_RCVBUF");
        assert_eq!(watcher.request(json!({"op": "watch"}))["ok"], true);
        watcher
    };
    let (mut reader, mut seen) = (watcher(1 << 20), Watched::default());
    let mut idle: Vec<V1> = (0..WATCHERS).map(|_| watcher(1 << 16)).collect();
    let mut bystander = V1::connect(&daemon.tcp());
    let (mut holder, mut name, mut before) = (None, String::new(), 0);
    for round in 0..4 {
        drop(holder.take());
        name = format!("holder-{round}");
        holder = Some(holder_of_many(&daemon, &name, LOCKS));
        while !seen.are_held_by(&name, LOCKS) {
            seen.next(&mut reader);
        }
        if round == 0 {
            before = daemon.rss_bytes();
        }
    }
    let grown = daemon.rss_bytes().saturating_sub(before);
    assert!(grown < GROWTH_MAX, "the daemon has grown by {grown} bytes");
    let pings = (0..20).map(|_| {
        let begun = Instant::now();
        bystander.ping();
        begun.elapsed()
    });
    let quickest = pings.min().expect("there are some");
    assert!(quickest < Duration::from_millis(100), "the quickest ping took {quickest:?}");
    for watcher in &mut idle {
        let mut seen = Watched::default();
        while !seen.are_held_by(&name, LOCKS) {
            seen.next(watcher);
        }
    }
}

/// More sessions watch than may, and some do not read: the daemon refuses the others, and goes on.
#[test]
fn those_who_watch_are_bounded() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("nightly");
    let mut watchers: Vec<V1> = (0..64).map(|_| V1::connect(&daemon.tcp())).collect();
    for watcher in &mut watchers {
        assert_eq!(watcher.request(json!({"op": "watch"}))["ok"], true);
    }
    let refused = V1::connect(&daemon.tcp()).request(json!({"op": "watch"}));
    assert!(refused["error"] == "limit" && refused["message"].as_str().unwrap().contains("64"), "{refused}");
    drop(watchers);
    eventually("there is room again", || V1::connect(&daemon.tcp()).request(json!({"op": "watch"}))["ok"] == true);
    holder.ping();
}
