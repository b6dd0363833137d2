//! Pauses and reservations beside a daemon whose clock is ahead for a while.

use std::fs;
use std::process::Command;
use std::time::SystemTime;

use distrilock_testing::{Daemon, Setup, V1, eventually};
use serde_json::{Value, json};
use tempfile::TempDir;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");

/// A wall clock that can be set three hours ahead.
struct Clock(TempDir);

impl Clock {
    fn new() -> Self {
        let clock = Self(TempDir::new().expect("a folder"));
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/daemon/clock_steps.c");
        let built = Command::new("cc").args(["-shared", "-fPIC", "-o", &clock.path("clock.so"), source]).status();
        assert!(built.expect("there is a C compiler").success());
        clock
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn daemon(&self) -> Setup {
        setup().script(&format!("export LD_PRELOAD={} CLOCK_AHEAD={}", self.path("clock.so"), self.path("ahead")))
    }

    fn step_ahead(&self) {
        fs::write(self.path("ahead"), "").expect("it is ours");
    }

    fn correct(&self) {
        fs::remove_file(self.path("ahead")).expect("it is ours");
    }
}

fn setup() -> Setup {
    Daemon::setup().flag("--access", RULES)
}

fn configure(daemon: &Daemon, changes: &Value) {
    V1::connect(&daemon.tcp()).configure(changes);
}

/// Pauses `deploy`, and reserves the only rig, for two hours.
fn pause_both(daemon: &Daemon) {
    let until_ms = (SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() + 2 * 3600) * 1000;
    let changes = json!([
        {"do": "pause", "name": "deploy", "reason": "freeze", "until_unix_ms": until_ms},
        {"do": "set", "name": "rig", "members": [{"name": "rig1"}]},
        {"do": "reserve", "name": "rig", "member": "rig1", "reason": "soak", "allow": ["token:ann"], "until_unix_ms": until_ms},
    ]);
    configure(daemon, &changes);
}

/// Whether the daemon grants `deploy`, and whether it grants the rig.
fn grants(daemon: &Daemon) -> [bool; 2] {
    let mut session = V1::connect(&daemon.tcp());
    [("deploy", "exclusive"), ("rig", "pool")].map(|(lock, mode)| {
        let is_granted = session.request(json!({"op": "acquire", "lock": lock, "mode": mode}))["ok"] == true;
        if is_granted {
            session.release(lock);
        }
        is_granted
    })
}

/// The clock is wrong when the daemon starts, and again while it runs.
#[test]
fn pauses_are_in_force_again_when_the_clock_is_corrected() {
    let (clock, first) = (Clock::new(), setup().start());
    pause_both(&first);
    clock.step_ahead();
    let daemon = clock.daemon().directory(first.directory()).start();
    assert_eq!(grants(&daemon), [true; 2]);
    clock.correct();
    eventually("both are paused again", || grants(&daemon) == [false; 2]);
    clock.step_ahead();
    eventually("both seem to have ended", || grants(&daemon) == [true; 2]);
    clock.correct();
    eventually("both are paused once more", || grants(&daemon) == [false; 2]);
}

/// The daemon with the wrong clock writes the settings. That ends only the pause that it is asked
/// to end, also for a daemon that starts later.
#[test]
fn a_writer_with_a_wrong_clock_ends_no_pause_for_others() {
    let (clock, right) = (Clock::new(), setup().start());
    pause_both(&right);
    clock.step_ahead();
    let wrong = clock.daemon().directory(right.directory()).start();
    configure(&wrong, &json!([{"do": "set", "name": "licence", "size": 2}]));
    assert_eq!(grants(&right), [false; 2]);
    configure(&wrong, &json!([{"do": "resume", "name": "deploy"}]));
    assert_eq!(grants(&right), [true, false]);
    assert_eq!(grants(&setup().directory(right.directory()).start()), [true, false]);
    clock.correct();
    eventually("the rig is reserved again", || grants(&wrong) == [true, false]);
}
