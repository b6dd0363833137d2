//! The settings of names on two hosts: a change passes the caches of the other host's kernel, costs
//! little while nothing changes, and is not overlooked by a host that was cut off.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use distrilock_testing::queue::enqueue;
use distrilock_testing::{V1, comes_true, eventually};
use serde_json::{Value, json};

use crate::hosts::{Host, Node, Server};
use crate::partition::{Rival, works_again};
use crate::report::Report;

const FOLDER: &str = "settings";

fn change(node: &Node, change: &Value) -> Value {
    node.session().request(json!({"op": "configure", "changes": [change]}))
}

fn pause(name: &str) -> Value {
    json!({"do": "pause", "name": name, "reason": "freeze"})
}

fn is_paused(node: &Node, lock: &str) -> bool {
    let reply = node.session().request(json!({"op": "acquire", "lock": lock}));
    reply["message"].as_str().is_some_and(|message| message.starts_with("paused by "))
}

pub(crate) fn on_two_hosts(server: &Server, report: &Report) {
    let [a, b] = server.hosts(FOLDER, ["na", "nb"]);
    let [first, second] = [&a, &b].map(|host| host.daemon(report, &[]));
    idle_calls(report, &b, "without settings");

    // The second host's kernel remembers by now that there is no such file.
    let begun = Instant::now();
    let reply = change(&first, &pause("deploy"));
    report.figure("the first pause is confirmed", format!("after {:?}: {reply}", begun.elapsed()));
    let is_confirmed = reply["ok"] == true && reply["unconfirmed"].is_null();
    // An emulated host may be slower than the time to confirm, but then has to be named.
    let is_honoured = is_paused(&second, "deploy") || !is_confirmed && comes_true(|| is_paused(&second, "deploy"));
    report.check("the other host refuses the lock", is_honoured, reply);

    thread::scope(|scope| {
        for (node, prefix) in [(&first, "a"), (&second, "b")] {
            for number in 0..3 {
                let member = json!({"do": "set", "name": "rig", "members": [{"name": format!("{prefix}{number}")}]});
                scope.spawn(move || change(node, &member));
            }
        }
    });
    let members =
        |node: &Node| node.session().request(json!({"op": "settings", "lock": "rig"}))["names"][0]["members"].clone();
    let has_all = comes_true(|| [&first, &second].iter().all(|node| members(node).as_array().map(Vec::len) == Some(6)));
    report.check("changes at both hosts at once lose nothing", has_all, members(&first));
    idle_calls(report, &b, "with settings");

    cut_off(report, &b, &first, &second);

    for file in ["settings", "settings.copy"] {
        fs::remove_file(format!("/export/{FOLDER}/.distrilock/{file}")).expect("the server has it");
    }
    let is_gone = comes_true(|| [&first, &second].iter().all(|node| members(node).is_null()));
    report.check("deleting both copies on the server removes the pools", is_gone, "");
    report.check("but it ends no pause", [&first, &second].iter().all(|node| is_paused(node, "deploy")), "");
}

/// A lock is paused and released while a host that waits for it is cut off.
fn cut_off(report: &Report, host: &Host, first: &Node, second: &Node) {
    let mut holder = first.session();
    holder.acquire("job");
    let waiter = enqueue(second.session(), "job", json!({}));
    host.cut();
    let reply = change(first, &pause("job"));
    report.check("a host that is cut off is named", reply["unconfirmed"][0]["node"] == "nb", reply);
    holder.release("job");
    eventually("the silence is noticed", || second.said().contains("does not answer"));
    returns_to_a_pause(report, host, second, waiter);
}

/// A lock is paused and released after a host that waits for it has lost its lease. The change does
/// not wait for that host, which has to find the pause by itself.
pub(crate) fn beyond_the_lease(server: &Server, report: &Report) {
    let [a, b] = server.hosts("expired", ["xa", "xb"]);
    let [first, second] = [&a, &b].map(|host| host.daemon(report, &[]));
    let mut holder = first.session();
    holder.acquire("job");
    let waiter = enqueue(second.session(), "job", json!({}));

    // The first host gets this lock only when the lease of the second has ended.
    let mut loser = second.session();
    loser.acquire("lease");
    let rival = Rival::start(&first.address, "lease", true);
    b.cut();
    drop(rival.granted());

    let reply = change(&first, &pause("job"));
    report.check("a lock is paused without the host that has lost its lease", reply["ok"] == true, reply);
    holder.release("job");
    returns_to_a_pause(report, &b, &second, waiter);
}

/// Heals the link of a host whose `waiter` has asked for the lock `job` before it was paused.
fn returns_to_a_pause(report: &Report, host: &Host, node: &Node, mut waiter: V1) {
    host.heal();
    works_again(node, report, Instant::now());
    eventually("it has the pause", || is_paused(node, "job"));
    let peeked = waiter.request(json!({"op": "peek", "lock": "job"}));
    report.check("it does not grant the lock when it is back", peeked["holders"] == json!([]), peeked);
}

fn idle_calls(report: &Report, host: &Host, when: &str) {
    thread::sleep(Duration::from_secs(5));
    let (begun, before) = (Instant::now(), host.calls());
    thread::sleep(Duration::from_secs(10));
    let more = |(call, count): (String, u64)| Some((count.checked_sub(before.get(&call).copied().unwrap_or(0))?, call));
    let calls: Vec<_> = host.calls().into_iter().filter_map(more).filter(|(count, _)| *count > 0).collect();
    report.figure(&format!("all calls of an idle daemon {when}"), format!("in {:?}: {calls:?}", begun.elapsed()));
}
