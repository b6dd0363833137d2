//! What the lab shows. Each scenario has a directory of its own.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use distrilock_testing::{Dice, TIMEOUT, V1, comes_true, eventually};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_RDLCK, flock};
use serde_json::{Value, json};

use crate::booted::Booted;
use crate::cluster::EVICT;
use crate::emulated_hosts::{CEPHFS, HEADS, KERNEL, commands};
use crate::fighters::fighters;
use crate::heads;
use crate::hosts::{FUSE, Host, Node, Server, Way, answered, sh, timing};
use crate::jobs::KILL_AFTER_SECONDS;
use crate::partition::{Rival, Watch, server_restart, works_again};
use crate::recovery;
use crate::report::Report;
use crate::witness::Witness;

/// What a scenario shows, and how.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// The ways of mounting the file system to which it applies.
    pub(crate) ways: &'static [&'static str],
    pub(crate) run: fn(&Server, &Report),
}

const ALL: &[&str] = &[FUSE, KERNEL, HEADS];
const ITSELF: &[&str] = &[FUSE, KERNEL];

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario { name: "modes", ways: ALL, run: modes },
    Scenario { name: "contention", ways: ALL, run: contention },
    Scenario { name: "order", ways: ALL, run: crate::order::of_all_hosts },
    Scenario { name: "work", ways: ALL, run: crate::delay::jobs_take_turns },
    Scenario { name: "crash", ways: ALL, run: crash },
    Scenario { name: "pools", ways: &[FUSE], run: crate::pools::follow },
    Scenario { name: "race", ways: ITSELF, run: crate::delay::killed_under_a_rival },
    Scenario { name: "deletion", ways: ALL, run: deletion },
    Scenario { name: "records", ways: &[FUSE], run: records },
    Scenario { name: "earlier", ways: ITSELF, run: earlier_release },
    Scenario { name: "page", ways: &[KERNEL], run: page },
    Scenario { name: "failover", ways: ALL, run: server_restart },
    Scenario { name: "storage", ways: &[HEADS], run: head_without_cluster },
    Scenario { name: "stranger", ways: &[HEADS], run: recovery::stranger },
    Scenario { name: "reunion", ways: &[HEADS], run: recovery::reunion },
    Scenario { name: "hung", ways: &[HEADS], run: recovery::hung },
    Scenario { name: "osd", ways: &[HEADS], run: recovery::silent_osd },
    Scenario { name: "both", ways: &[HEADS], run: both_heads },
    Scenario { name: "split", ways: &[HEADS], run: parted_heads },
    Scenario { name: "eviction", ways: ITSELF, run: eviction },
    Scenario { name: "cut", ways: ALL, run: cut },
    Scenario { name: "bystander", ways: ITSELF, run: bystander },
    Scenario { name: "takeover", ways: ITSELF, run: takeover },
    Scenario { name: "unlink", ways: ITSELF, run: crate::unlink::in_flight },
];

fn crash(server: &Server, report: &Report) {
    crate::delay::killed_with_keeper(server, report, KILL_AFTER_SECONDS);
}

/// These take most of a minute each, so the quick set with ceph-fuse leaves them out.
pub(crate) const BY_NAME_WITH_FUSE: [&str; 2] = ["takeover", "unlink"];

const GRANTS_USUALLY: u64 = 2000;

/// Two sessions on each of three hosts fight for three names, and a third of the grants move from
/// host to host. On an emulated machine, which has time for it, what serves fails meanwhile, and
/// again when the other one has taken over.
fn contention(server: &Server, report: &Report) {
    let grants = server.grants.unwrap_or(GRANTS_USUALLY);
    let hosts = server.hosts("contention", ["ca", "cb", "cc"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &[]));
    let (witness, start) = (Witness::default(), Instant::now());
    let time_limit = Duration::from_secs(1800);
    let moved_min = grants / 3;
    let enough = || witness.grants() >= grants && witness.changes() >= moved_min;
    let stop = || enough() || !witness.overlaps().is_empty() || start.elapsed() > time_limit;
    thread::scope(|scope| {
        for fighter in fighters(&hosts, &nodes, &["one", "two", "three"], 2) {
            let (witness, stop) = (&witness, &stop);
            scope.spawn(move || fighter.fight(witness, stop).expect("its daemon lives"));
        }
        let failures = if matches!(server.way, Way::Fuse(_)) { 0 } else { 3 };
        for n in 1..=failures {
            while witness.grants() < grants * n / 4 && !stop() {
                thread::sleep(Duration::from_millis(20));
            }
            server.down();
            server.up();
        }
    });
    let (moved, all) = (witness.changes(), witness.grants());
    report.check("the hosts take turns", moved >= moved_min, format!("{moved} of {all} grants moved in the fight"));
    relay(&hosts, &nodes, &witness);
    witness.report(report, grants, start);
    let (moved, all) = (witness.changes(), witness.grants());
    report.check("a third of the grants move from host to host", 3 * moved >= all, format!("{moved} of {all}"));
}

/// The faster the machine, the more often a host takes a name again before another one has polled.
/// Here every grant moves, until a third of all have: the next host is refused, and then granted.
fn relay(hosts: &[Host; 3], nodes: &[Node; 3], witness: &Witness) {
    let (mut sessions, mut dice) = (nodes.each_ref().map(Node::session), Dice::new(1));
    let missing = witness.grants().saturating_sub(3 * witness.changes());
    for (_, n) in (0..missing / 2 + 3).zip((0..3).cycle()) {
        sessions[n].acquire("one");
        witness.visit("one", &hosts[n].name, "relay", &mut dice);
        assert!(!sessions[(n + 1) % 3].gets("one"), "two hosts hold the name");
        sessions[n].release("one");
    }
}

/// Shared locks, slots and fences of two hosts go together as on one.
fn modes(server: &Server, report: &Report) {
    let hosts = server.hosts("modes", ["ma", "mb"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &[]));
    let [mut one, mut other] = nodes.each_ref().map(Node::session);
    let take = |mode: Value| {
        let mut request = json!({"op": "acquire", "lock": "n"});
        request.as_object_mut().expect("an object").extend(mode.as_object().expect("an object").clone());
        request
    };
    let mut both = |first: Value, second: Value, expected: &str| {
        let held = one.request(take(first.clone()));
        let reply = other.request(take(second.clone()));
        let answer = reply["error"].as_str().unwrap_or("ok");
        let right = held["ok"] == true && answer == expected;
        report.check(&format!("{first} beside {second}: {expected}"), right, format!("{held} {reply}"));
        one.release("n");
        if reply["ok"] == true {
            other.release("n");
        }
    };
    let (exclusive, shared) = (json!({}), json!({"mode": "shared"}));
    let slots = |count: u16| json!({"slots": count});
    both(exclusive.clone(), exclusive.clone(), "busy");
    both(shared.clone(), shared.clone(), "ok");
    both(shared.clone(), exclusive.clone(), "busy");
    both(slots(2), slots(2), "ok");
    both(slots(1), slots(1), "busy");
    both(slots(2), exclusive.clone(), "busy");
    both(exclusive, shared, "busy");
    let mut last = 0;
    let mut sessions = [one, other];
    for n in 0..4 {
        let session = &mut sessions[n % 2];
        let reply = session.request(json!({"op": "acquire", "lock": "f", "fence": true}));
        let fence = reply["fence"].as_u64().unwrap_or_default();
        report.check("each fence is higher than the one before", fence > last, &reply);
        last = fence;
        session.release("f");
    }
}

/// What nobody uses goes, although several hosts leave it at once.
fn deletion(server: &Server, report: &Report) {
    let hosts = server.hosts("deletion", ["da", "db", "dc"]);
    let nodes = hosts.each_ref().map(|host| host.daemon(report, &["--linger", "0.2"]));
    let mut sessions = nodes.each_ref().map(Node::session);
    for round in 0..20 {
        for session in &mut sessions {
            let name = format!("n{}", round % 4);
            session.acquire(&name);
            session.release(&name);
        }
    }
    report.eventually("the lock files go", || server.lock_files("deletion").is_empty());
}

fn records(server: &Server, report: &Report) {
    crate::records::old_ones_go(server, report, &server.folder("records"));
}

/// A daemon of an earlier release locks other ranges. As long as one has the gate open, no daemon
/// starts; afterwards none of them can open the gate.
fn earlier_release(server: &Server, report: &Report) {
    let [host] = server.hosts("earlier", ["ea"]);
    let gate = host.path("/mnt/.distrilock/gate");
    fs::create_dir(gate.parent().expect("it lies in a folder")).expect("a fresh folder");
    let other = File::create_new(&gate).and_then(|_| File::options().read(true).write(true).open(&gate));
    let other = other.expect("a fresh file");
    let kind = i16::try_from(F_RDLCK).expect("lock types are small");
    let anchor = flock { l_type: kind, l_whence: 0, l_start: 0, l_len: 1, l_pid: 0 };
    fcntl(&other, FcntlArg::F_OFD_SETLK(&anchor)).expect("nobody has it");
    let said = host.daemon_refuses(report, "/mnt");
    let right = said.as_ref().is_ok_and(|said| said.contains("earlier release"));
    report.check("no daemon starts beside one of an earlier release", right, format!("{said:?}"));
    drop(other);
    let node = host.daemon(report, &[]);
    report.check("it starts when that is gone", node.session().gets("n"), "");
    let opened = File::options().read(true).write(true).open(&gate);
    report.check("an earlier release cannot open the gate", opened.is_err(), format!("{opened:?}"));
}

/// Waits until a holder is told that it has lost its lock, or its session ends; `None` if that does
/// not happen for long.
fn told(mut holder: V1) -> JoinHandle<Option<Instant>> {
    thread::spawn(move || {
        holder.stream().set_read_timeout(Some(Duration::from_millis(50))).expect("it is a socket");
        let start = Instant::now();
        while start.elapsed() < 3 * TIMEOUT {
            match holder.try_receive() {
                Ok(event) if event["event"] == "lost" => return Some(Instant::now()),
                Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return Some(Instant::now());
                }
                _ => {}
            }
        }
        None
    })
}

/// How long after `start` the holder was told, and the rival was granted the lock. The rival keeps
/// it.
fn passed_on(start: Instant, told: JoinHandle<Option<Instant>>, rival: Rival) -> (V1, Duration, Duration) {
    let (keeper, granted) = rival.granted();
    let told = told.join().expect("it ends").expect("the holder is told");
    (keeper, told.saturating_duration_since(start), granted.saturating_duration_since(start))
}

/// The sessions of a host with the cluster were ended. The kernel begins new ones. ceph-fuse
/// cannot: the daemon stops, and none starts until the file system is mounted again.
fn begins_anew(server: &Server, report: &Report, host: &Host, folder: &str, mut node: Node) {
    if !matches!(server.way, Way::Fuse(_)) {
        return works_again(&node, report, Instant::now());
    }
    report.eventually("the daemon stops", || !node.runs());
    let said = host.daemon_refuses(report, "/mnt");
    let right = said.as_ref().is_ok_and(|said| said.contains("mount it again"));
    report.check("a new daemon says what to do", right, format!("{said:?}"));
    server.mount_again(host, folder);
    let next = host.daemon(report, &[]);
    let mut session = next.session();
    report.check("after that it grants again", comes_true(|| session.gets("more")), "");
}

/// An administrator evicts a host that holds a lock. The holder learns of it soon, and another host
/// is granted the lock.
fn eviction(server: &Server, report: &Report) {
    let [a, b] = server.hosts("eviction", ["va", "vb"]);
    let (left, right) = (a.daemon(report, &[]), b.daemon(report, &[]));
    let mut holder = left.session();
    holder.acquire("kept");
    let rival = Rival::start(&right.address, "kept", true);
    let (told, start) = (told(holder), Instant::now());
    let [address, _] = a.addresses();
    server.tell(&format!("{EVICT}{address}"));
    let (_rival, told, granted) = passed_on(start, told, rival);
    let within = told < granted + 2 * timing().probe_every;
    report.check("the holder is told", within, format!("after {told:.1?}, the rival granted after {granted:.1?}"));
    begins_anew(server, report, &a, "eviction", left);
}

/// A host is cut off for so long that its locks go.
fn cut(server: &Server, report: &Report) {
    cut_while(server, report, "cut", || {});
}

/// While a host that holds a lock is cut off, another one keeps granting a name that it has open.
fn bystander(server: &Server, report: &Report) {
    const CUT: Duration = Duration::from_secs(15);
    let [a, b] = server.hosts("bystander", ["ya", "yb"]);
    let nodes = [&a, &b].map(|host| host.daemon(report, &[]));
    let [mut holder, mut session] = nodes.each_ref().map(Node::session);
    holder.acquire("kept");
    let mut cycle_for = |time: Duration| {
        let (start, mut grants, mut slowest) = (Instant::now(), 0, Duration::ZERO);
        while start.elapsed() < time {
            let asked = Instant::now();
            let mut does = |op: &str| answered(&mut session, &json!({"op": op, "lock": "warm"}))["ok"] == true;
            grants += u32::from(does("acquire") && does("release"));
            slowest = slowest.max(asked.elapsed());
            thread::sleep(Duration::from_millis(50));
        }
        (grants, slowest)
    };
    let (before, _) = cycle_for(CUT / 3);
    a.cut();
    let (grants, slowest) = cycle_for(CUT);
    a.heal();
    let detail = format!("{grants} grants, the slowest in {slowest:.1?}; before, {before} in a third of the time");
    report.check("the other host goes on", grants > 0 && slowest < CUT / 2, detail);
}

/// The metadata server fails while a host is cut off. The one that takes over knows only the locks
/// of the hosts that report to it within `mds_reconnect_timeout`.
fn takeover(server: &Server, report: &Report) {
    cut_while(server, report, "takeover", || {
        server.down();
        server.up();
    });
}

fn cut_while(server: &Server, report: &Report, folder: &str, meanwhile: impl FnOnce()) {
    let [a, b] = server.hosts(folder, ["pa", "pb"]);
    let (left, right) = (a.daemon(report, &[]), b.daemon(report, &[]));
    let mut holder = left.session();
    holder.acquire("kept");
    let rival = Rival::start(&right.address, "kept", true);
    let told = told(holder);
    a.cut();
    let cut = Instant::now();
    meanwhile();
    let (_rival, told, granted) = passed_on(cut, told, rival);
    let detail = format!("told after {told:.1?}, the rival granted after {granted:.1?}");
    report.check("the holder is told before the rival is granted", told < granted, detail);
    a.heal();
    begins_anew(server, report, &a, folder, left);
    report.check("the rival's lock is real", server.has_lock(folder, "kept"), "");
}

/// The NFS server that has the address cannot reach the cluster any more: the other one takes over.
/// Whether that is in time or not, the rival is granted nothing before the holder is told.
fn head_without_cluster(server: &Server, report: &Report) {
    let [a, b] = server.hosts("storage", ["sa", "sb"]);
    let (left, right) = (a.daemon(report, &[]), b.daemon(report, &[]));
    let mut holder = left.session();
    holder.acquire("kept");
    let rival = Rival::start(&right.address, "kept", true);
    let watch = Watch::start(holder);
    let cut = Instant::now();
    server.tell(heads::CUT);
    report.figure("the other server serves after", format!("{:.1?}", cut.elapsed()));
    server.tell(heads::HEAL);
    works_again(&right, report, cut);
    let (mut holder, seen) = watch.end();
    let lost = seen.when("lost", "kept");
    if lost.is_none() {
        // The holder's host may hear from the server later than the rival's.
        let reply = answered(&mut holder, &json!({"op": "verify", "lock": "kept"}));
        report.check("verify says that nothing is lost", reply["ok"] == true, reply);
        report.check("the rival still waits", rival.is_waiting(), "");
        holder.release("kept");
    }
    let (_, granted) = rival.granted();
    let after = |when: Instant| when.saturating_duration_since(cut);
    let detail = format!("lost after {:.1?}, the rival granted after {:.1?}", lost.map(after), after(granted));
    report.check("the rival is not granted it before", lost.is_none_or(|lost| lost < granted), detail);
}

/// One host uses one of the NFS servers, another host the other one: the second daemon is granted
/// nothing, rather than what the first one grants. The doctor says why.
fn both_heads(server: &Server, report: &Report) {
    let [a, b] = server.hosts("both", ["ba", "bb"]);
    let second = server.tell(heads::BOTH);
    b.unmount();
    let line = format!("mount -t nfs -o vers=4.1,hard {second}:/locks/both /mnt");
    eventually("the second server can be mounted", || b.run(&line).status.success());
    let (left, right) = (a.daemon(report, &[]), b.daemon(report, &[]));
    let mut sessions = [left.session(), right.session()];
    let mut both = 0;
    let mut refused = String::new();
    for n in 0..10 {
        let lock = format!("n{n}");
        let replies = sessions.each_mut().map(|session| session.request(json!({"op": "acquire", "lock": lock})));
        both += u32::from(replies.iter().all(|reply| reply["ok"] == true));
        refused = replies[1].to_string();
        for session in &mut sessions {
            session.request(json!({"op": "release", "lock": lock}));
        }
    }
    report.check("no lock is granted twice", both == 0, refused);
    let (status, said) = b.distrilock(&["doctor", "/mnt"]);
    let found = said.lines().find(|line| line.contains("NFS servers")).unwrap_or(&said);
    report.check("the doctor sees the other server", status == Some(1) && found.contains("ba uses"), found);
    server.tell(heads::ONE);
}

/// The two NFS servers have lost sight of each other: both serve, each for another host. The second
/// one has taken over, so the rival is granted the lock there in the end.
fn parted_heads(server: &Server, report: &Report) {
    let [a, b] = server.hosts("split", ["pa", "pb"]);
    let left = a.daemon(report, &[]);
    let mut holder = left.session();
    holder.acquire("kept");
    let (told, start) = (told(holder), Instant::now());
    let second = server.tell(heads::SPLIT);
    b.unmount();
    let line = format!("mount -t nfs -o vers=4.1,hard {second}:/locks/split /mnt");
    eventually("the second server can be mounted", || b.run(&line).status.success());
    let right = b.daemon(report, &[]);
    let (_rival, told, granted) = passed_on(start, told, Rival::start(&right.address, "kept", true));
    let detail = format!("told after {told:.1?}, the rival granted after {granted:.1?}");
    report.check("the holder is told before the rival is granted", told < granted, detail);
    server.tell(heads::ONE);
    recovery::grants_again(&left, report);
}

/// Two booted hosts, on which somebody follows docs/several-daemons/cephfs.md: its commands and the
/// files of the package, all unchanged.
fn page(server: &Server, report: &Report) {
    sh("cp -a /lab/package/. / && modprobe overlay && mount -t cgroup2 cgroup2 /sys/fs/cgroup");
    // Before the package: here, before systemd makes its user.
    sh(commands(CEPHFS, 1));
    let mut hosts = ["host1", "host2"].map(|name| Booted::start(server.host(name), "", report));
    hosts.iter_mut().for_each(Booted::wait_until_up);
    for booted in &hosts {
        let (status, text) = booted.run("sh", &["-c", &format!("set -ex\n{}", commands(CEPHFS, 2))]);
        report.check(&format!("the commands for each host ({})", booted.host.name), status == Some(0), text);
    }
    let [one, two] = &hosts;
    let mut holder = V1::connect(&one.address(""));
    holder.acquire("nightly");
    let run = || two.run("distrilock", &["run", "-n", "--connect-timeout", "60", "nightly", "--", "echo", "mine"]);
    let (status, text) = run();
    report.check("what one host holds, the other one does not get", status == Some(1), text);
    holder.release("nightly");
    let (status, text) = run();
    report.check("then it does", status == Some(0) && text.contains("mine"), text);
}
