//! The real systemd-tmpfiles cleans a place in which daemons work.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use distrilock_testing::{Daemon, Manager, V1, command, ended, eventually, not_run};
use nix::fcntl::{Flock, FlockArg};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::delays::keeper_of_process;

fn has_tmpfiles() -> bool {
    Command::new("systemd-tmpfiles").arg("--version").output().is_ok()
}

/// Deletes all that systemd-tmpfiles may delete in a directory of this test, however new it is.
fn clean(directory: &Path) {
    let witness = directory.join("witness");
    fs::write(&witness, "").expect("our own directory");
    eventually("the witness is deleted", || {
        let mut command = Command::new("systemd-tmpfiles");
        let mut cleaner = command.args(["--clean", "-"]).stdin(Stdio::piped()).spawn().expect("it is installed");
        let mut rules = cleaner.stdin.take().expect("it is a pipe");
        writeln!(rules, "e {} - - - 0", directory.display()).expect("it reads its rules");
        drop(rules);
        cleaner.wait().expect("it is our child");
        !witness.exists()
    });
}

/// A session with a lock and a fence, whose delay outlasts the test.
fn holder(server: &str) -> V1 {
    let mut holder = V1::connect(server);
    assert_eq!(holder.request(json!({"op": "timing", "silence_ms": 500_000, "stop_ms": 400_000}))["ok"], true);
    assert_eq!(holder.request(json!({"op": "acquire", "lock": "job", "fence": true}))["ok"], true);
    holder
}

#[track_caller]
fn assert_untouched(directory: &Path, when: &str) {
    for file in ["job.lck", ".distrilock/fence", ".distrilock/roster"] {
        assert!(directory.join(file).exists(), "{file} was deleted {when}");
    }
}

/// The rule names the lock directory, or one above it. The lock file is new, or somebody else has
/// made it.
#[test]
fn files_in_use_stay() {
    if !has_tmpfiles() {
        return not_run("systemd-tmpfiles is missing");
    }
    for is_new in [true, false] {
        let place = TempDir::new().unwrap();
        let directory = place.path().join("below/locks");
        fs::create_dir_all(&directory).unwrap();
        if !is_new {
            fs::write(directory.join("job.lck"), "").unwrap();
        }
        let daemon = Daemon::setup().directory(&directory).flag("--dead-after", "1000").start();
        let mut holder = holder(&daemon.tcp());
        for cleaned in [place.path(), &directory] {
            clean(cleaned);
            assert_untouched(&directory, "while the daemon runs");
        }
        let other = Daemon::setup().directory(&directory).start();
        assert!(!V1::connect(&other.tcp()).gets("job"));
        assert_eq!(holder.request(json!({"op": "verify", "lock": "job"}))["ok"], true);
        holder.release("job");
    }
}

/// No daemon runs: its next process has not started yet, or only its keeper is left.
#[test]
fn files_stay_between_processes() {
    if !has_tmpfiles() {
        return not_run("systemd-tmpfiles is missing");
    }
    let mut manager = Manager::start_with(&["tcp"], vec!["--dead-after=1000".to_owned()]);
    let _holder = holder(&manager.address());
    manager.leave();
    clean(&manager.locks());
    assert_untouched(&manager.locks(), "during a restart");
    manager.run("");
    let keeper = keeper_of_process(manager.pid());
    manager.kill();
    eventually("the keeper has taken over", || {
        let files = fs::read_dir(manager.locks().join(".distrilock")).unwrap();
        files.flatten().any(|file| file.file_name().to_string_lossy().starts_with("kept-"))
    });
    clean(&manager.locks());
    assert_untouched(&manager.locks(), "after a crash");
    nix::sys::signal::kill(keeper, nix::sys::signal::Signal::SIGKILL).unwrap();
}

/// The daemon starts while a cleaner has locked `.distrilock/`, and locks it afterwards. A script
/// can still lock the lock directory for itself.
#[test]
fn locks_of_others_on_the_directories() {
    let directory = TempDir::new().unwrap();
    let own = directory.path().join(".distrilock");
    fs::create_dir(&own).unwrap();
    let try_lock = |path: &Path| Flock::lock(File::open(path).unwrap(), FlockArg::LockExclusiveNonblock).ok();
    let cleaner = try_lock(&own).unwrap();
    let _daemon = Daemon::setup().directory(directory.path()).start();
    drop(cleaner);
    eventually("the daemon has its lock", || try_lock(&own).is_none());
    assert!(try_lock(directory.path()).is_some());
}

/// The doctor names a place that is cleaned, at a level that does not count for its exit status.
#[test]
fn the_doctor_names_a_place_that_is_cleaned() {
    let directory = TempDir::new_in("/var/tmp").unwrap();
    let run = ended(command("unix:/nonexistent/socket", &["doctor", "--json", directory.path().to_str().unwrap()]));
    let report: Value = serde_json::from_str(&run.out).unwrap();
    let finding = report["findings"].as_array().unwrap().iter().find(|finding| finding["check"] == "cleaning");
    let finding = finding.unwrap_or_else(|| panic!("{report}"));
    assert!(finding["level"] == "unknown" && finding["found"].as_str().unwrap().contains("/var/tmp"), "{finding}");
}
