//! Sessions within others, at one daemon and at several.

use std::time::Duration;
use std::{fs, thread};

use distrilock_testing::queue::{enqueue, granted};
use distrilock_testing::{Daemon, Manager, V1, command, ended, eventually};
use serde_json::{Value, json};

/// A session that takes what `acquire` says and encloses others, and its key.
pub(crate) fn outer(address: &str, mut acquire: Value) -> (V1, Value) {
    let mut session = V1::connect(address);
    let key = session.request(json!({"op": "job", "encloses": "all"}))["key"].clone();
    acquire["op"] = json!("acquire");
    assert_eq!(session.request(acquire)["ok"], true);
    (session, key)
}

pub(crate) fn inner(address: &str, keys: &[&Value]) -> V1 {
    let mut session = V1::connect(address);
    assert_eq!(session.request(json!({"op": "job", "within": keys}))["ok"], true);
    session
}

/// Asks without a limit, and does not wait for anything.
pub(crate) fn ask(mut session: V1, mut acquire: Value) -> V1 {
    (acquire["op"], acquire["wait_ms"]) = (json!("acquire"), Value::Null);
    session.send(&acquire);
    session
}

/// The message of the refusal that comes next, which is about the session's job.
#[track_caller]
pub(crate) fn deadlock(session: &mut V1) -> String {
    let reply = session.receive();
    assert_eq!((&reply["error"], &reply["job"]), (&json!("deadlock"), &json!(true)), "{reply}");
    let message = reply["message"].as_str().expect("a refusal has a message");
    assert_eq!(reply["held_around"], message.starts_with("the distrilock run around this program holds"), "{reply}");
    message.to_owned()
}

fn two_daemons() -> (Daemon, Daemon) {
    let one = Daemon::start();
    let other = Daemon::setup().directory(one.directory()).start();
    (one, other)
}

/// Anyone may lock, without a priority. The token `secret` is an identity of its own.
pub(crate) fn without_priorities() -> (Daemon, tempfile::TempDir) {
    let folder = tempfile::tempdir().expect("there is room");
    let rules = folder.path().join("access.toml");
    let text = "[tokens]\nci = [\"sha256:2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b\"]\n\
                [[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"look\"]\npriority_max = 0\n";
    fs::write(&rules, text).expect("it is our folder");
    (Daemon::setup().flag("--access", rules.to_str().expect("it is text")).start(), folder)
}

/// What the enclosing sessions alone keep out is refused, at either daemon; a try is only busy.
#[test]
fn a_job_does_not_wait_for_itself() {
    let (one, other) = two_daemons();
    let (_outer, key) = outer(&one.tcp(), json!({"locks": ["x", {"lock": "gpu", "slots": 2}]}));
    let (_middle, middle) = outer(&one.tcp(), json!({"lock": "gpu", "slots": 2}));
    let mut refused = Vec::new();
    for daemon in [&one, &other] {
        for acquire in [json!({"lock": "x", "mode": "shared"}), json!({"lock": "gpu", "slots": 2})] {
            refused.push(ask(inner(&daemon.tcp(), &[&key, &middle]), acquire));
        }
    }
    refused.push(ask(inner(&one.tcp(), &[&key]), json!({"locks": ["free", "x"]})));
    for mut session in refused {
        assert!(deadlock(&mut session).starts_with("the distrilock run around this program holds"));
    }
    assert_eq!(inner(&one.tcp(), &[&key]).request(json!({"op": "acquire", "lock": "x"}))["error"], "busy");
}

/// A writer of the highest priority waits for the outer reader: inner readers go first, wherever
/// the writer and they are.
#[test]
fn an_inner_request_passes_those_who_wait_for_its_job() {
    let (one, other) = two_daemons();
    let mut all = Vec::new();
    for (lock, writers, readers) in [("a", &one, &one), ("b", &one, &other), ("c", &other, &one), ("d", &other, &other)]
    {
        let read = json!({"lock": lock, "mode": "shared"});
        let (outer, key) = outer(&one.tcp(), read.clone());
        let writer = enqueue(V1::connect(&writers.tcp()), lock, json!({"priority": 100}));
        all.push((outer, writer, ask(inner(&readers.tcp(), &[&key]), read)));
    }
    for (outer, mut writer, mut reader) in all {
        granted(&mut reader);
        drop((reader, outer));
        granted(&mut writer);
    }
}

/// Passing needs no right to a priority. A guessed key, or that of an ended session, gives nothing.
#[test]
fn only_the_key_of_a_holder_passes() {
    let (daemon, _rules) = without_priorities();
    let (address, read) = (daemon.tcp(), json!({"op": "acquire", "lock": "db", "mode": "shared"}));
    let (_outer, key) = outer(&address, read.clone());
    let (mut ended, old_key) = outer(&address, read.clone());
    ended.request(json!({"op": "bye"}));
    let _writer = enqueue(V1::connect(&address), "db", json!({}));
    for wrong in [json!("0".repeat(32)), old_key] {
        assert_eq!(inner(&address, &[&wrong]).request(read.clone())["error"], "busy");
    }
    assert_eq!(inner(&address, &[&key]).request(read)["ok"], true);
}

/// The inner session's daemon last read the boards while the job still had the lock.
#[test]
fn a_hold_that_ended_at_another_daemon_passes_no_pause() {
    let [one, other] = with_pools(&["rigs"]);
    let third = Daemon::setup().directory(one.directory()).start();
    let (mut outer, key) = outer(&one.tcp(), json!({"lock": "db", "mode": "shared"}));
    let shows_holder = |daemon: &Daemon, question: &Value| {
        V1::connect(&daemon.tcp()).request(question.clone()).to_string().contains(r#""session":"#)
    };
    let list = json!({"op": "list", "all": true});
    eventually("the third daemon shows the hold", || shows_holder(&third, &list));
    // Unlike a list, a peek causes only one reading.
    let peek = json!({"op": "peek", "lock": "db", "all": true});
    eventually("the other daemon shows the hold", || shows_holder(&other, &peek));
    outer.request(json!({"op": "bye"}));
    eventually("the hold has left its board", || !shows_holder(&third, &list));
    // A reading is fresh for 1.5 s, and to ask the daemon about its age would renew it.
    thread::sleep(Duration::from_millis(1600));

    let pause = json!({"op": "configure", "changes": [{"do": "pause", "name": "db", "reason": "freeze"}]});
    assert_eq!(V1::connect(&other.tcp()).request(pause)["ok"], true);
    let acquire = json!({"op": "acquire", "lock": "db", "mode": "shared", "wait_ms": 1500});
    let reply = inner(&other.tcp(), &[&key]).request(acquire);
    assert_eq!((&reply["error"], &reply["paused"]), (&json!("timeout"), &json!(true)), "{reply}");
}

/// A pause lets a job finish, so its inner sessions can still share its lock.
#[test]
fn an_inner_request_passes_a_pause_of_its_jobs_lock() {
    let [daemon, _] = with_pools(&["rigs"]);
    let read = json!({"op": "acquire", "lock": "db", "mode": "shared"});
    let (_outer, key) = outer(&daemon.tcp(), read.clone());
    V1::connect(&daemon.tcp()).configure(&json!([{"do": "pause", "name": "db", "reason": "freeze"}]));
    assert_eq!(V1::connect(&daemon.tcp()).request(read.clone())["paused"], true);
    assert_eq!(inner(&daemon.tcp(), &[&key]).request(read)["ok"], true);
    let both = json!({"locks": ["a-tape", {"lock": "db", "mode": "shared"}]});
    granted(&mut ask(inner(&daemon.tcp(), &[&key]), both));
}

/// The refusal comes before the request queues, so even the shortest wait gets it.
#[test]
fn a_short_wait_for_the_own_job_is_refused_too() {
    let daemon = Daemon::start();
    let (_outer, key) = outer(&daemon.tcp(), json!({"lock": "x"}));
    let mut session = inner(&daemon.tcp(), &[&key]);
    session.send(&json!({"op": "acquire", "lock": "x", "wait_ms": 1}));
    deadlock(&mut session);
}

/// A job that has been kicked releases its lock whatever its inner sessions do, so they may wait.
#[test]
fn a_kicked_job_is_waited_for() {
    let folder = tempfile::tempdir().unwrap();
    let socket = format!("unix:{}/socket", folder.path().display());
    let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
    let (mut outer, key) = outer(&daemon.tcp(), json!({"lock": "x"}));
    assert_eq!(ended(command(&socket, &["kick", "x", "--reason", "hangs", "--after", "1h"])).code(), 0);
    assert_eq!(outer.receive()["event"], "revoke");
    let mut waiter = ask(inner(&daemon.tcp(), &[&key]), json!({"lock": "x"}));
    waiter.ping();
    outer.send(&json!({"op": "bye"}));
    granted(&mut waiter);
}

/// Siblings that want the same lock take turns.
#[test]
fn siblings_take_turns() {
    let daemon = Daemon::start();
    let (_outer, key) = outer(&daemon.tcp(), json!({"lock": "make"}));
    let mut first = inner(&daemon.tcp(), &[&key]);
    first.acquire("db");
    let _next_job = enqueue(V1::connect(&daemon.tcp()), "make", json!({}));
    let mut second = enqueue(inner(&daemon.tcp(), &[&key]), "db", json!({}));
    // Once this is refused, the detector has seen them.
    let (_other, other_key) = outer(&daemon.tcp(), json!({"lock": "tape"}));
    let _both = gathering(&daemon, "disk", "tape");
    deadlock(&mut ask(inner(&daemon.tcp(), &[&other_key]), json!({"lock": "disk"})));
    first.release("db");
    granted(&mut second);
}

/// A request that has gathered one lock and waits for the other. Its session sorts first if two
/// requests are equally young.
fn gathering(daemon: &Daemon, gathered: &str, awaited: &str) -> V1 {
    let session = ask(V1::connect(&daemon.tcp()), json!({"locks": [gathered, awaited]}));
    let mut looking = V1::connect(&daemon.tcp());
    eventually("it waits", || looking.request(json!({"op": "peek", "lock": awaited}))["waiters"] == 1);
    session
}

/// A cycle through a lock that a request for several has only gathered: the youngest request is
/// refused, and the other job goes on.
#[test]
fn a_cycle_through_a_gathered_lock() {
    let daemon = Daemon::start();
    let (outer, key) = outer(&daemon.tcp(), json!({"lock": "tape"}));
    let mut both = gathering(&daemon, "db", "tape");
    let message = deadlock(&mut ask(inner(&daemon.tcp(), &[&key]), json!({"lock": "db"})));
    assert!(message.contains("waits for db") && message.contains("waits for tape"), "{message}");
    drop(outer);
    granted(&mut both);
}

/// A wait with a limit ends a cycle of jobs by itself, so nobody is refused for it.
#[test]
fn a_cycle_with_a_limited_wait() {
    let daemon = Daemon::start();
    let [(one, one_key), (_other, other_key)] = ["a", "b"].map(|lock| outer(&daemon.tcp(), json!({"lock": lock})));
    let mut limited = inner(&daemon.tcp(), &[&one_key]);
    limited.send(&json!({"op": "acquire", "lock": "b", "wait_ms": 3_600_000}));
    limited.ping();
    let mut unlimited = enqueue(inner(&daemon.tcp(), &[&other_key]), "a", json!({}));
    // Once this is refused, the detector has seen them.
    let (_third, third_key) = outer(&daemon.tcp(), json!({"lock": "tape"}));
    let _both = gathering(&daemon, "disk", "tape");
    deadlock(&mut ask(inner(&daemon.tcp(), &[&third_key]), json!({"lock": "disk"})));
    limited.ping();
    drop((limited, one));
    granted(&mut unlimited);
}

/// A key that has leaked to another identity passes no queue, and gets nobody else refused.
#[test]
fn the_key_in_the_hands_of_another_identity() {
    let (daemon, _rules) = without_priorities();
    let (address, read) = (daemon.tcp(), json!({"op": "acquire", "lock": "db", "mode": "shared"}));
    let (outer, key) = outer(&address, read.clone());
    let mut stranger = V1::connect(&address);
    assert_eq!(stranger.request(json!({"op": "hello", "token": "secret"}))["ok"], true);
    assert_eq!(stranger.request(json!({"op": "job", "within": [key]}))["ok"], true);
    let mut writer = enqueue(V1::connect(&address), "db", json!({}));
    assert_eq!(stranger.request(read)["error"], "busy");
    let mut younger = V1::connect(&address);
    younger.acquire("disk");
    let mut stranger = enqueue(stranger, "disk", json!({}));
    let mut younger = ask(younger, json!({"lock": "db"}));
    deadlock(&mut stranger);
    drop(outer);
    granted(&mut writer);
    drop(writer);
    granted(&mut younger);
}

/// Jobs at two daemons wait for each other: for their locks, for slots, behind a writer, and for
/// either of two names. In each cycle exactly one session is refused, and the others go on.
#[test]
fn cycles_across_daemons() {
    let (one, other) = two_daemons();
    let job = |daemon: &Daemon, holds: Value, wants: &[Value]| {
        let (outer, key) = outer(&daemon.tcp(), holds);
        (Some(outer), inner(&daemon.tcp(), &[&key]), wants.to_vec())
    };
    let lock = |name| json!({"lock": name});
    let (slot, read) = (json!({"lock": "gpu", "slots": 2}), json!({"lock": "db", "mode": "shared"}));
    let mut cycles = [
        vec![job(&one, lock("a"), &[lock("b")]), job(&other, lock("b"), &[lock("a")])],
        [&one, &other].map(|daemon| job(daemon, slot.clone(), std::slice::from_ref(&slot))).into(),
        vec![job(&one, read.clone(), &[lock("tape")]), job(&other, lock("tape"), &[read])],
        vec![job(&one, lock("p"), &[lock("q"), lock("r")]), job(&other, json!({"locks": ["q", "r"]}), &[lock("p")])],
    ];
    cycles[2].push((None, enqueue(V1::connect(&other.tcp()), "db", json!({})), Vec::new()));
    thread::scope(|scope| {
        let begin = |(outer, inner, wants): (Option<V1>, V1, Vec<Value>)| {
            let mut inner = wants.into_iter().fold(inner, ask);
            scope.spawn(move || {
                let reply = inner.receive();
                drop((inner, outer));
                reply
            })
        };
        let running = cycles.map(|cycle| cycle.into_iter().map(begin).collect::<Vec<_>>());
        for (cycle, name) in running.into_iter().zip(["for a,", "for gpu,", "for db,", "for p,"]) {
            let replies: Vec<Value> = cycle.into_iter().map(|thread| thread.join().expect("it has a reply")).collect();
            let refused: Vec<&Value> = replies.iter().filter(|reply| reply["ok"] != true).collect();
            let [refused] = refused[..] else { panic!("{replies:?}") };
            let message = refused["message"].as_str().unwrap_or_default();
            assert!(refused["error"] == "deadlock" && message.contains(name), "{replies:?}");
        }
    });
}

/// An inner request does not replace the session around it, whether it is refused or granted.
#[test]
fn a_job_does_not_replace_itself() {
    let daemon = Daemon::start();
    let replacing = |mode| json!({"lock": "deploy", "mode": mode, "wait_ms": null, "replace": "all"});
    let (mut outer, key) = outer(&daemon.tcp(), replacing("shared"));
    deadlock(&mut ask(inner(&daemon.tcp(), &[&key]), replacing("exclusive")));
    let mut reader = ask(inner(&daemon.tcp(), &[&key]), replacing("shared"));
    granted(&mut reader);
    reader.ping();
    outer.send(&json!({"op": "verify", "lock": "deploy"}));
    assert_eq!(outer.receive(), json!({"ok": true, "lock": "deploy"}));
}

/// A key is still valid in the daemon's next process.
#[test]
fn keys_survive_a_restart() {
    let mut manager = Manager::start();
    let (_outer, key) = outer(&manager.address(), json!({"lock": "x"}));
    let earlier = inner(&manager.address(), &[&key]);
    manager.leave();
    manager.run("");
    for session in [earlier, inner(&manager.address(), &[&key])] {
        deadlock(&mut ask(session, json!({"lock": "x"})));
    }
}

/// Too many keys and late ones are refused, and the session goes on.
#[test]
fn wrong_keys_do_not_end_the_session() {
    let daemon = Daemon::start();
    let mut session = V1::connect(&daemon.tcp());
    let within = |count| json!({"op": "job", "within": vec!["a".repeat(32); count]});
    assert_eq!(session.request(within(32))["ok"], true);
    assert_eq!(session.request(within(33))["error"], "bad_request");
    assert_eq!(session.request(json!({"op": "job", "encloses": "most"}))["error"], "bad_request");
    session.acquire("x");
    assert_eq!(session.request(within(1))["error"], "bad_request");
}

/// Two daemons, and these pools with the members `a`, `b` and `c`.
pub(crate) fn with_pools(names: &[&str]) -> [Daemon; 2] {
    let setup =
        || Daemon::setup().flag("--access", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml"));
    let one = setup().start();
    let other = setup().directory(one.directory()).start();
    let members = ["a", "b", "c"].map(|name| json!({"name": name}));
    let changes = Vec::from_iter(names.iter().map(|name| json!({"do": "set", "name": name, "members": members})));
    assert_eq!(V1::connect(&one.tcp()).request(json!({"op": "configure", "changes": changes}))["ok"], true);
    [one, other]
}

fn among(pool: &str, take: u32, members: &str) -> Value {
    json!({"lock": pool, "mode": "pool", "take": take, "where": {"@member": members}})
}

/// A job neither waits for its own member nor for a pool that it holds shared, at either daemon.
#[test]
fn a_job_does_not_wait_for_its_own_members() {
    let daemons = with_pools(&["p", "q"]);
    let (_member, member) = outer(&daemons[0].tcp(), among("p", 1, "a"));
    let (_shared, shared) = outer(&daemons[0].tcp(), json!({"lock": "q", "mode": "shared"}));
    let within = |daemon: &Daemon, acquire| ask(inner(&daemon.tcp(), &[&member, &shared]), acquire);
    let refused = daemons.each_ref().map(|daemon| ["p", "q"].map(|pool| within(daemon, among(pool, 2, "a,b"))));
    for mut session in refused.into_iter().flatten() {
        assert!(deadlock(&mut session).starts_with("the distrilock run around this program holds"));
    }
    daemons.iter().for_each(|daemon| granted(&mut within(daemon, among("p", 1, "a,b"))));
}

/// A run with `--close` has a member. Its command is refused that member at either daemon. Another
/// of its processes, and a command with a time limit, wait until the run releases it.
#[test]
fn the_command_of_a_closing_run_does_not_wait_for_its_member() {
    let daemons = with_pools(&["p"]);
    let mut run = V1::connect(&daemons[0].tcp());
    let key = run.request(json!({"op": "job", "encloses": "some"}))["key"].clone();
    let mut acquire = among("p", 1, "a");
    acquire["op"] = json!("acquire");
    assert_eq!(run.request(acquire.clone())["ok"], true);

    let mut worker = ask(inner(&daemons[0].tcp(), &[&key]), among("p", 1, "a"));
    assert_eq!(worker.request(json!({"op": "ping"}))["ok"], true);
    let mut limited = inner(&daemons[0].tcp(), &[&key, &key]);
    acquire["wait_ms"] = json!(600_000);
    limited.send(&acquire);
    assert_eq!(limited.request(json!({"op": "ping"}))["ok"], true);
    for mut command in daemons.each_ref().map(|daemon| ask(inner(&daemon.tcp(), &[&key, &key]), among("p", 1, "a"))) {
        assert!(deadlock(&mut command).starts_with("the distrilock run around this program holds"));
    }

    drop(run);
    granted(&mut worker);
    drop(worker);
    granted(&mut limited);
}

/// Jobs wait for each other's members, at one daemon and at two: in several kinds, through two
/// pools, and behind a waiter that keeps a free member. One of each cycle is refused. Jobs for
/// which another member will do are not.
#[test]
fn cycles_through_members() {
    let daemons = with_pools(&["p0", "p1", "q0", "q1", "r0", "r1", "s0", "s1", "t0", "t1"]);
    let job = |daemon: usize, holds: Value, wants: Value| {
        let (outer, key) = outer(&daemons[daemon].tcp(), holds);
        (Some(outer), inner(&daemons[daemon].tcp(), &[&key]), wants)
    };
    let (mut cycles, mut patient, mut spares) = (Vec::new(), Vec::new(), Vec::new());
    for far in 0..2 {
        let [p, q, r, s, t] = ["p", "q", "r", "s", "t"].map(|pool| format!("{pool}{far}"));
        let one = |pool: &str, members: &str| among(pool, 1, members);
        let kinds = json!({"1/@take": "1", "1/@except": "b", "2/@take": "1", "2/@member": "c"});
        let kinds = json!({"lock": p, "mode": "pool", "take": 2, "where": kinds});
        cycles.push(vec![job(0, one(&p, "a"), one(&p, "b")), job(far, one(&p, "b"), kinds)]);
        cycles.push(vec![job(0, one(&q, "a"), one(&r, "a")), job(far, one(&r, "a"), one(&q, "a"))]);
        let mut early = among(&s, 2, "a,b");
        early["priority"] = json!(1);
        let early = (None, V1::connect(&daemons[far].tcp()), early);
        cycles.push(vec![early, job(0, one(&s, "a"), one(&q, "c")), job(far, one(&q, "c"), one(&s, "b"))]);
        spares.push(outer(&daemons[0].tcp(), one(&t, "c")));
        patient.extend([job(0, one(&t, "a"), one(&t, "b")), job(far, one(&t, "b"), one(&t, "a,c"))]);
    }
    let begin = |(outer, inner, wants): (Option<V1>, V1, Value)| {
        let mut inner = ask(inner, wants);
        if outer.is_none() {
            inner.ping();
        }
        thread::spawn(move || {
            let reply = inner.receive();
            drop((inner, outer));
            reply
        })
    };
    let errors = |threads: Vec<thread::JoinHandle<Value>>| {
        let replies = threads.into_iter().map(|thread| thread.join().expect("it has a reply"));
        Vec::from_iter(replies.filter_map(|reply| reply.get("error").cloned()))
    };
    let patient = patient.into_iter().map(begin).collect();
    let cycles: Vec<Vec<_>> = cycles.into_iter().map(|cycle| cycle.into_iter().map(begin).collect()).collect();
    assert_eq!(Vec::from_iter(cycles.into_iter().map(errors)), [["deadlock"]; 6]);
    drop(spares);
    assert_eq!(errors(patient), [""; 0]);
}
