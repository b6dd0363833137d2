//! Checks a pool's policy when all jobs have ended, since only then is its outcome certain.

use kernel::random::within;
use kernel::thread::{SECOND, sleep};
use serde_json::json;

use crate::client::Client;
use crate::cluster::{self, Node};
use crate::members::Kind;
use crate::request::{Part, Request};
use crate::settings::Key;
use crate::{operator, trace};

/// Runs a job on rig0 or rig1, and returns which one it got.
fn job(node: Node, status: u8) -> String {
    let kinds = vec![Kind { take: 1, board: Some("arm"), ..Kind::default() }];
    let request = Request::of(Part { kinds, ..Part::plain("rigs") }, 30_000);
    let mut client = Client::connect("auditor", node);
    let requests = [request.to_json(), json!({"op": "report", "lock": "rigs", "status": status}), request.release()];
    let replies = requests.map(|request| client.call(request).unwrap_or_default());
    assert!(replies.iter().all(|reply| reply["ok"] == true), "policy: {} got {replies:?}", client.name);
    replies[0]["members"][0]["name"].as_str().unwrap_or_default().to_owned()
}

pub(crate) fn check() {
    trace::count("checks of the policy");
    // Other daemons learn within seconds that a waiter has left.
    sleep(2 * SECOND);
    let node = Node::any();
    operator::apply(Key::FixedOrder, 0);
    assert_ne!(job(node, 0), job(node, 0), "policy: the members do not take turns");

    let failures = within(1..3);
    operator::apply(Key::FixedOrder, 1);
    operator::apply(Key::PauseAfter, failures);
    for status in [0].into_iter().chain((0..failures).map(|_| 1)) {
        assert_eq!(job(node, status), "rig0", "policy: the first member was passed over");
    }
    for node in cluster::nodes() {
        assert_eq!(job(node, 0), "rig1", "policy: rig0 has failed {failures} times, and is not paused");
    }
    operator::apply(Key::Failed("rig0"), 0);
}
