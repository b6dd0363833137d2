//! A daemon is killed together with its keeper, as its container would be, beside other daemons.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use distrilock_testing::{DISTRILOCK, Daemon, Manager, V1, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    Holder, LONG, Route, SHORT, has_ended, is_granted, is_granted_after, keeper_of, kill_with_keeper, patient, waiter,
};

/// A daemon with a Unix socket, through which a test may kick and configure.
struct Administered {
    daemon: Daemon,
    socket: String,
    _folder: TempDir,
}

impl Administered {
    fn start() -> Self {
        let folder = TempDir::new().expect("there is room");
        let socket = format!("unix:{}/socket", folder.path().display());
        Self { daemon: patient().flag("--tcp", &socket).start(), socket, _folder: folder }
    }

    fn run(&self, words: &str) -> Output {
        Command::new(DISTRILOCK).args(["--server", &self.socket]).args(words.split(' ')).output().expect("it starts")
    }

    fn neighbour(&self) -> Daemon {
        patient().directory(self.daemon.directory()).start()
    }
}

fn name_lists(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.join(".distrilock")).expect("the folder").flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("held-")).map(|entry| entry.path()).collect()
}

fn names_listed(directory: &Path) -> usize {
    let bytes: Vec<u8> = name_lists(directory).iter().flat_map(fs::read).flatten().collect();
    bytes.chunks(8).filter(|key| *key != [0xff; 8]).count()
}

fn acquire(lock: &str, mut options: Value) -> Value {
    (options["op"], options["lock"]) = ("acquire".into(), lock.into());
    options
}

/// What the dead daemon held stays closed in every mode, at a daemon that has the files open and at
/// a new one. What it had released or only waited for is granted at once, like any other name.
#[test]
fn only_the_names_in_use_wait() {
    let other = Administered::start();
    assert!(other.run("pool set rigs a b").status.success());
    let mut daemon = other.neighbour();
    let (mut rival, mut joiner) = (V1::connect(&other.socket), V1::connect(&other.socket));
    let mut holder = Holder::new(&daemon.tcp(), "released", Route::Direct, LONG).session;
    holder.release("released");
    let parts = [acquire("slots", json!({"slots": 2})), acquire("rigs", json!({"mode": "pool"}))];
    let whole = [acquire("job", json!({})), acquire("read", json!({"mode": "shared"}))];
    for request in &parts {
        assert_eq!(joiner.request(request.clone())["ok"], true, "{request}");
    }
    for request in parts.iter().chain(&whole) {
        assert_eq!(holder.request(request.clone())["ok"], true, "{request}");
    }
    joiner.acquire("awaited");
    let _waiter = waiter(&daemon.tcp(), "awaited");
    eventually("the released name is unlisted", || names_listed(daemon.directory()) == 7);
    assert!(!rival.gets("job"));
    kill_with_keeper(&mut daemon);
    joiner.release("awaited");

    let check = |rival: &mut V1| {
        for request in parts.iter().cloned().chain(["job", "read"].map(|lock| acquire(lock, json!({})))) {
            assert_eq!(rival.request(request.clone())["error"], "busy", "{request}");
            let peeked = rival.request(json!({"op": "peek", "lock": request["lock"]}));
            assert_eq!(peeked["delay"]["cause"], "crash", "{peeked}");
        }
        for lock in ["released", "awaited", "new"] {
            assert!(rival.gets(lock), "{lock}");
            rival.release(lock);
        }
    };
    check(&mut rival);
    let successor = other.neighbour();
    check(&mut V1::connect(&successor.tcp()));
    eventually("ls shows the delay", || String::from_utf8_lossy(&other.run("ls read").stdout).contains("lock delay"));

    assert!(other.run("kick --after 0 --reason test rigs").status.success());
    assert_eq!(rival.request(parts[1].clone())["ok"], true);
    assert_eq!(joiner.request(json!({"op": "verify", "lock": "rigs"}))["ok"], true, "only the delay has ended");
}

/// The daemon dies first, and its keeper is killed while it waits for the holder.
#[test]
fn a_keeper_that_is_killed_later_frees_nothing() {
    let other = Administered::start();
    let mut daemon = other.neighbour();
    let keeper = keeper_of(&daemon);
    let mut holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG).session;
    holder.acquire("kicked");
    daemon.kill();
    // Only a keeper that has begun to wait obeys a kick.
    assert!(other.run("kick --after 0 --reason test kicked").status.success());
    let mut rival = V1::connect(&other.socket);
    eventually("the keeper obeys", || rival.gets("kicked"));
    kill(keeper, Signal::SIGKILL).expect("it lives");
    eventually("the keeper ends", || has_ended(keeper));
    let reply = rival.request(json!({"op": "acquire", "lock": "job", "wait_ms": 200}));
    assert_eq!(reply["error"], "timeout", "{reply}");
}

/// A daemon that has been alone tries on its fast paths while the newcomer dies. That one closes
/// many files after the one in question, and must not look alive meanwhile.
#[test]
fn a_dying_daemon_never_looks_alive() {
    for fence in [false, true].repeat(3) {
        let other = patient().flag("--linger", "1000").start();
        let (mut rival, request) = (V1::connect(&other.tcp()), acquire("job", json!({"fence": fence})));
        for _ in 0..10 {
            assert_eq!(rival.request(request.clone())["ok"], true);
            rival.release("job");
        }
        let daemon = patient().directory(other.directory()).start();
        let mut holder = Holder::new(&daemon.tcp(), "first", Route::Direct, LONG).session;
        for number in 0..400 {
            holder.acquire(&format!("ballast-{number}"));
        }
        holder.acquire("job");
        let both = [keeper_of(&daemon), Pid::from_raw(daemon.pid().to_string().parse().unwrap())];
        both.iter().for_each(|process| kill(*process, Signal::SIGKILL).unwrap());
        eventually("both have ended", || {
            let have_ended = both.into_iter().all(has_ended);
            (0..100).for_each(|_| assert_eq!(rival.request(request.clone())["error"], "busy"));
            have_ended
        });
    }
}

/// A waiter at another daemon gets the lock after the holder's time, and the dead daemon's list is
/// removed. A daemon with a shorter `--lock-delay` waits only that long.
#[test]
fn the_delay_ends() {
    for (times, delay_max, waits_ms, lists_left) in [(SHORT, "1000", 1500, 1), (LONG, "0.5", 500, 2), (LONG, "0", 0, 1)]
    {
        let other = patient().flag("--lock-delay", delay_max).start();
        let mut daemon = patient().directory(other.directory()).flag("--stop-time", "0.1").start();
        let _holder = Holder::new(&daemon.tcp(), "job", Route::Direct, times);
        let (mut waiter, killed) = (waiter(&other.tcp(), "job"), Instant::now());
        kill_with_keeper(&mut daemon);
        is_granted_after(&mut waiter, killed, waits_ms);
        eventually("only needed lists are left", || name_lists(other.directory()).len() == lists_left);
    }
}

/// A daemon that held nothing leaves no delay, and one with many names delays no others.
#[test]
fn other_names_never_wait() {
    for count in [0, 700] {
        let mut daemon = patient().flag("--stop-time", "600").start();
        let mut holder = V1::connect(&daemon.tcp());
        assert!((0..count).all(|number| holder.gets(&format!("held-{number}"))));
        kill_with_keeper(&mut daemon);
        let successor = patient().directory(daemon.directory()).start();
        let mut rival = V1::connect(&successor.tcp());
        assert!((0..200).all(|number| rival.gets(&format!("other-{number}"))));
        assert!((0..count).all(|number| !rival.gets(&format!("held-{number}"))));
    }
}

/// `kick --after 0` ends the delay of one name at all daemons, whether or not the keeper lives.
#[test]
fn a_kick_ends_the_delay() {
    for has_keeper in [false, true] {
        let other = Administered::start();
        let (mut daemon, third) = (other.neighbour(), other.neighbour());
        let mut holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG).session;
        holder.acquire("spared");
        if has_keeper {
            daemon.kill();
        } else {
            kill_with_keeper(&mut daemon);
        }
        let mut rival = V1::connect(&third.tcp());
        eventually("a plain kick names the delay", || {
            String::from_utf8_lossy(&other.run("kick --reason test job").stderr).contains("lock delay")
        });
        assert!(!rival.gets("job"));
        let kicked = other.run("kick --after 0 --reason test job");
        assert!(kicked.status.success(), "{kicked:?}");
        assert!(rival.gets("job") && !rival.gets("spared"));
    }
}

/// Each of a dead daemon's many names is shown with its delay, and can be freed by a kick.
#[test]
fn every_kept_name_is_known() {
    for has_keeper in [true, false] {
        let other = Administered::start();
        let mut daemon = other.neighbour();
        let names: Vec<String> = (0..1500).map(|number| format!("{number:0>200}")).collect();
        let mut holders = Vec::new();
        for part in names.chunks(500) {
            let mut holder = Holder::new(&daemon.tcp(), &part[0], Route::Direct, LONG).session;
            part[1..].iter().for_each(|name| holder.acquire(name));
            holders.push(holder);
        }
        if has_keeper {
            daemon.kill();
        } else {
            kill_with_keeper(&mut daemon);
        }
        eventually("ls shows every delay", || {
            let listed = String::from_utf8_lossy(&other.run("ls --json").stdout).into_owned();
            listed.matches(r#""crash""#).count() >= names.len()
        });
        let last = &names[names.len() - 1];
        let mut rival = V1::connect(&other.socket);
        // `peek` waits only briefly for the boards, and a busy machine reads these for seconds.
        eventually("peek shows the delay", || {
            let peeked = rival.request(json!({"op": "peek", "lock": last, "all": true}));
            assert_eq!(peeked["locked"], true, "{peeked}");
            peeked["delay"]["cause"] == "crash"
        });
        let kicked = other.run(&format!("kick --after 0 --reason test {last}"));
        assert!(kicked.status.success(), "{kicked:?}");
        assert!(rival.gets(last) && !rival.gets(&names[names.len() - 2]));
    }
}

/// A dead daemon's list that is missing, cut short or zeroed still protects its names.
#[test]
fn a_damaged_list_is_no_release() {
    for content in [None, Some(&[][..]), Some(&[1; 100]), Some(&[0; 4096])] {
        let mut daemon = patient().start();
        let _holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG);
        kill_with_keeper(&mut daemon);
        let list = &name_lists(daemon.directory())[0];
        content.map_or_else(|| fs::remove_file(list), |content| fs::write(list, content)).unwrap();
        let successor = patient().directory(daemon.directory()).start();
        let mut rival = V1::connect(&successor.tcp());
        assert!(!rival.gets("job") && rival.gets("other"));
    }
}

/// The roster is deleted or cut short under a daemon, which then writes all that it holds again.
#[test]
fn a_lost_roster_is_restored() {
    for length in [None, Some(0), Some(8192)] {
        let mut daemon = patient().start();
        let mut holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG).session;
        let (roster, before) = (daemon.directory().join(".distrilock/roster"), name_lists(daemon.directory()));
        match length {
            Some(length) => fs::File::options().write(true).open(roster).unwrap().set_len(length).unwrap(),
            None => fs::remove_file(roster).unwrap(),
        }
        eventually("it joins again", || name_lists(daemon.directory()) != before);
        // This waits until it is done.
        holder.acquire("next");
        let other = patient().directory(daemon.directory()).start();
        kill_with_keeper(&mut daemon);
        assert!(!V1::connect(&other.tcp()).gets("job"));
    }
}

/// The roster is deleted after the kill: the names stay closed at a running daemon and a new one.
#[test]
fn a_deleted_roster_ends_no_delay() {
    let other = patient().start();
    let mut daemon = patient().directory(other.directory()).flag("--stop-time", "600").start();
    let _holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG);
    kill_with_keeper(&mut daemon);
    assert!(!V1::connect(&other.tcp()).gets("job"));
    let roster = other.directory().join(".distrilock/roster");
    for _ in 0..2 {
        fs::remove_file(&roster).unwrap();
        eventually("it is restored", || roster.exists());
    }
    let successor = patient().directory(other.directory()).start();
    assert!([other, successor].iter().all(|daemon| !V1::connect(&daemon.tcp()).gets("job")));
}

/// A process lists the locks that were handed over to it, and a hand-over delays nothing.
#[test]
fn handed_locks_are_listed() {
    let mut manager = Manager::start();
    let other = patient().directory(&manager.locks()).start();
    let mut holder = Holder::new(&manager.address(), "job", Route::Direct, LONG).session;
    manager.leave();
    manager.run("");
    assert_eq!((name_lists(other.directory()).len(), names_listed(other.directory())), (2, 1));
    holder.release("job");
    is_granted(&mut waiter(&other.tcp(), "job"));
    assert!(!other.said().contains("together with its keeper"));
}
