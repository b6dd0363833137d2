//! No two jobs work at once, no lock stays closed for nothing, and no job that may have had a rival
//! counts as a success.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Proxy, Running, V1, command, ended, eventually, play};
use nix::sys::signal::{Signal, kill, killpg};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Works until the file `go` exists, whatever signal it gets, and says so for each SIGTERM.
const WORKS: &str = "trap 'echo term' TERM; echo ready; until test -e go; do sleep 0.02; done 2>/dev/null";

/// A daemon behind a proxy, with a Unix socket for its administrator, and a working directory for
/// jobs.
struct Place {
    daemon: Daemon,
    proxy: Proxy,
    socket: String,
    folder: TempDir,
}

impl Place {
    fn new() -> Self {
        let folder = TempDir::new().expect("a folder");
        let socket = format!("unix:{}", folder.path().join("socket").display());
        let daemon = Daemon::setup().tcp("127.0.0.1:0").tcp(&socket).start();
        Self { proxy: Proxy::start(&daemon.tcp()), daemon, socket, folder }
    }

    /// Runs a script under the lock x, and waits until it is ready.
    fn run(&self, server: &str, options: &[&str], script: &str) -> Running {
        run_in(self.folder.path(), server, options, script)
    }

    /// Lets the script end.
    fn go(&self) {
        fs::write(self.folder.path().join("go"), "").expect("it is ours");
    }

    /// Whether the lock is granted within this time. A lock delay would last more than 20 s.
    fn gets_within(&self, wait_ms: u64) -> bool {
        let mut next = V1::connect(&self.daemon.tcp());
        next.request(json!({"op": "acquire", "lock": "x", "wait_ms": wait_ms}))["ok"] == true
    }

    fn kick(&self, options: &[&str]) -> String {
        let kick = ended(command(&self.socket, &[&["kick", "x", "--reason", "test"], options].concat()));
        assert_eq!(kick.code(), 0, "{}", kick.err);
        kick.out
    }
}

fn run_in(folder: &Path, server: &str, options: &[&str], script: &str) -> Running {
    let mut run = command(server, &[&["run"], options, &["x", "sh", "-c", script]].concat());
    run.current_dir(folder);
    let running = Running::start(run);
    running.says("ready");
    running
}

/// The proxy restarts under a job: the lock stays closed while the job cleans up.
#[test]
fn a_broken_connection_keeps_the_lock_closed() {
    let place = Place::new();
    let running = place.run(&place.proxy.address(), &["--kill-after", "20"], WORKS);
    place.proxy.cut();
    running.says("term");
    assert!(!place.gets_within(300));
}

/// Behind a proxy, however `run` ends, the daemon learns that the work is over.
#[test]
fn no_end_of_a_run_delays_the_lock() {
    for end in ["job", "no fork", "launcher", "guard", "kick"] {
        let place = Place::new();
        let options: &[&str] = if end == "no fork" { &["-F"] } else { &["--kill-after", "0.1"] };
        let mut running = place.run(&place.proxy.address(), options, WORKS);
        match end {
            "launcher" => running.signal(Signal::SIGKILL),
            "guard" => kill(running.tree.guard(), Signal::SIGKILL).unwrap(),
            "kick" => drop(place.kick(&["--after", "1h"])),
            _ => place.go(),
        }
        running.end();
        assert!(place.gets_within(15_000), "{end}");
    }
}

/// `run` and its guard are killed together: what the job has started keeps the lock until it ends.
#[test]
fn what_outlives_run_keeps_the_lock() {
    let place = Place::new();
    let script = format!("exec 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-; ({WORKS}); true");
    let mut running = place.run(&place.daemon.tcp(), &[], &script);
    let both = [running.pid(), running.tree.guard()];
    for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
        both.into_iter().rev().for_each(|pid| kill(pid, signal).unwrap());
    }
    running.end();
    assert!(!place.gets_within(300));
    place.go();
    assert!(place.gets_within(15_000));
}

/// The network stalls, the holder is kicked, a rival has the lock, and the job ends well. `run`
/// reports the loss, even if the job has left processes behind.
#[test]
fn success_needs_the_daemons_word() {
    for script in [WORKS.to_owned(), format!("sleep 1000 & {WORKS}")] {
        let place = Place::new();
        let mut running = place.run(&place.proxy.address(), &[], &script);
        place.proxy.stall(true);
        let said = place.kick(&["--after", "0.1"]);
        assert!(said.contains("may overlap"), "{said}");
        assert!(place.gets_within(15_000));
        place.go();
        eventually("the job has ended", || running.tree.find("sh -c").is_none());
        place.proxy.stall(false);
        let run = running.end();
        assert!(run.code() == 74 && run.err.contains("takes the lock away"), "{} {}", run.code(), run.err);
        running.tree.assert_gone();
    }
}

/// The network stalls for a few seconds at the end of a job, and nothing else happens: the job has
/// succeeded.
#[test]
fn a_late_word_is_good_enough() {
    let place = Place::new();
    let mut running = place.run(&place.proxy.address(), &[], WORKS);
    place.proxy.stall(true);
    place.go();
    let stalled = Instant::now();
    eventually("it has waited for long", || stalled.elapsed() > Duration::from_millis(2500));
    place.proxy.stall(false);
    let run = running.end();
    assert_eq!((run.code(), run.err.as_str()), (0, ""));
}

/// A kick without a time says how long it may take, and does not warn.
#[test]
fn a_kick_waits_for_a_holder_that_cannot_be_reached() {
    let place = Place::new();
    let _running = place.run(&place.proxy.address(), &[], WORKS);
    place.proxy.stall(true);
    let said = place.kick(&[]);
    let latest = said.split_once(" stopped, and in ").and_then(|(_, rest)| rest.split_once(" s at the latest"));
    let latest_s: f64 = latest.expect(&said).0.parse().expect(&said);
    assert!(latest_s > 10.0 && !said.contains("overlap"), "its own deadline comes before its 10 s: {said}");
}

/// A frozen job is kicked, and thawed when only the margin is left: it gets no time to clean up.
#[test]
fn a_thawed_job_is_killed_at_once() {
    let (folder, (server, revoke)) = (TempDir::new().unwrap(), revoking("joe", 5000));
    let cleans_up = "trap 'echo cleans up; sleep 2.5; exit' TERM; echo ready; while :; do sleep 0.02; done";
    let mut running = run_in(folder.path(), &server, &[], cleans_up);
    let guard = running.tree.guard();
    kill(guard, Signal::SIGSTOP).unwrap();
    revoke.send(()).unwrap();
    let revoked = Instant::now();
    eventually("its time is over", || revoked.elapsed() > Duration::from_secs(3));
    kill(guard, Signal::SIGCONT).unwrap();
    let run = running.end();
    assert_eq!((run.code(), run.out.as_str()), (74, "ready\n"), "{}", run.err);
}

/// A daemon that revokes the lock when the test says so, and keeps the connection open.
fn revoking(by: &'static str, after_ms: u64) -> (String, std::sync::mpsc::Sender<()>) {
    let (now, told) = std::sync::mpsc::channel();
    let (server, _script) = play(move |mut peer| {
        peer.welcome("local");
        let acquire = peer.expect("acquire");
        peer.yes(&acquire, &json!({"lock": "x"}));
        told.recv().expect("the test says when");
        peer.send(&json!({"event": "revoke", "after_ms": after_ms, "by": by, "reason": "the daemon stops"}));
        peer.rest()
    });
    (server.to_string(), now)
}

/// The host shuts down: the job has had the service manager's SIGTERM when the revocation comes,
/// and gets no second one before it is killed.
#[test]
fn a_job_gets_one_term() {
    for by in ["the daemon", "joe"] {
        let (folder, (server, revoke)) = (TempDir::new().unwrap(), revoking(by, 60_000));
        let mut running = run_in(folder.path(), &server, &["--kill-after", "0.5"], WORKS);
        running.signal(Signal::SIGTERM);
        running.says("term");
        revoke.send(()).unwrap();
        let run = running.end();
        assert_eq!((run.code(), run.out.as_str()), (74, "ready\nterm\n"), "{}", run.err);
    }
}

/// The daemon stops and the host does not: the job gets its SIGTERM from `run`, a moment later.
#[test]
fn a_job_waits_for_the_term_of_a_shutdown() {
    let (folder, (server, revoke)) = (TempDir::new().unwrap(), revoking("the daemon", 60_000));
    let mut running = run_in(folder.path(), &server, &["--kill-after", "20"], WORKS);
    let revoked = Instant::now();
    revoke.send(()).unwrap();
    running.says("term");
    assert!(revoked.elapsed() >= Duration::from_millis(500), "{:?}", revoked.elapsed());
    killpg(nix::unistd::getpgid(Some(running.tree.waits_for("sh -c"))).unwrap(), Signal::SIGKILL).unwrap();
    assert_eq!(running.end().code(), 74);
}

/// The daemon stops in order under `run`, `lock` and a waiter. They end as if it had gone away, and
/// it ends when they have stopped.
#[test]
fn an_orderly_stop_has_the_usual_statuses() {
    let mut place = Place::new();
    let server = place.daemon.tcp();
    let mut running = place.run(&server, &["--kill-after", "20"], WORKS);
    let mut lock = Running::start(command(&server, &["lock", "--until-signal", "y"]));
    lock.says("\"held\":true");
    let mut waiter = Running::start(command(&server, &["run", "x", "true"]));
    let mut peeks = V1::connect(&server);
    eventually("it waits", || peeks.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
    place.daemon.signal(Signal::SIGTERM);
    assert_eq!(waiter.end().code(), 68);
    lock.says("\"event\":\"lost\"");
    let lost: Value = serde_json::from_str(lock.out().lines().last().unwrap()).unwrap();
    assert_eq!(lost["lock"], "y");
    lock.signal(Signal::SIGTERM);
    assert_eq!(lock.end().code(), 74);
    running.says("term");
    place.daemon.assert_alive();
    place.go();
    assert_eq!(running.end().code(), 74);
    assert!(place.daemon.wait().success());
}
