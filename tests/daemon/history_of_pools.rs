//! Pauses, changes of settings, members, and failed and replaced jobs in the history.

use distrilock_testing::queue::enqueue;
use distrilock_testing::{Daemon, Setup, V1, eventually, unix_ms};
use serde_json::{Value, json};

fn setup() -> Setup {
    Daemon::setup().flag("--access", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml"))
}

#[track_caller]
fn done(client: &mut V1, request: Value) -> Value {
    let reply = client.request(request);
    assert_eq!(reply["ok"], true, "{reply}");
    reply
}

fn client(daemon: &Daemon, user: &str) -> V1 {
    let mut client = V1::connect(&daemon.tcp());
    done(&mut client, json!({"op": "hello", "user": user}));
    client
}

fn configure(daemon: &Daemon, user: &str, changes: &[Value]) {
    done(&mut client(daemon, user), json!({"op": "configure", "changes": changes}));
}

/// One list of all pages.
fn history(daemon: &Daemon, mut query: Value, list: &str) -> Vec<Value> {
    let (mut asker, mut all) = (V1::connect(&daemon.tcp()), Vec::new());
    query["op"] = json!("history");
    loop {
        let page = done(&mut asker, query.clone());
        assert!(page["incomplete"].is_null(), "{}", page["incomplete"]);
        all.extend(page[list].as_array().cloned().unwrap_or_default());
        if page["next"].is_null() {
            return all;
        }
        query["after"] = page["next"].clone();
    }
}

fn changes(daemon: &Daemon, lock: Option<&str>) -> Vec<String> {
    let line = |change: &Value| {
        let fields = ["lock", "member", "what", "by", "text", "ended", "ended_by"].iter();
        Vec::from_iter(fields.filter_map(|field| change[field].as_str()?.split('@').next())).join(" ")
    };
    let mut lines =
        Vec::from_iter(history(daemon, json!({"settings": true, "lock": lock}), "changes").iter().map(line));
    lines.sort();
    lines
}

/// Pauses begin at one daemon, and end at another or by themselves. Each has one row, for clients
/// that may see its name.
#[test]
fn pauses_and_changes_have_their_authors() {
    let folder = tempfile::tempdir().expect("a folder");
    let rules = folder.path().join("access.toml");
    std::fs::write(&rules, "[[rule]]\nwho = [\"anyone\"]\nnames = [\"rig\"]\nmay = [\"look\"]\n").expect("a file");
    let one = setup().start();
    let other = setup().directory(one.directory()).start();
    let ruled = Daemon::setup().directory(one.directory()).flag("--access", &rules.to_string_lossy()).start();
    let first = [
        json!({"do": "set", "name": "rig", "members": [{"name": "a"}, {"name": "b"}]}),
        json!({"do": "set", "name": "seat", "size": 40}),
        json!({"do": "pause", "name": "r*", "reason": "freeze", "until_unix_ms": unix_ms() + 3000}),
        json!({"do": "pause", "name": "rig", "member": "a", "reason": "fan"}),
        json!({"do": "reserve", "name": "rig", "member": "b", "reason": "mine", "allow": ["unix:root"]}),
    ];
    configure(&one, "joe", &first);
    let second =
        [json!({"do": "resume", "name": "rig", "member": "a"}), json!({"do": "set", "name": "seat", "size": 2})];
    configure(&other, "ann", &second);
    let all = [
        "r* paused joe freeze expired",
        "rig a paused joe fan resumed ann",
        "rig b paused joe mine",
        "rig changed joe added a, b",
        "seat changed ann size 2 (was 40)",
        "seat changed joe size 40",
    ];
    eventually("the history has all of it", || changes(&one, None) == all);
    assert_eq!(changes(&ruled, Some("rig")), all[..4]);
    assert_eq!(changes(&ruled, None), all[1..4]);
    assert!(history(&one, json!({"settings": true}), "changes").iter().any(|it| it["allow"] == json!(["unix:root"])));
    assert!(history(&one, json!({}), "events").is_empty());
}

/// A job on 300 of 400 members fails at once, and reports twice. It has its members and its first
/// status, and pages have each member and each pause once.
#[test]
fn a_short_failure_counts_for_each_member() {
    let daemon = setup().start();
    let names = Vec::from_iter((0..400).map(|number| format!("{number:0>64}")));
    let members = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
    configure(&daemon, "joe", &[json!({"do": "set", "name": "rig", "members": members})]);
    let mut job = client(&daemon, "ci");
    done(&mut job, json!({"op": "acquire", "lock": "rig", "mode": "pool", "take": 300}));
    done(&mut job, json!({"op": "restrict"}));
    for status in [3, 0] {
        done(&mut job, json!({"op": "report", "lock": "rig", "status": status}));
    }
    job.release("rig");
    let pause = |name| json!({"do": "pause", "name": "rig", "member": name, "reason": "moving"});
    configure(&daemon, "joe", &Vec::from_iter(names.iter().map(pause)));
    let events = history(&daemon, json!({}), "events");
    assert_eq!((&events[0]["status"], events[0]["members"].as_array().map(Vec::len)), (&json!(3), Some(300)));
    let summaries = history(&daemon, json!({"summary": true, "by_member": true}), "summaries");
    assert_eq!(Vec::from_iter(summaries.iter().map(|it| it["member"].clone())), names);
    assert_eq!(summaries.iter().filter(|it| it["failed"] == 1).count(), 300);
    assert_eq!(changes(&daemon, None).len(), 401);
}

/// A request inherits the place of one that has waited, is replaced in turn, and the third one is
/// granted. Only the first has the long wait.
#[test]
fn replaced_jobs_have_their_own_waits() {
    let daemon = Daemon::start();
    let mut holder = client(&daemon, "holder");
    holder.acquire("db");
    let request = |user| enqueue(client(&daemon, user), "db", json!({"replace": "waiting"}));
    let mut last = request("first");
    eventually("it has waited a second", || history(&daemon, json!({}), "events").len() == 2);
    for user in ["second", "third"] {
        let newer = request(user);
        assert_eq!(last.receive()["error"], "replaced");
        last = newer;
    }
    holder.release("db");
    assert_eq!(last.receive()["ok"], true);
    done(&mut last, json!({"op": "report", "lock": "db", "status": 1}));
    last.release("db");
    let events = history(&daemon, json!({}), "events");
    let of = |user: &str| events.iter().find(|event| event["user"] == user).expect("each has an event");
    let asked_ms = |user| of(user)["asked_at_ms"].as_u64().expect("a time");
    assert!(events.len() == 4 && asked_ms("second").min(asked_ms("third")) > asked_ms("first") + 900, "{events:?}");
    assert_eq!(["first", "second", "third"].map(|user| &of(user)["ended"]), ["replaced", "replaced", "released"]);
    let summary = &history(&daemon, json!({"summary": true}), "summaries")[0];
    assert_eq!([&summary["replaced"], &summary["failed"]], [2, 1]);
}
