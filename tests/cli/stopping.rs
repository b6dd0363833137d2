//! A job that is already stopping gets no second INT or TERM, which many programs take for "stop
//! now, without saving".

use std::thread::sleep;
use std::time::Duration;

use distrilock_testing::{DISTRILOCK, Daemon, Keyboard, Running, command, ended};
use nix::sys::signal::Signal;

/// Reports each signal, and never ends. It is for sh: bash loses some INTs.
const JOB: &str = "for s in INT TERM USR1; do trap \"echo got $s\" $s; done; echo ready $((6*7)); \
                   while :; do sleep 0.02; done";

/// The same, but it ends at SIGCONT, which `run` sends after the signal that is to end a job.
fn job_until_cont() -> String {
    format!("trap exit CONT; {JOB}")
}

fn signals(said: &str) -> Vec<&str> {
    said.lines().filter_map(|line| Some(line.split_once("got ")?.1.trim())).filter(|name| name.len() <= 4).collect()
}

fn replace(server: &str) {
    assert_eq!(ended(command(server, &["run", "--replace=all", "x", "true"])).code(), 0);
}

/// After a signal that was passed on, a replacement or a loss sends no other, even in a nested run.
#[test]
fn a_job_that_stops_is_only_killed() {
    for (first, is_nested, status) in
        [(Signal::SIGINT, false, 79), (Signal::SIGINT, true, 79), (Signal::SIGTERM, false, 74)]
    {
        let mut daemon = Daemon::start();
        let inner: &[&str] = if is_nested { &[DISTRILOCK, "run", "y"] } else { &[] };
        // INT counts only for --kill-after, and TERM for good.
        let (time, script) = if first == Signal::SIGINT { ("15", job_until_cont()) } else { ("0.3", JOB.to_owned()) };
        let arguments = [&["run", "--replace=all", "--kill-after", time, "x"], inner, &["sh", "-c", &script]].concat();
        let mut job = Running::start(command(&daemon.tcp(), &arguments));
        job.says("ready 42");
        job.signal(first);
        job.says("got ");
        match status {
            79 => replace(&daemon.tcp()),
            _ => daemon.kill(),
        }
        let run = job.end();
        assert_eq!((run.code(), signals(&run.out)), (status, vec![&first.as_str()[3..]]));
    }
}

/// A job that has survived INT for longer than `--kill-after` is not stopping, and gets TERM.
#[test]
fn a_job_that_survived_an_interrupt_is_asked_to_end() {
    let mut daemon = Daemon::start();
    let arguments = ["run", "--kill-after", "4", "x", "sh", "-c", &job_until_cont()];
    let mut job = Running::start(command(&daemon.tcp(), &arguments));
    job.says("ready 42");
    job.signal(Signal::SIGINT);
    job.says("got INT");
    sleep(Duration::from_secs(4));
    daemon.kill();
    let run = job.end();
    assert_eq!((run.code(), signals(&run.out)), (74, vec!["INT", "TERM"]));
}

/// The signal of `--on-lost` is CMD's only notice of a loss, so it comes whatever came before.
#[test]
fn the_signal_of_on_lost_is_always_sent() {
    for first in [Signal::SIGINT, Signal::SIGTERM] {
        let mut daemon = Daemon::start();
        let arguments = ["run", "--signal-once", "--on-lost", "signal:TERM", "x", "sh", "-c", JOB];
        let job = Running::start(command(&daemon.tcp(), &arguments));
        job.says("ready 42");
        job.signal(first);
        job.says("got ");
        daemon.kill();
        distrilock_testing::eventually("CMD is told", || signals(&job.out()) == [&first.as_str()[3..], "TERM"]);
        job.signal(Signal::SIGKILL);
        job.tree.goes();
    }
}

/// Ctrl-C reaches CMD alone, each time, and still counts as the beginning of the stop.
#[test]
fn ctrl_c_begins_the_stop() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press(&format!("$D run --replace=all --kill-after 15 x sh -c '{}'; echo status $?\n", job_until_cont()));
    keyboard.shows("ready 42", 1);
    keyboard.waits_for("lock-witness");
    keyboard.press("\x03");
    keyboard.shows("got INT", 1);
    keyboard.press("\x03");
    keyboard.shows("got INT", 2);
    distrilock_testing::eventually("the witness has had it", || keyboard.shell.tree.find("lock-witness").is_none());
    replace(&daemon.tcp());
    keyboard.shows("status 79", 1);
    assert_eq!(signals(&keyboard.screen()), ["INT", "INT"]);
}

/// `--signal-once` drops a runner's further INT and TERM but no other signal, and `--kill-after`
/// still ends the job.
#[test]
fn signal_once_passes_one_signal_on() {
    let daemon = Daemon::start();
    let arguments = ["run", "--signal-once", "--kill-after", "0.3", "x", "sh", "-c", JOB];
    let mut job = Running::start(command(&daemon.tcp(), &arguments));
    job.says("ready 42");
    for (signal, said) in [(Signal::SIGINT, "INT\n"), (Signal::SIGUSR1, "USR1\n")] {
        job.signal(signal);
        job.says(said);
    }
    job.signal(Signal::SIGTERM);
    let run = job.end();
    assert_eq!((run.code(), signals(&run.out)), (137, vec!["INT", "USR1"]));
}

/// A signal that `--signal-once` has dropped leaves CMD the whole of `--kill-after` to clean up.
#[test]
fn a_dropped_signal_does_not_kill_at_once() {
    let daemon = Daemon::start();
    let arguments = ["run", "--signal-once", "--kill-after", "15", "x", "sh", "-c", JOB];
    let job = Running::start(command(&daemon.tcp(), &arguments));
    job.says("ready 42");
    job.signal(Signal::SIGINT);
    job.says("got INT");
    job.signal(Signal::SIGTERM);
    // The first USR1 may overtake TERM, but the second cannot.
    for expected in [&["INT", "USR1"][..], &["INT", "USR1", "USR1"]] {
        job.signal(Signal::SIGUSR1);
        distrilock_testing::eventually("CMD still answers", || signals(&job.out()) == expected);
    }
    job.signal(Signal::SIGKILL);
    job.tree.goes();
}
