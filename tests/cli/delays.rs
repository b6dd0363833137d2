//! While a lock delay keeps a lock closed, everything that shows locks says why and for how much
//! longer: at the holder's daemon and at another one. The history has the hold afterwards.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use distrilock_testing::{Daemon, Running, V1, command, ended, eventually, http, lock_file, reset};
use nix::libc::F_WRLCK;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::json::Schema;

/// Two daemons, whose delays outlast any test.
fn two() -> (Daemon, Daemon) {
    let one = Daemon::setup().flag("--lock-delay", "1h").start();
    let other = Daemon::setup().directory(one.directory()).start();
    (one, other)
}

/// A session that holds `nightly`, and needs so long to stop.
fn holder(daemon: &Daemon, stop_ms: u64) -> V1 {
    let mut session = V1::connect(&daemon.tcp());
    session.request(json!({"op": "hello", "name": "backup@db1"}));
    let address = session.stream().local_addr().expect("it is connected").to_string();
    let timing = json!({"op": "timing", "silence_ms": 1000, "stop_ms": stop_ms, "address": address});
    assert_eq!(session.request(timing)["ok"], true);
    session.acquire("nightly");
    session
}

fn says(daemon: &Daemon, arguments: &[&str]) -> String {
    let run = ended(command(&daemon.tcp(), arguments));
    run.out + &run.err
}

/// Waits until both daemons show the holder: what follows is a change of what they show.
fn is_shown(other: &Daemon) {
    eventually("the holder is shown", || says(other, &["ls"]).contains("backup@db1"));
}

/// Each verb shows a delay of this cause, which has between 5 and 11 minutes left.
fn all_show(daemon: &Daemon, cause: &str, reason: &str) {
    eventually(&format!("ls says that {reason}"), || says(daemon, &["ls"]).contains(reason));
    for verb in [&["who", "nightly"][..], &["peek", "nightly"], &["run", "-n", "--verbose", "nightly", "true"]] {
        let said = says(daemon, verb);
        assert!(said.contains("nightly is in a lock delay, up to ") && said.contains(reason), "{verb:?}: {said}");
        assert!(!said.contains("locks its file"), "{verb:?}: {said}");
    }
    for verb in [&["ls", "--json"][..], &["who", "--json", "nightly"]] {
        let lock = &Schema::of_the_manual().describes(verb[0], &says(daemon, verb))[0];
        let left_ms = lock["delay"]["left_ms"].as_u64().unwrap_or(0);
        assert!(lock["locked"] == true && lock["delay"]["cause"] == cause, "{lock}");
        assert!((300_000..660_000).contains(&left_ms), "{lock}");
    }
    let mut waiter = Running::start(command(&daemon.tcp(), &["run", "--verbose", "nightly", "true"]));
    eventually("the line of the wait says it", || waiter.err().contains(reason));
    waiter.signal(Signal::SIGTERM);
    waiter.end();
}

/// The ends of the holds of `nightly` that a daemon's page shows.
fn ends(daemon: &Daemon) -> Value {
    let request = "GET /api/v1/history?lock=nightly HTTP/1.0\r\nHost: localhost\r\n\r\n";
    let response = http(&daemon.ws(), request);
    let (_, body) = response.split_once("\r\n\r\n").expect("it has a body");
    serde_json::from_str::<Value>(body).expect("it is JSON")["ends"].clone()
}

/// The holder's connection is reset. Existing watchers are told as well.
#[test]
fn a_broken_connection_is_shown() {
    const REASON: &str = "its holder's connection broke";
    let (one, other) = two();
    let holder = holder(&one, 600_000);
    let watchers = [(&one, &["watch"][..]), (&other, &["ls", "--watch"])];
    let watchers = watchers.map(|(daemon, verb)| Running::start(command(&daemon.tcp(), verb)));
    eventually("they show the holder", || watchers.iter().all(|watcher| watcher.out().contains("backup@db1")));
    reset(holder.into_stream());
    eventually("they show the delay", || watchers.iter().all(|watcher| watcher.out().contains(REASON)));
    all_show(&one, "connection", REASON);
    all_show(&other, "connection", REASON);
}

/// A job is not running in the delay after its daemon's crash. Runs that would skip it say so, or
/// wait for the end of the delay; `kick` blames no other program.
#[test]
fn a_delay_skips_no_job_in_silence() {
    const REASON: &str = "its holder's daemon died";
    let (one, other) = two();
    let holder = holder(&one, 600_000);
    is_shown(&other);
    let typed = |line: &str| command(&other.tcp(), &Vec::from_iter(line.split(' ')));
    let skipped = ended(typed("run --skip-if-busy nightly echo ran"));
    assert_eq!((skipped.code(), skipped.out + &skipped.err), (0, String::new()));
    one.signal(Signal::SIGKILL);
    eventually("the delay is shown", || says(&other, &["ls"]).contains(REASON));
    let mut patient = Running::start(typed("run --skip-if-busy nightly echo ran"));
    for (options, status) in [("-n", 1), ("-n --ok-if-busy", 0), ("-w 0.1 -E 0", 0), ("--skip-if-busy -w 1.5", 1)] {
        let run = ended(typed(&format!("run {options} nightly echo ran")));
        assert!(run.code() == status && run.out.is_empty() && run.err.contains(REASON), "{options}: {run:?}");
    }
    assert!(says(&other, &["last-run", "nightly"]).contains(REASON));
    assert!(says(&other, &["kick", "nightly", "--reason", "test"]).contains(REASON));
    assert_eq!(patient.out(), "");
    holder.finish();
    assert_eq!(patient.end().out, "ran\n");
}

/// The holder is kicked. The delay is gone when it has released.
#[test]
fn a_revoked_holder_is_shown() {
    const REASON: &str = "its holder has been told to stop";
    let (one, other) = two();
    let holder = holder(&one, 600_000);
    is_shown(&other);
    one.signal(Signal::SIGTERM);
    all_show(&other, "revoked", REASON);
    holder.finish();
    eventually("it is free", || says(&other, &["who", "nightly"]) == "nightly is free\n");
}

/// The holder's daemon is killed. The other one shows the delay and the last known holder, and has
/// the hold in its history, which a third daemon does not repeat.
#[test]
fn a_dead_daemon_is_shown() {
    let (one, other) = two();
    let holder = holder(&one, 600_000);
    is_shown(&other);
    one.signal(Signal::SIGKILL);
    all_show(&other, "crash", "its holder's daemon died");
    assert!(says(&other, &["who", "nightly"]).contains("nightly was held by backup@db1"));
    holder.finish();
    eventually("it is free", || says(&other, &["who", "nightly"]).starts_with("nightly is free\n"));
    let ends = ends(&other);
    let held: Vec<&Value> = ends.as_array().unwrap().iter().filter(|end| end["what"] == "held").collect();
    let [end] = held[..] else { panic!("{ends}") };
    assert!(end["name"] == "backup@db1" && end["ended"] == "its daemon died", "{end}");
    assert!(end["held_ms"].as_u64() >= Some(1000), "{end}");
    let third = Daemon::setup().directory(one.directory()).start();
    assert!(says(&third, &["who", "nightly"]).contains("nightly was held by backup@db1"));
    assert!(!third.said().contains("its daemon died"), "{}", third.said());
}

/// The next daemon of a killed one logs its hold, without being asked anything.
#[test]
fn the_next_daemon_logs_the_holds_of_a_killed_one() {
    let (one, mut other) = two();
    let holder = holder(&one, 600_000);
    is_shown(&other);
    other.terminate();
    one.signal(Signal::SIGKILL);
    drop(holder);
    eventually("the lock is free", || {
        File::options().write(true).open(one.file("nightly")).is_ok_and(|file| lock_file(&file, F_WRLCK))
    });
    let next = Daemon::setup().directory(one.directory()).start();
    eventually("it is logged", || {
        next.log()
            .iter()
            .any(|line| ["LOCK=nightly", "its daemon died", "ENDED_AGO_MS="].iter().all(|it| line.contains(it)))
    });
}

/// The history says that a hold ended with the delay after a broken connection.
#[test]
fn the_end_of_a_delay_is_in_the_history() {
    let daemon = Daemon::setup().flag("--audit", "all").start();
    reset(holder(&daemon, 500).into_stream());
    eventually("the hold ends", || !ends(&daemon)[0].is_null());
    assert_eq!(ends(&daemon)[0]["ended"], "its connection broke; freed after a lock delay");
}

/// A lock delay does not mean that the job runs elsewhere: `--once-per` waits for its end, and the
/// record of runs decides.
#[test]
fn once_per_is_not_skipped_for_a_delay() {
    for option in ["--once-per", "--once-per-success"] {
        let daemon = Daemon::start();
        reset(holder(&daemon, 3000).into_stream());
        eventually("the daemon notices", || daemon.log().iter().any(|line| line.contains("its connection broke")));
        let run = || says(&daemon, &["run", option, "1d", "nightly", "echo", "ran"]);
        assert_eq!([run(), run()], ["ran\n", ""], "{option}");
    }
}

/// A scheduled run has lost its connection or its daemon. Its lock is still closed, but that does
/// not show that the job is running.
#[test]
fn the_check_does_not_take_a_delay_for_a_running_job() {
    for has_crashed in [false, true] {
        let (one, other) = two();
        let mut session = holder(&one, 600_000);
        let begin = json!({"op": "once", "lock": "nightly", "step": "begin", "run": {"every_ms": 86_400_000}});
        assert_eq!(session.request(begin)["ok"], true);
        is_shown(&other);
        assert_eq!(says(&other, &["last-run", "--check"]), "");
        if has_crashed {
            one.signal(Signal::SIGKILL);
        } else {
            reset(session.into_stream());
        }
        eventually("the check tells", || says(&other, &["last-run", "--check"]).starts_with("nightly: unknown: "));
    }
}

/// The job's copy of the connection keeps its lock, and has no other right: the job may become
/// another user.
#[test]
fn the_job_cannot_use_the_session() {
    let daemon = Daemon::start();
    let script = r#"echo '{"op":"acquire","lock":"stolen"}' >&100; sleep 1000"#;
    let _job = Running::start(command(&daemon.tcp(), &["run", "nightly", "--", "bash", "-c", script]));
    let metrics = || http(&daemon.ws(), "GET /metrics HTTP/1.0\r\n\r\n");
    let is_denial = |line: &str| line.contains("\"denied\"") && line.ends_with(" 1");
    eventually("the request is refused", || metrics().lines().any(is_denial));
}

/// A daemon is frozen, and its board grows old: `who` at another daemon says so.
#[test]
fn a_frozen_daemon_is_shown_as_silent() {
    let (one, other) = two();
    let _holder = holder(&one, 1000);
    is_shown(&other);
    assert!(!says(&other, &["who", "nightly"]).contains("silent"));
    one.signal(Signal::SIGSTOP);
    eventually("who says that it is silent", || {
        let files = fs::read_dir(one.directory().join(".distrilock")).unwrap().flatten();
        for board in files.filter(|file| file.file_name().to_string_lossy().starts_with("board-")) {
            File::open(board.path()).unwrap().set_modified(SystemTime::now() - Duration::from_secs(310)).unwrap();
        }
        says(&other, &["who", "nightly"]).contains("through a daemon that has been silent for 5 min")
    });
    let lock = &Schema::of_the_manual().describes("who", &says(&other, &["who", "--json", "nightly"]))[0];
    assert!(lock["holders"][0]["seen_ms"].as_u64() >= Some(300_000), "{lock}");
    one.signal(Signal::SIGCONT);
}
