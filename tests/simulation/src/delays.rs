//! A daemon ends under holders that cannot be reached, and that need different times to stop. Each
//! lock stays closed for its own holder's time. Jobs seldom meet in this way by chance.

use kernel::random::{one_in, pick};
use kernel::thread::{MS, NEVER, SECOND, now_us, sleep};

use crate::client::{Client, Timing};
use crate::cluster::{self, Node};
use crate::plan::{Fault, plan};
use crate::request::{Part, Request};
use crate::trace::{self, seconds};
use crate::{excuses, faults, witness};

const NAMES: [&str; 3] = ["first", "second", "third"];

pub(crate) fn check() {
    trace::count("checks of different stop times");
    let nodes = cluster::nodes();
    let mut timings = [Timing { silence_us: 2 * SECOND, stop_us: SECOND }, Timing::SHORT, plan().longest_timing];
    if one_in(2) {
        timings.reverse();
    }
    let holders: Vec<Client> =
        NAMES.into_iter().zip(timings).map(|(name, timing)| hold(nodes[0], name, timing)).collect();
    let mut rival = Client::connect("rival", nodes[1]);

    // From now on the holders read and send nothing, as behind a broken network.
    let faults: &[Fault] =
        pick(&[&[Fault::Kill][..], &[Fault::KillWithKeeper], &[Fault::Kill, Fault::KillWithKeeper], &[Fault::Stop]]);
    for fault in faults {
        faults::inject_for(nodes[0], *fault, 0);
        sleep(500 * MS);
    }
    let wait_ms = (2 * plan().delay_us_max() + 20 * SECOND) / MS;
    let mut waits = Vec::new();
    for (name, holder) in NAMES.into_iter().zip(&holders) {
        let id = rival.send(Request::of(Part::plain(name), wait_ms).to_json());
        waits.push((holder.stopped_us(), name, id));
    }
    waits.sort_unstable();
    for &(stopped_us, name, id) in &waits {
        if now_us() < stopped_us {
            let early = rival.reply(id, stopped_us - MS);
            assert!(early.is_none(), "overlap: {name} is in use until {} s, but got {early:?}", seconds(stopped_us));
        }
    }
    for (_, name, id) in waits {
        let reply = rival.reply(id, NEVER).unwrap_or_default();
        assert!(reply["ok"] == true, "liveness: the holder of {name} has stopped, but its rival got {reply}");
    }

    drop((holders, rival));
    while !excuses::is_calm_since(now_us()) || now_us() < witness::delays_end_us() {
        sleep(SECOND);
    }
}

fn hold(node: Node, name: &'static str, timing: Timing) -> Client {
    let mut holder = Client::connect("holder", node);
    let is_direct = one_in(2);
    let greeting = holder.greet(is_direct);
    holder.reply(greeting, NEVER);
    holder.propose(timing, is_direct);
    let reply = holder.call(Request::of(Part::plain(name), 1000).to_json()).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: nobody has {name}, but {} got {reply}", holder.name);
    holder
}
