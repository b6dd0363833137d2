//! What the tests of scheduled jobs share.

use distrilock_testing::{Daemon, Ended, V1, command, ended};
use serde_json::{Value, json};

/// Runs a command line whose words have no spaces.
pub(super) fn run(daemon: &Daemon, line: &str) -> Ended {
    ended(command(&daemon.tcp(), &Vec::from_iter(line.split(' '))))
}

/// Returns what a command line prints. It has to succeed without a message.
#[track_caller]
pub(super) fn output(daemon: &Daemon, line: &str) -> String {
    let ended = run(daemon, line);
    assert_eq!((ended.code(), ended.err.as_str()), (0, ""), "{line}");
    ended.out
}

/// Returns a lock as the daemon lists it, with its runs.
pub(super) fn listed(daemon: &Daemon, name: &str) -> Value {
    let request = json!({"op": "list", "lock": name, "all": true, "runs": true});
    V1::connect(&daemon.tcp()).request(request)["locks"][0].clone()
}

/// Records a run with these fields of the op `stamp`.
pub(super) fn stamp(daemon: &Daemon, name: &str, mut run: Value) {
    let mut session = V1::connect(&daemon.tcp());
    assert_eq!(session.request(json!({"op": "acquire", "lock": name, "wait_ms": null}))["ok"], true);
    run["op"] = json!("stamp");
    run["lock"] = json!(name);
    assert_eq!(session.request(run)["ok"], true);
    session.release(name);
}
