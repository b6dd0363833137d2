//! The commands of docs/several-daemons/maintenance.md, word for word.

use std::fs;
use std::path::Path;
use std::process::Command;

use distrilock_testing::{DISTRILOCK, Daemon, V1, ended, eventually, not_run};
use rustix::fs::{XattrFlags, setxattr};

use super::support::{output, run};

const PAGE: &str = include_str!("../../../docs/several-daemons/maintenance.md");
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/configure.toml");

/// Runs the commands under a heading, in the parent of the lock directories.
fn follow(heading: &str, folder: &Path, directory: &str) {
    let (_, section) = PAGE.split_once(&format!("## {heading} a directory\n")).expect("the page has it");
    let block = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh")).expect("it has commands");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("distrilock() {{ \"$0\" \"$@\"; }}{block}"), DISTRILOCK]);
    shell.current_dir(folder).env("DIR", folder.join(directory)).env("NEW_DIR", folder.join("moved"));
    let shell = ended(shell);
    assert_eq!(shell.code(), 0, "{heading}: {}", shell.err);
}

fn next_fence(daemon: &Daemon) -> u64 {
    output(daemon, "run --fence ledger printenv DISTRILOCK_FENCE").trim().parse().expect("it is a number")
}

const FALLEN: &str = "fences have fallen";

fn reports_fall(daemon: &Daemon) -> bool {
    run(daemon, "status").out.contains(FALLEN)
}

/// Restores the backup into the directory `locks`, without raising the fences.
fn unpack(folder: &Path) {
    let mut tar = Command::new("tar");
    tar.current_dir(folder).args(["-C", "locks", "-xpf", "distrilock.tar"]);
    assert_eq!(ended(tar).code(), 0);
}

/// A directory is backed up under its daemon, restored, and moved. Records and settings survive,
/// and fences never fall.
#[test]
fn a_directory_is_backed_up_restored_and_moved() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    fs::create_dir(folder.join("first")).unwrap();
    fs::create_dir(folder.join("restored")).unwrap();
    let start = |name: &str| Daemon::setup().directory(&folder.join(name)).flag("--access", RULES).start();
    let mut daemon = start("first");
    output(&daemon, "pool set rig rig1");
    output(&daemon, "run --once-per 1d nightly true");
    output(&daemon, "run --sequence 7 deploy true");
    next_fence(&daemon);
    follow("Back up", folder, "first");
    output(&daemon, &format!("gc {} --fences-above 5000000", daemon.directory().display()));
    let mut highest = next_fence(&daemon);
    assert!(highest > 5_000_000);

    for (heading, result) in [("Restore", "restored"), ("Move", "moved")] {
        daemon.terminate();
        follow(heading, folder, "restored");
        daemon = start(result);
        assert_eq!(output(&daemon, "run --once-per 1d nightly echo ran"), "", "{heading}");
        assert_eq!(run(&daemon, "run --sequence 6 deploy true").code(), 79, "{heading}");
        assert_eq!(output(&daemon, "run --pool rig printenv DISTRILOCK_MEMBER"), "rig1\n", "{heading}");
        let fence = next_fence(&daemon);
        assert!(fence > highest, "{heading}: {fence} after {highest}");
        highest = fence;
        assert!(!reports_fall(&daemon), "{heading}");
    }

    let lower = format!("gc {} --fences-above 1", daemon.directory().display());
    output(&daemon, &lower);
    assert!(next_fence(&daemon) > highest, "a low number lowers nothing");
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("ledger");
    assert_eq!(run(&daemon, &lower).code(), 65, "a held lock keeps its own fences");
}

/// A snapshot by hard links stops a job. The message names that cause, and its remedy works.
#[test]
fn a_snapshot_by_hard_links_gets_a_true_message() {
    let daemon = Daemon::start();
    output(&daemon, "run --once-per 1d nightly true");
    let snapshot = daemon.directory().join("snapshot");
    fs::hard_link(daemon.directory().join(".distrilock/stamps/nightly.run"), &snapshot).unwrap();
    let refused = run(&daemon, "run --once-per 1d nightly echo ran");
    assert!(refused.code() == 71 && refused.err.contains("delete the snapshot"), "{}", refused.err);
    assert_eq!(run(&daemon, "ls").code(), 71, "the job is not left out in silence");
    fs::remove_file(snapshot).unwrap();
    assert_eq!(output(&daemon, "run --once-per 1d nightly echo ran"), "");
}

/// A backup is restored while the daemon is stopped. The next one says that fences have fallen,
/// until they are raised. Starting over with an empty directory is no fall.
#[test]
fn a_restore_under_stopped_daemons_is_noticed() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    if setxattr(folder, "user.test", b"", XattrFlags::empty()).is_err() {
        return not_run("the file system has no extended attributes");
    }
    let directory = folder.join("locks");
    fs::create_dir(&directory).unwrap();
    let start = || Daemon::setup().directory(&directory).start();
    let stop_and_empty = |mut daemon: Daemon| {
        daemon.terminate();
        fs::remove_dir_all(directory.join(".distrilock")).unwrap();
    };
    let mut daemon = start();
    next_fence(&daemon);
    daemon.terminate();
    follow("Back up", folder, "locks");
    daemon = start();
    let highest = (0..3).map(|_| next_fence(&daemon)).max().unwrap();
    stop_and_empty(daemon);
    unpack(folder);

    daemon = start();
    assert!(next_fence(&daemon) < highest, "it is granted as ever");
    eventually("the log says so", || daemon.said().contains(FALLEN));
    assert!(run(&daemon, "status").out.contains(&format!("had reached {highest} or more")));
    daemon.terminate();
    daemon = start();
    eventually("a restart does not hide it", || reports_fall(&daemon));
    daemon.terminate();
    // The resources have not seen the last fence.
    output(&daemon, &format!("gc {} --fences-above {}", directory.display(), highest - 1));
    daemon = start();
    assert!(next_fence(&daemon) > highest && !reports_fall(&daemon));

    stop_and_empty(daemon);
    daemon = start();
    assert!(next_fence(&daemon) == 1 && !reports_fall(&daemon));
}

/// An old copy of a lock file comes back under a running daemon, which says so until the fences
/// have risen again.
#[test]
fn a_lock_file_that_is_set_back_is_noticed() {
    let daemon = Daemon::start();
    // A shared hold keeps the file from being deleted.
    let mut holder = V1::connect(&daemon.tcp());
    assert_eq!(holder.request(serde_json::json!({"op": "acquire", "lock": "ledger", "mode": "shared"}))["ok"], true);
    let next_fence = || output(&daemon, "run --shared --fence ledger printenv DISTRILOCK_FENCE");
    assert_eq!(next_fence(), "1\n");
    let old = fs::read(daemon.file("ledger")).unwrap();
    assert!(next_fence() == "2\n" && !reports_fall(&daemon));
    fs::write(daemon.file("ledger"), old).unwrap();
    assert!(next_fence() == "2\n" && reports_fall(&daemon));
    assert!(next_fence() == "3\n" && !reports_fall(&daemon));
}

/// A backup is unpacked over two running daemons. `status` names that as the cause.
#[test]
fn a_restore_over_running_daemons_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    fs::create_dir(folder.join("locks")).unwrap();
    let [daemon, _other] =
        [(); 2].map(|()| Daemon::setup().directory(&folder.join("locks")).flag("--access", RULES).start());
    output(&daemon, "pool set rig rig1");
    next_fence(&daemon);
    follow("Back up", folder, "locks");
    next_fence(&daemon);
    unpack(folder);
    for cause in [FALLEN, "it was replaced, as by a restore", "have lost their files, as in a restore"] {
        eventually(cause, || run(&daemon, "status").out.contains(cause));
    }
}
