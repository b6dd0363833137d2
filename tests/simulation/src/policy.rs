//! Checks a pool's policy, its size and its paused members when all jobs have ended, since only
//! then is the outcome certain.

use kernel::random::{one_in, pick, within};
use kernel::thread::{SECOND, now_us, sleep};
use serde_json::{Value, json};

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
    check_turns_across_daemons();
    check_repair();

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

/// Takes one lock that nobody should have, at any daemon. Returns the client and its release.
fn hold(part: Part) -> (Client, Value) {
    let name = part.name;
    let request = Request::of(part, 30_000);
    let mut client = Client::connect("auditor", Node::any());
    let reply = client.call(request.to_json()).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: nobody should have {name}, but {} got {reply}", client.name);
    (client, request.release())
}

fn only(member: &'static str) -> Part {
    Part { kinds: vec![Kind { take: 1, among: vec![member], ..Kind::default() }], ..Part::plain("rigs") }
}

/// Each job is retried at once at the next daemon.
fn check_turns_across_daemons() {
    let members: Vec<String> = cluster::nodes().into_iter().map(|node| job(node, 0)).collect();
    assert!(members.windows(2).all(|pair| pair[0] != pair[1]), "policy: the daemons granted {members:?} in a row");
}

/// The auditor gets a pass for the paused rig0. Its jobs use that only while rig1 is busy.
fn check_repair() {
    operator::apply(Key::MemberPaused("rig0"), 1);
    let pass = json!({"do": "reserve", "name": "rigs", "member": "rig0", "reason": "a test", "allow": ["me"]});
    operator::configure_all(&[pass]);
    let node = Node::any();
    assert_eq!([job(node, 0), job(node, 0)], ["rig1"; 2], "policy: a member in repair does not go last");
    let (mut holder, release) = hold(only("rig1"));
    assert_eq!(job(node, 0), "rig0", "policy: only the member in repair is free");
    holder.call(release);
    operator::apply(Key::MemberPaused("rig0"), 0);
}

/// A request wants `a`, `licence` and rig0, which is paused or reserved for somebody else, before
/// it asks or while it waits. It keeps nothing from others, except `a` if it only tries that.
pub(crate) fn check_paused_member() {
    trace::count("checks of a paused member");
    let pause = pick(&[Key::MemberPaused("rig0"), Key::Reserved("rig0", "alice")]);
    let parts = vec![Part::plain("a"), Part::plain("licence"), only("rig0")];
    let request = Request { parts, tries_first: one_in(2), ..Request::default() };
    let (mut holder, release) = hold(only("rig0"));
    let is_paused_first = one_in(2);
    if is_paused_first {
        operator::apply(pause, 1);
    }
    let mut waiter = Client::connect("auditor", holder.node);
    let id = waiter.send(request.to_json());
    waiter.idle(SECOND);
    if !is_paused_first {
        operator::apply(pause, 1);
    }
    holder.call(release);
    waiter.idle(3 * SECOND);

    for name in ["a", "licence"] {
        let rival = Request::of(Part::plain(name), 0);
        let mut client = Client::connect("auditor", waiter.node);
        let reply = client.call(rival.to_json()).unwrap_or_default();
        if name == "a" && request.tries_first {
            assert!(reply["error"] == "busy", "pause: a waiter for rig0 has given up the name that it tried: {reply}");
        } else {
            assert!(reply["ok"] == true, "pause: a waiter for rig0 keeps {name}: {reply}");
            client.call(rival.release());
        }
    }
    // The operator's change takes time, in which the waiter sends no heartbeat.
    waiter.call(json!({"op": "ping"}));
    operator::apply(pause, 0);
    let reply = waiter.reply(id, now_us() + 30 * SECOND).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: the pause is over, but {} got {reply}", waiter.name);
    waiter.call(request.release());
    // Other daemons learn within seconds that a waiter has left.
    sleep(2 * SECOND);
}

/// A request has reserved a seat and waits for another lock, while the pool shrinks to the one seat
/// that is in use. Jobs seldom meet in this way by chance.
pub(crate) fn check_shrinking() {
    trace::count("checks of a shrinking pool");
    operator::apply(Key::Size, within(2..5));
    let (mut seated, leave_seat) = hold(Part::plain("seats"));
    let (mut blocker, unblock) = hold(Part::plain("t"));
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
