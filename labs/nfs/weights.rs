//! Pools on two hosts: the server reports the ranges that the other host holds, and keeps other
//! modes out.

use distrilock_testing::queue::enqueue;
use distrilock_testing::{V1, eventually};
use serde_json::{Value, json};

use crate::hosts::{Node, Server};
use crate::report::Report;

fn want(pool: &str, take: u32) -> Value {
    json!({"op": "acquire", "lock": pool, "mode": "pool", "take": take})
}

fn tried(node: &Node, request: Value) -> (V1, Value) {
    let mut session = node.session();
    let reply = session.request(request);
    (session, reply)
}

pub(crate) fn on_two_hosts(server: &Server, report: &Report) {
    let [a, b] = server.hosts("weights", ["pa", "pb"]);
    let [first, second] = [&a, &b].map(|host| host.daemon(report, &[]));
    let members = json!({"do": "set", "name": "rig", "members": [{"name": "rig1"}, {"name": "rig2"}]});
    let changes = json!([members, {"do": "set", "name": "memory", "size": 1_000_000}]);
    first.session().request(json!({"op": "configure", "changes": changes}));
    eventually("the other host has the pools", || {
        second.session().request(json!({"op": "settings"}))["names"].as_array().is_some_and(|names| names.len() == 2)
    });

    let turns = [&first, &second, &second, &first].map(|node| {
        let (mut session, reply) = tried(node, want("rig", 1));
        session.release("rig");
        reply["members"][0]["name"].clone()
    });
    report.check("members take turns across hosts", turns == ["rig1", "rig2", "rig1", "rig2"], format!("{turns:?}"));

    let [(_one, one), (_other, other), (_, third)] = [&first, &second, &first].map(|node| tried(node, want("rig", 1)));
    let are_apart = one["members"][0]["name"] == "rig1" && other["members"][0]["name"] == "rig2";
    report.check("each member has one holder", are_apart && third["error"] == "busy", format!("{one} {other} {third}"));

    let (mut holder, _) = tried(&first, want("memory", 300_000));
    for mode in [json!({}), json!({"mode": "shared"}), json!({"slots": 2})] {
        let mut request = mode.clone();
        (request["op"], request["lock"]) = (json!("acquire"), json!("memory"));
        let (_, reply) = tried(&second, request);
        let is_refused = reply["error"] == "busy" || reply["error"] == "mismatch";
        report.check(&format!("the pool keeps {mode} out"), is_refused, reply);
    }
    let _others = [(&second, 100_000), (&first, 500_000)].map(|(node, take)| tried(node, want("memory", take)));
    let mut waiter = enqueue(second.session(), "memory", want("memory", 400_000));
    holder.release("memory");
    let grant = waiter.receive();
    let is_right = grant["ranges"] == json!([[0, 300_000], [900_000, 100_000]]);
    report.check("a weight is taken from the gaps that both hosts leave", is_right, grant);
}
