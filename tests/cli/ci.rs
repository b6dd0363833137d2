//! `run --ci`: a cancelled job never starts, or gets one signal and keeps the lock until it has
//! stopped. labs/recipes plays the runners in full, with their pauses.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::{
    DISTRILOCK, Daemon, Keyboard, Running, V1, command, ended, eventually, lacks_program, not_run,
};
use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::termios::{Winsize, tcsetwinsize};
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
    // An orphan has no ancestor from which it could learn what labs/mutations plays.
    for name in ["MUTATION", "MUTATIONS_REACHED"] {
        if let Some(value) = std::env::var_os(name) {
            shell.env(name, value);
        }
    }
    shell
}

fn peek(daemon: &Daemon) -> Value {
    V1::connect(&daemon.tcp()).request(json!({"op": "peek", "lock": "x"}))
}

/// Cancels the job once it is ready, and waits until only a step of its script keeps the lock.
fn cancel_until_script_has_ended(daemon: &Daemon, job: &mut Running) {
    job.says("ready");
    job.signal(Signal::SIGTERM);
    job.end();
    eventually("the script has ended", || ended(command(&daemon.tcp(), &["who", "x"])).out.contains("kept by"));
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
    let marks = "RUNNER_TRACKING_ID=b1scuit JENKINS_SERVER_COOKIE=b1scuit JENKINS_NODE_COOKIE=b1scuit \
                 VSTS_PROCESS_LOOKUP_ID=b1scuit";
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
        let sleeps = |pid| fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") S "));
        eventually("it is granted, and CMD waits at its gate", || {
            job.tree.processes().into_iter().any(|(pid, line)| line.contains(" run:start ") && sleeps(pid))
        });
        assert_eq!(peek(&daemon)["locked"], true);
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
    let began = Instant::now();
    let job = Running::start(step(&daemon, script));
    job.says("ready");
    assert!(began.elapsed() >= Duration::from_secs(3), "a cancel may take that long to show");
    job.signal(Signal::SIGKILL);
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// The runner closes the log, and only then ends the step. CMD can write more than a pipe holds.
#[test]
fn output_without_a_reader_does_not_end_a_cancelled_job() {
    let (daemon, directory) = (Daemon::start(), TempDir::new().unwrap());
    let file = |name: &str| directory.path().join(name);
    let job = "trap 'seq 99999 && seq 99999 >&2 && touch saved; exit' TERM; echo ready; \
               until [ -e closed ]; do sleep 0.02; done; echo lost; touch written; while :; do sleep 0.02; done";
    fs::write(file("job"), job).unwrap();
    let script = "mkfifo log; { read line; exec <&-; touch closed; } <log & exec $D run --ci x sh job >log 2>&1";
    let mut shell = step(&daemon, script);
    shell.current_dir(directory.path());
    let mut running = Running::start(shell);
    eventually("it has written to the closed log", || file("written").exists());
    running.signal(Signal::SIGKILL);
    running.end();
    running.tree.goes();
    assert!(file("saved").exists());
}

/// Nobody cancels the job, but its reader ends. CMD gets SIGPIPE, whether it writes for ever or
/// would soon have succeeded, and its other stream stays open.
#[test]
fn a_job_that_is_still_wanted_gets_the_broken_pipe() {
    let daemon = Daemon::start();
    let mut jobs = [("yes", "head -1"), ("seq 999999", "false")].map(|(writer, reader)| {
        let script = format!("$D run --ci -s x -c '{writer}; echo status $? >&2' | {reader}");
        Running::start(step(&daemon, &script))
    });
    for job in &mut jobs {
        assert_eq!(job.end().err, "status 141\n");
    }
    assert_eq!(peek(&daemon)["locked"], false);
}

/// A deployment leaves an agent behind, which has closed its descriptors. Its own log names the
/// agent and the remedy, and so does that of the next one. With the remedy, nothing is said.
#[test]
fn both_logs_name_the_agent_that_keeps_the_lock() {
    let daemon = Daemon::start();
    let deploy = |options: &str| {
        let agent = r#"for n in $(ls /proc/$$/fd); do eval "exec $n>&-"; done; exec sleep 1001"#;
        let job = r#"bash -c "$AGENT" & until grep -qx sleep /proc/$!/comm; do :; done"#;
        let mut shell = step(&daemon, &format!("$D run --ci {options} x -c '{job}'; echo status $? >&2"));
        shell.env("AGENT", agent);
        let running = Running::start(shell);
        eventually("the step has ended", || running.err().ends_with("status 0\n"));
        running
    };
    let with_remedy = deploy("-o");
    assert_eq!(with_remedy.err(), "status 0\n");
    let first = deploy("");
    let agent = first.tree.waits_for("sleep 1001");
    let kept = format!("the lock is kept by sleep (pid {agent}, detached); ");
    assert!(first.err().contains(&format!("{kept}to release it when the command ends, add -o")), "{}", first.err());
    eventually("the daemon knows", || ended(command(&daemon.tcp(), &["who", "x"])).out.contains("kept by sleep"));
    let mut next = Running::start(step(&daemon, "CI=true $D run --ci x true"));
    eventually("its log says why", || next.err().contains(&format!("its command has ended, and {kept}give -o")));
    kill(agent, Signal::SIGTERM).unwrap();
    assert_eq!(next.end().code(), 0);
}

/// A script logs through a process substitution, which ends a moment after it. Nothing is said.
#[test]
fn a_process_that_ends_right_after_the_command_is_not_named() {
    let daemon = Daemon::start();
    let script = "exec > >(cat; sleep 0.1); echo deployed";
    let end = ended(step(&daemon, &format!("$D run --ci x -- bash -c '{script}'")));
    assert_eq!((end.code(), end.out.as_str(), end.err.as_str()), (0, "deployed\n", ""));
}

/// A cancel ends the script at once, and its step goes on to clean up. That needs the lock.
#[test]
fn a_cancelled_job_is_not_advised_to_release_early() {
    let daemon = Daemon::start();
    let mut job = Running::start(step(&daemon, r#"exec $D run --ci x -c 'sh -c "$JOB" & wait'"#));
    cancel_until_script_has_ended(&daemon, &mut job);
    assert_stops_in_peace(&daemon, &job, "TERM");
    assert!(!job.err().contains("add -o"), "{}", job.err());
}

/// The same under `-o`, which is for an agent, and not for a step that the cancel has reached.
#[test]
fn a_cancelled_step_keeps_the_lock_even_with_close() {
    let daemon = Daemon::start();
    let mut job = Running::start(step(&daemon, r#"exec $D run --ci -o x -c 'sh -c "$JOB" & wait'"#));
    cancel_until_script_has_ended(&daemon, &mut job);
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// The step is in a section that must not be interrupted. timeout(1) also ignores SIGTERM once it
/// has fired.
#[test]
fn a_step_that_ignores_the_cancel_keeps_the_lock_with_close() {
    let daemon = Daemon::start();
    let mut shell = step(&daemon, r#"exec $D run --ci -o x -c '(sh -c "$STEP"; true); true'"#);
    shell.env("STEP", "trap '' TERM; echo ready; exec sleep 1001");
    let mut job = Running::start(shell);
    cancel_until_script_has_ended(&daemon, &mut job);
    assert_eq!(peek(&daemon)["locked"], true);
    kill(job.tree.waits_for("sleep 1001"), Signal::SIGKILL).expect("the step still runs");
    eventually("the lock is free", || peek(&daemon)["locked"] == false);
}

/// The step ignores SIGTERM once it has had one, as timeout(1) does. The script waits for that.
#[test]
fn a_step_that_ignores_a_repeated_cancel_keeps_the_lock_with_close() {
    let daemon = Daemon::start();
    let folder = TempDir::new().unwrap();
    let mut shell = step(&daemon, r#"exec $D run --ci -o x -c "$SCRIPT""#);
    shell.env("SCRIPT", r#"trap 'until test -e stops; do sleep 0.02; done; exit 1' TERM; sh -c "$STEP" & wait"#);
    shell.env("STEP", format!("stop() {{ trap '' TERM; touch stops; }}; {}", JOB.replace("got $s", "got $s; stop")));
    shell.current_dir(folder.path());
    let mut job = Running::start(shell);
    cancel_until_script_has_ended(&daemon, &mut job);
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// A service that has detached itself is no step. Under `-o`, it keeps the lock neither by itself,
/// nor after a step that has cleaned up, even if it catches the cancel and lives on.
#[test]
fn a_detached_service_does_not_keep_the_lock_with_close() {
    for has_step in [false, true] {
        let (daemon, folder) = (Daemon::start(), TempDir::new().unwrap());
        let work = if has_step { r#"sh -c "$JOB" & wait"# } else { "echo ready; sleep 1002" };
        let start = r#"setsid -f sh -c "$SERVICE"; until test -s service; do sleep 0.02; done"#;
        let mut shell = step(&daemon, &format!("exec $D run --ci -o x -c '{start}; {work}'"));
        shell.env("SERVICE", "trap : TERM; echo $$ >service; while :; do sleep 0.02; done");
        shell.current_dir(folder.path());
        let mut job = Running::start(shell);
        job.says("ready");
        job.signal(Signal::SIGTERM);
        job.end();
        if has_step {
            job.says("got TERM");
            assert_eq!(peek(&daemon)["locked"], true);
            kill(job.tree.waits_for("sh -c for"), Signal::SIGUSR1).unwrap();
        }
        eventually("the lock is free", || peek(&daemon)["locked"] == false);
        let service = fs::read_to_string(folder.path().join("service")).unwrap();
        kill(Pid::from_raw(service.trim().parse().unwrap()), Signal::SIGKILL).expect("the service still runs");
    }
}

/// make(1) repeats the signal, and su(1) kills its shell, which has a session of its own. The
/// command of that shell's trap works on.
#[test]
fn a_clean_up_whose_shell_has_died_keeps_the_lock_with_close() {
    for wrapper in ["", "setsid"] {
        let daemon = Daemon::start();
        let mut shell = step(&daemon, &format!(r#"exec $D run --ci -o x -c '{wrapper} sh -c "$STEP"; true'"#));
        shell.env("STEP", "trap 'sleep 1001 & exit 1' TERM; echo ready; while :; do sleep 0.02; done");
        let mut job = Running::start(shell);
        cancel_until_script_has_ended(&daemon, &mut job);
        let clean_up = job.tree.waits_for("sleep 1001");
        eventually("its shell has died", || job.tree.find("sh -c trap").is_none());
        assert_eq!(peek(&daemon)["locked"], true, "{wrapper}");
        kill(clean_up, Signal::SIGKILL).unwrap();
        eventually("the lock is free", || peek(&daemon)["locked"] == false);
    }
}

/// A rollback starts the previous release of a service, which the cancel has not reached.
#[test]
fn a_service_that_the_clean_up_starts_keeps_the_lock_until_it_detaches_itself() {
    let (daemon, folder) = (Daemon::start(), TempDir::new().unwrap());
    let mut shell = step(&daemon, r#"exec $D run --ci -o x -c "$SCRIPT""#);
    shell.env("SCRIPT", r#"trap 'sh -c "$SERVICE" & exit 1' TERM; echo ready; while :; do sleep 0.02; done"#);
    shell.env("SERVICE", "until test -e detach; do sleep 0.02; done; exec setsid sleep 1001");
    shell.current_dir(folder.path());
    let mut job = Running::start(shell);
    cancel_until_script_has_ended(&daemon, &mut job);
    File::create(folder.path().join("detach")).unwrap();
    let service = job.tree.waits_for("sleep 1001");
    eventually("the lock is free", || peek(&daemon)["locked"] == false);
    kill(service, Signal::SIGKILL).expect("the service still runs");
}

/// The holder of a script's own lock outlives the script for a moment, which is worth no message.
#[test]
fn a_script_with_a_lock_of_its_own_ends_in_silence() {
    let (daemon, directory) = (Daemon::start(), TempDir::new().unwrap());
    for lock in ["exec 9>file; $D lock --fd 9 y", "$D lock --until-exit y"] {
        let mut shell = step(&daemon, &format!("$D run --ci x -- bash -c '{lock} && echo locked; true'"));
        shell.current_dir(directory.path());
        let run = ended(shell);
        assert_eq!((run.out.as_str(), run.err.as_str()), ("locked\n", ""), "{lock}");
    }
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
    let act = "ACT=true GITHUB_REPOSITORY=a/b GITHUB_RUN_ID=1 GITHUB_WORKFLOW=ship GITHUB_JOB=deploy";
    let azure = "SYSTEM_COLLECTIONURI=https://az.example/a/ SYSTEM_TEAMPROJECTID=b";
    for (variables, options, note) in [
        ("BUILD_URL=https://ci.example/7/ BUILD_TAG=jenkins-a-7", "--ci", Some("https://ci.example/7/")),
        ("BUILD_URL= BUILD_TAG=jenkins-a-7", "--ci", Some("jenkins-a-7")),
        ("CI_JOB_URL=https://lab.example/7", "--ci", Some("https://lab.example/7")),
        ("CI_JOB_URL=https://lab.example/7 CI_PIPELINE_URL=other", "--ci", Some("https://lab.example/7")),
        (&format!("{github} GITHUB_RUN_ID=7"), "--ci", Some("https://hub.example/a/b/actions/runs/7")),
        (github, "--ci", None),
        (&format!("{act} GITHUB_SERVER_URL=https://github.com"), "--ci", Some("act: ship/deploy")),
        (&format!("{act} {github}"), "--ci", Some("https://hub.example/a/b/actions/runs/1")),
        (&format!("{azure} BUILD_BUILDID=7"), "--ci", Some("https://az.example/a/b/_build/results?buildId=7")),
        (azure, "--ci", None),
        ("BUILDKITE_BUILD_URL=https://kite.example/7 BUILDKITE_JOB_ID=j", "--ci", Some("https://kite.example/7#j")),
        ("CI_PIPELINE_URL=https://wood.example/7", "--ci", Some("https://wood.example/7")),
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

/// Starts a step on a pseudo-terminal of 160 columns and 100 rows, as a runner does.
fn step_on_terminal(daemon: &Daemon, directory: &TempDir, script: &str) -> (Running, PtyMaster) {
    let master = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC).expect("a pseudo-terminal");
    grantpt(&master).expect("a pseudo-terminal");
    unlockpt(&master).expect("a pseudo-terminal");
    tcsetwinsize(&master, Winsize { ws_col: 160, ws_row: 100, ws_xpixel: 0, ws_ypixel: 0 }).expect("a pseudo-terminal");
    let mut options = File::options();
    options.read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits());
    let slave = OwnedFd::from(options.open(ptsname_r(&master).expect("a pseudo-terminal")).expect("a pseudo-terminal"));
    let plain = step(daemon, script);
    let mut shell = Command::new("setsid");
    shell.arg("--ctty").args(plain.get_args()).current_dir(directory.path()).env_clear();
    shell.envs(plain.get_envs().filter_map(|(name, value)| Some((name, value?))));
    let stream = || slave.try_clone().expect("a descriptor");
    (Running::on_terminal(shell, [stream(), stream(), stream()]), master)
}

/// Reads a terminal until nobody has it open any more, which shows as EIO.
fn screen_of(step: &Running, mut master: PtyMaster) -> String {
    let reader = thread::spawn(move || {
        let mut screen = Vec::new();
        let _ = master.read_to_end(&mut screen);
        screen
    });
    step.tree.goes();
    String::from_utf8(reader.join().expect("the reader does not panic")).expect("the screen is text")
}

/// The runner closes its terminal after a cancel. CMD still writes more than a terminal holds, and
/// finishes its clean-up under the lock.
#[test]
fn a_closed_terminal_does_not_end_the_clean_up() {
    let job = "set -e; trap 'until [ -e closed ]; do sleep 0.02; done; seq 49999; seq 49999 >&2; touch written; \
               until [ -e checked ]; do sleep 0.02; done; exit' TERM; touch ready; while :; do sleep 0.02 || :; done";
    for script in ["exec $D run --ci x sh job", "$D run --ci x sh job >/dev/null; :", "$D run --ci x sh job 2>&1 | cat"]
    {
        let daemon = Daemon::start();
        let directory = TempDir::new().unwrap();
        let file = |name: &str| directory.path().join(name);
        fs::write(file("job"), job).unwrap();
        let (step, master) = step_on_terminal(&daemon, &directory, script);
        eventually("it works", || file("ready").exists());
        step.signal(Signal::SIGKILL);
        eventually("the step has ended", || step.tree.find(DISTRILOCK).is_none());
        drop(master);
        File::create(file("closed")).unwrap();
        eventually("it has written its output", || file("written").exists());
        assert_eq!(peek(&daemon)["locked"], true, "{script}");
        File::create(file("checked")).unwrap();
        step.tree.goes();
    }
}

/// CMD sees a terminal of the same size and reads its keys. All its output arrives in order before
/// the step goes on, and line ends are converted once.
#[test]
fn a_terminal_stays_a_terminal() {
    let daemon = Daemon::start();
    let directory = TempDir::new().unwrap();
    let numbers: String = (1..=9999).map(|number| format!("{number}\r\n")).collect();
    for (script, screen) in [
        ("$D run --ci x -c 'stty size <&1; stty size <&2; test -t 0 && echo in'", "100 160\r\n100 160\r\nin\r\n"),
        ("$D run --ci x -c 'echo 1; echo 2 >&2; echo 3; exit 7'; echo $?", "1\r\n2\r\n3\r\n7\r\n"),
        ("$D run --ci x seq 9998; echo 9999", &numbers),
        ("stty -opost; $D run --ci x printf 'a\\n\\033[1m\\t'", "a\n\x1b[1m\t"),
        ("$D run --ci x -c 'test -t 1 || stty size <&2' | cat", "100 160\r\n"),
        ("$D run --ci x -c 'stty cols 7; until stty size <&2 | grep \" 7\"; do sleep 0.02; done'", "100 7\r\n"),
    ] {
        let (step, master) = step_on_terminal(&daemon, &directory, script);
        assert_eq!(screen_of(&step, master), screen, "{script}");
    }
    let (step, mut master) = step_on_terminal(&daemon, &directory, "$D run --ci x -c 'read a; echo got $a'");
    master.write_all(b"yes\n").unwrap();
    assert_eq!(screen_of(&step, master), "yes\r\ngot yes\r\n");
}

/// A pager reads keys from the terminal that it writes to, when a person has typed the line.
#[test]
fn a_person_at_a_prompt_keeps_the_terminal() {
    let daemon = Daemon::start();
    let mut keyboard = Keyboard::with_shell(&daemon.tcp());
    keyboard.press("env -i DISTRILOCK_SERVER=$DISTRILOCK_SERVER $D run --ci x -c 'read key <&2; echo got $key'\nq\n");
    keyboard.shows("got q", 1);
}

/// A runner sends TERM to every process, the youngest first, and pauses after each.
#[test]
fn a_slow_sweep_of_all_processes_is_one_signal() {
    let whole = ["lock-guard", "distrilock run:launcher", "distrilock run:relay"];
    // In the last two cases, the step ends before the sweep comes to the launcher.
    for (options, ours) in [("", &whole[..]), ("", &whole[..1]), ("--term-signal INT", &whole[..1])] {
        let daemon = Daemon::start();
        let job = Running::start(step(&daemon, &format!("exec $D run --ci {options} x sh -c \"$JOB\"")));
        job.says("ready");
        for process in ["ci-witness", "sh -c"] {
            kill(job.tree.waits_for(process), Signal::SIGTERM).unwrap();
        }
        eventually("the witness has ended", || job.tree.find("ci-witness").is_none());
        for pid in ours.iter().map(|process| job.tree.waits_for(process)).chain([job.pid()]) {
            kill(pid, Signal::SIGTERM).unwrap();
            // The runner's pause. It is longer than a signal waits for its echo.
            thread::sleep(Duration::from_millis(200));
        }
        assert_stops_in_peace(&daemon, &job, "TERM");
    }
}

/// A sweep of all processes at once is one signal too, also for a program that uses sigwait(3).
#[test]
fn a_program_that_awaits_its_signals_gets_one() {
    if let Some(why) = lacks_program("python3") {
        return not_run(&why);
    }
    let program = "import signal as s\ns.pthread_sigmask(s.SIG_BLOCK, {s.SIGTERM, s.SIGUSR1})\n\
                   print('ready')\nwhile s.sigwait({s.SIGTERM, s.SIGUSR1}) == s.SIGTERM: print('got TERM')\n\
                   print('saved')";
    let daemon = Daemon::start();
    let mut shell = step(&daemon, "exec $D run --ci x python3 -uc \"$JOB\"");
    shell.env("JOB", program);
    let job = Running::start(shell);
    job.says("ready");
    let processes = job.tree.processes();
    let witness = job.tree.waits_for("ci-witness");
    kill(witness, Signal::SIGTERM).unwrap();
    eventually("the witness has ended", || job.tree.find("ci-witness").is_none());
    for (pid, _) in processes.into_iter().filter(|(pid, _)| *pid != witness) {
        kill(pid, Signal::SIGTERM).unwrap();
    }
    // A second signal would come after the wait for an echo.
    thread::sleep(Duration::from_millis(200));
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// A signal to the process that `ls` shows is no sweep, nor is CMD's signal to its own group.
#[test]
fn a_signal_to_the_guard_alone_reaches_the_command() {
    let daemon = Daemon::start();
    let job = Running::start(step(&daemon, "exec $D run --ci x -c \"trap '' TERM; kill 0; $JOB\""));
    job.says("ready");
    kill(job.tree.guard(), Signal::SIGTERM).unwrap();
    assert_stops_in_peace(&daemon, &job, "TERM");
}

/// Starts a job as GitLab's Kubernetes executor does. The job calls `release`, which calls `inner`.
fn job_in_a_pod(daemon: &Daemon, directory: &TempDir, inner: &str) -> Running {
    // No other test has this job's number.
    let job_id = directory.path().file_name().expect("a folder of this test").to_str().expect("a folder of this test");
    let script = format!("scripts-1-{job_id}/step_script");
    fs::create_dir(directory.path().join(&script).parent().expect("a folder of this test"))
        .expect("a folder of this test");
    for (name, text) in [
        (script.as_str(), "set -e; (trap 'exit 1' TERM; sh release; :); exit 0"),
        ("release", "sh inner; :"),
        ("inner", inner),
    ] {
        fs::write(directory.path().join(name), text).expect("a folder of this test");
    }
    let start = format!("(sh ./{script} 2>&1 | cat; echo ended) &");
    let mut shell = step(daemon, "sh -c \"$START\"; exec sleep 1001");
    shell.current_dir(directory.path()).env("START", start).env("CI_JOB_ID", job_id);
    shell.envs([("GITLAB_CI", "true"), ("KUBERNETES_SERVICE_HOST", "pod"), ("CI_PROJECT_ID", "1")]);
    Running::start(shell)
}

/// The executor signals only the children of the job's shell. A run further down never starts,
/// whether it waits at that moment or has not begun yet.
#[test]
fn a_cancel_in_a_pod_reaches_a_run_inside_a_script() {
    for is_waiting in [true, false] {
        let daemon = Daemon::start();
        let directory = TempDir::new().unwrap();
        let go = directory.path().join("go");
        let mut holder = V1::connect(&daemon.tcp());
        assert!(holder.gets("x"));
        let job = job_in_a_pod(&daemon, &directory, "until [ -e go ]; do sleep 0.02; done; $D run --ci x echo ran; :");
        job.tree.waits_for("sh inner");
        if is_waiting {
            File::create(&go).unwrap();
            eventually("it waits", || peek(&daemon)["waiters"] == 1);
        }
        kill(job.tree.waits_for("sh release"), Signal::SIGTERM).unwrap();
        eventually("the job's shell has ended", || job.tree.find("sh ./scripts-").is_none());
        File::create(&go).unwrap();
        drop(holder);
        job.says("ended\n");
        assert!(job.out().contains("counts as cancelled") && !job.out().contains("ran"), "{}", job.out());
    }
}

/// A run in a pod starts although the processes between it and the job's shell have ended.
#[test]
fn an_orphan_in_a_pod_runs_while_its_job_does() {
    let daemon = Daemon::start();
    let directory = TempDir::new().unwrap();
    let job = job_in_a_pod(&daemon, &directory, "( (sleep 0.1; $D run --ci x echo ran; :) & ); sleep 1001");
    job.says("ran\n");
}

/// The variables that identify the runners, and how many processes of each stand above the shell.
const STEP_MARKS: [(&str, usize); 5] =
    [("RUNNER_TRACKING_ID", 0), ("VSTS_PROCESS_LOOKUP_ID", 1), ("BUILDKITE_JOB_ID", 1), ("CI_STEP_URL", 0), ("ACT", 0)];

/// Starts `sh step` with a runner's variable, below the runner's own processes.
fn marked_step(daemon: &Daemon, directory: &TempDir, (mark, own_processes): (&str, usize), script: &str) -> Running {
    fs::write(directory.path().join("step"), script).expect("a folder of this test");
    let start = if own_processes == 0 { "sh step" } else { "sh -c 'sh step; exec sleep 1001'" };
    let mut runner = step(daemon, &format!("{mark}=b1scuit {start}; exec sleep 1001"));
    runner.current_dir(directory.path());
    Running::start(runner)
}

/// timeout(1) takes a waiter out of the process group that runners signal. The end of the step's
/// shell cancels it all the same.
#[test]
fn a_waiter_behind_a_wrapper_is_cancelled_with_its_shell() {
    let daemon = Daemon::start();
    let directory = TempDir::new().unwrap();
    let mut holder = V1::connect(&daemon.tcp());
    assert!(holder.gets("x"));
    for runner in STEP_MARKS {
        let job = marked_step(&daemon, &directory, runner, "timeout 1000 $D run --ci x echo ran; :");
        eventually("it waits", || peek(&daemon)["waiters"] == 1);
        kill(job.tree.waits_for("sh step"), Signal::SIGKILL).unwrap();
        eventually("it has left", || peek(&daemon)["waiters"] != 1);
        assert!(job.err().contains("counts as cancelled"), "{runner:?}: {}", job.err());
    }
}

/// A script outlives the step's shell, and comes to its `run` only afterwards.
#[test]
fn a_script_that_has_outlived_its_step_starts_nothing() {
    let daemon = Daemon::start();
    for runner in STEP_MARKS {
        let directory = TempDir::new().unwrap();
        let release = "until [ -e go ]; do sleep 0.02; done; $D run --ci x echo ran; echo status $?";
        fs::write(directory.path().join("release"), release).unwrap();
        let job = marked_step(&daemon, &directory, runner, "sh release; :");
        job.tree.waits_for("sh release");
        kill(job.tree.waits_for("sh step"), Signal::SIGKILL).unwrap();
        eventually("the shell has ended", || job.tree.find("sh step").is_none());
        File::create(directory.path().join("go")).unwrap();
        job.says("status");
        assert_eq!(job.out(), "status 143\n", "{runner:?}");
    }
}

/// A launcher starts a script and returns, while the step's shell lives. That is no cancel.
#[test]
fn a_script_whose_launcher_has_returned_runs_while_its_step_does() {
    let daemon = Daemon::start();
    let mut jobs = Vec::new();
    for runner in STEP_MARKS {
        let directory = TempDir::new().unwrap();
        let test = "until [ -e launched ]; do sleep 0.02; done; $D run --ci -s x echo ran; echo status $?";
        fs::write(directory.path().join("test"), test).unwrap();
        let script = "sh -c 'env --default-signal=INT sh test &'; touch launched; sleep 1001; :";
        jobs.push((marked_step(&daemon, &directory, runner, script), runner, directory));
    }
    for (job, runner, _directory) in &jobs {
        job.says("status");
        assert_eq!(job.out(), "ran\nstatus 0\n", "{runner:?}: {}", job.err());
    }
}

/// A run that a step starts with `&` keeps working in later steps. Under GitHub it never did.
#[test]
fn a_run_in_the_background_outlives_its_step() {
    let daemon = Daemon::start();
    for runner in &STEP_MARKS[1..] {
        let directory = TempDir::new().unwrap();
        let script =
            "$D run --ci x -c 'touch started; sleep 0.3; echo done' & until [ -e started ]; do sleep 0.02; done";
        let job = marked_step(&daemon, &directory, *runner, script);
        job.says("done");
        // A run that is killed before its release would hold up the next one for the lock delay.
        eventually("the lock is released", || peek(&daemon)["locked"] == false);
        assert_eq!(job.err(), "", "{runner:?}");
    }
}

/// Azure's task passes a cancel on to its child. After `exec`, CMD therefore starts at once.
#[test]
fn exec_avoids_the_delay_under_azure() {
    let daemon = Daemon::start();
    let directory = TempDir::new().unwrap();
    let job = marked_step(&daemon, &directory, STEP_MARKS[1], "exec $D run --ci x echo ran");
    job.says("ran");
    assert_eq!(job.err(), "");
}
