//! Sessions on three hosts compete for a few names: no overlap, with and without a collector; the
//! cost of a warm name, and of a fence; and the time that a waiter waits after a release on another
//! host.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use distrilock::internals::{ALONE_NETWORK_MS, ROSTER_CHECKS_PER_LEASE};
use distrilock_testing::{Dice, V1, eventually};
use serde_json::json;

use crate::done::Done;
use crate::fighters::{fighters, waits};
use crate::host::declare_timing;
use crate::hosts::{Host, LEASE_SECONDS, Node, Server, eventually_clean, lock_files, sh, timing};
use crate::machine::{Suite, Version, option};
use crate::report::Report;
use crate::witness::Witness;

const NAMES: [&str; 3] = ["one", "two", "three"];

/// How many grants have to move from host to host.
const CHANGES_MIN: u64 = 100;

/// Six sessions on each of three hosts.
pub(crate) fn many_sessions(server: &Server, report: &Report) {
    let hosts = server.hosts("contention", ["ca", "cb", "cc"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &[]));
    let (witness, start) = (Witness::default(), Instant::now());
    let time_limit = Duration::from_secs(1800);
    let is_main_machine = server.machine.suite == Suite::Bookworm && server.version != Version::V40;
    let usual = if is_main_machine { 1000 } else { 500 };
    let grants = option("grants").map_or(usual, |number| number.parse().expect("grants= takes a number"));
    // A host may keep a name for long, since its own waiters are quicker.
    let enough = || witness.grants() >= grants && witness.changes() > CHANGES_MIN;
    let stop = || enough() || !witness.overlaps().is_empty() || start.elapsed() > time_limit;
    thread::scope(|scope| {
        for fighter in fighters(&hosts, &nodes, &NAMES, 6) {
            let (witness, stop) = (&witness, &stop);
            scope.spawn(move || fighter.fight(witness, stop).expect("its daemon lives"));
        }
    });
    witness.report(report, grants, start);
    let changes = witness.changes();
    report.check("the hosts take turns", changes > CHANGES_MIN, format!("{changes} grants from host to host"));
    report.cell("overlaps", format!("{} in {} ({changes} moved)", witness.overlaps().len(), witness.grants()));
}

/// A warm name without contenders costs one LOCK and one LOCKU, and a READ beside another daemon.
pub(crate) fn cost(server: &Server, report: &Report) {
    let [host, other] = server.hosts("cost", ["co", "cp"]);
    let node = host.daemon(report, &[]);
    count_calls("two calls a cycle", &["LOCK", "LOCKU"], &host, &node, report);
    let peer = other.daemon(report, &[]);
    // Its first grant comes when the other daemon knows of it.
    peer.session().acquire("other");
    count_calls("three calls a cycle beside a peer", &["LOCK", "LOCKU", "READ"], &host, &node, report);
}

/// Checks that each cycle makes the `expected` calls once, and no others.
fn count_calls(what: &str, expected: &[&str], host: &Host, node: &Node, report: &Report) {
    const CYCLES: u64 = 500;
    let mut session = node.session();
    session.acquire("warm");
    session.release("warm");
    eventually("the daemon has looked for delegations", || !has_thread(node, "delegations"));
    let (began, before) = (Instant::now(), host.calls());
    let mut times = cycles(&mut session, "warm", CYCLES);
    let (after, elapsed) = (host.calls(), began.elapsed());
    let difference = |name: &str| after[name] - before.get(name).copied().unwrap_or(0);
    let counted: BTreeMap<&str, u64> =
        after.keys().map(|name| (name.as_str(), difference(name))).filter(|(_, count)| *count > 0).collect();
    // The other calls come from background work, probes and looks at other daemons. Their number
    // depends on the time, not on the cycles. One more call in each cycle would add 500 of a kind.
    let probes = elapsed.as_millis() / timing().probe_every.as_millis();
    let background = (6 + 2 * u64::try_from(probes).expect("it ends")).min(CYCLES / 2);
    let elapsed_ms = u64::try_from(elapsed.as_millis()).expect("it ends");
    let checks = elapsed_ms * ROSTER_CHECKS_PER_LEASE / u64::try_from(timing().lease.as_millis()).expect("it is short");
    let is_right = |(name, count): (&&str, &u64)| {
        let of_roster = match *name {
            "READ" => checks + elapsed_ms / ALONE_NETWORK_MS,
            "WRITE" => checks,
            _ => 0,
        };
        let least = if expected.contains(name) { CYCLES } else { 0 };
        (least..=least + (background + of_roster).min(CYCLES - 1)).contains(count)
    };
    let are_right = expected.iter().all(|name| counted.contains_key(name)) && counted.iter().all(is_right);
    let detail = format!("{CYCLES} cycles in {:.1} s: {counted:?}", elapsed.as_secs_f64());
    report.check(what, are_right, detail);
    report.figure("time of a cycle", quantiles(&mut times));
}

/// A fence is written to the server before its grant: what that costs, in calls and in time.
pub(crate) fn fences(server: &Server, report: &Report) {
    const CYCLES: u64 = 200;
    let [host] = server.hosts("fences", ["fe"]);
    let node = host.daemon(report, &[]);
    let mut session = node.session();
    fenced_cycle(&mut session);
    eventually("the daemon has looked for delegations", || !has_thread(&node, "delegations"));
    let (mut plain, mut fenced, mut fences) = (Vec::new(), Vec::new(), Vec::new());
    let before = host.calls();
    // In turn, since the machine's speed changes.
    for _ in 0..CYCLES {
        plain.extend(cycles(&mut session, "plain", 1));
        let start = Instant::now();
        fences.push(fenced_cycle(&mut session));
        fenced.push(start.elapsed());
    }
    let difference = |(name, count): (String, u64)| {
        let more = count - before.get(&name).copied().unwrap_or(0);
        (more > 0).then_some((name, more))
    };
    let calls: BTreeMap<String, u64> = host.calls().into_iter().filter_map(difference).collect();
    report.check("fences rise", fences.is_sorted_by(|one, next| one < next), format!("{CYCLES} fences"));
    let detail = format!("{CYCLES} cycles with a fence and as many without: {calls:?}");
    report.check("each fence is written", calls.get("WRITE").is_some_and(|writes| *writes >= CYCLES), detail);
    report.figure("time of a cycle without a fence", quantiles(&mut plain));
    report.figure("time of a cycle with a fence", quantiles(&mut fenced));
    let ratio = plain[plain.len() / 2].div_duration_f64(fenced[fenced.len() / 2]);
    report.figure("cycles a second with a fence : without", format!("{ratio:.2}"));
}

/// Acquires a name with a fence and releases it; returns the fence.
fn fenced_cycle(session: &mut V1) -> u64 {
    session.send(&json!({"op": "acquire", "lock": "fenced", "fence": true}));
    let reply = session.receive();
    session.release("fenced");
    reply["fence"].as_u64().unwrap_or_else(|| panic!("{reply}"))
}

fn has_thread(node: &Node, name: &str) -> bool {
    let mut threads = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs").flatten();
    threads.any(|thread| fs::read_to_string(thread.path().join("comm")).is_ok_and(|text| text.trim() == name))
}

/// Acquires and releases a name this many times; returns the time of each.
fn cycles(session: &mut V1, lock: &str, count: u64) -> Vec<Duration> {
    let cycle = |_| {
        let start = Instant::now();
        session.acquire(lock);
        session.release(lock);
        start.elapsed()
    };
    (0..count).map(cycle).collect()
}

/// "min 0.7 ms, median 0.9 ms, ...".
pub(crate) fn quantiles(times: &mut [Duration]) -> String {
    times.sort();
    let at = |share: usize| times[(times.len() - 1) * share / 100].as_secs_f64() * 1e3;
    format!(
        "{} times: min {:.2} ms, median {:.2} ms, 95 % {:.2} ms, max {:.2} ms",
        times.len(),
        at(0),
        at(50),
        at(95),
        at(100)
    )
}

/// Two hosts pass a name back and forth; each time, the other one is already waiting.
pub(crate) fn waiting(server: &Server, report: &Report) {
    let hosts = server.hosts("waiting", ["ta", "tb"]);
    pass_on(&hosts.each_ref().map(|host| host.daemon(report, &[])), "polling", report);
    sh("echo 1 > /proc/sys/net/ipv4/ip_forward");
    let woken = hosts.each_ref().map(|host| {
        let [own, router] = host.addresses();
        host.output(&format!("ip route add default via {router}"));
        host.daemon(report, &["--wake-ups", &format!("{own}:40800")])
    });
    pass_on(&woken, "with wake-ups", report);
}

fn pass_on(nodes: &[Node; 2], how: &str, report: &Report) {
    let hand_overs = 50;
    let mut sessions = nodes.each_ref().map(Node::session);
    // The cost on this machine while nobody else wants the lock.
    let mut alone = cycles(&mut sessions[0], "baton", 50);
    report.figure("time of a cycle", quantiles(&mut alone));
    sessions[0].acquire("baton");
    let (mut times, mut rested) = (Vec::new(), Vec::new());
    for n in 0..hand_overs {
        let (holder, waiter) = (n % 2, 1 - n % 2);
        // A machine that has rested is slower than one in a loop, as it is at the release below.
        thread::sleep(Duration::from_millis(40));
        rested.extend(cycles(&mut sessions[holder], ["own-a", "own-b"][holder], 1));
        let id = format!("w{n}");
        sessions[waiter].send(&json!({"id": id, "op": "acquire", "lock": "baton", "wait_ms": null}));
        waits(&nodes[waiter].address, "baton", || false);
        // The waiting time must not be a multiple of any interval.
        thread::sleep(Duration::from_millis(40 + n as u64 * 7 % 50));
        let start = Instant::now();
        sessions[holder].send(&json!({"op": "release", "lock": "baton"}));
        let reply = sessions[waiter].receive();
        times.push(start.elapsed());
        assert_eq!(reply["ok"], true, "{reply}");
        assert_eq!(reply["id"], json!(id), "{reply}");
        let reply = sessions[holder].receive();
        assert_eq!(reply["ok"], true, "{reply}");
    }
    report.figure("time of a cycle after a rest", quantiles(&mut rested));
    let figures = quantiles(&mut times);
    let median = times[times.len() / 2];
    // A daemon polls about every 40 ms. On a slow machine, the calls themselves take long, too.
    let limit = Duration::from_millis(100) + 10 * alone[alone.len() / 2];
    report.check(
        &format!("from release to grant on another host, {how}"),
        median < limit,
        format!("{figures}, limit {limit:.0?}"),
    );
    cancel_while_blocked(&mut sessions, nodes, report);
    sessions[0].release("baton");
}

fn cancel_while_blocked(sessions: &mut [V1; 2], nodes: &[Node; 2], report: &Report) {
    // After an even number of hand-overs, the first one has it.
    let mut times = Vec::new();
    for n in 0..20 {
        let id = format!("c{n}");
        sessions[1].send(&json!({"id": id, "op": "acquire", "lock": "baton", "wait_ms": null}));
        waits(&nodes[1].address, "baton", || false);
        thread::sleep(Duration::from_millis(30));
        let start = Instant::now();
        sessions[1].send(&json!({"id": n, "op": "cancel", "request": id}));
        let reply = sessions[1].receive();
        times.push(start.elapsed());
        assert_eq!(reply["error"], "cancelled", "{reply}");
        assert_eq!(sessions[1].receive()["cancelled"], true);
    }
    let figures = quantiles(&mut times);
    // Not only once the lock is free, or when a call returns that waits for it.
    report.check("a wait that is blocked can be cancelled", times[19] < Duration::from_secs(LEASE_SECONDS), figures);
}

/// Contention while names are constantly retired and collectors run and are killed; nothing is left
/// at the end.
pub(crate) fn collector(server: &Server, report: &Report) {
    let grants = 600;
    let names = ["c1", "c2", "c3", "c4", "c5", "c6"];
    let hosts = server.hosts("collector", ["ga", "gb", "gc"]);
    let mut nodes = hosts.each_ref().map(|host| host.daemon(report, &["--linger", "0.05"]));
    let (witness, start) = (Witness::default(), Instant::now());
    let time_limit = Duration::from_secs(1200);
    let stop = || witness.grants() >= grants || !witness.overlaps().is_empty() || start.elapsed() > time_limit;
    let done = AtomicBool::new(false);
    let counts = thread::scope(|scope| {
        let fought = Done(&done);
        let collectors: Vec<_> = (1..)
            .zip(&hosts)
            .map(|(seed, host)| {
                let done = &done;
                scope.spawn(move || collect(host, seed, done))
            })
            .collect();
        let threads: Vec<_> = fighters(&hosts, &nodes, &names, 2)
            .into_iter()
            .map(|fighter| {
                let (witness, stop) = (&witness, &stop);
                scope.spawn(move || fighter.fight(witness, stop).expect("its daemon lives"))
            })
            .collect();
        threads.into_iter().for_each(|thread| thread.join().expect("a fighter goes through"));
        drop(fought);
        let counts = collectors.into_iter().map(|thread| thread.join().expect("a collector goes through"));
        counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    });
    witness.report(report, grants, start);
    report.figure("collectors", format!("{} ran, {} of them were killed", counts.0, counts.1));
    // The collector removes what a killed daemon could no longer remove.
    let mut session = nodes[2].session();
    declare_timing(&mut session, &nodes[2].address);
    session.acquire("left");
    nodes[2].kill();
    session.closed();
    drop(session);
    eventually("the lock is free", || nodes[0].session().gets("left"));
    if server.version != Version::V40 {
        thread::sleep(Duration::from_millis(200));
    }
    let left = lock_files("collector");
    let last = hosts[0].collector().output().expect("nsenter is there");
    let said = String::from_utf8_lossy(&last.stdout).replace('\n', ", ");
    report.check("the last collector succeeds", last.status.success(), format!("{}: {said}", last.status));
    report.figure("files before and after it", format!("{left:?} {:?}", lock_files("collector")));
    if server.version != Version::V40 {
        eventually_clean("collector");
        report.check("the directory is clean", lock_files("collector").is_empty(), "");
    }
}

/// Runs collectors until it is told to stop, and kills about half of them; returns how many ran,
/// and how many were killed.
fn collect(host: &Host, seed: u64, done: &AtomicBool) -> (u32, u32) {
    let mut dice = Dice::new(seed);
    let (mut ran, mut killed) = (0, 0);
    while !done.load(Ordering::Relaxed) {
        let mut command = host.collector();
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("nsenter is there");
        ran += 1;
        if dice.below(2) == 0 {
            thread::sleep(Duration::from_millis(dice.below(150)));
            killed += u32::from(child.try_wait().is_ok_and(|status| status.is_none()));
            let _ = child.kill();
        }
        child.wait().expect("it is our child");
        thread::sleep(Duration::from_millis(dice.below(100)));
    }
    (ran, killed)
}
