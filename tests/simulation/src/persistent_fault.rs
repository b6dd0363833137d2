//! A fault that stays. Jobs keep coming, and the witness expects the healthy daemons to serve them.

use kernel::host::LEASE_US;
use kernel::random::within;
use kernel::thread::{self, SECOND, now_us, sleep};

use crate::client::Client;
use crate::cluster::{self, Node};
use crate::plan::{Fault, plan};
use crate::request::{Part, Request};
use crate::{faults, trace};

/// How long the last check may take.
const CHECK_US_MAX: u64 = 15 * SECOND;

/// For how long jobs keep coming: until the file server and the lock delay have freed whatever
/// they will free, and some time beyond.
pub(crate) fn duration_us() -> u64 {
    let lease_us = if plan().is_nfs { LEASE_US } else { 0 };
    lease_us + plan().delay_us_max() + 25 * SECOND
}

/// Returns when the fault is over.
pub(crate) fn play(fault: Fault) {
    let check_us = now_us() + duration_us();
    sleep(within(0..8 * SECOND));
    faults::finish_lookups();
    let sick = Node::any();
    let lasts_us = check_us + CHECK_US_MAX - now_us();
    thread::spawn(thread::pid(), "lasting fault", move || faults::inject_for(sick, fault, lasts_us));

    sleep(check_us - now_us());
    for node in cluster::nodes().into_iter().filter(|node| *node != sick) {
        check_grants(node);
    }
    sleep((check_us + CHECK_US_MAX).saturating_sub(now_us()));
}

/// The sick daemon has never seen this name, so nothing excuses a wait for it.
fn check_grants(node: Node) {
    trace::count("checks beside a lasting fault");
    let mut client = Client::connect("auditor", node);
    let request = Request::of(Part::plain("fresh"), 3000);
    let reply = client.call(request.to_json()).unwrap_or_default();
    // The operator may have paused all names, or drained this daemon.
    let is_paused = reply["message"].as_str().is_some_and(|message| message.starts_with("paused by "));
    let is_closed = (is_paused && node.may_have_all_paused()) || (reply["error"] == "closing" && node.may_be_drained());
    assert!(reply["ok"] == true || is_closed, "liveness: {} is healthy, but says {reply}", node.name());
    client.call(request.release());
}
