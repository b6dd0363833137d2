//! A command that is asked to end, and exits with status 0, has not finished its work.

use distrilock_testing::{Daemon, Running, command, eventually};
use nix::sys::signal::Signal;

use super::support::{listed, output};

/// Starts a job that exits with status 0 at each of the signals that these tests send.
fn start(daemon: &Daemon, options: &str) -> Running {
    let mut words = vec!["run"];
    words.extend(options.split(' '));
    words.extend(["--", "sh", "-c", "trap 'exit 0' HUP INT TERM USR1; while :; do sleep 0.05; done"]);
    let job = Running::start(command(&daemon.tcp(), &words));
    job.tree.waits_for("sleep 0.05");
    job
}

#[test]
fn the_next_host_repeats_an_interrupted_migration() {
    let daemon = Daemon::start();
    for (name, signal) in [("a", Signal::SIGTERM), ("b", Signal::SIGINT)] {
        let mut first = start(&daemon, &format!("--once-for v42 --join {name}"));
        let mut second =
            Running::start(command(&daemon.tcp(), &["run", "--once-for", "v42", "--join", name, "echo", "ran"]));
        eventually("the second host waits", || listed(&daemon, name)["waiters"][0].is_object());
        first.signal(signal);
        let first = first.end();
        assert!(first.code() == 0 && first.err.contains("counts as failed"), "{}", first.err);
        assert_eq!(second.end().out, "ran\n");
    }
}

#[test]
fn a_cancelled_ci_job_is_no_success() {
    let daemon = Daemon::start();
    for (name, signal, status) in [("a", "TERM", 143), ("b", "USR1", 138)] {
        let mut job = start(&daemon, &format!("--ci --term-signal {signal} --once-for-success v42 {name}"));
        job.signal(Signal::SIGKILL);
        job.end();
        eventually("the end is recorded", || listed(&daemon, name)["attempt"]["status"] == status);
        assert_eq!(output(&daemon, &format!("run --once-for-success v42 --join {name} echo ran")), "ran\n");
    }
}

/// Other signals do not ask for the end, and a run that counts from its start stays as it is.
#[test]
fn other_runs_that_end_after_a_signal_still_count() {
    let daemon = Daemon::start();
    for (options, signal) in [
        ("--once-for v42 --join a", Signal::SIGHUP),
        ("--once-for v42 --join b", Signal::SIGUSR1),
        ("--once-for v42 c", Signal::SIGTERM),
    ] {
        let mut job = start(&daemon, options);
        job.signal(signal);
        let ended = job.end();
        assert!(ended.code() == 0 && !ended.err.contains("distrilock"), "{}", ended.err);
        assert_eq!(output(&daemon, &format!("run {options} echo ran")), "");
    }
    assert_eq!(output(&daemon, "last-run --check"), "");
}
