//! An older request is not granted after a newer one, even if its daemon hangs for only a moment.
//! Jobs seldom meet in this way by chance.

use kernel::random::within;
use kernel::thread::{self, MS, SECOND, now_us, sleep};

use crate::client::Client;
use crate::cluster::{self, Node, REPLY_US_MAX};
use crate::plan::Fault;
use crate::request::{Part, Request};
use crate::{excuses, faults, trace};

/// For how long a daemon uses one reading of the file server's clock.
const CLOCK_READING_US: u64 = 600 * SECOND;

/// Only on NFS does a daemon read a request while its file calls hang.
pub(crate) fn check_on_nfs() {
    trace::count("checks of a brief hang");
    let mut request = Request::of(Part::plain("deploy"), 30_000);
    request.replace = Some("waiting");
    let nodes = cluster::nodes();
    let mut older = Client::connect("older", nodes[0]);
    let mut newer = Client::connect("newer", nodes[1]);
    // Both daemons read the file server's clock before anything hangs.
    for client in [&mut older, &mut newer] {
        client.call(request.to_json());
        client.call(request.release());
        sleep(SECOND);
    }

    let sick = older.node;
    // docs/concepts/queue.md, "Limits": after slow calls, a daemon may have misread that clock.
    let read_us = now_us().saturating_sub(CLOCK_READING_US);
    let was_slow = |node: Node| node.troubles_since(read_us).iter().any(|episode| episode.fault == Fault::SlowCalls);
    let clock_error_us = if was_slow(older.node) || was_slow(newer.node) { SECOND } else { 0 };
    let hangs_us = clock_error_us + within(500 * MS..1500 * MS);
    thread::spawn(thread::pid(), "fault", move || faults::inject_for(sick, Fault::Outage, hangs_us));
    sleep(MS);
    let id = older.send(request.to_json());
    sleep(clock_error_us + REPLY_US_MAX);
    let reply = newer.call(request.to_json()).unwrap_or_default();
    assert!(reply["ok"] == true, "replace: the newer request got {reply}");
    newer.call(request.release());
    let reply = older.reply(id, now_us() + 30 * SECOND).unwrap_or_default();
    assert!(reply["error"] == "replaced", "replace: the older request got {reply}, after the newer one");

    while !excuses::is_calm_since(now_us()) {
        sleep(SECOND);
    }
}
