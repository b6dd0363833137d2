//! The history in the lock directory, through real daemons: what goes on, what has ended, restarts,
//! deaths, and what is missing.

use std::fs;
use std::time::Instant;

use distrilock_testing::{Daemon, Manager, V1, eventually};
use serde_json::{Value, json};

use super::http::pages::{get, object};

fn client(address: &str, user: &str) -> V1 {
    let mut client = V1::connect(address);
    assert_eq!(client.request(json!({"op": "hello", "user": user}))["ok"], true);
    client
}

fn page(address: &str) -> Value {
    V1::connect(address).request(json!({"op": "history"}))
}

/// Who held or waited for what, and how that ended.
fn events(address: &str) -> Vec<String> {
    let line = |event: &Value| {
        let text = |member: &str| event[member].as_str().unwrap_or("-").to_owned();
        let what = if event["granted_at_ms"].is_null() { "waits" } else { "holds" };
        format!("{} {what} {}: {}", text("user"), text("lock"), text("ended"))
    };
    let mut lines: Vec<String> = page(address)["events"].as_array().expect("a list").iter().map(line).collect();
    lines.sort();
    lines
}

#[track_caller]
fn shows(address: &str, expected: &[&str]) {
    eventually(&format!("the history has {expected:?}"), || events(address) == expected);
}

/// The sum of the sizes of the history's files, which grows with each write.
fn bytes(daemon: &Daemon) -> u64 {
    let files = fs::read_dir(daemon.directory().join(".distrilock/history")).into_iter().flatten();
    files.map(|file| file.expect("an entry").metadata().expect("a file").len()).sum()
}

/// Holds and waits at one daemon are in the history of another one, while they go on and
/// afterwards, with slots and the job's status. Nothing is written while nothing happens.
#[test]
fn another_daemon_has_all_of_it() {
    let one = Daemon::start();
    let other = Daemon::setup().directory(one.directory()).start();
    let [mut joe, mut ann, mut bob] = ["joe", "ann", "bob"].map(|user| client(&one.tcp(), user));
    assert_eq!((events(&one.tcp()).len(), bytes(&one)), (0, 0));
    joe.acquire("db");
    assert_eq!(joe.request(json!({"op": "acquire", "lock": "gpu", "slots": 4, "take": 2}))["ok"], true);
    ann.send(&json!({"op": "acquire", "lock": "db", "wait_ms": null}));
    bob.send(&json!({"op": "acquire", "lock": "db", "wait_ms": null}));
    shows(&other.tcp(), &["ann waits db: -", "bob waits db: -", "joe holds db: -", "joe holds gpu: -"]);
    // A question makes the daemon write whatever there is.
    let before = bytes(&one);
    assert_eq!((events(&one.tcp()).len(), bytes(&one)), (4, before));
    drop(bob);
    eventually("one waits", || joe.request(json!({"op": "peek", "lock": "db"}))["waiters"] == 1);
    assert_eq!(joe.request(json!({"op": "stamp", "lock": "db", "age_ms": 0, "status": 3}))["ok"], true);
    joe.release("db");
    joe.release("gpu");
    assert_eq!(ann.receive()["ok"], true);
    ann.release("db");
    let ended =
        ["ann holds db: released", "bob waits db: session ended", "joe holds db: released", "joe holds gpu: released"];
    shows(&other.tcp(), &ended);

    let gpu = object(&other, "/api/v1/history/events?lock=gpu&age_ms=600000");
    assert_eq!((&gpu["events"][0]["slots"], &gpu["events"][0]["taken"]), (&json!(4), &json!([0, 1])), "{gpu}");
    assert!(gpu["incomplete"][0].as_str().is_some_and(|why| why.contains("history starts")), "{gpu}");
    let summary = object(&other, "/api/v1/history/summary");
    let db = &summary["summaries"][0];
    assert_eq!([&db["runs"], &db["failed"], &db["gave_up"]], [2, 1, 1], "{summary}");
    assert!(db["wait_max_ms"].as_u64() >= Some(1000) && summary["incomplete"].is_null(), "{summary}");
    for wrong in
        ["events?lock=a/b", "events?since_ms=-1", "events?since_ms=1&age_ms=1", "events?after=a", "summary?after=/"]
    {
        assert_eq!(get(&other, &format!("/api/v1/history/{wrong}")).status, 400, "{wrong}");
    }
}

/// A hold and a wait last through a restart, and have one event each.
#[test]
fn a_restart_ends_nothing() {
    let mut manager = Manager::start();
    let [mut joe, mut ann] = ["joe", "ann"].map(|user| client(&manager.address(), user));
    joe.acquire("db");
    ann.send(&json!({"op": "acquire", "lock": "db", "wait_ms": null}));
    shows(&manager.address(), &["ann waits db: -", "joe holds db: -"]);
    manager.leave();
    manager.run("");
    assert_eq!(events(&manager.address()), ["ann waits db: -", "joe holds db: -"]);
    joe.release("db");
    assert_eq!(ann.receive()["ok"], true);
    assert_eq!(events(&manager.address()), ["ann holds db: -", "joe holds db: released"]);
    manager.stop();
}

/// A daemon is killed. Its holds end with it, both before and after the next daemon has reported
/// what its board shows, which is only some of them.
#[test]
fn holds_end_with_their_daemon() {
    let mut one = Daemon::start();
    let other = Daemon::setup().directory(one.directory()).start();
    let mut holders: Vec<V1> = (0..10).map(|_| client(&one.tcp(), "joe")).collect();
    for holder in &mut holders {
        assert_eq!(holder.request(json!({"op": "acquire", "lock": "db", "mode": "shared"}))["ok"], true);
    }
    shows(&other.tcp(), &["joe holds db: -"; 10]);
    let listed = || V1::connect(&other.tcp()).request(json!({"op": "list", "all": true}));
    eventually("its board has them", || listed()["locks"][0]["holders"][0].is_object());
    one.kill();
    shows(&other.tcp(), &["joe holds db: its daemon died"; 10]);
    let next = Daemon::setup().directory(one.directory()).start();
    let has_reported = |daemon: &Daemon| daemon.log().iter().any(|line| line.contains("of an earlier process"));
    eventually("the board is reported", || has_reported(&next) || has_reported(&other));
    for daemon in [&next, &other] {
        assert_eq!(events(&daemon.tcp()), ["joe holds db: its daemon died"; 10]);
    }
}

/// A daemon keeps its holders to itself. The others say so, even after it has stopped.
#[test]
fn a_history_that_is_off() {
    let other = Daemon::start();
    let flags = [("--history-bytes", "0"), ("--audit", "off")];
    let mut daemons = flags.map(|(flag, value)| Daemon::setup().directory(other.directory()).flag(flag, value).start());
    let mut holders = daemons.each_ref().map(|daemon| client(&daemon.tcp(), "joe"));
    holders.iter_mut().zip(["a", "b"]).for_each(|(holder, lock)| holder.acquire(lock));
    let files = || fs::read_dir(other.directory().join(".distrilock/history")).map_or(0, Iterator::count);
    eventually("both have left word", || files() == 2);
    drop(holders);
    daemons.iter_mut().for_each(|daemon| assert!(daemon.terminate().success()));
    let page = page(&other.tcp());
    assert!(page["events"] == json!([]) && page["incomplete"].to_string().contains("turned off"), "{page}");
}

/// Locks are lost many times a second, and the history is asked for all the time: the daemon writes
/// once a second. A flood leaves a gap, and the history says so.
#[test]
fn one_write_a_second() {
    let daemon = Daemon::setup().flag("--history-bytes", "256KiB").start();
    let (mut joe, mut asker) = (client(&daemon.tcp(), "joe"), V1::connect(&daemon.tcp()));
    let (begun, mut sizes) = (Instant::now(), vec![0]);
    let names: Vec<String> = (0..100).map(|number| format!("db-{number}")).collect();
    // All requests go out at once. One at a time, they are no flood on a busy machine.
    let mut ask_for_all = |op: &str, succeeds: bool, sizes: &mut Vec<u64>| {
        let requests = names.iter().map(|name| format!("{}\n", json!({"op": op, "lock": name})));
        joe.send_bytes(requests.collect::<String>().as_bytes());
        let mut replies = 0;
        while replies < names.len() {
            let received = joe.receive();
            if received["event"].is_null() {
                assert_eq!(received["ok"], succeeds, "{received}");
                replies += 1;
            }
            sizes.push(bytes(&daemon));
        }
    };
    let mut says_so = false;
    eventually("it has written twice, and missed some", || {
        asker.send(&json!({"op": "history", "lock": "other"}));
        for _ in 0..3 {
            ask_for_all("acquire", true, &mut sizes);
            for name in &names {
                fs::remove_file(daemon.file(name)).expect("it is there");
            }
            ask_for_all("verify", false, &mut sizes);
        }
        says_so |= asker.receive()["incomplete"].to_string().contains("than it could record");
        sizes.dedup();
        sizes.len() > 2 && says_so
    });
    // A reader can see a file grow during one write, a page at a time: three pages at most.
    assert!(sizes.len() as u64 - 1 <= 3 * (begun.elapsed().as_secs() + 1), "{sizes:?} in {:?}", begun.elapsed());
}

/// More is held than a daemon records while it goes on. The history says so until it has the ends.
#[test]
fn too_much_goes_on() {
    let daemon = Daemon::setup().flag("--history-bytes", "256KiB").start();
    let mut joe = client(&daemon.tcp(), "joe");
    let names: Vec<String> = (0..60).map(|number| format!("lock-{number}")).collect();
    names.iter().for_each(|name| joe.acquire(name));
    let says_so = || page(&daemon.tcp())["incomplete"].to_string().contains("than it could record");
    eventually("some are missing", says_so);
    for some in names.chunks(20) {
        some.iter().for_each(|name| joe.release(name));
        // The ends are written before the answer.
        page(&daemon.tcp());
    }
    assert!(!says_so());
}

/// The history has the locks that its reader may see, and a goodbye waits for the answer.
#[test]
fn access_rules_apply() {
    let folder = tempfile::tempdir().expect("a folder");
    let rules = folder.path().join("access.toml");
    fs::write(&rules, "[[rule]]\nwho = [\"anyone\"]\nnames = [\"public\"]\nmay = [\"look\"]\n").expect("a file");
    let one = Daemon::start();
    let ruled = Daemon::setup().directory(one.directory()).flag("--access", &rules.to_string_lossy()).start();
    let mut joe = client(&one.tcp(), "joe");
    joe.acquire("secret");
    joe.acquire("public");
    shows(&one.tcp(), &["joe holds public: -", "joe holds secret: -"]);
    assert_eq!(events(&ruled.tcp()), ["joe holds public: -"]);
    for route in ["events", "summary"] {
        let body = get(&ruled, &format!("/api/v1/history/{route}")).body;
        assert!(body.contains("public") && !body.contains("secret"), "{body}");
        assert_eq!(get(&ruled, &format!("/api/v1/history/{route}?lock=secret")).status, 403);
    }
    let mut stranger = V1::connect(&ruled.tcp());
    assert_eq!(stranger.request(json!({"op": "history", "lock": "secret"}))["error"], "denied");
    stranger.send_bytes(b"{\"op\":\"history\"}\n{\"op\":\"bye\"}\n");
    assert_eq!(stranger.receive()["events"][0]["lock"], "public");
}
