//! A holder has been promised a time, by its own daemon or by a kick. Nothing shortens it but an
//! administrator.

use std::fs;
use std::time::Instant;

use distrilock_testing::{Daemon, Manager, Setup, V1, eventually, reset};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use tempfile::TempDir;

use super::{
    Holder, LONG, Route, is_granted, is_granted_after, keeper_of_process, kill_with_keeper, next_event, patient, waiter,
};

/// The times of a holder that needs next to no lock delay.
const QUICK: (u64, u64) = (100, 100);

/// A daemon whose own clients stop within three seconds.
fn impatient() -> Setup {
    Daemon::setup().flag("--dead-after", "3").flag("--stop-time", "0.1")
}

/// How long a daemon says that the lock `job` stays closed, in milliseconds.
fn delay_left_ms(server: &str) -> u64 {
    let mut session = V1::connect(server);
    let mut left_ms = None;
    eventually("the lock is delayed", || {
        left_ms = session.request(json!({"op": "peek", "lock": "job", "all": true}))["delay"]["left_ms"].as_u64();
        left_ms.is_some()
    });
    assert!(!session.gets("job"));
    left_ms.expect("it is delayed")
}

/// A daemon that runs, and one that starts later, wait for a dead daemon's holder beyond their own
/// `--dead-after`. The latter does so even if only the keeper file tells it.
#[test]
fn a_shorter_dead_after_elsewhere_shortens_no_delay() {
    let other = impatient().start();
    let mut daemon = patient().directory(other.directory()).flag("--stop-time", "900").start();
    let _holder = Holder::new(&daemon.tcp(), "job", Route::Direct, LONG);
    kill_with_keeper(&mut daemon);
    assert!(delay_left_ms(&other.tcp()) > 600_000);
    assert!(delay_left_ms(&impatient().directory(other.directory()).start().tcp()) > 600_000);

    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join(".distrilock")).unwrap();
    fs::write(directory.path().join(".distrilock/keeper-dead"), r#"{"delay_ms":900000}"#).unwrap();
    assert!(delay_left_ms(&impatient().directory(directory.path()).start().tcp()) > 600_000);
}

/// A restart with a shorter `--dead-after` leaves the sessions their delay. One with a shorter
/// `--lock-delay` does not.
#[test]
fn a_restart_shortens_a_delay_only_by_lock_delay() {
    for (option, is_shortened) in [("--dead-after 3", false), ("--lock-delay 0.1", true)] {
        let mut manager = Manager::start();
        manager.leave();
        manager.run(r#"set -- "$@" --dead-after 1000"#);
        let holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG);
        manager.leave();
        manager.run(&format!(r#"set -- "$@" {option}"#));
        drop(holder);
        if is_shortened {
            is_granted(&mut waiter(&manager.address(), "job"));
        } else {
            assert!(delay_left_ms(&manager.address()) > 600_000);
        }
        // Its keeper would outlast the test by that delay.
        let mut daemon = manager.signal(Signal::SIGSTOP);
        kill(keeper_of_process(daemon.id()), Signal::SIGKILL).unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
    }
}

/// A holder at an impatient daemon that has been kicked with a time, and a second daemon.
struct Kicked {
    daemon: Daemon,
    other: Daemon,
    admin: V1,
    holder: V1,
    /// The kick was not sent before.
    since: Instant,
    _folder: TempDir,
}

impl Kicked {
    fn after(after_ms: u64) -> Self {
        let folder = TempDir::new().expect("there is room");
        let socket = format!("unix:{}/socket", folder.path().display());
        let other = impatient().start();
        let daemon = impatient().directory(other.directory()).tcp("127.0.0.1:0").tcp(&socket).start();
        let mut holder = Holder::new(&daemon.tcp(), "job", Route::Direct, QUICK).session;
        let mut admin = V1::connect(&socket);
        let since = Instant::now();
        let kicked = admin.request(json!({"op": "kick", "lock": "job", "reason": "a test", "after_ms": after_ms}));
        assert_eq!(kicked["ok"], true, "{kicked}");
        next_event(&mut holder, "revoke");
        Self { daemon, other, admin, holder, since, _folder: folder }
    }
}

/// The holder's connection breaks, or its daemon stops, dies, or dies with its keeper. The next
/// holder comes only after the time of the kick.
#[test]
fn the_time_of_a_kick_outlasts_every_fault() {
    const AFTER_MS: u64 = 2500;
    std::thread::scope(|scope| {
        for fault in ["connection", "stop", "crash", "container"] {
            scope.spawn(move || {
                let mut kicked = Kicked::after(AFTER_MS);
                let mut waiter = waiter(&kicked.other.tcp(), "job");
                match fault {
                    "connection" => reset(kicked.holder.into_stream()),
                    "stop" => kicked.daemon.signal(Signal::SIGTERM),
                    "crash" => kicked.daemon.kill(),
                    _ => kill_with_keeper(&mut kicked.daemon),
                }
                is_granted_after(&mut waiter, kicked.since, AFTER_MS);
            });
        }
    });
}

/// A stop takes no longer for a kick. The keeper waits for the holder instead, and frees the lock
/// as soon as that has stopped.
#[test]
fn a_stop_leaves_a_long_time_to_the_keeper() {
    let mut kicked = Kicked::after(900_000);
    assert!(kicked.daemon.terminate().success());
    assert!(delay_left_ms(&kicked.other.tcp()) > 600_000);
    let mut waiter = waiter(&kicked.other.tcp(), "job");
    drop(kicked.holder);
    is_granted(&mut waiter);
}

/// A second kick takes time back, whether or not it names one.
#[test]
fn another_kick_shortens_the_time() {
    let mut kicked = Kicked::after(900_000);
    kicked.admin.request(json!({"op": "kick", "lock": "job", "reason": "sooner"}));
    assert!(next_event(&mut kicked.holder, "revoke")["after_ms"].as_u64().unwrap() <= 10_000);
    let mut waiter = waiter(&kicked.other.tcp(), "job");
    kicked.admin.request(json!({"op": "kick", "lock": "job", "reason": "now", "after_ms": 0}));
    is_granted(&mut waiter);
}

/// Once the kicked session is over, the death of its daemon delays other locks no longer than
/// usual.
#[test]
fn a_promise_ends_with_its_session() {
    let mut kicked = Kicked::after(900_000);
    let _next = Holder::new(&kicked.daemon.tcp(), "next", Route::Direct, QUICK);
    let roster = kicked.daemon.directory().join(".distrilock/roster");
    // The second daemon's record: 8 bytes of its ID, and then its delay.
    let delay_ms = || u32::from_le_bytes(fs::read(&roster).unwrap()[24..28].try_into().unwrap());
    assert!(delay_ms() > 600_000);
    drop(kicked.holder);
    eventually("the roster has the usual delay", || delay_ms() < 3000);
    kill_with_keeper(&mut kicked.daemon);
    is_granted(&mut waiter(&kicked.other.tcp(), "next"));
}
