//! A disk whose syncs take long holds up only the requests that need them, and costs no job its
//! run.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use distrilock_testing::{Daemon, Manager, V1, command, ended, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use tempfile::TempDir;

/// Controls the syncs of a daemon, through slow_disk.c.
struct Disk(TempDir);

impl Disk {
    fn new() -> Self {
        let scratch = TempDir::new().expect("there is room for a directory");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/daemon/slow_disk.c");
        let library = scratch.path().join("disk.so");
        let built = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(library).status();
        assert!(built.expect("there is a C compiler").success());
        Self(scratch)
    }

    /// The daemon serves all sessions on one thread.
    fn daemon(&self) -> Daemon {
        Daemon::setup().script(&self.script()).flag("--threads", "1").start()
    }

    fn script(&self) -> String {
        format!("export DISK={0} LD_PRELOAD={0}/disk.so", self.0.path().display())
    }

    fn stall(&self) {
        fs::write(self.0.path().join("stalled"), "").expect("the directory exists");
    }

    fn resume(&self) {
        fs::remove_file(self.0.path().join("stalled")).expect("the disk is stalled");
    }

    /// How many syncs have begun of a path with this end.
    fn syncs_of(&self, end: &str) -> usize {
        let syncs = fs::read_to_string(self.0.path().join("syncs")).unwrap_or_default();
        syncs.lines().filter(|path| path.ends_with(end)).count()
    }
}

fn job(daemon: &Daemon, name: &str) -> Command {
    command(&daemon.tcp(), &["run", "--once-per", "1d", name, "echo", "ran"])
}

/// A client declares a longer delay than all before it. It gets no lock before the sync, but its
/// pings are answered, and its other requests keep their order. Other sessions are served.
#[test]
fn only_the_acquire_waits_for_a_longer_delay() {
    let disk = Disk::new();
    let daemon = disk.daemon();
    let mut other = V1::connect(&daemon.tcp());
    other.acquire("held");

    disk.stall();
    let mut client = V1::connect(&daemon.tcp());
    assert_eq!(client.request(json!({"op": "timing", "silence_ms": 35_000, "stop_ms": 7000}))["ok"], true);
    client.send(&json!({"id": 1, "op": "acquire", "lock": "job"}));
    client.send(&json!({"id": 2, "op": "release", "lock": "job"}));
    assert_eq!(client.request(json!({"id": 3, "op": "ping"}))["id"], 3);
    other.ping();
    other.acquire("job");
    other.release("job");

    disk.resume();
    for id in [1, 2] {
        let reply = client.receive();
        assert_eq!((&reply["id"], &reply["ok"]), (&json!(id), &json!(true)), "{reply}");
    }
}

/// The daemon is told to restart while an acquire waits for the disk. No request is lost.
#[test]
fn a_postponed_acquire_outlasts_a_restart() {
    let disk = Disk::new();
    let mut manager = Manager::idle(&["tcp"], Vec::new());
    disk.stall();
    manager.run(&disk.script());
    let mut client = V1::connect(&manager.address());
    client.send(&json!({"id": 1, "op": "acquire", "lock": "job"}));
    client.send(&json!({"id": 2, "op": "verify", "lock": "job"}));
    assert_eq!(client.request(json!({"id": 3, "op": "ping"}))["id"], 3);

    thread::scope(|scope| {
        scope.spawn(|| {
            client.ping();
            disk.resume();
        });
        manager.leave();
    });
    manager.run(&disk.script());
    for id in [1, 2] {
        let reply = client.receive();
        assert_eq!((&reply["id"], &reply["ok"]), (&json!(id), &json!(true)), "{reply}");
    }
    client.release("job");
}

/// The start of a run takes longer to record than a daemon may be silent, and than the storage
/// timeout. It counts in the end, so the command has to run.
#[test]
fn a_job_waits_for_its_record() {
    const STALL: Duration = Duration::from_secs(17);
    let disk = Disk::new();
    let daemon = disk.daemon();
    // The disk then has the command's delay, and a block of fences.
    assert_eq!(ended(job(&daemon, "first")).out, "ran\n");

    let before = disk.syncs_of("");
    disk.stall();
    let mut second = job(&daemon, "second");
    second.env_remove("DISTRILOCK_TEST_PATIENCE");
    let run = thread::spawn(move || ended(second));
    eventually("the record is being synced", || disk.syncs_of("") > before);
    thread::sleep(STALL);
    disk.resume();
    let run = run.join().unwrap();
    assert_eq!((run.code(), run.out.as_str(), run.err.as_str()), (0, "ran\n", ""));
}

/// A run is told to end while the disk writes its start. Its command never runs, so the job stays
/// due.
#[test]
fn a_signal_during_the_record_leaves_the_job_due() {
    let disk = Disk::new();
    let daemon = disk.daemon();
    assert_eq!(ended(job(&daemon, "first")).out, "ran\n");

    let before = disk.syncs_of("");
    disk.stall();
    let interrupted = job(&daemon, "second").stdout(Stdio::piped()).spawn().unwrap();
    eventually("the record is being synced", || disk.syncs_of("") > before);
    kill(Pid::from_raw(interrupted.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
    // The launcher has passed the signal on once it is no longer pending (proc_pid_status(5)).
    let status = format!("/proc/{}/status", interrupted.id());
    eventually("the signal is read", || fs::read_to_string(&status).unwrap().contains("ShdPnd:\t0000000000000000"));
    disk.resume();
    let interrupted = interrupted.wait_with_output().unwrap();
    assert_eq!((interrupted.status.signal(), interrupted.stdout), (Some(Signal::SIGTERM as i32), Vec::new()));
    assert_eq!(ended(job(&daemon, "second")).out, "ran\n");
}

/// The directories above a folder of records are synced once, and again if it is made anew.
#[test]
fn only_a_new_folder_has_its_parents_synced() {
    let disk = Disk::new();
    let daemon = disk.daemon();
    let syncs_by = |name: &str| {
        let before = [disk.syncs_of("/stamps"), disk.syncs_of("/.distrilock")];
        assert_eq!(ended(job(&daemon, name)).out, "ran\n");
        [disk.syncs_of("/stamps") > before[0], disk.syncs_of("/.distrilock") > before[1]]
    };
    assert_eq!(syncs_by("first"), [true, true]);
    // Only its time of birth tells a folder from an earlier one with the same inode.
    let stamps = daemon.directory().join(".distrilock/stamps");
    let knows_births = fs::metadata(&stamps).unwrap().created().is_ok();
    assert_eq!(syncs_by("second"), [true, !knows_births]);
    fs::remove_dir_all(stamps).unwrap();
    assert_eq!(syncs_by("third"), [true, true]);
}
