//! The time between a loss and the next job: the work gets to use it, and does not overrun it.

use std::fs;

use distrilock_testing::{Daemon, Proxy, Running, command, eventually, in_real_time, play};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use crate::script_place::Place;

/// A place whose daemon allows a `--kill-after`, and has a lock delay, that outlast any test.
fn patient_place() -> Place {
    place_with("--dead-after", "1000")
}

fn place_with(flag: &str, value: &str) -> Place {
    let mut place = Place::new("sh");
    let socket = format!("unix:{}/admin", place.folder.path().display());
    place.daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).flag(flag, value).start();
    place
}

fn kick(place: &Place, after_s: u32) -> Running {
    place.start(&format!("distrilock --server unix:$PWD/admin kick --after {after_s} --reason test x"))
}

fn is_granted_within(place: &Place, wait_ms: u64) -> bool {
    place.competitor().request(json!({"op": "acquire", "lock": "x", "wait_ms": wait_ms}))["ok"] == true
}

fn state_of(process: Pid) -> String {
    fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default()
}

/// Somebody has stopped two workers, one of them in a session of its own. After a kick, both clean
/// up.
#[test]
fn stopped_workers_are_continued_for_their_clean_up() {
    for holder in
        ["distrilock run --kill-after 600 x", "exec 9>file; distrilock lock --fd 9 --kill-after 600 x || exit;"]
    {
        let place = patient_place();
        fs::write(place.folder.path().join("work"), "trap 'echo cleans up; exit' TERM; sleep $1 & wait").unwrap();
        let job = "trap wait TERM; sh work 1001 & setsid sh work 1002 & wait";
        let script = place.start(&format!("{holder} sh -c '{job}'"));
        for number in [1001, 1002] {
            script.tree.waits_for(&format!("sleep {number}"));
            let worker = script.tree.waits_for(&format!("sh work {number}"));
            kill(worker, Signal::SIGSTOP).unwrap();
            eventually("it has stopped", || state_of(worker).contains(") T "));
        }
        let _kick = kick(&place, 900);
        script.says("cleans up\ncleans up\n");
    }
}

/// A job ignores SIGTERM, and its kick allows much less time than its `--kill-after`.
#[test]
fn a_short_kick_brings_sigkill_forward() {
    for holder in
        ["distrilock run --kill-after 600 x", "exec 9>file; distrilock lock --fd 9 --kill-after 600 x || exit;"]
    {
        let place = patient_place();
        let script = place.start(&format!("{holder} sh -c \"trap '' TERM; exec sleep 1001\""));
        script.tree.waits_for("sleep 1001");
        let _kick = kick(&place, 4);
        script.tree.goes();
    }
}

/// A kick leaves only the margin. SIGTERM would start a clean-up beside the next job.
#[test]
fn a_script_without_time_to_clean_up_is_killed_at_once() {
    let place = patient_place();
    let mut script = place.start("exec 9>file; distrilock lock --fd 9 x && exec sleep 1001");
    script.tree.waits_for("sleep 1001");
    let _kick = kick(&place, 2);
    assert_eq!(script.end().code(), 128 + Signal::SIGKILL as i32);
}

/// A script handles a kick by itself. It keeps the lock until it has ended.
#[test]
fn a_script_that_is_only_told_of_a_kick_keeps_its_lock() {
    for on_lost in ["warn", "signal:USR1"] {
        let place = patient_place();
        let script = place.start(&format!(
            "trap '' USR1; exec 9>file; distrilock lock --fd 9 --on-lost {on_lost} x && exec sleep 1001"
        ));
        script.tree.waits_for("sleep 1001");
        let _kick = kick(&place, 900);
        eventually("it is told", || script.err().contains("takes the lock away"));
        assert!(!is_granted_within(&place, 1000), "{on_lost}");
        script.signal(Signal::SIGKILL);
        assert!(is_granted_within(&place, 40_000), "{on_lost}");
    }
}

/// A proxy restarts under a script. The lock delay ends when the script has been stopped.
#[test]
fn a_stopped_script_ends_its_lock_delay() {
    let place = patient_place();
    let proxy = Proxy::start(&place.daemon.tcp());
    let script =
        place.start(&format!("exec 9>file; distrilock --server {} lock --fd 9 x && exec sleep 1001", proxy.address()));
    script.tree.waits_for("sleep 1001");
    proxy.cut();
    assert!(is_granted_within(&place, 40_000));
}

/// Starts a script whose `lock` has left x to another process, for a clean-up that never ends.
fn start_clean_up(place: &Place, options: &str) -> Running {
    let script = place.start(&format!(
        "mkfifo x; distrilock {options} --pid $$ x >x & exec 8<x; read -r held <&8
        trap : TERM; kill 0; wait; trap '' USR1; exec sleep 1001"
    ));
    script.tree.waits_for("sleep 1001");
    script
}

/// A script is kicked in its clean-up. It has time to stop, even without a lock delay.
#[test]
fn a_kicked_clean_up_keeps_its_lock() {
    let place = place_with("--lock-delay", "0");
    let script = start_clean_up(&place, "lock --on-lost signal:USR1");
    let mut next = place.competitor();
    let _kick = kick(&place, 900);
    eventually("it is told", || script.err().contains("may be lost"));
    assert_eq!(next.request(json!({"op": "acquire", "lock": "x", "wait_ms": 1000}))["error"], "timeout");
    assert!(script.tree.find("distrilock lock:heir").is_some(), "the connection is closed");
}

/// Behind a proxy, the daemon learns that a clean-up has ended, and does not delay the lock.
#[test]
fn the_end_of_a_clean_up_does_not_delay_the_lock() {
    let place = patient_place();
    let proxy = Proxy::start(&place.daemon.tcp());
    let script = start_clean_up(&place, &format!("--server {} lock --silence-max 2m", proxy.address()));
    script.signal(Signal::SIGKILL);
    assert!(is_granted_within(&place, 40_000));
}

/// The job has exited with 0, and the daemon never confirms that the lock has lasted. Somebody ends
/// the wait for that.
#[test]
fn a_success_that_nobody_has_confirmed_is_a_loss() {
    let (server, _daemon) = play(move |mut peer| {
        peer.welcome("local");
        let acquire = peer.expect("acquire");
        peer.yes(&acquire, &json!({"lock": "x"}));
        while peer.request().is_some() {}
    });
    let run = command(&server.to_string(), &["run", "x", "sh", "-c", "echo $$"]);
    let mut running = Running::start(in_real_time(run));
    running.says("\n");
    eventually("the guard has reaped it", || !fs::exists(format!("/proc/{}", running.out().trim())).unwrap());
    running.signal(Signal::SIGTERM);
    assert_eq!(running.end().code(), 74, "{}", running.err());
}
