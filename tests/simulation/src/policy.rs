//! Checks a pool's policy and its size when all jobs have ended, since only then is the outcome
//! certain.

use kernel::random::within;
use kernel::thread::{SECOND, now_us, sleep};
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

/// A request has reserved a seat and waits for another lock, while the pool shrinks to the one seat
/// that is in use. Jobs seldom meet in this way by chance.
pub(crate) fn check_shrinking() {
    trace::count("checks of a shrinking pool");
    operator::apply(Key::Size, within(2..5));
    let hold = |name| {
        let (mut client, request) = (Client::connect("auditor", Node::any()), Request::of(Part::plain(name), 30_000));
        let reply = client.call(request.to_json()).unwrap_or_default();
        assert!(reply["ok"] == true, "liveness: nobody has {name}, but {} got {reply}", client.name);
        (client, request.release())
    };
    let (mut seated, leave_seat) = hold("seats");
    let (mut blocker, unblock) = hold("t");
    let mut both = Request::of(Part::plain("seats"), 30_000);
    both.parts.push(Part::plain("t"));
    let mut waiter = Client::connect("auditor", Node::any());
    let id = waiter.send(both.to_json());
    sleep(within(0..SECOND));

    operator::apply(Key::Size, 1);
    blocker.call(unblock);
    let early = waiter.reply(id, now_us() + 3 * SECOND);
    assert!(early.is_none(), "size: the only seat is in use, but {} got {early:?}", waiter.name);
    seated.call(leave_seat);
    let reply = waiter.reply(id, now_us() + 30 * SECOND).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: the seat is free, but {} got {reply}", waiter.name);
    waiter.call(both.release());
    operator::apply(Key::Size, 3);
}
