//! Checks that what daemons say of a name is true: who holds it, and whether it would be granted.

use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, NEVER, SECOND, now_us, sleep};
use serde_json::{Value, json};

use crate::client::Client;
use crate::cluster::{self, Node};
use crate::members::MEMBERS;
use crate::plan::plan;
use crate::request::{Mode, Part, Request};
use crate::settings::{Key, is_paused, may_be, reservations};
use crate::{moves, operator, trace, witness};

/// How old a daemon's knowledge of the others may be: a hold is shown after a second, and boards
/// are written and read once a second.
pub(crate) const BOARD_LAG_US: u64 = 4 * SECOND;

/// How many sessions hold the name whose obstacles are checked.
const HOLDERS_MAX: u64 = 3;

fn peek(client: &mut Client, name: &str) -> Option<Value> {
    client.call(json!({"op": "peek", "lock": name, "all": true})).filter(|reply| reply["ok"] == true)
}

/// Looks at a name after a while, and compares that with the witness.
pub(crate) fn observe() {
    sleep(within(0..4 * SECOND));
    let (node, name, asked_us) = (Node::any(), pick(&plan().names), now_us());
    let Some(shown) = peek(&mut Client::connect("observer", node), name) else { return };
    let board_us = asked_us.saturating_sub(BOARD_LAG_US);
    if node.is_troubled_since(board_us) {
        return;
    }
    trace::count("checks of the holders");
    let holders: Vec<_> = shown["holders"].as_array().into_iter().flatten().map(|holder| &holder["name"]).collect();
    witness::records(|all| {
        let all = all.iter().filter(|record| record.part.name == name);
        let known_us = |record: &witness::Record| if record.node == node { asked_us } else { board_us };
        for record in all.clone().filter(|record| record.work_began_us < asked_us && record.is_working()) {
            // A job that has stalled may begin its work after its session has ended.
            if record.node.is_troubled_since(board_us) || record.node.may_end_sessions_since(record.granted_us) {
                continue;
            }
            let is_named = record.work_began_us > known_us(record) || holders.iter().any(|name| **name == record.job);
            assert!(shown["locked"] == true && is_named, "account: {record} works, but {} says {shown}", node.name());
        }
        for session in shown["holders"].as_array().into_iter().flatten() {
            let holder = &session["name"];
            let is_at_its_daemon = |record: &witness::Record| match session["node"].as_str() {
                Some(host) => record.node.name() == host,
                None => record.node == node,
            };
            // docs/reference/protocol.md: a session that ends while it is read has no name.
            let has_ended = |record: &witness::Record| is_at_its_daemon(record) && record.gone_us != NEVER;
            let is_meant = |record: &witness::Record| *holder == record.job || holder.is_null() && has_ended(record);
            let may_hold = all
                .clone()
                .any(|record| is_meant(record) && record.may_be_shown_since(asked_us, asked_us - known_us(record)));
            assert!(may_hold, "account: {holder} has left, but {} says {shown}", node.name());
        }
    });
    // A timed pause ends by each daemon's own clock.
    let may_seem_over = Key::Paused(name).is_timed() && may_be(Key::ClockAhead(node), 1, asked_us);
    let is_true = match shown["pause"].is_null() {
        true => may_seem_over || !is_paused(name, asked_us),
        false => [name, "*"].map(Key::Paused).into_iter().chain(reservations(name)).any(|key| may_be(key, 1, asked_us)),
    };
    assert!(is_true, "account: {} is wrong about the pause: {shown}", node.name());
}

/// Puts into the trace who holds and who waits, as each daemon sees it.
pub(crate) fn trace_locks() {
    for node in cluster::nodes() {
        Client::connect("auditor", node).call(json!({"op": "list"}));
    }
}

/// When all jobs have ended: every name can be taken whole.
pub(crate) fn check_nothing_is_left() {
    for name in &plan().names {
        // The pause of a moved member stops a request for its whole pool.
        if *name == "rigs" {
            moves::await_settled();
        }
        let mut client = Client::connect("auditor", Node::any());
        // This daemon may be one that has seen another lose its lease.
        let delays_end_us = witness::delays_end_us().max(witness::lease_delays_end_us());
        let wait_us = delays_end_us.saturating_sub(now_us()) + 10 * SECOND;
        let request = Request::of(Part { mode: Mode::Exclusive, ..Part::plain(name) }, wait_us / MS);
        let reply = client.call(request.to_json()).unwrap_or_default();
        assert!(reply["ok"] == true, "liveness: nobody has {name}, but {} got {reply}", client.name);
        client.call(request.release());
    }
}

/// Brings a name into a random state. Each daemon must then grant a try if it names no obstacle,
/// and only then.
pub(crate) fn check_obstacles() {
    let name = pick(&plan().names);
    let hold = |_| {
        let mut holder = Client::connect("holder", Node::any());
        holder.call(Request::of(Part::plain(name), 0).to_json());
        holder
    };
    let _holders: Vec<Client> = (0..within(0..HOLDERS_MAX + 1)).map(hold).collect();
    let settings = [Key::Size, Key::Paused(name), Key::Restricted(name), Key::MemberPaused(pick(&MEMBERS).0)];
    let reserved = [name, pick(&MEMBERS).0].map(|name| pick(&reservations(name)));
    for key in settings.into_iter().chain(reserved).filter(|_| one_in(4)) {
        operator::apply(key, 1);
    }
    sleep(BOARD_LAG_US);
    for node in cluster::nodes() {
        let mut client = Client::connect_as(plan().any_user(), "auditor", node);
        let request = Request::of(Part::plain(name), 0);
        let mut shown = peek(&mut client, name).unwrap_or_default();
        for _ in 0..=HOLDERS_MAX {
            // The time of a revoked holder must not expire between the peek and the try.
            let is_about_to_change = shown["delay"]["left_ms"].as_u64().is_some_and(|left_ms| left_ms < 1000);
            // The last daemon may have written its board during its own try, and what daemons show
            // is about a second old (docs/reference/protocol.md). The try then counts as a waiter,
            // or as a holder that is too young to be named.
            let has_waiter = shown["waiters_elsewhere"].as_u64().is_some_and(|waiters| waiters > 0);
            let shows_last_try = has_waiter || !shown["holders_total"].is_null();
            if !is_about_to_change && !shows_last_try {
                break;
            }
            sleep(SECOND + BOARD_LAG_US);
            shown = peek(&mut client, name).unwrap_or_default();
        }
        // A lock without settings that is simply held has no obstacle.
        let looks_free = shown["obstacle"].is_null() && (shown["locked"] == false || !shown["pool"].is_null());
        let reply = client.call(request.to_json()).unwrap_or_default();
        trace::count("checks of the obstacle");
        assert!(
            reply["ok"] == looks_free,
            "account: {} says {shown}, and then {reply} to {}",
            node.name(),
            client.user
        );
        client.call(request.release());
    }
}
