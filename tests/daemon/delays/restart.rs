//! The daemon is restarted, and a session cannot continue.

use std::time::Instant;

use distrilock_testing::certificates::{Authority, Secure, Valid, client};
use distrilock_testing::{Daemon, Manager, V1, eventually};
use nix::sys::signal::{Signal, kill};
use rustls::version::TLS13;
use serde_json::json;
use tempfile::TempDir;

use super::{Holder, LONG, Route, SHORT, is_granted, is_granted_after, keeper_of_process, next_event, waiter};
use crate::kernels::preload;

/// A manager of a daemon that admits [`LONG`], before its first process.
fn patient_manager() -> Manager {
    Manager::idle(&["tcp"], vec!["--dead-after=1000".to_owned()])
}

/// The holder is told to stop, and keeps its lock until it has.
fn is_stopped_in_order(manager: &Manager, mut holder: V1) {
    assert_eq!(next_event(&mut holder, "revoke")["reason"], "the daemon stops");
    let other = Daemon::setup().directory(&manager.locks()).start();
    assert!(!V1::connect(&other.tcp()).gets("job"));
    let mut next = waiter(&other.tcp(), "job");
    holder.release("job");
    is_granted(&mut next);
}

/// The manager has no store, or one that is too small, and does not say so.
#[test]
fn a_restart_without_room_in_the_store_is_a_stop() {
    for room in [0, 1] {
        let mut manager = patient_manager();
        manager.limit_store(room);
        // The second process is passed what the store has kept of the first.
        for _ in 0..2 {
            manager.run("");
            let holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG).session;
            let mut daemon = manager.signal(Signal::SIGUSR2);
            is_stopped_in_order(&manager, holder);
            assert!(daemon.wait().unwrap().success());
        }
    }
}

/// The manager drops the store while the daemon runs, as systemd does when it reloads a unit that
/// has none any more. The daemon has made that store, or was passed it.
#[test]
fn a_restart_after_the_store_was_dropped_is_a_stop() {
    for restarts in [0, 1] {
        let mut manager = patient_manager();
        manager.run("");
        let holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG).session;
        for _ in 0..restarts {
            manager.leave();
            manager.run("");
        }
        manager.limit_store(0);
        let mut daemon = manager.signal(Signal::SIGUSR2);
        is_stopped_in_order(&manager, holder);
        assert!(daemon.wait().unwrap().success());
    }
}

/// The manager reads no message. The descriptors in them are open, but nobody has agreed to keep
/// them.
#[test]
fn a_restart_under_a_silent_manager_is_a_stop() {
    let manager = patient_manager();
    let mut daemon = manager.spawn("unset DISTRILOCK_TEST_PATIENCE");
    let holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG).session;
    rustix::process::kill_process(rustix::process::Pid::from_child(&daemon), rustix::process::Signal::USR2).unwrap();
    is_stopped_in_order(&manager, holder);
    assert!(daemon.wait().unwrap().success());
}

/// With this rule, a process cannot watch TCP connections.
const CANNOT_WATCH: &str = "CALL=SYS_setsockopt ARGUMENT=2 VALUE=TCP_USER_TIMEOUT ERROR=ENOMEM";

/// The next process cannot watch the sockets that it was left. Their clients are told, and their
/// locks stay closed until they have stopped, whether or not they have asked for a lock delay.
#[test]
fn holders_get_their_time_if_their_sockets_cannot_be_watched() {
    let scratch = TempDir::new().unwrap();
    let script = preload(&scratch, &[CANNOT_WATCH]);
    let mut manager = Manager::start_with(&["tcp"], vec!["--stop-time".to_owned(), "1".to_owned()]);
    let other = Daemon::setup().directory(&manager.locks()).start();
    let Holder { session: timed, last_request } = Holder::new(&manager.address(), "timed", Route::Proxied, SHORT);
    let mut untimed = V1::connect(&manager.address());
    untimed.acquire("untimed");
    let mut after_timed = waiter(&other.tcp(), "timed");
    let mut after_untimed = waiter(&other.tcp(), "untimed");
    manager.leave();
    let restarted = Instant::now();
    manager.run(&script);
    std::thread::scope(|scope| {
        scope.spawn(|| is_granted_after(&mut after_timed, last_request, SHORT.0 + SHORT.1));
        is_granted_after(&mut after_untimed, restarted, 1000);
    });
    for mut session in [timed, untimed] {
        assert_eq!(session.receive()["error"], "closing");
        session.closed();
    }
    manager.stop();
}

/// Such a lock stays closed through a further restart, and through a crash. An administrator can
/// end its delay.
#[test]
fn the_delay_of_an_unwatched_holder_outlasts_its_process() {
    let scratch = TempDir::new().unwrap();
    let script = preload(&scratch, &[CANNOT_WATCH]);
    let rules = scratch.path().join("access.toml");
    std::fs::write(&rules, "[[rule]]\nwho = [\"anyone\"]\nmay = [\"lock\", \"kick\"]\n").unwrap();
    let mut manager = patient_manager();
    manager.run("");
    let other = Daemon::setup().directory(&manager.locks()).flag("--access", rules.to_str().unwrap()).start();
    let mut holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG).session;
    let mut rival = V1::connect(&other.tcp());
    for _ in 0..2 {
        manager.leave();
        manager.run(&script);
        holder.closed();
        assert!(!rival.gets("job"));
    }
    let keeper = keeper_of_process(manager.pid());
    manager.kill();
    let kick = json!({"op": "kick", "lock": "job", "reason": "it has stopped", "after_ms": 0});
    eventually("the keeper has the lock", || {
        assert!(!rival.gets("job"));
        rival.request(kick.clone())["ok"] == true
    });
    is_granted(&mut waiter(&other.tcp(), "job"));
    // It would wait for the holder beyond the end of the test. It may have ended.
    let _ = kill(keeper, Signal::SIGKILL);
}

/// The kernel has no TLS, so a connection with TLS ends at a restart. Its holder has not asked for
/// a lock delay, and gets the stop time, as at a stop.
#[test]
fn a_holder_whose_encryption_cannot_continue_gets_its_time() {
    let scratch = TempDir::new().unwrap();
    let authority = Authority::new();
    let host = authority.issue("host", &["localhost"], Valid::Now);
    let certificate = host.certificate.to_str().unwrap();
    let arguments = ["--tls-cert", certificate, "--tls-key", host.key.to_str().unwrap(), "--stop-time", "1"];
    let mut manager = Manager::idle(&["tcp", "tls"], arguments.map(str::to_owned).to_vec());
    manager.run(&preload(&scratch, &["CALL=SYS_setsockopt ARGUMENT=2 VALUE=TCP_ULP ERROR=ENOENT"]));
    let mut holder = Secure::connect(&manager.address_of("tls"), &client(&authority.file(), None, &[&TLS13])).unwrap();
    assert!(holder.gets("job"));
    let mut next = waiter(&manager.address(), "job");
    let restarted = Instant::now();
    manager.leave();
    manager.run("");
    is_granted_after(&mut next, restarted, 1000);
    assert_eq!(holder.receive().unwrap()["error"], "closing");
}
