//! The settings of names at daemons that share a directory: pauses, hosts, changes and damage.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::SystemTime;

use distrilock::internals::TokenHash;
use distrilock_testing::queue::{enqueue, granted};
use distrilock_testing::{Daemon, Gob, Manager, Setup, V1, command, ended, eventually, listen_as_peer, unix_ms};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

const ALL: &str = "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"configure\"]\n";

/// A lock directory, and the access rules of its daemons.
struct Site(TempDir);

impl Site {
    fn new(rules: &str) -> Self {
        let site = Self(TempDir::new().expect("a folder"));
        fs::create_dir(site.locks()).and_then(|()| fs::write(site.rules(), rules)).expect("it is ours");
        site
    }

    fn locks(&self) -> PathBuf {
        self.0.path().join("locks")
    }

    fn rules(&self) -> String {
        self.0.path().join("access.toml").display().to_string()
    }

    fn daemon(&self) -> Daemon {
        self.setup().start()
    }

    fn setup(&self) -> Setup {
        Daemon::setup().tcp("127.0.0.1:0").directory(&self.locks()).flag("--access", &self.rules())
    }

    /// Replaces both copies of the settings with a newer revision, as another release would.
    fn write_settings(&self, names: &Value) {
        let sum = |text: &str| {
            text.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
        };
        let revision = format!("{:020}", unix_ms() + 1);
        let content = format!("{revision} {:08x}\n{names}", sum(&revision));
        let text = format!("distrilock settings 1 {:010} {:08x}\n{content}", content.len(), sum(&content));
        for name in ["settings", "settings.copy"] {
            let mut file = fs::File::options().write(true).open(self.file(name)).expect("it is ours");
            file.write_all(text.as_bytes()).expect("it is ours");
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.locks().join(".distrilock").join(name)
    }
}

fn session(daemon: &Daemon) -> V1 {
    V1::connect(&daemon.tcp())
}

fn session_on(daemon: &Daemon, host: &str) -> V1 {
    let mut session = session(daemon);
    session.request(json!({"op": "hello", "host": host}));
    session
}

fn try_change(daemon: &Daemon, changes: &[Value]) -> Value {
    session(daemon).request(json!({"op": "configure", "changes": changes}))
}

#[track_caller]
fn change(daemon: &Daemon, change: Value) {
    let reply = try_change(daemon, &[change]);
    assert!(reply["ok"] == true && reply["unconfirmed"].is_null(), "{reply}");
}

fn pause(name: &str) -> Value {
    json!({"do": "pause", "name": name, "reason": "freeze"})
}

fn resume(name: &str) -> Value {
    json!({"do": "resume", "name": name})
}

fn peek(daemon: &Daemon, lock: &str) -> Value {
    session(daemon).request(json!({"op": "peek", "lock": lock}))
}

fn try_lock(daemon: &Daemon, lock: &str) -> Value {
    session(daemon).request(json!({"op": "acquire", "lock": lock}))
}

#[track_caller]
fn assert_refused(reply: &Value, word: &str, part: &str) {
    assert!(reply["error"] == word && reply["message"].as_str().is_some_and(|it| it.contains(part)), "{reply}");
}

/// The daemon has tried the lock for its waiters, and has granted it to none.
#[track_caller]
fn assert_waiting(daemon: &Daemon, lock: &str, waiters: usize) {
    let peeked = peek(daemon, lock);
    assert!(peeked["waiters"] == waiters && peeked["holders"] == json!([]), "{peeked}");
}

/// As soon as a pause is confirmed, another daemon refuses the name in every way, even where its
/// file is still open, and a daemon that starts does so from its first request on.
#[test]
fn no_way_leads_to_a_paused_lock() {
    let site = Site::new(ALL);
    let (one, two) = (site.daemon(), site.daemon());
    let mut warm = session(&two);
    warm.acquire("deploy.web");
    warm.release("deploy.web");
    change(&one, pause("deploy.*"));
    for (how, word) in [
        (json!({"lock": "deploy.web"}), "busy"),
        (json!({"lock": "deploy.web", "fence": true}), "busy"),
        (json!({"lock": "deploy.web", "mode": "shared"}), "busy"),
        (json!({"locks": ["a", "deploy.web"]}), "busy"),
        (json!({"lock": "deploy.web", "wait_ms": 30}), "timeout"),
        (json!({"lock": "deploy.web", "wait_ms": 30, "mode": "shared", "fence": true}), "timeout"),
        (json!({"lock": "deploy.web", "wait_ms": 30, "slots": 3}), "timeout"),
    ] {
        let mut request = how;
        request["op"] = json!("acquire");
        assert_refused(&warm.request(request), word, ": freeze (deploy.*, ");
    }
    assert!(!Gob::connect(&two.tcp()).gets("deploy.web"));
    assert!(warm.gets("a") && warm.gets("deploy"));
    assert_refused(&try_lock(&site.daemon(), "deploy.db"), "busy", "paused by ");
    change(&two, resume("deploy.*"));
    assert!(warm.gets("deploy.web"));
}

/// The holder finishes, the waiters stay out, and go on in their order.
#[test]
fn waiters_keep_their_places() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    for how in [json!({}), json!({"slots": 1}), json!({"fence": true})] {
        let mut holder = enqueue(session(&daemon), "a", how.clone());
        granted(&mut holder);
        let mut first = enqueue(session(&daemon), "a", how.clone());
        change(&daemon, pause("a"));
        let mut second = enqueue(session(&daemon), "a", how);
        assert_eq!(holder.request(json!({"op": "verify", "lock": "a"}))["ok"], true);
        holder.release("a");
        assert_waiting(&daemon, "a", 2);
        change(&daemon, resume("a"));
        granted(&mut first);
        first.release("a");
        granted(&mut second);
        second.release("a");
    }
}

/// A pause ends at its time, and no earlier.
#[test]
fn a_pause_ends_by_itself() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let now_ms = || u64::try_from(SystemTime::UNIX_EPOCH.elapsed().expect("it is past").as_millis()).expect("it fits");
    // On a busy machine, the end may be in the past by the time that the daemon sees it.
    let is_taken = |until_ms: &u64| {
        try_change(&daemon, &[json!({"do": "pause", "name": "a", "reason": "r", "until_unix_ms": until_ms})])["ok"]
            == true
    };
    let until_ms = [500, 3000, 15_000].into_iter().map(|ms| now_ms() + ms).find(is_taken).expect("one is in time");
    granted(&mut enqueue(session(&daemon), "a", json!({})));
    assert!(now_ms() >= until_ms);
    assert_eq!(session(&daemon).request(json!({"op": "settings"}))["names"], json!([]));
}

/// A lock is paused while a request for several has reserved it: the request is not granted, frees
/// its other lock, and is still first when the pause ends.
#[test]
fn a_reservation_is_no_hold() {
    let site = Site::new(ALL);
    let (daemon, locks) = (site.daemon(), json!(["a", "b"]));
    let (mut holder, mut both) = (session(&daemon), session(&daemon));
    holder.acquire("b");
    both.send(&json!({"op": "acquire", "locks": locks, "wait_ms": null, "sequence": 1}));
    eventually("it waits for b", || peek(&daemon, "b")["waiters"] == 1);
    let came = std::time::Instant::now();
    eventually("the daemon's clock has moved on", || came.elapsed().as_millis() > 2);
    let mut later = enqueue(session(&daemon), "a", json!({}));
    change(&daemon, pause("a"));
    holder.release("b");
    eventually("it waits for a again", || peek(&daemon, "a")["waiters"] == 2);
    both.ping();
    assert_waiting(&daemon, "a", 2);
    eventually("b is free", || peek(&daemon, "b")["locked"] == false);
    change(&daemon, resume("a"));
    granted(&mut both);
    assert_eq!(both.request(json!({"op": "release", "locks": locks}))["ok"], true);
    granted(&mut later);
}

/// Requests for several locks keep none from others while they wait for a paused one, whether they
/// came before the pause or during it, and get all of them afterwards.
#[test]
fn a_pause_blocks_no_other_lock() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let (mut holder, mut early, mut late) = (session(&daemon), session(&daemon), session(&daemon));
    holder.acquire("deploy");
    early.send(&json!({"op": "acquire", "locks": ["a", "deploy"], "wait_ms": null}));
    eventually("it has reserved a", || peek(&daemon, "deploy")["waiters"] == 1);
    change(&daemon, pause("deploy"));
    late.send(&json!({"op": "acquire", "locks": ["b", "deploy"], "wait_ms": null}));
    late.ping();
    holder.release("deploy");
    assert_waiting(&daemon, "deploy", 2);
    holder.acquire("b");
    eventually("a is free", || holder.gets("a"));
    change(&daemon, resume("deploy"));
    eventually("both start over", || ["a", "b"].iter().all(|lock| peek(&daemon, lock)["waiters"] == 1));
    for (waiter, lock) in [(&mut early, "a"), (&mut late, "b")] {
        holder.release(lock);
        granted(waiter);
        assert_eq!(waiter.request(json!({"op": "release", "locks": [lock, "deploy"]}))["ok"], true);
    }
}

/// A job that holds a lock can finish: its inner sessions join it, and no newer run ends it.
#[test]
fn a_job_that_holds_finishes() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let (mut outer, mut inner, shared) =
        (session(&daemon), session(&daemon), json!({"op": "acquire", "lock": "a", "mode": "shared"}));
    let key = outer.request(json!({"op": "job", "encloses": "all"}))["key"].clone();
    assert_eq!(outer.request(shared.clone())["ok"], true);
    assert_eq!(outer.request(json!({"op": "acquire", "lock": "b", "replace": "all", "wait_ms": null}))["ok"], true);
    change(&daemon, pause("*"));
    assert_refused(&session(&daemon).request(shared.clone()), "busy", "paused by ");
    inner.request(json!({"op": "job", "within": [key]}));
    assert_eq!(inner.request(shared.clone())["ok"], true);
    assert_eq!(outer.request(shared)["already"], true);
    let newer = session(&daemon).request(json!({"op": "acquire", "lock": "b", "replace": "all", "wait_ms": 100}));
    assert_refused(&newer, "timeout", "paused by ");
    outer.send(&json!({"op": "ping"}));
    assert_eq!(outer.receive(), json!({"ok": true}), "no revocation comes first");
}

/// One of a request's locks is paused: it ends no holder of the other, and its refusal names the
/// pause even if it waited for the other.
#[test]
fn a_pause_of_one_lock_counts_for_the_request() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let (mut holder, mut waiter) = (session(&daemon), session(&daemon));
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "a", "replace": "all", "wait_ms": null}))["ok"], true);
    waiter.send(&json!({"op": "acquire", "locks": ["a", "b"], "wait_ms": 2000}));
    waiter.ping();
    change(&daemon, pause("b"));
    // On a busy machine, the wait may have timed out before the pause.
    let waits = peek(&daemon, "a")["waiters"] == 1;
    let newer = json!({"op": "acquire", "locks": ["a", "b"], "replace": "all", "wait_ms": 100});
    assert_refused(&session(&daemon).request(newer), "timeout", "paused by ");
    assert_refused(&waiter.receive(), "timeout", if waits { "paused by " } else { "" });
    holder.send(&json!({"op": "ping"}));
    assert_eq!(holder.receive(), json!({"ok": true}), "no revocation comes first");
}

/// After a restart, the open file of a paused name is no way in, and waiters still wait.
#[test]
fn a_pause_outlasts_a_hand_over() {
    let site = Site::new(ALL);
    let mut manager = Manager::start_with(&["tcp"], vec!["--access".to_owned(), site.rules()]);
    let mut admin = V1::connect(&manager.address());
    admin.acquire("idle");
    admin.release("idle");
    admin.request(json!({"op": "configure", "changes": [pause("idle"), pause("a")]}));
    let mut waiter = enqueue(V1::connect(&manager.address()), "a", json!({}));
    manager.leave();
    manager.run("");
    assert!(!admin.gets("idle"));
    assert_eq!(admin.request(json!({"op": "peek", "lock": "a"}))["waiters"], 1);
    admin.request(json!({"op": "configure", "changes": [resume("a")]}));
    granted(&mut waiter);
}

/// A session is judged by the names that it has sent, not by its hello, also after a hand-over.
#[test]
fn host_names_outlast_a_hand_over() {
    let site = Site::new(ALL);
    let mut manager = Manager::start_with(&["tcp"], vec!["--access".to_owned(), site.rules()]);
    let mut db1 = V1::connect(&manager.address());
    let set = |name, host| json!({"do": "set", "name": name, "hosts": [host]});
    let changes = [set("backup", "*.test.example.org"), set("billing", "db1.prod.example.org")];
    db1.request(json!({"op": "configure", "changes": changes}));
    db1.request(json!({"op": "hello", "host": "db1"}));
    assert_eq!(db1.request(json!({"op": "check_host", "lock": "billing"}))["ok"], true, "its domain is unknown");
    db1.request(json!({"op": "host_names", "names": ["db1", "DB1.test.example.org."]}));
    db1.acquire("backup");
    manager.leave();
    manager.run("");
    let refusal = db1.request(json!({"op": "acquire", "lock": "billing"}));
    assert_refused(&refusal, "wrong_host", "db1.test.example.org is not one of the hosts");
    assert_refused(&refusal, "wrong_host", "db1.prod.example.org differs only in its domain");
    assert_eq!(refusal["other_domain"], true, "{refusal}");
    db1.release("backup");
    db1.acquire("backup");
    let mut installed = V1::connect(&manager.address());
    installed.request(json!({"op": "host_names", "names": ["db1", "db1.localdomain"]}));
    installed.acquire("billing");
}

/// A group changes: the holder on a host that has left it is told to stop and keeps the lock until
/// it has, a waiter there is refused, and one on a listed host comes next.
#[test]
fn hosts_change_under_a_holder() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let group = |hosts| json!({"do": "set", "name": "backend", "hosts": hosts});
    assert_refused(
        &try_change(&daemon, &[json!({"do": "set", "name": "job", "hosts": ["@backend"]})]),
        "mismatch",
        "@backend",
    );
    change(&daemon, group(json!(["DB*"])));
    change(&daemon, json!({"do": "set", "name": "job", "hosts": ["@backend"]}));
    for circle in [json!(["@backend", "db3"]), json!(["@job"])] {
        assert_refused(&try_change(&daemon, &[group(circle)]), "mismatch", "would include @backend");
    }
    let mut holder = session_on(&daemon, "db1.example.org");
    holder.acquire("job");
    holder.release("job");
    assert_refused(&session_on(&daemon, "web1").request(json!({"op": "acquire", "lock": "job"})), "wrong_host", "web1");
    holder.acquire("job");
    let [mut unlisted, mut listed] = ["db2", "db3"].map(|host| enqueue(session_on(&daemon, host), "job", json!({})));
    change(&daemon, group(json!(["db3"])));
    assert_refused(&unlisted.receive(), "wrong_host", "db2 is not one of the hosts of job");
    assert_eq!(holder.receive()["event"], "revoke");
    assert_eq!(peek(&daemon, "job")["holders"][0]["host"], "db1.example.org");
    drop(holder);
    granted(&mut listed);
}

/// Operators at two daemons change one pool at the same time, and no change is lost.
#[test]
fn changes_at_once_lose_nothing() {
    let site = Site::new(ALL);
    let daemons = [site.daemon(), site.daemon()];
    thread::scope(|scope| {
        for number in 0..16 {
            let address = daemons[number % 2].tcp();
            let changes = json!([{"do": "set", "name": "rig", "members": [{"name": format!("rig{number}")}]}]);
            scope.spawn(move || {
                assert_eq!(V1::connect(&address).request(json!({"op": "configure", "changes": changes}))["changed"], 1)
            });
        }
    });
    for daemon in &daemons {
        let members = || session(daemon).request(json!({"op": "settings"}))["names"][0]["members"].clone();
        eventually("it has all members", || members().as_array().map(Vec::len) == Some(16));
    }
    eventually("it is logged", || daemons[0].said().contains("changed rig: added rig0"));
}

/// A change that is wrong anywhere, or beyond a limit, changes nothing.
#[test]
fn a_bad_change_changes_nothing() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let size = json!({"do": "set", "name": "a", "size": 2});
    let patterns: Vec<Value> = (0..=64).map(|number| pause(&format!("p{number}*"))).collect();
    assert_refused(&try_change(&daemon, &patterns), "limit", "64 patterns");
    for (bad, word) in [
        (json!({"do": "set", "name": "a", "members": [{"name": "x"}]}), "mismatch"),
        (json!({"do": "pause", "name": "a", "member": "x", "reason": "r"}), "mismatch"),
        (json!({"do": "pause", "name": "a", "reason": "r", "until_unix_ms": 1}), "mismatch"),
        (json!({"do": "if_revision", "revision": 7}), "busy"),
        (json!({"do": "set", "name": "b", "size": 1_000_001}), "bad_request"),
        (json!({"do": "set", "name": "b*", "size": 1}), "bad_request"),
        (json!({"do": "set", "name": "b", "sise": 1}), "bad_request"),
        (json!({"do": "pause", "name": "b", "reason": " "}), "bad_request"),
    ] {
        assert_refused(&try_change(&daemon, &[size.clone(), bad]), word, "");
    }
    let mut admin = session(&daemon);
    assert_eq!(admin.request(json!({"op": "configure", "changes": [size], "more": true}))["ok"], true);
    assert_refused(&admin.request(json!({"op": "configure", "changes": [], "part": 2})), "bad_request", "missing");
    assert_eq!(admin.request(json!({"op": "settings"}))["names"], json!([]));
}

/// The largest settings that 0.4 allows a name fit into one message, also after those of another.
/// Larger ones come in pieces that do.
#[test]
fn replies_fit_into_a_message() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let pool = |name: &str, count: usize| {
        let member = |number| json!({"name": format!("m{number}"), "labels": {"l": "x".repeat(1000)}});
        json!({"do": "set", "name": name, "members": (0..count).map(member).collect::<Vec<_>>()})
    };
    let pause = |member: Value| json!({"do": "pause", "name": "b", "member": member, "reason": "\u{1}".repeat(256)});
    let ask = |mut query: Value| {
        query["op"] = json!("settings");
        let page = session(&daemon).request(query);
        assert!(page.to_string().len() < 65_536);
        page
    };
    change(&daemon, pool("a", 28));
    change(&daemon, pool("b", 47));
    (0..7).for_each(|number| change(&daemon, pause(json!(format!("m{number}")))));
    change(&daemon, pause(Value::Null));
    for (after, name, more) in [("", "a", true), ("a", "b", false)] {
        let page = ask(json!({"after": after}));
        assert!(page["names"][0]["name"] == name && page["more"] == more);
    }
    change(&daemon, pool("b", 60));
    assert_eq!(ask(json!({}))["more"], true);
    assert_refused(&ask(json!({"after": "a"})), "limit", "65536 bytes");
    let parts = ask(json!({"after": "a", "part": 0}))["parts"].as_u64().expect("it has pieces");
    let pieces: Vec<_> = (0..=parts).map(|part| ask(json!({"lock": "b", "part": part}))).collect();
    let count = |list: &str| pieces.iter().filter_map(|it| it["names"][0][list].as_array()).flatten().count();
    assert_eq!((count("members"), count("pauses")), (60, 8));
}

/// The labels and the pauses of one member have limits, and so has the number of members.
#[test]
fn limits_of_a_pool_are_named() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let labels: Value = (0..49).map(|number| (format!("l{number}"), "x".repeat(1000))).collect();
    let large = json!({"do": "set", "name": "rig", "members": [{"name": "m0", "labels": labels}]});
    assert_refused(&try_change(&daemon, &[large]), "limit", "49152 bytes of labels");
    change(&daemon, rigs(0..1));
    let pause = |number| json!({"do": "pause", "name": "rig", "member": "m0", "reason": format!("{number:256}")});
    assert_refused(&try_change(&daemon, &Vec::from_iter((0..50).map(pause))), "limit", "12288 bytes of pauses");
    let mut admin = session(&daemon);
    for part in 0..8 {
        let changes = [rigs(part * 2048..(part + 1) * 2048)];
        assert_eq!(
            admin.request(json!({"op": "configure", "changes": changes, "part": part, "more": true}))["ok"],
            true
        );
    }
    let last = json!({"op": "configure", "changes": [rigs(16_384..16_385)], "part": 8});
    assert_refused(&admin.request(last), "limit", "16384 members");
}

fn rigs(numbers: std::ops::Range<usize>) -> Value {
    json!({"do": "set", "name": "rig", "members": numbers.map(|it| json!({"name": format!("m{it}")})).collect::<Value>()})
}

fn take_rig(session: &mut V1, member: &str) -> Value {
    session.request(json!({"op": "acquire", "lock": "rig", "mode": "pool", "where": {"@member": member}}))
}

fn rig_settings(daemon: &Daemon) -> Value {
    session(daemon).request(json!({"op": "settings", "lock": "rig"}))["names"][0].take()
}

/// Failures count across daemons and outlast an apply, and a success at either starts the count
/// again.
#[test]
fn failures_in_a_row_pause_a_member() {
    let site = Site::new(ALL);
    let one = site.daemon();
    let file = [json!({"do": "clear"}), rigs(0..2), json!({"do": "policy", "name": "rig", "pause_after": 2})];
    assert_eq!(try_change(&one, &file)["changed"], 1);
    let two = site.daemon();
    let job = |daemon: &Daemon, status: u8| {
        let mut job = session(daemon);
        assert_eq!(take_rig(&mut job, "m0")["ok"], true);
        assert_eq!(job.request(json!({"op": "report", "lock": "rig", "status": status}))["ok"], true);
        job.release("rig");
    };
    job(&one, 1);
    job(&two, 0);
    job(&one, 1);
    assert_eq!(rig_settings(&one), json!({"name": "rig", "members": file[1]["members"], "pause_after": 2}));
    assert_eq!(try_change(&two, &file)["changed"], 0);
    job(&two, 7);
    assert_eq!(take_rig(&mut session(&one), "m0")["error"], "busy");
    assert_eq!(rig_settings(&one)["pauses"][0]["reason"], "2 jobs in a row failed, the last with status 7");
    assert!(!one.said().contains("distrilockd changed"));
}

/// More jobs fail at once than changes can be under way: each counts, and one member stays.
#[test]
fn failures_never_pause_the_last_member() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    try_change(&daemon, &[rigs(0..100), json!({"do": "policy", "name": "rig", "pause_after": 1})]);
    let mut jobs: Vec<_> = (0..100).map(|_| session(&daemon)).collect();
    (0..).zip(&mut jobs).for_each(|(number, job)| assert_eq!(take_rig(job, &format!("m{number}"))["ok"], true));
    jobs.iter_mut().for_each(|job| job.send(&json!({"op": "report", "lock": "rig", "status": 1})));
    jobs.iter_mut().for_each(|job| assert_eq!(job.receive()["ok"], true));
    assert_eq!(rig_settings(&daemon)["pauses"].as_array().map(Vec::len), Some(99));
}

/// A bad board does not take the only probe out of service with it.
#[test]
fn failures_never_pause_the_last_of_a_kind() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let members = [("b1", "board"), ("b2", "board"), ("p", "probe")]
        .map(|(name, is)| json!({"name": name, "labels": {"is": is}}));
    let pool = json!({"do": "set", "name": "rig", "members": members});
    try_change(&daemon, &[pool, rigs(0..1), json!({"do": "policy", "name": "rig", "pause_after": 1})]);
    let kinds = json!({"1/is": "board", "1/@take": "1", "2/is": "probe", "2/@take": "1"});
    let mut job = session(&daemon);
    assert_eq!(
        job.request(json!({"op": "acquire", "lock": "rig", "mode": "pool", "take": 2, "where": kinds}))["ok"],
        true
    );
    assert_eq!(job.request(json!({"op": "report", "lock": "rig", "status": 1}))["ok"], true);
    let pauses = &rig_settings(&daemon)["pauses"];
    assert_eq!((&pauses[0]["member"], &pauses[1]), (&json!("b1"), &Value::Null));
}

/// Everybody may reserve, and `ops` may configure. Each token is its own secret.
fn lab() -> Site {
    let tokens =
        ["alice", "bob", "ops"].map(|name| format!("tokens.{name} = ['{}']\n", TokenHash::from_token(name))).concat();
    let rules = "rule = [{who = ['anyone'], may = ['lock', 'reserve']}, {who = ['token:ops'], may = ['configure']}]";
    Site::new(&(tokens + rules))
}

fn session_of(daemon: &Daemon, token: &str) -> V1 {
    let mut session = session(daemon);
    assert_eq!(session.request(json!({"op": "hello", "token": token}))["ok"], true);
    session
}

fn reserve(member: Option<&str>, reason: &str, who: &str) -> Value {
    json!({"do": "reserve", "name": "rig", "member": member, "reason": reason, "allow": [who]})
}

/// At another daemon, only the allowed identity gets a reserved member or a frozen lock, even
/// behind a waiter, and only if it passes every pause.
#[test]
fn a_reservation_admits_only_those_it_allows() {
    let site = lab();
    let (one, two) = (site.daemon(), site.daemon());
    let freeze = json!({"do": "reserve", "name": "deploy.*", "reason": "freeze", "allow": ["token:alice"]});
    let changes = [rigs(0..2), reserve(Some("m0"), "night", "token:alice"), freeze, pause("deploy.db")];
    assert_eq!(session_of(&one, "ops").request(json!({"op": "configure", "changes": changes}))["ok"], true);
    for mut other in [session(&two), session_of(&two, "bob")] {
        assert_eq!(take_rig(&mut other, "m0")["error"], "busy");
        assert_refused(
            &other.request(json!({"op": "acquire", "lock": "deploy.web"})),
            "busy",
            "reserved for token:alice",
        );
    }
    let _waiters = [&one, &two].map(|daemon| enqueue(session_of(daemon, "bob"), "deploy.web", json!({})));
    let mut alice = enqueue(session_of(&two, "alice"), "deploy.web", json!({}));
    granted(&mut alice);
    assert_eq!(take_rig(&mut alice, "m0")["ok"], true);
    assert!(!alice.gets("deploy.db"));
    alice.release("deploy.web");
    assert_eq!(peek(&two, "deploy.web")["holders"], json!([]));
}

/// The right `reserve` begins, renews and ends one's own reservation of a member, and no more.
#[test]
fn the_right_to_reserve_touches_nothing_of_others() {
    let site = lab();
    let daemon = site.daemon();
    let step =
        |verb: &str, member: &str, reason: &str| json!({"do": verb, "name": "rig", "member": member, "reason": reason});
    let resume = |member: &str| json!({"do": "resume", "name": "rig", "member": member});
    for (who, change, word) in [
        ("ops", rigs(0..3), ""),
        ("alice", reserve(Some("m0"), "night", "me"), ""),
        ("alice", reserve(Some("m0"), "night", "token:alice"), ""),
        ("alice", reserve(Some("m0"), "again", "me"), "busy"),
        ("bob", reserve(Some("m0"), "night", "me"), "busy"),
        ("bob", reserve(Some("m0"), "mine", "me"), "busy"),
        ("bob", resume("m0"), "denied"),
        ("bob", step("lift", "m0", "night"), "denied"),
        ("bob", step("pause", "m1", "mine"), "denied"),
        ("bob", reserve(Some("m1"), "hers", "token:alice"), "denied"),
        ("bob", reserve(None, "all", "me"), "denied"),
        ("ops", reserve(Some("m1"), "repair", "bob"), "bad_request"),
        ("ops", reserve(Some("m1"), "repair", "token:bob"), ""),
        ("bob", resume("m1"), "denied"),
        ("ops", step("pause", "m0", "broken"), ""),
        ("alice", resume("m0"), "denied"),
        ("alice", step("lift", "m0", "night"), ""),
        ("alice", reserve(Some("m0"), "broken", "me"), "denied"),
        ("bob", reserve(Some("m2"), "mine", "me"), ""),
        ("bob", resume("m2"), ""),
        ("ops", reserve(None, "release", "me"), ""),
        ("bob", reserve(Some("m2"), "mine", "me"), "busy"),
    ] {
        let reply = session_of(&daemon, who).request(json!({"op": "configure", "changes": [change]}));
        assert_eq!(reply["error"].as_str().unwrap_or_default(), word, "{who}: {change}: {reply}");
    }
    assert_refused(&try_change(&daemon, &[reserve(Some("m2"), "mine", "me")]), "denied", "cannot verify");
}

/// The right is for names; `admin` does not include it, and others' settings are not shown.
#[test]
fn changing_is_a_right() {
    let site = Site::new(ALL);
    let rule = |may: &str, names: &str| format!("[[rule]]\nwho = [\"anyone\"]\nmay = [{may}]\nnames = [\"{names}\"]\n");
    change(&site.daemon(), pause("secret"));
    fs::write(site.rules(), rule("\"configure\"", "team.*") + &rule("\"kick\", \"admin\"", "*")).expect("it is ours");
    let daemon = site.daemon();
    for denied in [resume("secret"), pause("*"), json!({"do": "clear"})] {
        assert_refused(&try_change(&daemon, &[pause("team.a"), denied]), "denied", "may not pause");
    }
    change(&daemon, pause("team.b"));
    let names = session(&daemon).request(json!({"op": "settings"}))["names"].clone();
    assert!(names[0]["name"] == "team.b" && names[1].is_null(), "{names}");
}

fn doctor(directory: &Path) -> String {
    ended(command("unix:/nonexistent/socket", &["doctor", &directory.display().to_string()])).out
}

/// One damaged copy refuses nothing and forgets nothing. Two refuse every name, until either
/// remedy is used.
#[test]
fn settings_survive_one_damaged_copy() {
    let site = Site::new(ALL);
    let (first, copy) = (site.file("settings"), site.file("settings.copy"));
    for (damaged, other) in [(&first, "x"), (&copy, "y")] {
        change(&site.daemon(), pause("a"));
        assert_eq!(fs::read(&first).expect("it is there"), fs::read(&copy).expect("it is there"));
        fs::write(damaged, "garbage").expect("it is ours");
        let daemon = site.daemon();
        assert_refused(&try_lock(&daemon, "a"), "busy", "freeze");
        assert_eq!(try_lock(&daemon, other)["ok"], true);
    }
    assert!(doctor(&site.locks()).contains("settings.copy is damaged or missing"));
    let daemon = site.daemon();
    fs::write(&first, "").expect("it is ours");
    eventually("it is noticed", || try_lock(&daemon, "c")["error"] == "storage");
    assert_refused(&try_lock(&site.daemon(), "b"), "storage", "distrilock pool apply FILE");
    assert_refused(&try_change(&daemon, &[resume("a")]), "storage", "both damaged");
    assert!(doctor(&site.locks()).contains("both damaged"));
    change(&daemon, json!({"do": "clear"}));
    assert_refused(&try_lock(&daemon, "a"), "busy", "freeze");
    assert_eq!(try_lock(&daemon, "d")["ok"], true);
    fs::remove_file(first).and_then(|()| fs::remove_file(copy)).expect("they are ours");
    eventually("it is logged", || daemon.said().contains("the settings have vanished"));
    assert_refused(&try_lock(&daemon, "a"), "busy", "freeze");
    eventually("the pause is written again", || site.file("settings.copy").exists());
    assert_refused(&try_lock(&site.daemon(), "a"), "busy", "freeze");
    change(&daemon, resume("a"));
    assert_eq!(try_lock(&daemon, "a")["ok"], true);
}

/// A name has become a pool while a job has one of its slots. A request that replaces waits for
/// that job, as any other does.
#[test]
fn a_replacing_waiter_for_a_pool_outlasts_slots() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    let mut holder = session(&daemon);
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "x", "slots": 4}))["ok"], true);
    change(&daemon, json!({"do": "set", "name": "x", "size": 2}));
    let mut request = json!({"op": "acquire", "lock": "x", "mode": "pool", "replace": "waiting", "wait_ms": 200});
    assert_eq!(session(&daemon).request(request.clone())["error"], "timeout");
    holder.release("x");
    request["wait_ms"] = Value::Null;
    assert_eq!(session(&daemon).request(request)["ok"], true);
}

/// Deleting both copies while no daemon runs is a reset, which the next daemon logs. A directory
/// that never had settings is none.
#[test]
fn deleted_settings_are_a_reset() {
    let site = Site::new(ALL);
    let first = site.daemon();
    change(&first, pause("a"));
    eventually("the change is logged", || first.said().contains("changed a"));
    assert!(!first.said().contains("vanished"), "{}", first.said());
    drop(first);
    ["settings", "settings.copy"].iter().for_each(|name| fs::remove_file(site.file(name)).expect("it is ours"));
    let daemon = site.daemon();
    assert_eq!(try_lock(&daemon, "a")["ok"], true);
    eventually("it is logged", || daemon.said().contains("the settings have vanished"));
}

/// A daemon of 0.4 has rewritten the settings without the policy and the reservation. They are put
/// back, whether this release was running or not. So is what that release's `pool apply` drops.
#[test]
fn what_an_earlier_release_drops_is_put_back() {
    let site = Site::new(ALL);
    let set = json!({"do": "set", "name": "rig", "members": [{"name": "rig1"}]});
    let policy = json!({"do": "policy", "name": "rig", "fixed_order": true, "pause_after": 3});
    let reserve = json!({"do": "reserve", "name": "rig", "member": "rig1", "reason": "r", "allow": ["unix:joe"]});
    let names = |daemon: &Daemon| V1::connect(&daemon.tcp()).request(json!({"op": "settings"}))["names"].take();
    let mut daemon = site.daemon();
    V1::connect(&daemon.tcp()).configure(&json!([set, policy, reserve]));
    let whole = names(&daemon);
    let mut left = whole.clone();
    left[0].as_object_mut().expect("a name").retain(|key, _| key != "fixed_order" && key != "pause_after");
    left[0]["pauses"][0].as_object_mut().expect("a pause").retain(|key, _| key != "allow" && key != "owner");
    for is_running in [true, false] {
        if !is_running {
            daemon.signal(Signal::SIGTERM);
            daemon.wait();
        }
        site.write_settings(&left);
        if !is_running {
            daemon = site.daemon();
        }
        eventually("it is logged", || daemon.said().contains("of rig, and that is put back"));
        assert_eq!(names(&daemon), whole);
        assert!(fs::read_to_string(site.file("settings")).expect("it is ours").contains("pause_after"));
    }
    for (command, is_kept) in [(Value::Null, true), (json!("sync.py"), false)] {
        let mut session = V1::connect(&daemon.tcp());
        session.request(json!({"op": "hello", "pid": 7, "command": command}));
        session.configure(&json!([{"do": "clear"}, set]));
        assert_eq!(names(&daemon) == whole, is_kept, "{command}");
    }
}

/// A later release has stored a field that this one does not know. A change keeps it.
#[test]
fn unknown_settings_survive_a_change() {
    let site = Site::new(ALL);
    let daemon = site.daemon();
    change(&daemon, pause("a"));
    site.write_settings(&json!([{"name": "seats", "size": 2, "quota": {"joe": 1}}]));
    change(&daemon, json!({"do": "set", "name": "seats", "size": 3}));
    let stored = fs::read_to_string(site.file("settings")).expect("it is ours");
    assert!(stored.contains(r#""quota":{"joe":1}"#) && stored.contains(r#""size":3"#), "{stored}");
}

/// Settings vanish while a daemon is frozen that knows a pause. Another one that starts then grants
/// nothing, until either remedy. A daemon that sees its pools vanish reports that until they are
/// back.
#[test]
fn vanished_settings_are_reported() {
    let site = Site::new(ALL);
    let delete = |names: &[&str]| names.iter().for_each(|name| fs::remove_file(site.file(name)).expect("it is ours"));
    for applies in [true, false] {
        let frozen = site.daemon();
        change(&frozen, pause("a"));
        frozen.signal(Signal::SIGSTOP);
        let state = || fs::read_to_string(format!("/proc/{}/stat", frozen.pid())).expect("it is our child");
        eventually("it is stopped", || state().contains(") T "));
        delete(&["settings", "settings.copy"]);
        let daemon = site.setup().in_real_time().start();
        assert_refused(&try_lock(&daemon, "a"), "storage", "have vanished");
        assert_refused(&try_change(&daemon, &[resume("b")]), "storage", "have vanished");
        if applies {
            try_change(&daemon, &[json!({"do": "clear"})]);
        } else {
            delete(&["settings-note"]);
        }
        eventually("it grants again", || try_lock(&daemon, "a")["ok"] == true);
    }
    let (daemon, pool) = (site.daemon(), json!({"do": "set", "name": "seats", "size": 2}));
    let is_reported =
        || V1::connect(&daemon.tcp()).request(json!({"op": "health"})).to_string().contains("settings_lost");
    change(&daemon, pool.clone());
    delete(&["settings.copy", "settings"]);
    eventually("the loss is reported", is_reported);
    change(&daemon, pool);
    eventually("the problem is gone", || !is_reported());
}

/// An empty first copy without a second is damage, unless no change was ever made. Deleting it is
/// a remedy.
#[test]
fn emptied_settings_are_damaged() {
    let site = Site::new(ALL);
    let unknown = [json!({"do": "remove", "name": "rig", "members": ["x"]})];
    assert_refused(&try_change(&site.daemon(), &unknown), "mismatch", "no member");
    assert_eq!(try_lock(&site.daemon(), "b")["ok"], true);
    change(&site.daemon(), pause("a"));
    fs::write(site.file("settings"), "").and_then(|()| fs::remove_file(site.file("settings.copy"))).expect("ours");
    let daemon = site.daemon();
    assert_refused(&try_lock(&daemon, "a"), "storage", "both damaged");
    eventually("it is logged", || daemon.said().contains("nothing new is granted"));
    fs::remove_file(site.file("settings")).expect("it is ours");
    assert_refused(&try_change(&daemon, &unknown), "mismatch", "no member");
    assert_eq!(try_lock(&daemon, "a")["ok"], true);
}

/// Pauses of a name, a pattern or a member stack by their reasons; one can end alone, or all.
#[test]
fn pauses_stack_by_their_reasons() {
    const LATER_MS: u64 = 1 << 50;
    let site = Site::new(ALL);
    let daemon = site.daemon();
    change(&daemon, json!({"do": "set", "name": "rig", "members": [{"name": "a"}]}));
    let take = || session(&daemon).request(json!({"op": "acquire", "lock": "rig", "mode": "pool"}));
    for (name, member) in [("rig", None), ("r*", None), ("rig", Some("a"))] {
        let reasons_after = |mut step: Value| {
            (step["name"], step["member"]) = (json!(name), json!(member));
            change(&daemon, step);
            let reply = session(&daemon).request(json!({"op": "settings", "lock": name}));
            let pauses = reply["names"][0]["pauses"].as_array().into_iter().flatten();
            pauses.filter_map(|pause| pause["reason"].as_str()).collect::<String>()
        };
        assert_eq!(reasons_after(json!({"do": "pause", "reason": "x", "until_unix_ms": LATER_MS})), "x");
        assert_eq!(reasons_after(json!({"do": "pause", "reason": "y"})), "yx");
        assert_eq!(reasons_after(json!({"do": "pause", "reason": "y", "until_unix_ms": LATER_MS - 1})), "xy");
        assert_eq!(reasons_after(json!({"do": "pause", "reason": "z"})), "zxy");
        assert_eq!(reasons_after(json!({"do": "lift", "reason": "z"})), "xy");
        assert_eq!(take()["error"], "busy");
        assert_eq!(reasons_after(json!({"do": "resume"})), "");
    }
    assert_eq!(take()["ok"], true);
}

/// The reply names a daemon that is stopped, and one that has only the socket of an earlier
/// release; not one that has died.
#[test]
fn daemons_that_do_not_confirm_are_named() {
    let site = Site::new(ALL);
    let (daemon, stopped) = (site.setup().in_real_time().start(), site.daemon());
    let _earlier = listen_as_peer(&site.file("7-0.sock"));
    site.daemon().kill();
    stopped.signal(Signal::SIGSTOP);
    let state = || fs::read_to_string(format!("/proc/{}/stat", stopped.pid())).expect("it is our child");
    eventually("it is stopped", || state().contains(") T "));
    let reply = try_change(&daemon, &[pause("a")]);
    stopped.signal(Signal::SIGCONT);
    let named: Vec<_> =
        reply["unconfirmed"].as_array().into_iter().flatten().map(|it| json!([it["pid"], it["cause"]])).collect();
    assert_eq!(named, [json!([7, "earlier_release"]), json!([stopped.pid().as_raw(), "no_answer"])]);
    eventually("it catches up", || peek(&stopped, "a")["pause"]["reason"] == "freeze");
}
