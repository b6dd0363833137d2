//! Daemons of an old release and of this one, side by side and one after the other. The tests need
//! the programs of the old release: `tests/releases/run` builds it, and runs them.

use std::collections::HashMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use distrilock_testing::fences::{requests, take_in_a_row, take_turns};
use distrilock_testing::queue::{enqueue, granted, serve};
use distrilock_testing::{BINARY, DISTRILOCK, Daemon, Dice, Manager, V1, ended, eventually};
use serde_json::json;

use crate::guests::Guests;
use crate::recorded::old;

/// Names that are fought for, and the sessions of each daemon that fight for each.
const NAMES: u64 = 3;
const FIGHTERS: u64 = 3;

fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// Whether the old release has the queue and the ends of runs, which came together with this flag.
fn has_queue_and_ends() -> bool {
    let help = Command::new(old("distrilockd")).arg("--help").output().expect("it runs").stdout;
    String::from_utf8_lossy(&help).contains("--wake-ups")
}

/// One process hands over to the next, up and down: nobody's session ends, and nothing changes.
#[test]
#[ignore = "tests/releases/run runs it"]
fn up_and_down() {
    let programs = [old("distrilockd"), PathBuf::from(BINARY)];
    let mut manager = Manager::start_with(&["tcp", "ws"], Vec::new());
    for (from, to) in [(0, 1), (1, 0), (0, 0), (1, 1)] {
        println!("{} to {}", programs[from].display(), programs[to].display());
        let replace = |manager: &mut Manager, program: &Path| {
            manager.leave();
            manager.upgrade(program);
            manager.run("");
        };
        replace(&mut manager, &programs[from]);
        let guests = Guests::come(&manager.address_of("tcp"), &manager.address_of("ws"));
        replace(&mut manager, &programs[to]);
        guests.find_all_as_it_was(&manager.address());
    }
    manager.stop();
}

/// Fences rise while daemons of both releases take turns, and while one hands over to the other:
/// the old one goes on above a block, and ends it.
#[test]
#[ignore = "tests/releases/run runs it"]
fn fences_of_both() {
    let mut manager = Manager::start();
    let old_one = Daemon::setup().program(&old("distrilockd")).directory(&manager.locks()).tcp("127.0.0.1:0").start();
    let mut session = V1::connect(&manager.address());
    let mut last = take_turns(&mut session, &mut V1::connect(&old_one.tcp()), 0);
    for request in &requests() {
        for program in [old("distrilockd"), BINARY.into()] {
            last = take_in_a_row(&mut session, request, 20, last);
            manager.leave();
            manager.upgrade(&program);
            manager.run("");
        }
    }
    take_in_a_row(&mut session, &requests()[0], 1, last);
    manager.stop();
}

/// Jobs of both releases on one directory: each knows when a job of the other ran, and does not run
/// it again. If only this release records how a run went, that is not taken for a later run of the
/// old one. At a daemon that records no runs, such a job is refused.
#[test]
#[ignore = "tests/releases/run runs it"]
fn jobs_of_both() {
    let new = Daemon::start();
    let old_one = Daemon::setup().program(&old("distrilockd")).directory(new.directory()).tcp("127.0.0.1:0").start();
    let says = |program: &Path, server: &str, arguments: &[&str]| {
        let mut line = Command::new(program);
        line.args(arguments).env("DISTRILOCK_SERVER", server).env("XDG_CONFIG_HOME", "/nonexistent");
        let run = ended(line);
        (run.code(), run.out + &run.err)
    };
    let (today, before) = (Path::new(DISTRILOCK), old("distrilock"));
    let job = |name, script| ["run", "--once-per", "1d", name, "-c", script];
    let mut session = V1::connect(&old_one.tcp());
    session.acquire("probe");
    if session.request(json!({"op": "stamp", "lock": "probe"}))["error"] == "unknown_op" {
        let (code, said) = says(today, &old_one.tcp(), &job("x", "echo the job ran"));
        assert!(code == 76 && !said.contains("the job ran") && said.contains("upgrade"), "{code}: {said}");
        return;
    }
    let nothing = (0, String::new());
    assert_eq!(says(today, &new.tcp(), &job("x", "exit 3")).0, 3);
    assert_eq!(says(&before, &old_one.tcp(), &job("x", "echo again")), nothing);
    let (code, said) = says(&before, &old_one.tcp(), &["last-run", "x"]);
    assert!(code == 0 && said.contains("the last run began"), "{said}");
    assert!(says(today, &new.tcp(), &["last-run", "x"]).1.contains(" with status 3"));
    // The old release runs it.
    assert_eq!(says(&before, &old_one.tcp(), &["last-run", "--forget", "x"]).0, 0);
    assert_eq!(says(&before, &old_one.tcp(), &job("x", "exit 4")).0, 4);
    let (_, said) = says(today, &new.tcp(), &["last-run", "x"]);
    let end = if has_queue_and_ends() { said.contains(" with status 4") } else { !said.contains("status") };
    assert!(said.contains("the last run began") && end, "{said}");
    // A command of this release at a daemon of the old one.
    assert_eq!(says(today, &old_one.tcp(), &job("y", "exit 3")), (3, String::new()));
    assert_eq!(says(today, &new.tcp(), &job("y", "echo again")), nothing);
    let success = |script| ["run", "--once-per-success", "1d", "z", "-c", script];
    assert_eq!(says(today, &old_one.tcp(), &success("exit 3")), (3, String::new()));
    assert_eq!(says(today, &old_one.tcp(), &success("echo ran")), (0, "ran\n".into()));
    assert_eq!(says(&before, &new.tcp(), &success("echo again")), nothing);
}

/// A daily job that one release has run is not due for the other on the same day.
#[test]
#[ignore = "tests/releases/run runs it"]
fn calendar_jobs_of_both() {
    let help = Command::new(old("distrilock")).args(["run", "--help"]).output().expect("it runs").stdout;
    if !String::from_utf8_lossy(&help).contains("day@") {
        return;
    }
    let new = Daemon::start();
    let old_one = Daemon::setup().program(&old("distrilockd")).directory(new.directory()).tcp("127.0.0.1:0").start();
    // In this zone it is noon, so the day does not end during the test (tzset(3)).
    let hour = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() / 3600 % 24;
    let zone = format!("NOON{}", hour.cast_signed() - 12);
    let prints = |(program, server): &(PathBuf, String), name: &str| {
        let mut line = Command::new(program);
        line.args(["run", "--once-per", "day", name, "echo", "ran"]).env("TZ", &zone);
        line.env("DISTRILOCK_SERVER", server).env("XDG_CONFIG_HOME", "/nonexistent");
        let run = ended(line);
        assert_eq!(run.code(), 0, "{}", run.err);
        run.out
    };
    let today = (PathBuf::from(DISTRILOCK), new.tcp());
    let before = (old("distrilock"), old_one.tcp());
    for (name, first, second) in [("up", &before, &today), ("down", &today, &before)] {
        assert_eq!(prints(first, name), "ran\n");
        assert_eq!(prints(second, name), "");
    }
}

/// Each release reads the other's page of the queue: the later waiter knows that it is behind, even
/// beside more waits than a page holds. Beside a release without a queue, both are served.
#[test]
#[ignore = "tests/releases/run runs it"]
fn one_queue_of_both() {
    for programs in [[old("distrilockd"), BINARY.into()], [BINARY.into(), old("distrilockd")]] {
        let setup = |program: &Path| Daemon::setup().program(program).tcp("127.0.0.1:0").flag("--log", "trace");
        let first = setup(&programs[0]).start();
        let second = setup(&programs[1]).directory(first.directory()).start();
        let mut holder = V1::connect(&first.tcp());
        holder.acquire("line");
        let (mut service, mut standby) = (V1::connect(&first.tcp()), V1::connect(&first.tcp()));
        for number in 0..200 {
            let lock = format!("service-{number}");
            service.acquire(&lock);
            standby.send(&json!({"id": number, "op": "acquire", "lock": lock, "wait_ms": null}));
        }
        standby.ping();
        let mut earlier = enqueue(V1::connect(&first.tcp()), "line", json!({}));
        let lower = if has_queue_and_ends() { json!({"priority": -1}) } else { json!({}) };
        let mut later = enqueue(V1::connect(&second.tcp()), "line", lower);
        if !has_queue_and_ends() {
            drop(holder);
            assert_eq!(serve(vec![earlier, later], Duration::ZERO).len(), 2);
            continue;
        }
        eventually("it knows its place", || second.said().contains("behind: {(1,"));
        drop(holder);
        granted(&mut earlier);
        drop(earlier);
        granted(&mut later);
    }
}

/// Who is in which name: the witness.
#[derive(Default)]
struct Witness {
    inside: Mutex<(HashMap<String, u64>, u64)>,
    ends: AtomicBool,
}

impl Witness {
    fn table(&self) -> MutexGuard<'_, (HashMap<String, u64>, u64)> {
        self.inside.lock().expect("no fighter panics in here")
    }

    /// Acquires, enters, leaves and releases again and again.
    fn fight(&self, fighter: u64, address: &str) {
        let mut session = V1::connect(address);
        let mut dice = Dice::new(fighter);
        while !self.ends.load(Ordering::Relaxed) {
            let lock = format!("name{}", dice.below(NAMES));
            let reply = session.request(json!({"op": "acquire", "lock": lock, "wait_ms": dice.below(200)}));
            if reply["ok"] != true {
                assert!(reply["error"] == "busy" || reply["error"] == "timeout", "{reply}");
                continue;
            }
            let other = self.table().0.insert(lock.clone(), fighter);
            assert_eq!(other, None, "{fighter} and another one hold {lock}");
            thread::sleep(Duration::from_micros(dice.below(300)));
            let mut table = self.table();
            assert_eq!(table.0.remove(&lock), Some(fighter), "another one was in {lock}");
            table.1 += 1;
            drop(table);
            session.release(&lock);
        }
    }
}

/// Ends the fight, even if the test fails.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A daemon is replaced again and again, by the old release and by this one, while its sessions
/// fight with those of another daemon of the same directory: no session ends, and no lock is
/// granted twice.
#[test]
#[ignore = "tests/releases/run runs it"]
fn a_fight_over_hand_overs() {
    let programs = [old("distrilockd"), PathBuf::from(BINARY)];
    let mut manager = Manager::start();
    let beside = Daemon::setup().program(&programs[0]).directory(&manager.locks()).tcp("127.0.0.1:0").start();
    let witness = Witness::default();
    let hand_overs = number("DISTRILOCK_HAND_OVERS", 30);
    thread::scope(|scope| {
        let _end = End(&witness.ends);
        for (address, first) in [(manager.address(), 0), (beside.tcp(), 1000)] {
            for fighter in first..first + FIGHTERS * NAMES {
                let (witness, address) = (&witness, address.clone());
                scope.spawn(move || witness.fight(fighter, &address));
            }
        }
        for program in programs.iter().cycle().take(usize::try_from(hand_overs).expect("a small number")) {
            let before = witness.table().1;
            manager.leave();
            manager.upgrade(program);
            manager.run("");
            eventually("the fight goes on", || witness.table().1 > before + 100);
        }
    });
    println!("{} grants, {hand_overs} hand-overs, 0 overlaps", witness.table().1);
    manager.stop();
}

/// The old daemon grants nothing of a name that is held as a pool. If it has no pools, it refuses
/// `--pool` clearly, and likewise a choice of members.
#[test]
#[ignore = "tests/releases/run runs it"]
fn pools_keep_the_old_one_out() {
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");
    let new = Daemon::setup().flag("--access", rules).start();
    let mut holder = V1::connect(&new.tcp());
    let change = json!({"do": "set", "name": "rig", "members": [{"name": "rig1"}]});
    assert_eq!(holder.request(json!({"op": "configure", "changes": [change]}))["ok"], true);
    let has_pools = Command::new(old("distrilock")).args(["pool", "--help"]).output().unwrap().status.success();
    let help = Command::new(old("distrilock")).args(["run", "--help"]).output().unwrap().stdout;
    let chooses_members = String::from_utf8_lossy(&help).contains("--except");
    let old = Daemon::setup().program(&old("distrilockd")).directory(new.directory()).start();
    let pool = json!({"op": "acquire", "lock": "rig", "mode": "pool"});
    let mut requests = vec![json!({}), json!({"mode": "shared"}), json!({"slots": 2})];
    requests.extend(has_pools.then(|| pool.clone()));
    for words in [&["--pool", "rig"][..], &["--pool", "rig", "--where", "a=b"], &["job", "--pool", "rig"]] {
        let run = ended(distrilock_testing::command(&old.tcp(), &[&["run"], words, &["true"]].concat()));
        assert_eq!(run.code() == 76 && run.err.contains("too old"), !has_pools, "{words:?}: {}", run.err);
    }
    for words in [&["--member=rig1"][..], &["--except=rig1"], &["--pool=rig", "--where=a=b"]] {
        let run = ended(distrilock_testing::command(&old.tcp(), &[&["run", "--pool=rig"], words, &["true"]].concat()));
        assert_eq!(run.code() == 76 && run.err.contains("too old"), !chooses_members, "{words:?}: {}", run.err);
    }
    let mut other = V1::connect(&old.tcp());
    for mut request in requests {
        (request["op"], request["lock"]) = (json!("acquire"), json!("rig"));
        assert_eq!(holder.request(pool.clone())["ok"], true);
        assert_eq!(other.request(request.clone())["ok"], false, "{request}");
        holder.release("rig");
        assert_eq!(other.request(request.clone())["ok"], true, "{request}");
        assert_eq!(holder.request(pool.clone())["ok"], false, "{request}");
        other.release("rig");
    }
}
