//! A scene that random seeds reach too seldom: a daemon restarts while a call hangs on the file of
//! a lock that a job holds. That lock cannot be handed over, and has to stay closed all the same.

use kernel::host::{self, Host};
use kernel::process;
use kernel::random::{self, one_in, pick, within};
use kernel::thread::{self, MS, NEVER, SECOND, now_us, sleep};
use serde_json::{Value, json};

use crate::client::{Client, Timing};
use crate::cluster::{self, Node};
use crate::faults;
use crate::plan::{self, Fault, plan};
use crate::request::{Mode, Part, Request};
use crate::trace::seconds;

/// It outlasts the restart.
const TIMING: Timing = Timing { silence_us: 20 * SECOND, stop_us: 5 * SECOND };

/// By then, the restart is over and the keeper has waited for the holder.
const FREE_AFTER_US: u64 = 50 * SECOND;

pub(crate) fn play(seed: u64) {
    random::seed(seed);
    process::spawn(host::add(Host { name: "clients".into(), ..Host::default() }), main, Vec::new());
    thread::run();
}

fn main() -> u8 {
    plan::adjust(|plan| {
        plan.is_nfs = one_in(2);
        plan.daemons = 2;
    });
    cluster::start(|_| String::new());
    sleep(SECOND);
    let nodes = cluster::nodes();
    let node = nodes[0];

    let mut bystander = hold("bystander", node, &Request::of(Part::plain("other"), 5000).to_json());
    // From here on the holder reads nothing, so it works until its own deadline.
    let holder = hold("holder", node, &acquire_slots(1));
    let stopped_us = holder.stopped_us();
    thread::spawn(thread::pid(), "holder", move || {
        sleep(stopped_us - now_us());
        drop(holder);
    });
    sleep(SECOND);

    // The call may return while the old process still hands over, or only after that.
    let outage_us = within(5500 * MS..12 * SECOND);
    let began_us = now_us();
    thread::spawn(thread::pid(), "fault", move || faults::inject_for(node, Fault::Outage, outage_us));
    sleep(10 * MS);
    let mut second = Client::connect("second", node);
    second.send(acquire_slots(1));
    sleep(100 * MS);
    faults::inject_for(node, Fault::HandOver, 0);

    sleep(outage_us + 3 * SECOND);
    drop(second);
    // On a file server, the call that proves the bystander's lock may hang as well.
    if !plan().is_nfs {
        let reply = bystander.call(json!({"op": "verify", "lock": "other"})).unwrap_or_default();
        assert!(reply["ok"] == true, "loss: its own file did not hang, but {} got {reply}", bystander.name);
    }

    let rival_node = pick(&nodes);
    loop {
        let mut rival = Client::connect("rival", rival_node);
        let reply = rival.call(acquire_slots(2)).unwrap_or_default();
        if reply["ok"] == true {
            break;
        }
        assert!(now_us() < began_us + FREE_AFTER_US, "liveness: the lock stays closed: {} got {reply}", rival.name);
        sleep(100 * MS);
    }
    assert!(now_us() >= stopped_us, "overlap: the lock is free, but its holder works until {} s", seconds(stopped_us));
    0
}

fn hold(name: &str, node: Node, request: &Value) -> Client {
    let mut client = Client::connect(name, node);
    let greeting = client.greet(true);
    client.reply(greeting, NEVER);
    client.propose(TIMING, true);
    assert!(client.timing == TIMING, "refusal: the daemon has no room for {TIMING:?}");
    let reply = client.call(request.clone()).unwrap_or_default();
    assert!(reply["ok"] == true, "liveness: the lock is free, but {} got {reply}", client.name);
    client
}

/// A request for one or both slots of the name. Each slot takes a call on the same file.
fn acquire_slots(take: u64) -> Value {
    let part = Part { mode: Mode::Slots(2), take, ..Part::plain("slots") };
    Request::of(part, 1000).to_json()
}
