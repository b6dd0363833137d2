//! An unlink is under way when its host is cut off until the cluster gives it up; the link comes
//! back while a rival holds the name. If the unlink took effect then, it would remove the rival's
//! live lock file, and a third host would get the lock, too.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Stdio};
use std::thread;

use distrilock_testing::{V1, comes_true, eventually};
use serde_json::json;

use crate::hosts::{Host, Node, Server, Way, answered};
use crate::partition::Rival;
use crate::programs::PROGRAMS;
use crate::report::Report;

const LOCK: &str = "late";
const FILE: &str = "/mnt/late.lck";

/// Occasionally an unlink reaches the server before the cut; then fresh hosts try, this often.
const TRIES_MAX: u32 = 3;

#[derive(Clone, Copy, Debug)]
enum Unlinker {
    /// rm(1), which nothing kills: it shows what the file system does by itself.
    Plain,
    Daemon,
    Collector,
}

pub(crate) fn in_flight(server: &Server, report: &Report) {
    thread::scope(|scope| {
        for who in [Unlinker::Plain, Unlinker::Daemon, Unlinker::Collector] {
            scope.spawn(move || {
                let caught = (0..TRIES_MAX).any(|n| cut_during(server, report, who, &format!("{who:?}{n}")));
                report.check(&format!("the unlink was under way ({who:?})"), caught, "");
            });
        }
    });
}

/// Plays it in a fresh directory; returns false if the cut missed the unlink.
fn cut_during(server: &Server, report: &Report, who: Unlinker, folder: &str) -> bool {
    let [a, b, c] = server.hosts(folder, ["ua", "ub", "uc"].map(|name| format!("{name}-{folder}")));
    let (left, right, third) = (a.daemon(report, &["--linger", "0.2"]), b.daemon(report, &[]), c.daemon(report, &[]));
    let mut session = left.session();
    let child = begin(server, who, &a, &mut session);
    let process = child.as_ref().map_or(left.pid(), Child::id);
    let seen = comes_true(|| is_unlinking(process));
    a.cut();
    if !seen || inode(&b).is_none() {
        a.heal();
        return false;
    }
    let (mut keeper, _) = Rival::start(&right.address, LOCK, true).granted();
    let live = inode(&b);
    a.heal();
    // ceph-fuse never comes back, but even a killed process waits until it has ended the request.
    eventually("no unlink is under way", || !is_unlinking(process));
    if matches!(server.way, Way::Kernel) {
        eventually("the host is back", || a.run("touch /mnt/sign-of-life").status.success());
    }
    let now = inode(&c);
    let (intact, detail) = (live.is_some() && live == now, format!("inode {live:?}, then {now:?}"));
    match (who, &server.way) {
        (Unlinker::Plain, Way::Kernel) => report.check("catches a plain unlink", live.is_some() && !intact, detail),
        _ => {
            report.check(&format!("the rival's file stays ({who:?})"), intact, detail);
            excludes(report, who, &mut keeper, &third);
        }
    }
    true
}

/// Makes a host delete the lock file over a slow link; returns the process that it starts.
fn begin(server: &Server, who: Unlinker, host: &Host, session: &mut V1) -> Option<Child> {
    if matches!(who, Unlinker::Collector) {
        assert!(host.run(&format!("touch {FILE}")).status.success(), "a lock file");
    } else {
        let reply = answered(session, &json!({"op": "acquire", "lock": LOCK}));
        assert_eq!(reply["ok"], true, "{reply}");
    }
    server.slow(host);
    let line = match who {
        // The first calls use up what the link lets pass without delay.
        Unlinker::Plain => format!("touch /mnt/1 /mnt/2 /mnt/3 && exec rm -f {FILE}"),
        Unlinker::Collector => format!("exec {PROGRAMS}/distrilock gc /mnt --idle 0"),
        Unlinker::Daemon => {
            session.release(LOCK);
            return None;
        }
    };
    let child = host.command("sh").args(["-c", &line]).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    Some(child.expect("nsenter is there"))
}

/// The third host gets the lock when the rival has released it, and not before.
fn excludes(report: &Report, who: Unlinker, keeper: &mut V1, third: &Node) {
    let mut session = third.session();
    let reply = answered(&mut session, &json!({"op": "acquire", "lock": LOCK}));
    report.check(&format!("the third host is refused ({who:?})"), reply["error"] == "busy", &reply);
    let reply = answered(keeper, &json!({"op": "verify", "lock": LOCK}));
    report.check(&format!("the rival's lock is real ({who:?})"), reply["ok"] == true, &reply);
    keeper.request(json!({"op": "release", "lock": LOCK}));
    let reply = answered(&mut session, &json!({"op": "acquire", "lock": LOCK, "wait_ms": 30_000}));
    report.check(&format!("it goes on to the third host ({who:?})"), reply["ok"] == true, &reply);
}

fn inode(host: &Host) -> Option<u64> {
    fs::metadata(host.path(FILE)).map(|file| file.ino()).ok()
}

/// Whether a process, or a child of it, has looked the lock file up and waits for its deletion.
fn is_unlinking(process: u32) -> bool {
    let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
    // The daemon and the collector also delete other files, but without a helper that names them.
    if read("cmdline").contains(".lck") {
        let stack = read("stack");
        return stack.contains("fuse_unlink") || stack.contains("ceph_unlink");
    }
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().filter_map(Result::ok);
    let children: String = threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok()).collect();
    children.split_whitespace().filter_map(|child| child.parse().ok()).any(is_unlinking)
}
