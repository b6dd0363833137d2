//! The daemon dies, alone or together with its keeper.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use distrilock_testing::{DISTRILOCK, Daemon, Gob, Manager, V1, eventually, reset};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use tempfile::TempDir;

use super::{
    Holder, LONG, Route, SHORT, has_ended, is_granted, is_granted_after, keeper_of, kill_with_keeper, patient, waiter,
};

fn keeper_files(directory: &Path) -> Vec<String> {
    let names = fs::read_dir(directory.join(".distrilock"))
        .expect("the folder")
        .map(|entry| entry.expect("an entry").file_name());
    let names = names.map(|name| name.into_string().expect("plain text"));
    names.filter(|name| name.starts_with("keeper-") || name.starts_with("kept-")).collect()
}

/// The holder learns at once that its daemon is dead. Its lock stays closed, in every mode, at
/// another daemon and at a successor on the same port, until the holder closes its connection.
#[test]
fn the_keeper_keeps_locks_until_the_holder_has_stopped() {
    let other = Daemon::start();
    for signal in [Signal::SIGKILL, Signal::SIGABRT] {
        let mut daemon = patient().directory(other.directory()).script("ulimit -c 0").start();
        let (address, keeper) = (daemon.tcp(), keeper_of(&daemon));
        let mut holder = Holder::new(&address, "job", Route::Direct, LONG).session;
        assert_eq!(holder.request(json!({"op": "acquire", "lock": "read", "mode": "shared"}))["ok"], true);
        assert_eq!(holder.request(json!({"op": "acquire", "lock": "slot", "slots": 1}))["ok"], true);
        holder.acquire("released");
        holder.release("released");
        let mut idle = V1::connect(&address);
        idle.ping();
        daemon.signal(signal);
        daemon.wait();
        holder.closed();
        idle.closed();
        let successor = Daemon::setup().directory(other.directory()).tcp(&address).start();
        for server in [other.tcp(), successor.tcp()] {
            let mut rival = V1::connect(&server);
            assert!(["job", "read", "slot"].iter().all(|lock| !rival.gets(lock)), "{signal}");
            assert!(rival.gets("released"));
            rival.release("released");
        }
        let mut waiter = waiter(&other.tcp(), "job");
        drop(holder);
        is_granted(&mut waiter);
        waiter.release("job");
        eventually("the keeper ends", || has_ended(keeper));
    }
}

/// Linux before 5.9 lacks close_range(2). The keeper still frees the port, and keeps the lock.
#[test]
fn a_keeper_without_close_range_frees_the_port() {
    let scratch = TempDir::new().unwrap();
    let old_kernel = crate::kernels::preload(&scratch, &["CALL=SYS_close_range ERROR=ENOSYS"]);
    let mut daemon = patient().script(&old_kernel).start();
    let address = daemon.tcp();
    let _holder = Holder::new(&address, "job", Route::Direct, LONG);
    daemon.kill();
    let successor = Daemon::setup().directory(daemon.directory()).tcp(&address).start();
    assert!(!V1::connect(&successor.tcp()).gets("job"));
}

/// A successor starts while the keeper has the lock files, and deletes them when it has ended.
#[test]
fn kept_files_are_deleted_in_the_end() {
    let mut daemon = patient().start();
    let holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG);
    daemon.kill();
    fs::write(daemon.file("stale"), "").unwrap();
    let successor = Daemon::setup().directory(daemon.directory()).start();
    eventually("what nobody keeps is deleted", || successor.said().contains("deleted 1 lock files"));
    assert!(daemon.file("job").exists());
    drop(holder);
    eventually("what was kept is deleted", || !daemon.file("job").exists());
}

/// The keeper waits for the full time where a close proves nothing: behind a proxy, after a reset,
/// and for clients that have not sent `timing`.
#[test]
fn the_keeper_outwaits_other_holders() {
    let other = Daemon::start();
    for kind in ["proxied", "reset", "original"] {
        let mut daemon = patient().directory(other.directory()).flag("--stop-time", "1.5").start();
        let stream = match kind {
            "proxied" => Holder::new(&daemon.tcp(), kind, Route::Proxied, SHORT).session.into_stream(),
            "reset" => Holder::new(&daemon.tcp(), kind, Route::Direct, SHORT).session.into_stream(),
            _ => {
                let mut original = Gob::connect(&daemon.tcp());
                assert!(original.gets(kind));
                original.into_stream()
            }
        };
        let mut waiter = waiter(&other.tcp(), kind);
        let killed = Instant::now();
        daemon.kill();
        if kind == "reset" {
            reset(stream)
        } else {
            drop(stream)
        }
        is_granted_after(&mut waiter, killed, 1500);
    }
}

/// Sessions that a process has taken over are safe in its death as well.
#[test]
fn the_keeper_knows_what_was_handed_over() {
    let mut manager = Manager::start();
    let other = Daemon::setup().directory(&manager.locks()).start();
    let holder = Holder::new(&manager.address(), "job", Route::Proxied, SHORT);
    manager.leave();
    manager.run("");
    let mut waiter = waiter(&other.tcp(), "job");
    let killed = Instant::now();
    manager.kill();
    is_granted_after(&mut waiter, killed, SHORT.0 + SHORT.1);
    drop(holder);
}

/// Without holders nothing is left of a daemon that stops or dies, and nobody waits.
#[test]
fn nothing_is_kept_without_holders() {
    let directory = TempDir::new().unwrap();
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let mut daemon = patient().directory(directory.path()).start();
        let keeper = keeper_of(&daemon);
        let mut session = Holder::new(&daemon.tcp(), "job", Route::Proxied, LONG).session;
        session.release("job");
        assert_eq!(keeper_files(directory.path()).len(), 1);
        daemon.signal(signal);
        daemon.wait();
        eventually("the keeper ends", || has_ended(keeper));
        assert_eq!(keeper_files(directory.path()), [""; 0]);
    }
}

/// Killing the daemon by its name does not hit the keeper. If it is killed all the same, the
/// daemon says so.
#[test]
fn the_keeper_has_a_name_of_its_own() {
    let daemon = Daemon::start();
    let keeper = keeper_of(&daemon);
    let read = |file: &str| fs::read_to_string(format!("/proc/{keeper}/{file}")).unwrap();
    eventually("it is renamed", || read("cmdline").trim_end_matches('\0') == "lock-keeper");
    assert_eq!(read("comm"), "lock-keeper\n");
    kill(keeper, Signal::SIGKILL).unwrap();
    eventually("the daemon says so", || daemon.log().iter().any(|line| line.contains("its keeper was killed")));
    V1::connect(&daemon.tcp()).acquire("job");
}

/// After the end of a whole container, the daemon that replaces it withholds its names, even if
/// the lock files are gone, or it is restarted meanwhile.
#[test]
fn a_successor_waits_if_the_keeper_was_killed_too() {
    let directory = TempDir::new().unwrap();
    let setup = || patient().directory(directory.path()).flag("--stop-time", "0.1");
    for (times, is_outwaited) in [(SHORT, true), (LONG, false)] {
        let mut daemon = setup().start();
        let _holder = Holder::new(&daemon.tcp(), "job", Route::Direct, times);
        eventually("the keeper file has the holder's time", || {
            let path = directory.path().join(".distrilock").join(&keeper_files(directory.path())[0]);
            let content = serde_json::from_slice::<serde_json::Value>(&fs::read(path).unwrap());
            content.is_ok_and(|content| content["delay_ms"].as_u64() >= Some(times.0 + times.1))
        });
        let killed = Instant::now();
        kill_with_keeper(&mut daemon);
        fs::remove_file(daemon.file("job")).unwrap();
        let mut successor = setup().start();
        if is_outwaited {
            is_granted_after(&mut waiter(&successor.tcp(), "job"), killed, times.0 + times.1);
            eventually("the dead daemon's file is removed", || keeper_files(directory.path()).len() == 1);
            assert!(successor.terminate().success());
        } else {
            assert!(successor.terminate().success());
            let next = setup().start();
            let mut rival = V1::connect(&next.tcp());
            assert!(!rival.gets("job"));
            let peeked = rival.request(json!({"op": "peek", "lock": "job"}));
            assert!(peeked["locked"] == true && peeked["delay"]["cause"] == "crash", "{peeked}");
        }
    }
}

/// A keeper file that makes no sense counts as a delay, and so does one with another boot ID. One
/// that an earlier daemon has found, counts only for what is left of its delay.
#[test]
fn a_successor_reads_what_it_can() {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let found = json!({"delay_ms": 500, "boot": boot.trim(), "found": [boot.trim(), 1]}).to_string();
    let of_another_boot = r#"{"delay_ms":60000,"boot":"another","found":["another",1]}"#;
    for (content, is_withheld) in [("torn", true), ("\0", true), (of_another_boot, true), (&found, false), ("", false)]
    {
        let directory = TempDir::new().unwrap();
        fs::create_dir(directory.path().join(".distrilock")).unwrap();
        fs::write(directory.path().join(".distrilock/keeper-dead"), content).unwrap();
        fs::write(directory.path().join("job.lck"), "").unwrap();
        let daemon = patient().directory(directory.path()).start();
        let mut session = V1::connect(&daemon.tcp());
        if is_withheld {
            assert!(!session.gets("job"));
        } else {
            is_granted(&mut waiter(&daemon.tcp(), "job"));
            assert!(!daemon.said().contains("together with its keeper"));
        }
    }
}

/// A standby takes over the volume of a host that has lost power. Its roster lacks the name, and
/// the standby has been up for longer than the delay. Releases up to 0.8 may not have saved that
/// they have granted anything.
#[test]
fn a_standby_waits_from_its_own_start() {
    for unused in [false, true] {
        let directory = TempDir::new().unwrap();
        fs::create_dir(directory.path().join(".distrilock")).unwrap();
        let record = json!({"delay_ms": 1500, "boot": "another", "in_roster": true, "unused": unused});
        fs::write(directory.path().join(".distrilock/keeper-dead"), record.to_string()).unwrap();
        let started = Instant::now();
        let standby = Daemon::setup().directory(directory.path()).start();
        is_granted_after(&mut waiter(&standby.tcp(), "job"), started, 1500);
    }
}

/// A collector leaves the lock files of such a daemon until its holders have stopped: they tell its
/// replacement which names to withhold.
#[test]
fn the_collector_waits_for_the_holders() {
    let directory = TempDir::new().unwrap();
    let mut daemon = patient().directory(directory.path()).flag("--stop-time", "1.5").start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("job");
    kill_with_keeper(&mut daemon);
    let begun = Instant::now();
    let gc = Command::new(DISTRILOCK).args(["gc", "--idle", "0"]).arg(directory.path()).output().unwrap();
    assert!(gc.status.success() && begun.elapsed().as_millis() >= 1500, "{gc:?}");
    assert!(!daemon.file("job").exists() && keeper_files(directory.path()).is_empty());
}
