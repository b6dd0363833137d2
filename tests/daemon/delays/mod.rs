//! Lock delays: a lock stays closed while its holder may still work, and no longer.
//!
//! No test here fails on a slow machine. A wait is shown by the least time that it takes. That
//! nobody waits is shown with a holder that would have far longer than a test's timeout.

mod connection;
mod container;
mod crash;
mod kick;
mod promises;
mod restart;
mod stop;
mod stopped;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use distrilock_testing::{Daemon, Setup, V1, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

/// The silence that a client tolerates and its stop time, in milliseconds.
type Times = (u64, u64);

/// Times that a test outwaits.
const SHORT: Times = (900, 600);

/// Times that no test outwaits.
const LONG: Times = (500_000, 400_000);

/// How a holder is connected, as far as its daemon can tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Direct,
    Proxied,
}

/// A daemon that admits [`LONG`].
fn patient() -> Setup {
    Daemon::setup().flag("--dead-after", "1000")
}

/// A session that holds a lock, and has asked for a lock delay.
struct Holder {
    session: V1,
    /// It has sent no request since.
    last_request: Instant,
}

impl Holder {
    fn new(server: &str, lock: &str, route: Route, (silence_ms, stop_ms): Times) -> Self {
        let mut session = V1::connect(server);
        let address = match (route, server.strip_prefix("unix:")) {
            (Route::Proxied, None) => "192.0.2.1:4711".to_owned(),
            (Route::Proxied, Some(_)) => "unix:1:1".to_owned(),
            (Route::Direct, None) => session.stream().local_addr().expect("it is connected").to_string(),
            (Route::Direct, Some(path)) => {
                let file = fs::metadata(path).expect("the daemon's socket");
                format!("unix:{}:{}", file.ino(), file.mtime())
            }
        };
        let reply =
            session.request(json!({"op": "timing", "silence_ms": silence_ms, "stop_ms": stop_ms, "address": address}));
        assert_eq!(reply["direct"], route == Route::Direct, "{reply}");
        let last_request = Instant::now();
        session.acquire(lock);
        Self { session, last_request }
    }
}

/// A session whose request for the lock waits.
fn waiter(server: &str, lock: &str) -> V1 {
    let mut waiter = V1::connect(server);
    waiter.send(&json!({"id": "wait", "op": "acquire", "lock": lock, "wait_ms": null}));
    waiter.ping();
    waiter
}

/// The waiter is granted its lock, no earlier than so many milliseconds after a moment.
#[track_caller]
fn is_granted_after(waiter: &mut V1, since: Instant, ms: u64) {
    let reply = waiter.receive();
    let waited = since.elapsed();
    assert!(reply["id"] == "wait" && reply["ok"] == true, "{reply}");
    // The daemon's clock counts whole milliseconds.
    assert!(waited + Duration::from_millis(2) >= Duration::from_millis(ms), "granted after {waited:?}, not {ms} ms");
}

#[track_caller]
fn is_granted(waiter: &mut V1) {
    is_granted_after(waiter, Instant::now(), 0);
}

fn next_event(session: &mut V1, event: &str) -> Value {
    std::iter::repeat_with(|| session.receive()).find(|object| object["event"] == event).expect("it has no end")
}

pub(crate) fn keeper_of(daemon: &Daemon) -> Pid {
    keeper_of_process(daemon.pid())
}

pub(crate) fn keeper_of_process(pid: impl std::fmt::Display) -> Pid {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).expect("it lives");
    Pid::from_raw(children.trim().parse().expect("the daemon has one child"))
}

/// Whether a process has ended, even if nobody has waited for it.
pub(crate) fn has_ended(process: Pid) -> bool {
    fs::read_to_string(format!("/proc/{process}/stat")).map_or(true, |stat| stat.contains(") Z "))
}

/// Ends a daemon as the end of its container does.
pub(crate) fn kill_with_keeper(daemon: &mut Daemon) {
    let keeper = keeper_of(daemon);
    kill(keeper, Signal::SIGKILL).expect("it lives");
    eventually("the keeper ends", || has_ended(keeper));
    daemon.kill();
}
