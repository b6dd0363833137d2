//! The daemon is restarted, and a session cannot continue.

use distrilock_testing::{Daemon, Manager, V1};
use nix::sys::signal::Signal;

use super::{Holder, LONG, Route, is_granted, next_event, waiter};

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
    let mut daemon = manager.spawn("");
    let holder = Holder::new(&manager.address(), "job", Route::Proxied, LONG).session;
    rustix::process::kill_process(rustix::process::Pid::from_child(&daemon), rustix::process::Signal::USR2).unwrap();
    is_stopped_in_order(&manager, holder);
    assert!(daemon.wait().unwrap().success());
}
