//! Pools at real daemons: sizes that change, members, and what lists say of them.

use std::fs::File;
use std::process::Command;

use distrilock_testing::queue::enqueue;
use distrilock_testing::{BINARY, Daemon, Manager, Setup, V1, eventually};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_WRLCK, SEEK_SET, flock};
use serde_json::{Value, json};

const POOL: &str = "pool";
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");

fn setup() -> Setup {
    Daemon::setup().flag("--access", RULES)
}

fn two() -> [Daemon; 2] {
    let one = setup().start();
    let other = setup().directory(one.directory()).start();
    [one, other]
}

fn configure(server: &str, mut change: Value) {
    change["name"] = json!(POOL);
    V1::connect(server).configure(&json!([change]));
}

fn set_size(server: &str, size: u32) {
    configure(server, json!({"do": "set", "size": size}));
}

/// The first letter of a member is its board.
fn add_members(server: &str, names: &[&str]) {
    let members: Vec<Value> = names.iter().map(|name| json!({"name": name, "labels": {"board": &name[..1]}})).collect();
    configure(server, json!({"do": "set", "members": members}));
}

fn want(take: u32, board: &str) -> Value {
    let labels = if board.is_empty() { json!({}) } else { json!({"board": board}) };
    json!({"op": "acquire", "lock": POOL, "mode": "pool", "take": take, "where": labels})
}

/// What a reply grants, as in `a1,a2` or `[0,4]`; or its error.
fn got(reply: &Value) -> String {
    let parts = reply["members"].as_array().or(reply["ranges"].as_array());
    let text = |part: &Value| part["name"].as_str().map_or_else(|| part.to_string(), str::to_owned);
    let parts = parts.map(|parts| parts.iter().map(text).collect::<Vec<_>>().join(","));
    parts.unwrap_or_else(|| reply["error"].as_str().unwrap_or("granted").to_owned())
}

#[track_caller]
fn tries(server: &str, request: Value, expected: &str) -> V1 {
    let mut session = V1::connect(server);
    let reply = session.request(request);
    assert_eq!(got(&reply), expected, "{reply}");
    session
}

fn waits(server: &str, request: Value) -> V1 {
    enqueue(V1::connect(server), POOL, request)
}

fn listed(server: &str) -> Value {
    V1::connect(server).request(json!({"op": "list", "all": true}))["locks"][0].take()
}

#[track_caller]
fn explains(server: &str, reasons: &[&str]) {
    eventually(&format!("the reasons are {reasons:?}"), || {
        let lock = listed(server);
        let mut shown: Vec<&str> =
            lock["details"].as_array().into_iter().flatten().filter_map(|it| it["why"].as_str()).collect();
        shown.sort_unstable();
        shown == reasons
    });
}

/// A pool grows and shrinks while two daemons use it. A free slot is not granted while more are in
/// use than the new size.
#[test]
fn a_size_changes_while_in_use() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    set_size(&one, 1);
    let mut first = tries(&one, want(1, ""), "[0,1]");
    let mut second = waits(&other, want(1, ""));
    set_size(&one, 2);
    assert_eq!(got(&second.receive()), "[1,1]");
    set_size(&other, 1);
    first.release(POOL);
    tries(&one, want(1, ""), "busy");
    assert_eq!(second.request(json!({"op": "verify", "lock": POOL}))["ranges"], json!([[1, 1]]));
    second.release(POOL);
    tries(&one, want(1, ""), "[0,1]");
}

/// Weights of a million are taken from the gaps that holders at both daemons leave, and a small
/// request waits behind a large one at the other daemon, and says so.
#[test]
fn weights_fill_the_gaps_at_both_daemons() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    set_size(&one, 1_000_000);
    let mut first = tries(&one, want(300_000, ""), "[0,300000]");
    let _second = tries(&other, want(100_000, ""), "[300000,100000]");
    let _third = tries(&one, want(500_000, ""), "[400000,500000]");
    let mut large = waits(&other, want(400_000, ""));
    explains(&one, &["100000 slots are free, but it needs 400000"]);
    let _small = waits(&one, want(1, ""));
    explains(
        &one,
        &["100000 slots are free, but an earlier request needs 400000", "100000 slots are free, but it needs 400000"],
    );
    assert_eq!(listed(&one)["pool"], json!({"size": 1_000_000, "in_use": 900_000}));
    first.release(POOL);
    assert_eq!(got(&large.receive()), "[0,300000],[900000,100000]");
}

/// A waiter for a busy kind of member holds up no other kind at the other daemon, and waiters for
/// the same kind are served in their order.
#[test]
fn kinds_queue_apart_across_daemons() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    add_members(&one, &["a1", "b1"]);
    let (mut a, mut b) = (tries(&one, want(1, "a"), "a1"), tries(&one, want(1, "b"), "b1"));
    let mut first = waits(&other, want(1, "a"));
    explains(&one, &["no free member has board=a"]);
    let (mut second, mut for_b) = (waits(&one, want(1, "a")), waits(&one, want(1, "b")));
    explains(&other, &["no free member has board=a", "no free member has board=a", "no free member has board=b"]);
    b.release(POOL);
    assert_eq!(got(&for_b.receive()), "b1");
    a.release(POOL);
    assert_eq!(got(&first.receive()), "a1");
    first.release(POOL);
    assert_eq!(got(&second.receive()), "a1");
}

/// A member that is removed and added again keeps its holder, and a paused one is granted only
/// after it is resumed.
#[test]
fn members_come_and_go() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    add_members(&one, &["b1", "c1"]);
    let mut holder = tries(&one, want(1, "b"), "b1");
    configure(&other, json!({"do": "remove", "members": ["b1"]}));
    tries(&other, want(1, "b"), "mismatch");
    add_members(&other, &["a1", "b1"]);
    tries(&other, want(1, "b"), "busy");
    configure(&one, json!({"do": "pause", "member": "b1", "reason": "broken"}));
    holder.release(POOL);
    let reply = V1::connect(&other).request(want(1, "b"));
    assert_eq!(reply["member_paused"], true, "{reply}");
    let refusal = reply["message"].to_string();
    assert!(refusal.contains("no member is free for this request; b1 is paused by "), "{refusal}");
    let mut waiter = waits(&other, want(1, "b"));
    // The other daemon's board shows the holder for a moment longer.
    eventually("the waiter is told of the pause", || {
        let why = listed(&other)["details"][0]["why"].to_string();
        why.contains("no free member has board=b; b1 is paused by ") && why.contains("broken")
    });
    let _others = tries(&other, want(2, ""), "a1,c1");
    configure(&one, json!({"do": "resume", "member": "b1"}));
    assert_eq!(got(&waiter.receive()), "b1");
}

/// Holders of a pool never have the name together with holders of another mode, at any daemon.
#[test]
fn other_modes_are_kept_out() {
    let daemons = two();
    let servers = daemons.each_ref().map(Daemon::tcp);
    add_members(&servers[0], &["a1", "b1"]);
    for (mut other, refusal) in
        [(json!({}), "busy"), (json!({"mode": "shared"}), "mismatch"), (json!({"slots": 2}), "mismatch")]
    {
        (other["op"], other["lock"]) = (json!("acquire"), json!(POOL));
        for (held, granted, asked) in [(&want(1, "a"), "a1", &other), (&other, "granted", &want(1, ""))] {
            let mut holder = tries(&servers[0], held.clone(), granted);
            for server in &servers {
                tries(server, asked.clone(), refusal);
            }
            holder.release(POOL);
        }
    }
}

/// Holders keep their members and waiters their labels in the daemon's next process, also in a
/// request for several locks.
#[test]
fn a_pool_is_handed_over() {
    let mut manager = Manager::start_with(&["tcp"], vec!["--access".into(), RULES.into()]);
    let server = manager.address();
    add_members(&server, &["a1", "b1"]);
    let (mut a, mut b) = (tries(&server, want(1, "a"), "a1"), tries(&server, want(1, "b"), "b1"));
    let mut job = tries(&server, json!({"op": "acquire", "lock": "job"}), "granted");
    let mut for_a = waits(&server, want(1, "a"));
    let mut for_b = V1::connect(&server);
    let locks = json!(["job", {"lock": POOL, "mode": "pool", "where": {"board": "b"}}]);
    for_b.send(&json!({"op": "acquire", "locks": locks, "wait_ms": null}));
    for_b.ping();
    manager.leave();
    manager.run("");
    assert_eq!(got(&a.request(json!({"op": "verify", "lock": POOL}))), "a1");
    tries(&server, want(1, ""), "busy");
    b.release(POOL);
    job.release("job");
    assert_eq!(got(&for_b.receive()["locks"][1]), "b1");
    a.release(POOL);
    assert_eq!(got(&for_a.receive()), "a1");
    drop((a, b, job, for_a, for_b));
    manager.stop();
}

/// The program is replaced while a member is held. One that knows pools takes the session over. An
/// older one would free the member at once, so the restart is a stop, which waits for the holder.
#[test]
fn a_downgrade_waits_for_holders() {
    let mut manager = Manager::start_with(&["tcp"], ["--access", RULES, "--stop-time", "100"].map(Into::into).into());
    let (server, other) = (manager.address(), setup().directory(&manager.locks()).start());
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("distrilockd");
    let install = |name: &str, source: &str| {
        // This process must not have the file open for writing while its other threads fork.
        let copy = folder.path().join(name);
        assert!(Command::new("cp").arg(source).arg(&copy).status().unwrap().success());
        std::fs::rename(copy, &program).unwrap();
    };
    add_members(&server, &["a1"]);
    let mut holder = tries(&server, want(1, "a"), "a1");
    manager.upgrade(&program);
    for name in ["first", "second"] {
        install(name, BINARY);
        manager.leave();
        manager.run("");
        assert_eq!(got(&holder.request(json!({"op": "verify", "lock": POOL}))), "a1");
    }
    let mut waiter = waits(&other.tcp(), want(1, "a"));
    install("older", "/bin/true");
    let mut daemon = manager.signal(nix::sys::signal::Signal::SIGUSR2);
    assert_eq!(holder.receive()["event"], "revoke");
    tries(&other.tcp(), want(1, "a"), "busy");
    drop(holder);
    assert_eq!(got(&waiter.receive()), "a1");
    assert!(daemon.wait().unwrap().success());
}

/// The keeper of a killed daemon keeps the member closed until its holder has stopped; the rest of
/// the pool stays in use.
#[test]
fn the_keeper_keeps_a_member() {
    let other = setup().start();
    let mut daemon = setup().directory(other.directory()).flag("--dead-after", "1000").start();
    add_members(&daemon.tcp(), &["a1", "b1"]);
    let mut holder = V1::connect(&daemon.tcp());
    let address = holder.stream().local_addr().unwrap().to_string();
    let timing = json!({"op": "timing", "silence_ms": 100_000, "stop_ms": 100_000, "address": address});
    assert_eq!(holder.request(timing)["ok"], true);
    assert_eq!(got(&holder.request(want(1, "a"))), "a1");
    daemon.signal(nix::sys::signal::Signal::SIGKILL);
    daemon.wait();
    holder.closed();
    tries(&other.tcp(), want(1, "a"), "busy");
    let _b = tries(&other.tcp(), want(1, ""), "b1");
    let mut waiter = waits(&other.tcp(), want(1, "a"));
    drop(holder);
    assert_eq!(got(&waiter.receive()), "a1");
}

/// A holder is told when the pool's lock file was deleted, and nobody joins it.
#[test]
fn a_loss_is_told() {
    let daemon = setup().start();
    set_size(&daemon.tcp(), 2);
    let mut holder = tries(&daemon.tcp(), want(1, ""), "[0,1]");
    std::fs::remove_file(daemon.file(POOL)).unwrap();
    let _next = tries(&daemon.tcp(), want(1, ""), "[0,1]");
    assert_eq!(holder.receive()["event"], "lost");
}

/// Two sessions each hold the whole of a pool that the other one waits for: one is refused.
#[test]
fn a_deadlock_through_a_pool() {
    let daemon = setup().start();
    set_size(&daemon.tcp(), 100_000);
    let first = tries(&daemon.tcp(), want(70_000, ""), "[0,70000]");
    let mut second = tries(&daemon.tcp(), json!({"op": "acquire", "lock": "job"}), "granted");
    let _first = enqueue(first, "job", json!({}));
    let mut request = want(40_000, "");
    request["wait_ms"] = Value::Null;
    assert_eq!(got(&second.request(request)), "deadlock");
}

/// A member that is paused while a request for several locks has it reserved is not granted.
#[test]
fn a_reserved_member_is_paused() {
    let daemon = setup().start();
    let server = daemon.tcp();
    add_members(&server, &["a1", "a2"]);
    let mut job = tries(&server, json!({"op": "acquire", "lock": "zjob"}), "granted");
    let mut waiter = V1::connect(&server);
    waiter.send(&json!({"op": "acquire", "locks": [{"lock": POOL, "mode": "pool"}, "zjob"], "wait_ms": null}));
    eventually("a1 is reserved", || listed(&server)["pool"]["members_in_use"] == json!(["a1"]));
    configure(&server, json!({"do": "pause", "member": "a1", "reason": "broken"}));
    job.release("zjob");
    assert_eq!(got(&waiter.receive()["locks"][0]), "a2");
}

/// A request has reserved the first of two slots, and waits for another lock. The pool shrinks to
/// one, or is removed and comes back with one, so the request has to wait for the other holder.
#[test]
fn reserved_slots_do_not_outlast_a_smaller_size() {
    for is_removed in [false, true] {
        let daemon = setup().start();
        let server = daemon.tcp();
        set_size(&server, 2);
        let mut first = tries(&server, want(1, ""), "[0,1]");
        let mut holder = tries(&server, want(1, ""), "[1,1]");
        first.release(POOL);
        let mut job = tries(&server, json!({"op": "acquire", "lock": "zjob"}), "granted");
        let mut waiter = V1::connect(&server);
        waiter.send(&json!({"op": "acquire", "locks": [{"lock": POOL, "mode": "pool"}, "zjob"], "wait_ms": null}));
        eventually("a slot is reserved", || listed(&server)["pool"]["in_use"] == 2);
        if is_removed {
            configure(&server, json!({"do": "remove"}));
        }
        set_size(&server, 1);
        job.release("zjob");
        eventually("the slot is given back", || listed(&server)["pool"]["in_use"] == 1);
        waiter.ping();
        holder.release(POOL);
        assert_eq!(got(&waiter.receive()["locks"][0]), "[0,1]");
    }
}

/// Reserves a slot, and waits for the lock `zjob`.
fn reserves_and_waits(server: &str) -> V1 {
    let mut waiter = V1::connect(server);
    waiter.send(&json!({"op": "acquire", "locks": [{"lock": POOL, "mode": "pool"}, "zjob"], "wait_ms": null}));
    eventually("it waits for zjob", || waiters_for(server, "zjob") == 1);
    waiter
}

fn waiters_for(server: &str, lock: &str) -> Value {
    V1::connect(server).request(json!({"op": "peek", "lock": lock}))["waiters"].take()
}

/// Locks slots 1 and 2 in the pool's file, as a daemon does that still knows the size 3.
fn take_by_the_former_size(daemon: &Daemon) -> File {
    const FIRST_SLOT: i64 = (1 << 62) + (1 << 21) + (1 << 23);
    let small = |number: i32| i16::try_from(number).expect("a small number");
    let slots =
        flock { l_type: small(F_WRLCK), l_whence: small(SEEK_SET), l_start: FIRST_SLOT + 1, l_len: 2, l_pid: 0 };
    let file = File::options().write(true).open(daemon.file(POOL)).expect("the pool is in use");
    fcntl(&file, FcntlArg::F_SETLK(&slots)).expect("these slots are free");
    file
}

/// A pool shrinks from three slots to one. A request reserves that one and waits for another lock,
/// while a daemon that has not seen the change grants two more.
#[test]
fn a_reserved_slot_is_not_granted_beside_those_of_a_former_size() {
    let daemon = setup().start();
    let server = daemon.tcp();
    let mut job = tries(&server, json!({"op": "acquire", "lock": "zjob"}), "granted");
    set_size(&server, 3);
    set_size(&server, 1);
    let mut waiter = reserves_and_waits(&server);
    let late_grants = take_by_the_former_size(&daemon);
    job.release("zjob");
    eventually("the request waits for the pool again", || waiters_for(&server, POOL) == 1);
    waiter.ping();
    drop(late_grants);
    assert_eq!(got(&waiter.receive()["locks"][0]), "[0,1]");
}

/// The same without the other daemon. The request keeps its slot from a later one.
#[test]
fn a_slot_that_is_reserved_after_a_smaller_size_stays_if_it_fits() {
    let daemon = setup().start();
    let server = daemon.tcp();
    let mut job = tries(&server, json!({"op": "acquire", "lock": "zjob"}), "granted");
    set_size(&server, 3);
    set_size(&server, 1);
    let mut waiter = reserves_and_waits(&server);
    let _later = waits(&server, want(1, ""));
    job.release("zjob");
    assert_eq!(got(&waiter.receive()["locks"][0]), "[0,1]");
}

/// Reserved slots stay with their request when the pool grows, and in a hand-over.
#[test]
fn reserved_slots_outlast_a_larger_size_and_a_hand_over() {
    let mut manager = Manager::start_with(&["tcp"], vec!["--access".into(), RULES.into()]);
    let server = manager.address();
    set_size(&server, 1);
    let mut job = tries(&server, json!({"op": "acquire", "lock": "zjob"}), "granted");
    let mut waiter = V1::connect(&server);
    waiter.send(&json!({"op": "acquire", "locks": [{"lock": POOL, "mode": "pool"}, "zjob"], "wait_ms": null}));
    eventually("the slot is reserved", || listed(&server)["pool"]["in_use"] == 1);
    set_size(&server, 2);
    let later = waits(&server, want(2, ""));
    manager.leave();
    manager.run("");
    job.release("zjob");
    assert_eq!(got(&waiter.receive()["locks"][0]), "[0,1]");
    drop((job, waiter, later));
    manager.stop();
}

/// A grant that clients could not read is refused, and leaves nothing held.
#[test]
fn a_grant_fits_into_a_message() {
    let daemon = setup().start();
    let mut session = V1::connect(&daemon.tcp());
    let member = |n| json!({"name": format!("m{n}"), "labels": {"note": "x".repeat(1000)}});
    let all = |name| json!({"op": "acquire", "lock": name, "mode": "pool", "take": 40});
    let locks = ["one", "two"].map(|name| {
        let change = json!({"do": "set", "name": name, "members": (0..40).map(member).collect::<Vec<_>>()});
        assert_eq!(session.request(json!({"op": "configure", "changes": [change]}))["ok"], true);
        json!({"lock": name, "mode": "pool", "take": 40})
    });
    assert_eq!(got(&session.request(json!({"op": "acquire", "locks": locks}))), "limit");
    let more = json!({"do": "set", "name": "one", "members": (40..80).map(member).collect::<Vec<_>>()});
    assert_eq!(session.request(json!({"op": "configure", "changes": [more]}))["ok"], true);
    let too_many = json!({"op": "acquire", "lock": "one", "mode": "pool", "take": 80, "wait_ms": null});
    assert_eq!(got(&session.request(too_many)), "limit");
    let mut request = all("one");
    request["wait_ms"] = Value::Null;
    assert_eq!(V1::connect(&daemon.tcp()).request(request)["take"], 40);
}

/// After a release, a daemon's waiters leave the pool to other daemons for a moment. That is no
/// reason to refuse a member that none of them wants.
#[test]
fn a_free_member_is_granted_beside_a_waiter_for_another() {
    let [one, other] = two();
    add_members(&one.tcp(), &["a1", "b1"]);
    let _holder = tries(&other.tcp(), want(1, "a"), "a1");
    let _waiter = waits(&one.tcp(), want(1, "a"));
    let mut session = V1::connect(&one.tcp());
    for _ in 0..5 {
        assert_eq!(got(&session.request(want(1, "b"))), "b1");
        // Longer than a daemon's turn.
        std::thread::sleep(std::time::Duration::from_millis(120));
        session.release(POOL);
    }
}

/// Members take turns from the start, with 2 before 10, until the pool asks for a fixed order.
#[test]
fn members_take_turns() {
    let daemon = setup().start();
    add_members(&daemon.tcp(), &["a10", "a2"]);
    let job = |member| tries(&daemon.tcp(), want(1, ""), member).release(POOL);
    ["a2", "a10", "a2"].into_iter().for_each(job);
    configure(&daemon.tcp(), json!({"do": "policy", "fixed_order": true}));
    ["a2", "a2"].into_iter().for_each(job);
}

/// Two daemons, and a pool with this many members, from `a0` on.
fn two_with_members(size: usize) -> [Daemon; 2] {
    let daemons = two();
    let names: Vec<String> = (0..size).map(|number| format!("a{number}")).collect();
    add_members(&daemons[0].tcp(), &names.iter().map(String::as_str).collect::<Vec<_>>());
    daemons
}

/// Makes a request willing to wait. In a test of the members' order, only the last request may be:
/// if its grant takes 10 ms, other daemons learn of it as a waiter. They then forget it one queue
/// after another, and their next job gets a member of the first queue that is clear.
fn patient(mut request: Value) -> Value {
    request["wait_ms"] = Value::Null;
    request
}

/// Each job comes to another daemon as soon as the last one has ended, in a small pool and in a
/// large one.
#[test]
fn members_take_turns_across_daemons() {
    for size in [3, 300] {
        for last_job in [4, 5] {
            let daemons = two_with_members(size);
            for job in 0..=last_job {
                let request = if job == last_job { patient(want(1, "")) } else { want(1, "") };
                tries(&daemons[job % 2].tcp(), request, &format!("a{}", job % size)).release(POOL);
            }
        }
    }
}

/// A long job's member goes last although it was granted first, even at a daemon that starts later.
#[test]
fn members_take_turns_by_the_ends_of_their_jobs() {
    for size in [3, 300] {
        let [daemon, _other] = two_with_members(size);
        let mut request = want(1, "");
        request["where"] = json!({"@member": "a0,a1"});
        let mut long = tries(&daemon.tcp(), request.clone(), "a0");
        tries(&daemon.tcp(), request.clone(), "a1").release(POOL);
        long.release(POOL);
        let newcomer = setup().directory(daemon.directory()).start();
        tries(&newcomer.tcp(), patient(request), "a1");
    }
}

/// The table of last uses is overwritten, and then cannot be opened. No job notices that, and once
/// the obstacle is gone, the daemons share their turns again.
#[test]
fn no_grant_depends_on_the_table_of_last_uses() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    add_members(&one, &["a1", "a2"]);
    let table = daemons[0].directory().join(".distrilock/last-used");
    let job = |member| tries(&one, want(1, ""), member).release(POOL);
    std::fs::write(&table, vec![0xff; 1 << 20]).unwrap();
    ["a1", "a2"].into_iter().for_each(job);
    std::fs::remove_file(&table).unwrap();
    std::fs::create_dir(&table).unwrap();
    ["a1", "a2", "a1", "a2"].into_iter().for_each(job);
    std::fs::remove_dir(&table).unwrap();
    job("a1");
    tries(&other, want(1, ""), "a2");
}

/// Waiters at both daemons outlast a swap of the only member, and a shared holder that comes in
/// between.
#[test]
fn waiters_outlast_changes_and_other_modes() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    add_members(&one, &["a1"]);
    let mut holder = tries(&one, want(1, "a"), "a1");
    let mut waiters = [waits(&one, want(1, "a")), waits(&other, want(1, "a"))];
    configure(&one, json!({"do": "remove", "members": ["a1"]}));
    // The other daemon may still be trying the member, and has the file locked as a pool meanwhile.
    // It answers a peek only after that.
    assert_eq!(V1::connect(&other).request(json!({"op": "peek", "lock": POOL}))["ok"], true);
    holder.release(POOL);
    let mut reader = tries(&one, json!({"op": "acquire", "lock": POOL, "mode": "shared"}), "granted");
    add_members(&other, &["a2", "a3"]);
    tries(&one, want(1, "a"), "mismatch");
    // The other daemon names the reader's mode only if the try meets a poll for its waiter.
    let refusal = got(&V1::connect(&other).request(want(1, "a")));
    assert!(refusal == "busy" || refusal == "mismatch", "{refusal}");
    reader.release(POOL);
    let mut granted = waiters.each_mut().map(|waiter| got(&waiter.receive()));
    granted.sort();
    assert_eq!(granted, ["a2", "a3"]);
}

/// Tries at one daemon leave what is free to a large request at the other, until that is killed.
#[test]
fn tries_do_not_starve_a_large_request() {
    for settings in [json!({"do": "set", "size": 2}), json!({"do": "set", "members": [{"name": "a"}, {"name": "b"}]})] {
        let daemons = two();
        let [one, other] = daemons.each_ref().map(Daemon::tcp);
        configure(&one, settings);
        let (mut holder, mut small) = (V1::connect(&one), V1::connect(&one));
        assert_eq!(holder.request(want(1, ""))["ok"], true);
        let mut large = waits(&other, want(2, ""));
        let mut is_busy = || {
            let is_busy = got(&small.request(want(1, ""))) == "busy";
            small.request(json!({"op": "release", "lock": POOL}));
            is_busy
        };
        eventually("tries are refused", &mut is_busy);
        holder.release(POOL);
        assert_eq!(large.receive()["take"], 2);
        large.release(POOL);
        assert_eq!(holder.request(want(1, ""))["ok"], true);
        let _large = waits(&other, want(2, ""));
        eventually("tries are refused again", &mut is_busy);
        daemons[1].signal(nix::sys::signal::Signal::SIGKILL);
        eventually("tries are granted", || !is_busy());
    }
}

/// In a pool whose members queue in buckets, a waiter for any member and one for a certain member
/// are served in their order, whichever is at the holder's daemon.
#[test]
fn a_large_pool_keeps_the_order_across_daemons() {
    let daemons = two();
    let [one, other] = daemons.each_ref().map(Daemon::tcp);
    let names: Vec<String> = (0..300).map(|n| format!("a{n}")).collect();
    add_members(&one, &names.iter().map(String::as_str).collect::<Vec<_>>());
    let named = json!({"op": "acquire", "lock": POOL, "mode": "pool", "where": {"@member": "a7"}});
    let (mut holder, mut rest) = (tries(&one, named.clone(), "a7"), V1::connect(&one));
    assert_eq!(rest.request(want(299, ""))["ok"], true);
    tries(&other, want(1, ""), "busy");
    for (early, late) in [(want(1, ""), named.clone()), (named, want(1, ""))] {
        eventually("nobody is shown to wait", || listed(&one)["waiters"].as_array().is_none_or(Vec::is_empty));
        let mut first = waits(&other, early);
        eventually("the first is shown", || listed(&one)["waiters"].as_array().is_some_and(|it| it.len() == 1));
        let mut second = waits(&one, late);
        holder.release(POOL);
        assert_eq!(got(&first.receive()), "a7");
        first.release(POOL);
        assert_eq!(got(&second.receive()), "a7");
        holder = second;
    }
}

/// One change resumes a pool and pauses its first member. The waiter does not get that in between.
#[test]
fn a_change_takes_effect_as_a_whole() {
    let daemon = setup().start();
    add_members(&daemon.tcp(), &["a1", "a2"]);
    configure(&daemon.tcp(), json!({"do": "pause", "reason": "repairs"}));
    let mut waiter = waits(&daemon.tcp(), want(1, ""));
    let changes =
        json!([{"do": "pause", "name": POOL, "member": "a1", "reason": "broken"}, {"do": "resume", "name": POOL}]);
    assert_eq!(V1::connect(&daemon.tcp()).request(json!({"op": "configure", "changes": changes}))["ok"], true);
    assert_eq!(got(&waiter.receive()), "a2");
}

/// A pool with a size gets members while the other daemon holds many of its slots.
#[test]
fn old_slots_leave_room_among_many_members() {
    let [one, other] = two();
    set_size(&one.tcp(), 100);
    let _holder = tries(&other.tcp(), want(100, ""), "[0,100]");
    configure(&one.tcp(), json!({"do": "remove"}));
    let members: Vec<Value> = (0..101).map(|n| json!({"name": format!("a{n}")})).collect();
    configure(&one.tcp(), json!({"do": "set", "members": members}));
    let _last = tries(&one.tcp(), json!({"op": "acquire", "lock": POOL, "mode": "pool", "wait_ms": null}), "a0");
    tries(&one.tcp(), want(1, ""), "busy");
}

/// The waiters of two daemons are served in batches when a large pool resumes. Each member goes to
/// one of them, and the release of one frees no other.
#[test]
fn batches_at_two_daemons_exclude_each_other() {
    let daemons = two();
    let servers = daemons.each_ref().map(Daemon::tcp);
    let mut names: Vec<String> = (0..80).map(|n| format!("a{n}")).collect();
    add_members(&servers[0], &names.iter().map(String::as_str).collect::<Vec<_>>());
    configure(&servers[0], json!({"do": "pause", "reason": "repairs"}));
    let mut sessions: Vec<V1> = (0..80).map(|n| waits(&servers[n / 20 % 2], want(1, ""))).collect();
    configure(&servers[0], json!({"do": "resume"}));
    let mut granted: Vec<String> = sessions.iter_mut().map(|session| got(&session.receive())).collect();
    let mut late = waits(&servers[1], want(1, ""));
    sessions[3].release(POOL);
    assert_eq!(got(&late.receive()), granted[3]);
    tries(&servers[1], want(1, ""), "busy");
    granted.sort();
    names.sort();
    assert_eq!(granted, names);
}
