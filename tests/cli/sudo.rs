//! Jobs under the real sudo(8) and su(1). Each test has its own /etc/sudoers, in a mount namespace.
//! Needs root.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use distrilock_testing::{DISTRILOCK, Daemon, Running, V1, command, copy_program, eventually, write_program};
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use tempfile::TempDir;

/// With `use_pty`, sudo runs its command on a new terminal and in a new session.
const SETTINGS: [&str; 2] = ["use_pty", "!use_pty"];

/// A job that only SIGKILL could end. It works until the file `cue` exists. The work has a session
/// of its own, since a sudo with `use_pty` that gets SIGKILL sometimes takes its command with it.
const JOB: &str = "#!/bin/sh
trap '' TERM HUP
setsid --wait sh -c '
    touch works
    while [ -e job ] && [ ! -e cue ]; do sleep 0.05; done
    rm works'
exit
";

/// A directory for the user nobody, who may do anything through sudo.
struct Place {
    folder: TempDir,
    daemon: Daemon,
}

impl Place {
    fn new(setting: &str) -> Self {
        assert!(nix::unistd::Uid::effective().is_root(), "the test needs processes of several users: run it as root");
        let folder = tempfile::tempdir().expect("there is room");
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).expect("it is our folder");
        copy_program(DISTRILOCK, &folder.path().join("distrilock"));
        write_program(&folder.path().join("job"), JOB);
        let rules = format!("Defaults {setting}, !fqdn, !syslog, !pam_session\nnobody, root ALL=(ALL) NOPASSWD: ALL\n");
        let sudoers = folder.path().join("sudoers");
        fs::write(&sudoers, rules).expect("it is our folder");
        fs::set_permissions(&sudoers, fs::Permissions::from_mode(0o440)).expect("it is our file");
        let socket = format!("unix:{}/socket", folder.path().display());
        Self { folder, daemon: Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start() }
    }

    /// Runs this line as nobody, on a terminal. `$D` is the command, and `$S` names its server. The
    /// terminal stays open afterwards, and the file `status` appears.
    fn start(&self, line: &str) -> Running {
        let text = format!("{line}\necho $? >new; mv new status; sleep 1000");
        fs::write(self.folder.path().join("line"), text).expect("it is our folder");
        let enter = "mount --bind sudoers /etc/sudoers &&
                     script -qc 'setpriv --reuid=65534 --regid=65534 --clear-groups sh line' /dev/null";
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh", "-c", enter]).current_dir(&self.folder).stdin(Stdio::piped());
        shell.env("D", self.folder.path().join("distrilock")).env("S", format!("--server={}", self.daemon.tcp()));
        shell.env("SHELL", "/bin/sh");
        Running::start(shell)
    }

    fn has(&self, file: &str) -> bool {
        self.folder.path().join(file).exists()
    }

    fn status(&self, running: &Running) -> String {
        let has_ended = distrilock_testing::comes_true(|| self.has("status"));
        assert!(has_ended, "the line does not end: {} {}", running.out(), running.err());
        fs::read_to_string(self.folder.path().join("status")).expect("it is there").trim().to_owned()
    }

    /// The next job asks for the lock while the first one works. It waits in vain for longer than
    /// the first one has to stop, and gets the lock when that has ended.
    fn next_job_waits(&self, options: &[&str]) {
        let witness = format!("[ ! -e '{}/works' ]", self.folder.path().display());
        let mut next =
            Running::start(command(&self.daemon.tcp(), &[&["run"], options, &["x", "-c", &witness]].concat()));
        let mut looks = V1::connect(&self.daemon.tcp());
        eventually("the next job has asked", || looks.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
        assert_eq!(looks.request(json!({"op": "acquire", "lock": "x", "wait_ms": 3500}))["error"], "timeout");
        assert!(self.has("works"), "the first job has ended, so this shows nothing");
        fs::write(self.folder.path().join("cue"), "").expect("it is our folder");
        let next = next.end();
        assert_eq!(next.code(), 0, "two jobs have worked at once: {}", next.err);
    }
}

/// `--max-hold` expires. `run` says which process it may not kill, and exits.
#[test]
#[ignore = "needs root and sudo"]
fn the_lock_outlasts_max_hold() {
    for setting in SETTINGS {
        let place = Place::new(setting);
        let running = place.start("$D $S run --max-hold 3 --kill-after 0.2 x sudo ./job");
        assert_eq!(place.status(&running), "124", "{}", running.out());
        running.says("keeps running");
        place.next_job_waits(&[]);
    }
}

/// One of the two processes of the run gets SIGKILL.
#[test]
#[ignore = "needs root and sudo"]
fn the_lock_outlasts_a_killed_run() {
    for (setting, kills_guard) in [("use_pty", false), ("!use_pty", false), ("use_pty", true), ("!use_pty", true)] {
        let place = Place::new(setting);
        let running = place.start("$D $S run x sudo ./job");
        eventually("the job works", || place.has("works"));
        let launcher = running.tree.waits_for(&format!("{}/distrilock ", place.folder.path().display()));
        kill(if kills_guard { running.tree.guard() } else { launcher }, Signal::SIGKILL).unwrap();
        place.next_job_waits(&[]);
    }
}

/// A newer run replaces the job, whose time to stop is 2.2 s. That also holds for a script's lock.
#[test]
#[ignore = "needs root and sudo"]
fn the_lock_outlasts_a_replacement() {
    let run = "$D $S run --replace=all --kill-after 0.2 x sudo ./job";
    let script = "($D $S lock --until-exit --replace=all --kill-after 0.2 x || exit; sudo ./job; exit)";
    for (setting, line) in [("use_pty", run), ("!use_pty", run), ("use_pty", script)] {
        let place = Place::new(setting);
        let _running = place.start(line);
        eventually("the job works", || place.has("works"));
        place.next_job_waits(&["--replace=all"]);
    }
}

/// A kick is the way to get a lock back from a job that nobody may kill.
#[test]
#[ignore = "needs root and sudo"]
fn a_kick_ends_the_wait_for_a_replaced_job() {
    let place = Place::new("!use_pty");
    let running = place.start("$D $S run --replace=all --kill-after 0.2 x sudo ./job");
    eventually("the job works", || place.has("works"));
    let mut next = Running::start(command(&place.daemon.tcp(), &["run", "--replace=all", "x", "true"]));
    assert_eq!(place.status(&running), "79");
    let socket = format!("unix:{}/socket", place.folder.path().display());
    let _kick = Running::start(command(&socket, &["kick", "--after", "1", "--reason", "a test", "x"]));
    assert_eq!((next.end().code(), place.has("works")), (0, true));
}

/// An inner run of root or of a third user does not wait for the outer one.
#[test]
#[ignore = "needs root and sudo"]
fn an_inner_run_knows_the_outer_one() {
    for setting in SETTINGS {
        for (line, status) in [
            ("$D $S run x sudo $D $S run x true", "65"),
            ("$D $S run x sudo -u daemon $D $S run x true", "65"),
            ("$D $S run x sudo -u daemon $D $S run --reenter x $D verify x", "0"),
            ("$D $S run x sudo su - daemon -s /bin/sh -c \"$D $S run x true\"", "65"),
            ("$D $S run -o x sudo su - daemon -s /bin/sh -c \"$D $S run x true\"", "65"),
            ("$D $S run -F x sudo $D $S run x true", "65"),
            ("$D $S run -F x sudo $D $S wait x", "65"),
            ("$D $S run -F x sh -c \"sudo $D $S elect x true; exit\"", "65"),
            ("$D $S lock --until-exit x && sudo $D $S run x true", "65"),
            ("$D $S run -o x sudo $D $S wait x", "65"),
            (
                "sudo $D --server unix:$PWD/socket pool set x a && $D $S run -F --pool x sudo $D $S run --pool x true",
                "65",
            ),
            ("$D $S run x sudo -u daemon $D $S run y true", "0"),
            ("sudo $D $S lock --until-exit x && $D $S run -w 0.5 x true", "1"),
            ("sudo $D $S lock --until-exit x && $D $S lock --until-exit x", "65"),
            ("$D $S lock --until-exit x && sudo $D $S lock --until-exit x", "65"),
            ("sudo $D $S lock --until-exit -s x && $D $S lock --until-exit -s x", "0"),
        ] {
            let place = Place::new(setting);
            let running = place.start(line);
            assert_eq!(place.status(&running), status, "{setting}, {line}: {}", running.out());
        }
    }
}

/// At a loss, a step behind sudo gets SIGTERM once: from the holder if that may signal it, and
/// otherwise from sudo.
#[test]
#[ignore = "needs root and sudo"]
fn a_step_behind_sudo_gets_one_signal() {
    // It takes each signal at once, so that the kernel does not merge two.
    let counter = "#!/usr/bin/env python3
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
open('works', 'w').close()
signal.sigwait([signal.SIGTERM])
count = 1
while signal.sigtimedwait([signal.SIGTERM], 1):
    count += 1
print(count, file=open('count', 'w'), flush=True)
";
    for setting in SETTINGS {
        for user in ["root", "nobody"] {
            let place = Place::new(setting);
            write_program(&place.folder.path().join("counter"), counter);
            let script = "exec 9</dev/null; $D $S lock --fd 9 x; sudo ./counter; exit";
            let _running = place.start(&format!("sudo -u {user} sh -c \"sh -c '{script}'; sleep 1000\""));
            eventually("the step works", || place.has("works"));
            let socket = format!("unix:{}/socket", place.folder.path().display());
            let _kick = Running::start(command(&socket, &["kick", "--after", "50", "--reason", "a test", "x"]));
            let count = || fs::read_to_string(place.folder.path().join("count")).unwrap_or_default();
            eventually("the step has ended", || count().ends_with('\n'));
            assert_eq!(count(), "1\n", "{setting}, {user}");
        }
    }
}

/// sudo closes a script's descriptor, and another user could not stop the script that has it.
#[test]
#[ignore = "needs root and sudo"]
fn a_descriptor_does_not_cross_to_another_user() {
    let as_daemon = "setpriv --reuid=1 --regid=1 --clear-groups";
    let as_root = |script: String| format!("sudo sh -c \"exec 9</dev/null; {script}; exit\"");
    for (line, status, reason) in [
        ("sudo $D $S lock --fd 9 x 9</dev/null".to_owned(), "65", "is not open"),
        (as_root(format!("{as_daemon} $D $S lock --fd 9 x")), "65", "another user's"),
        (as_root(format!("$D $S lock --fd 9 x; {as_daemon} $D $S lock --fd 9 x")), "77", "another user has put"),
        (as_root(format!("$D $S lock --fd 9 x; {as_daemon} $D $S lock -u --fd 9")), "77", "another user has put"),
    ] {
        let place = Place::new("!use_pty");
        let running = place.start(&line);
        assert_eq!(place.status(&running), status, "{line}: {}", running.out());
        running.says(reason);
    }
}

/// A background request behind sudo or runuser is a job of its own, unlike any other step there.
#[test]
#[ignore = "needs root and sudo"]
fn a_request_behind_sudo_does_not_keep_the_scripts_lock() {
    for setting in SETTINGS {
        let steps = [
            ("$D $S run y ./job", false),
            ("runuser -u nobody -- $D $S run y ./job", false),
            ("./job", true),
            ("runuser -u nobody -- ./job", true),
        ];
        for (step, keeps) in steps {
            let place = Place::new(setting);
            let running = place.start(&format!(
                "sh -c '$D $S lock --until-exit x || exit; sudo {step} & until [ -e works ]; do sleep 0.02; done'"
            ));
            assert_eq!(place.status(&running), "0", "{}", running.out());
            let wait_ms = if keeps { 300 } else { 40_000 };
            let request = json!({"op": "acquire", "lock": "x", "wait_ms": wait_ms});
            let asked = V1::connect(&place.daemon.tcp()).request(request);
            assert_eq!(asked["ok"], !keeps, "{setting}, {step}: {asked}");
            assert!(place.has("works"), "{setting}, {step}: the job has ended, so this shows nothing");
            fs::write(place.folder.path().join("cue"), "").expect("it is our folder");
            eventually("the job ends", || !place.has("works"));
        }
    }
}
