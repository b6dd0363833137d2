//! `run --ci`: a cancelled job never starts, or gets one signal and keeps the lock until it has
//! stopped. labs/recipes plays the runners in full, with their pauses.

use std::fs;
use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, ended, eventually};
use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};
use tempfile::TempDir;

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");

/// Reports each signal, and saves at USR1.
const JOB: &str = "for s in INT TERM; do trap \"echo got $s\" $s; done; trap 'echo saved; exit' USR1; echo ready; \
                   while :; do sleep 0.02; done";

/// A step's shell, in a session of its own, and without the variables of a runner around the tests.
fn step(daemon: &Daemon, script: &str) -> Command {
    let mut shell = Command::new("setsid");
    shell.args(["sh", "-c", script]).stdin(Stdio::null()).env_clear();
    shell.envs(command(&daemon.tcp(), &[]).get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("D", DISTRILOCK).env("JOB", JOB);
    shell
}

fn peek(daemon: &Daemon) -> Value {
    V1::connect(&daemon.tcp()).request(json!({"op": "peek", "lock": "x"}))
}

/// Checks that the job gets this signal and no other, and holds the lock until it has saved.
fn assert_stops_in_peace(daemon: &Daemon, job: &Running, signal: &str) {
    job.says("got ");
    assert_eq!(peek(daemon)["locked"], true);
    kill(job.tree.guard(), Signal::SIGUSR1).expect("it runs");
    job.tree.goes();
    assert_eq!(job.out(), format!("ready\ngot {signal}\nsaved\n"));
    assert_eq!(peek(daemon)["locked"], false);
}

/// Whichever signal ends the step, CMD gets that of --term-signal, even if the runner ignores it.
#[test]
fn a_cancelled_job_gets_one_signal_and_keeps_the_lock() {
    let daemon = Daemon::start();
    for (script, cancel, signal) in [
        ("exec $D run --ci x -c \"$JOB\"", Signal::SIGINT, "TERM"),
        ("exec $D run --ci --kill-after 0 x -c \"$JOB\"", Signal::SIGKILL, "TERM"),
        ("trap '' INT; exec $D run --ci --term-signal INT x -c \"$JOB\"", Signal::SIGTERM, "INT"),
    ] {
        let mut job = Running::start(step(&daemon, script));
        job.says("ready");
        job.signal(cancel);
        assert_eq!(job.end().code(), 128 + cancel as i32);
        assert_stops_in_peace(&daemon, &job, signal);
    }
}

/// No process but the step has a runner's mark, descends from the step, or shares its session.
#[test]
fn runners_find_only_the_step() {
    let daemon = Daemon::start();
    let marks = "RUNNER_TRACKING_ID=b1scuit JENKINS_SERVER_COOKIE=b1scuit JENKINS_NODE_COOKIE=b1scuit";
    let job = Running::start(step(&daemon, &format!("exec env {marks} $D run --ci x sleep 1001")));
    job.tree.waits_for("sleep 1001");
    for (pid, line) in job.tree.processes().into_iter().filter(|(pid, _)| *pid != job.pid()) {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
        assert!(!read("environ").contains("b1scuit"), "{line}");
        assert!(read("stat").split(' ').skip(3).take(3).all(|field| field != job.pid().to_string()), "{line}");
    }
}

/// A waiter leaves the queue, even if its signal would not end a plain run.
#[test]
fn a_cancelled_waiter_leaves_the_queue() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    assert!(holder.gets("x"));
    for options in ["", "--term-signal WINCH", "--run-anyway"] {
        let job = Running::start(step(&daemon, &format!("exec $D run --ci {options} x echo ran")));
        eventually("it waits", || peek(&daemon)["waiters"] == 1);
        job.signal(Signal::SIGKILL);
        job.tree.goes();
        assert_eq!(job.out(), "");
        eventually("it has left", || peek(&daemon)["waiters"] != 1);
    }
}

/// The grant comes after the cancel, but before the step has had the CPU to notice it.
#[test]
fn a_cancel_that_is_still_pending_prevents_the_start() {
    let daemon = Daemon::start();
    let mut holder = V1::connect(&daemon.tcp());
    assert!(holder.gets("x"));
    let job = Running::start(step(&daemon, "exec $D run --ci x echo ran"));
    eventually("it waits", || peek(&daemon)["waiters"] == 1);
    job.signal(Signal::SIGSTOP);
    job.signal(Signal::SIGTERM);
    drop(holder);
    eventually("it waits no more", || peek(&daemon)["waiters"] != 1);
    job.signal(Signal::SIGCONT);
    job.tree.goes();
    assert_eq!(job.out(), "");
}

/// GitLab, and GitHub without `exec`, end only the shell, and seconds after the cancel.
#[test]
fn a_job_whose_shell_ends_just_after_the_grant_never_starts() {
    for mark in ["GITLAB_CI", "RUNNER_TRACKING_ID"] {
        let daemon = Daemon::start();
        let mut shell = step(&daemon, "($D run --ci x echo ran; :); :");
        shell.env(mark, "true");
        let job = Running::start(shell);
        eventually("it is granted", || peek(&daemon)["locked"] == true);
        job.signal(Signal::SIGKILL);
        job.tree.goes();
        assert_eq!(job.out(), "");
        assert!(job.err().contains("counts as cancelled"), "{}", job.err());
        assert_eq!(job.err().contains("write exec"), mark == "RUNNER_TRACKING_ID");
    }
}

/// GitLab's script outlives its shell: the job stops, and a later line starts nothing.
#[test]
fn gitlabs_shell_is_found_through_a_wrapper() {
    let daemon = Daemon::start();
    let script = "(export GITLAB_CI=true; timeout 1000 $D run --ci x -c \"$JOB\"; $D run --ci y echo ran; :); :";
    let job = Running::start(step(&daemon, script));
    job.says("ready");
    job.signal(Signal::SIGKILL);
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// CMD can write more than a pipe holds after the runner has stopped reading.
#[test]
fn output_without_a_reader_does_not_end_the_job() {
    let (daemon, directory) = (Daemon::start(), TempDir::new().unwrap());
    let mut shell = step(&daemon, "$D run --ci x -c 'seq 99999 && seq 99999 >&2 && echo saved >f' 2>&1 | true; cat f");
    shell.current_dir(directory.path());
    assert_eq!(ended(shell).out, "saved\n");
}

/// Arguments, streams, statuses and the other options work as they do without --ci.
#[test]
fn the_run_is_otherwise_the_same() {
    let daemon = Daemon::setup().flag("--access", RULES).start();
    for (script, status, out) in [
        ("$D run --ci x printf '<%s>' 'a  b' '' --", 0, "<a  b><><-->"),
        ("echo in | $D run --ci x -c 'cat; echo more >&3; exit 7' 3>&1", 7, "in\nmore\n"),
        ("{ $D run --ci x -c 'echo 1; echo 2 >&2; echo 3'; echo 4; } 2>&1 | cat", 0, "1\n2\n3\n4\n"),
        ("{ $D run --ci x -c 'echo 1; echo 2 >&2' | sed s/^/out/; } 2>&1 | sort", 0, "2\nout1\n"),
        ("$D run --ci x seq 99999 | wc -l", 0, "99999\n"),
        ("$D -q pool set rig rig1; $D run --ci --pool rig -c 'echo $DISTRILOCK_MEMBER'", 0, "rig1\n"),
        ("for n in 1 2; do $D run --ci --once-per 1h daily echo $n; done", 0, "1\n"),
        ("$D run --ci x $D run --ci --reenter x $D run --ci y $D -q verify", 0, ""),
        ("$D run --ci --max-hold 0.1 x sleep 1001", 124, ""),
        ("$D run --ci x ./missing", 69, ""),
        ("$D run --ci x", 64, ""),
        ("$D run --ci -F x true", 64, ""),
        ("$D elect --ci x true", 64, ""),
    ] {
        let run = ended(step(&daemon, script));
        assert_eq!((run.code(), run.out.as_str()), (status, out), "{script}: {}", run.err);
    }
}

/// The step does not wait for a background process that has its output open.
#[test]
fn the_step_ends_with_the_command() {
    let daemon = Daemon::start();
    Running::start(step(&daemon, "{ $D run --ci -o x -c 'sleep 1001 &'; echo status $?; } | cat")).says("status 0");
}

/// A loss fails the step, and so does the death of the guard or the launcher.
#[test]
fn a_job_that_is_cut_short_fails_the_step() {
    for (victim, status) in [(None, 74), (Some("lock-guard"), 74), (Some("distrilock run:launcher"), 137)] {
        let mut daemon = Daemon::start();
        let mut job = Running::start(step(&daemon, "exec $D run --ci x sleep 1001"));
        job.tree.waits_for("sleep 1001");
        match victim {
            Some(victim) => kill(job.tree.waits_for(victim), Signal::SIGKILL).unwrap(),
            None => daemon.kill(),
        }
        assert_eq!(job.end().code(), status, "{victim:?}");
        job.tree.goes();
    }
}

/// Others see the real command, and the build's address unless it is incomplete or no valid note.
#[test]
fn the_note_is_the_address_of_the_build() {
    let github = "GITHUB_SERVER_URL=https://hub.example GITHUB_REPOSITORY=a/b";
    for (variables, options, note) in [
        ("BUILD_URL=https://ci.example/7/ BUILD_TAG=jenkins-a-7", "--ci", Some("https://ci.example/7/")),
        ("BUILD_URL= BUILD_TAG=jenkins-a-7", "--ci", Some("jenkins-a-7")),
        ("CI_JOB_URL=https://lab.example/7", "--ci", Some("https://lab.example/7")),
        (&format!("{github} GITHUB_RUN_ID=7"), "--ci", Some("https://hub.example/a/b/actions/runs/7")),
        (github, "--ci", None),
        (&format!("CI_JOB_URL='a\nb' BUILD_URL={}", "a".repeat(257)), "--ci", None),
        ("BUILD_URL=https://ci.example/7/", "--ci --note mine", Some("mine")),
        ("BUILD_URL=https://ci.example/7/", "", None),
    ] {
        let daemon = Daemon::start();
        let job = Running::start(step(&daemon, &format!("{variables} $D run {options} x sleep 1001")));
        job.tree.waits_for("sleep 1001");
        let holder = &peek(&daemon)["holders"][0];
        assert_eq!((holder["note"].as_str(), holder["command"].as_str()), (note, Some("sleep 1001")), "{variables}");
    }
}

/// A job that is cancelled before its start does not use up its period.
#[test]
fn a_cancelled_job_is_still_due() {
    let daemon = Daemon::start();
    let mut shell = step(&daemon, "($D run --ci --once-per 1h x echo ran; :); :");
    shell.env("RUNNER_TRACKING_ID", "true");
    let job = Running::start(shell);
    eventually("it is granted", || peek(&daemon)["locked"] == true);
    let other = ended(step(&daemon, "$D run -w 0.3 --once-per 1h x echo ran"));
    assert_eq!(other.code(), 1, "it is not skipped: {}", other.err);
    job.signal(Signal::SIGKILL);
    job.tree.goes();
    assert_eq!(job.out(), "");
    assert_eq!(peek(&daemon)["delay"], Value::Null);
    assert_eq!(ended(step(&daemon, "$D run --ci --once-per 1h x echo ran")).out, "ran\n");
}

/// A nested run warns where a cancel would free a lock too early.
#[test]
fn nesting_without_protection_is_warned_of() {
    let (daemon, other) = (Daemon::start(), Daemon::start());
    let elsewhere = format!("$D run x $D run --server {} --ci --reenter x true", other.tcp());
    for (script, advice) in [("$D run -o a $D run --ci b true", "remove -o"), (&elsewhere, "remove --reenter")] {
        let run = ended(step(&daemon, script));
        assert!(run.code() == 0 && run.err.contains(advice), "{script}: {}", run.err);
    }
}
