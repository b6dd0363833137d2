//! A wait that is suspended keeps nobody out, and one that is cancelled starts nothing.

use distrilock_testing::{Daemon, Running, V1, command, ended, eventually, play};
use nix::sys::signal::Signal;
use serde_json::json;
use std::os::unix::process::CommandExt;
use std::sync::mpsc;

/// Starts a wait for `x` behind its holder, and suspends it.
fn suspended(server: &str, holder: &mut V1, arguments: &[&str], by: Signal) -> Running {
    let mut job = command(server, arguments);
    // The kernel ignores SIGTSTP in a process group without a parent outside of it (setpgid(2)).
    job.process_group(0);
    let running = Running::start(job);
    eventually("it waits", || holder.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
    if by == Signal::SIGSTOP {
        let children = format!("/proc/{0}/task/{0}/children", running.pid());
        eventually("it has a guard or a monitor", || std::fs::read(&children).is_ok_and(|list| !list.is_empty()));
    }
    running.signal(by);
    let stat = || std::fs::read_to_string(format!("/proc/{}/stat", running.pid())).expect("it lives");
    eventually("it has stopped", || stat().contains(") T "));
    running
}

/// Gives the lock up, and gets it back from the end of the queue.
fn goes_around(holder: &mut V1) {
    holder.release("x");
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "x", "wait_ms": null}))["ok"], true);
}

/// The lock passes a suspended waiter, which runs when it is continued. With `--once-per`, the turn
/// that it missed does not count as a run.
#[test]
fn a_suspended_waiter_is_passed_and_waits_on() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    for (arguments, by, said) in [
        (&["run", "x", "echo", "ran"][..], Signal::SIGTSTP, "ran"),
        (&["run", "x", "echo", "ran"], Signal::SIGSTOP, "ran"),
        (&["run", "--once-per", "1d", "--join", "x", "echo", "ran"], Signal::SIGSTOP, "ran"),
        (&["run", "-F", "x", "echo", "ran"], Signal::SIGTSTP, "ran"),
        (&["run", "-F", "x", "echo", "ran"], Signal::SIGSTOP, "ran"),
        (&["lock", "x"], Signal::SIGTSTP, "\"x\""),
        (&["lock", "x"], Signal::SIGSTOP, "\"x\""),
    ] {
        eventually("it is free", || holder.gets("x"));
        let mut waiter = suspended(&daemon.tcp(), &mut holder, arguments, by);
        goes_around(&mut holder);
        waiter.signal(Signal::SIGCONT);
        eventually("it waits again", || holder.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
        assert_eq!(waiter.out(), "", "{arguments:?}");
        holder.release("x");
        let run = waiter.end();
        assert!(run.code() == 0 && run.out.contains(said), "{arguments:?}: {run:?}");
    }
}

/// A stopped waiter is granted the lock, and its monitor ends the session. The waiter is continued
/// before the daemon has closed the connection, and must not believe the grant.
#[test]
fn a_grant_that_the_monitor_has_given_up_is_not_used() {
    let (has_asked, asked) = mpsc::channel();
    let (grant, is_due) = mpsc::channel();
    let (server, daemon) = play(move |mut peer| {
        peer.welcome("local");
        let acquire = peer.expect("acquire");
        has_asked.send(()).unwrap();
        is_due.recv().unwrap();
        peer.yes(&acquire, &json!({"lock": "x"}));
        while peer.request().is_some() {}
        peer
    });
    let mut waiter = Running::start(command(&server.to_string(), &["lock", "x"]));
    asked.recv().unwrap();
    waiter.tree.waits_for("distrilock wait:monitor");
    waiter.signal(Signal::SIGSTOP);
    let stat = format!("/proc/{}/stat", waiter.pid());
    eventually("it has stopped", || std::fs::read_to_string(&stat).unwrap().contains(") T "));
    grant.send(()).unwrap();
    let _still_open = daemon.join().unwrap();
    waiter.signal(Signal::SIGCONT);
    // It asks again, and nobody listens any more.
    let run = waiter.end();
    assert_eq!((run.code(), run.out.as_str()), (68, ""), "{}", run.err);
}

/// `kill %1` sends TERM and then CONT. The command does not start, though the lock is free.
#[test]
fn a_waiter_that_is_killed_while_suspended_starts_nothing() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    for by in [Signal::SIGTSTP, Signal::SIGSTOP] {
        for arguments in [
            &["run", "x", "echo", "ran"][..],
            &["run", "--replace=all", "x", "echo", "ran"],
            &["run", "-F", "x", "echo", "ran"],
            &["lock", "x"],
        ] {
            eventually("it is free", || holder.gets("x"));
            let mut waiter = suspended(&daemon.tcp(), &mut holder, arguments, by);
            holder.release("x");
            waiter.signal(Signal::SIGTERM);
            waiter.signal(Signal::SIGCONT);
            let run = waiter.end();
            assert_eq!((run.code(), run.out.as_str()), (143, ""), "{arguments:?} {by}");
        }
    }
}

/// A suspended run's number is not recorded, so a lower one still runs; it runs itself afterwards.
#[test]
fn a_suspended_waiter_records_no_number() {
    for (by, more) in [(Signal::SIGTSTP, None), (Signal::SIGSTOP, None), (Signal::SIGTSTP, Some("--replace=waiting"))] {
        let daemon = Daemon::start();
        let mut holder = V1::connect(&daemon.tcp());
        holder.acquire("x");
        let arguments = [&["run", "--sequence", "9"], more.as_slice(), &["x", "echo", "ran"]].concat();
        let mut waiter = suspended(&daemon.tcp(), &mut holder, &arguments, by);
        eventually("it has left", || holder.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 0);
        holder.release("x");
        let lower = || ended(command(&daemon.tcp(), &["run", "--sequence", "8", "x", "true"])).code();
        assert_eq!(lower(), 0, "{arguments:?} {by}");
        waiter.signal(Signal::SIGCONT);
        let run = waiter.end();
        assert_eq!((run.code(), run.out.as_str(), lower()), (0, "ran\n", 79), "{arguments:?} {by}");
    }
}

/// Of equal numbers the later one remains, even if the earlier one is continued while it runs.
#[test]
fn a_continued_run_does_not_replace_a_later_one() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("x");
    let arguments = |script| ["run", "--replace=all", "--sequence", "9", "x", "sh", "-c", script];
    let mut earlier = suspended(&daemon.tcp(), &mut holder, &arguments("echo ran"), Signal::SIGTSTP);
    holder.release("x");
    let mut later = Running::start(command(&daemon.tcp(), &arguments("echo holds; sleep 1001")));
    later.says("holds");
    earlier.signal(Signal::SIGCONT);
    let run = earlier.end();
    assert_eq!((run.code(), run.out.as_str()), (79, ""));
    later.signal(Signal::SIGTERM);
    assert_eq!(later.end().code(), 143);
}

/// A suspended run with `--replace` does not queue again, where it could follow a newer one.
#[test]
fn a_suspended_replacing_run_gives_way_for_good() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("x");
    let arguments = ["run", "--replace=waiting", "x", "echo", "ran"];
    let mut waiter = suspended(&daemon.tcp(), &mut holder, &arguments, Signal::SIGTSTP);
    goes_around(&mut holder);
    waiter.signal(Signal::SIGCONT);
    let run = waiter.end();
    assert_eq!((run.code(), run.out.as_str()), (79, ""));
    assert!(run.err.contains("suspended"), "{}", run.err);
}
