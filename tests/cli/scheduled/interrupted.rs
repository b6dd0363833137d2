//! A command that is asked to end, and exits with status 0, has not finished its work.

use std::fs;

use distrilock_testing::{Daemon, Running, command, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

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

/// Starts a migration, stops its launcher, and returns it with the numbers of the launcher and CMD.
fn start_with_stopped_launcher(daemon: &Daemon, name: &str) -> (Running, Pid, Pid) {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("pid");
    let script = "trap 'exit 0' INT TERM; echo $$ >\"$0\"; while :; do sleep 0.05; done";
    let words =
        ["run", "--once-for", "v42", "--join", name, "--", "sh", "-c", script, file.to_str().expect("it is UTF-8")];
    let job = Running::start(command(&daemon.tcp(), &words));
    job.tree.waits_for("sleep 0.05");
    let cmd = Pid::from_raw(fs::read_to_string(file).expect("CMD has written it").trim().parse().expect("a number"));
    let parent = |pid| Pid::from_raw(status_field(pid, "PPid:").parse().expect("a number"));
    let launcher = parent(parent(cmd));
    kill(launcher, Signal::SIGSTOP).expect("it is ours");
    eventually("the launcher has stopped", || status_field(launcher, "State:").starts_with('T'));
    (job, launcher, cmd)
}

fn status_field(pid: Pid, name: &str) -> String {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it lives");
    status.lines().find_map(|line| line.strip_prefix(name)).expect("a known field").trim().to_owned()
}

/// The launcher and CMD get a signal, and the guard learns of CMD's end first.
#[test]
fn a_signal_counts_even_if_the_launcher_passes_it_on_late() {
    let daemon = Daemon::start();
    for (name, signal) in [("a", Signal::SIGTERM), ("b", Signal::SIGINT)] {
        let (mut job, launcher, cmd) = start_with_stopped_launcher(&daemon, name);
        kill(launcher, signal).unwrap();
        kill(cmd, signal).unwrap();
        eventually("the guard has reaped CMD", || kill(cmd, None).is_err());
        kill(launcher, Signal::SIGCONT).unwrap();
        let ended = job.end();
        assert!(ended.code() == 0 && ended.err.contains("counts as failed"), "{}", ended.err);
        assert_eq!(output(&daemon, &format!("run --once-for v42 --join {name} echo ran")), "ran\n");
    }
}

#[test]
fn a_stopped_launcher_does_not_keep_a_success_from_counting() {
    let daemon = Daemon::start();
    let (mut job, launcher, cmd) = start_with_stopped_launcher(&daemon, "job");
    kill(cmd, Signal::SIGTERM).unwrap();
    eventually("the success is recorded", || listed(&daemon, "job")["attempt"]["status"] == 0);
    kill(launcher, Signal::SIGCONT).unwrap();
    assert_eq!(job.end().code(), 0);
    assert_eq!(output(&daemon, "run --once-for v42 --join job echo ran"), "");
}
