//! The operator: changes pools, pauses and hosts, kicks and drains, each time at any daemon.

use std::cell::Cell;

use kernel::host::{START_UNIX_US, USERS};
use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, NEVER, SECOND, now_us, sleep};
use serde_json::{Value, json};

use crate::client::Client;
use crate::clocks::{self, PAUSES_END_US};
use crate::cluster::{self, Node};
use crate::excuses::is_calm_since;
use crate::members::{self, MEMBERS};
use crate::moves::{self, BENCH};
use crate::plan::{Action, plan};
use crate::request::set;
use crate::settings::{self, Confirmation, Key, reservations};
use crate::trace;

/// A change waits for 6 s for a daemon that does not answer, and for twice that if it moves a
/// member (docs/reference/protocol.md). The other operator's change may be before it.
const CONFIGURE_US_MAX: u64 = 25 * SECOND;

/// Does one thing after a while.
pub(crate) fn act() {
    sleep(within(0..4 * SECOND));
    let (action, name) = (pick(&plan().actions), pick(&plan().names));
    trace::count(&format!("operator {action:?}"));
    match action {
        Action::Resize => _ = apply(Key::Size, within(1..5)),
        // A member that `rigs` got back while `bench` has it could rightly have two jobs.
        Action::MoveMember | Action::SwapMember if moves::are_planned() => moves::there_and_back(),
        Action::MoveMember => {}
        Action::StepClock => clocks::pass_the_end_of_pauses(name),
        Action::SkewClock => clocks::skew(),
        // A pool keeps at least one member.
        Action::SwapMember => for_a_while(Key::HasMember(pick(&MEMBERS[2..]).0), 0),
        Action::PauseMember => for_a_while(Key::MemberPaused(pick(&MEMBERS[..2]).0), 1),
        Action::Pause => for_a_while(Key::Paused(if one_in(4) { "*" } else { name }), 1),
        Action::Reserve => for_a_while(Key::Reserved(name, pick(&USERS)), 1),
        Action::ReserveMember => for_a_while(Key::Reserved(pick(&MEMBERS[..2]).0, pick(&USERS)), 1),
        Action::Policy => {
            apply(Key::FixedOrder, within(0..2));
            apply(Key::PauseAfter, within(0..3));
            apply(Key::Failed(pick(&MEMBERS).0), 0);
        }
        Action::KickMember => {
            let (member, _) = pick(&MEMBERS);
            kick(json!({"op": "kick", "lock": "rigs", "member": member, "reason": member}));
        }
        Action::Hosts => for_a_while(Key::Restricted(name), 1),
        Action::Drain => for_a_while(Key::Drained(Node::any()), 1),
        Action::Kick => kick(json!({"op": "kick", "lock": name, "reason": format!("a test of {name}")})),
        Action::Read => {
            let questions = [
                json!({"op": "list", "all": true, "runs": true}),
                json!({"op": "history"}),
                json!({"op": "health"}),
                json!({"op": "sequence", "lock": name}),
                json!({"op": "watch", "all": true}),
            ];
            submit(Node::any(), pick(&questions));
        }
    }
}

/// If kicks name a time, all name the same, so that none takes back what another has given.
fn kick(mut request: Value) {
    if plan().has_timed_kicks {
        request["after_ms"] = (plan().kick_after_us() / MS).into();
    }
    call(Node::any(), request);
}

fn for_a_while(key: Key, value: u64) {
    apply(key, value);
    sleep(within(0..6 * SECOND));
    apply(key, 1 - value);
}

/// Makes `rigs` a large pool, if the seed wants that.
pub(crate) fn add_spares() {
    let spares: Vec<Value> = members::spares().map(|name| members::to_json(&name)).collect();
    if !spares.is_empty() {
        trace::count("large pools");
        configure(&json!({"do": "set", "name": "rigs", "members": spares}));
    }
}

/// Sets up the pools, and ends whatever keeps requests waiting.
pub(crate) fn reset() {
    if settings::possible(Key::PauseAfter, 0) != [0] {
        assert!(apply(Key::PauseAfter, 0), "the policy cannot be set, although no fault is left");
        // A report that is under way may still pause a member.
        sleep(SECOND);
    }
    moves::reset();
    let names = || plan().names.iter().copied();
    let members = MEMBERS.into_iter().flat_map(|(name, _)| [(Key::HasMember(name), 1), (Key::MemberPaused(name), 0)]);
    let off = names().chain(["*"]).map(Key::Paused).chain(names().map(Key::Restricted));
    let rigs = MEMBERS.map(|(name, _)| name);
    let off = off.chain(rigs.map(Key::Failed)).chain(names().chain(rigs).flat_map(reservations));
    let off = off.chain(cluster::nodes().into_iter().map(Key::Drained)).map(|key| (key, 0));
    for (key, value) in members.chain(off).chain([(Key::Size, 3)]) {
        if settings::possible(key, now_us()) != [value] {
            assert!(apply(key, value), "{key:?} cannot be set, although no fault is left");
        }
    }
}

/// Returns whether the daemon has confirmed the change.
pub(crate) fn apply(key: Key, value: u64) -> bool {
    let is_on = value != 0;
    let pause = |name: &str, member: Option<&str>| {
        let mut change = json!({"do": if is_on { "pause" } else { "resume" }, "name": name});
        set(&mut change, "member", member);
        set(&mut change, "reason", is_on.then_some("a test"));
        change
    };
    let mut change = match key {
        Key::Size => json!({"do": "set", "name": "seats", "size": value}),
        Key::FixedOrder => json!({"do": "policy", "name": "rigs", "fixed_order": is_on}),
        Key::PauseAfter => json!({"do": "policy", "name": "rigs", "pause_after": value}),
        Key::Reserved(name, user) => reservation(name, user, is_on),
        Key::OnBench(_) | Key::Moving(_) | Key::ClockAhead(_) => unreachable!("{key:?} follows from other changes"),
        Key::HasMember(name) if is_on => json!({"do": "set", "name": "rigs", "members": [members::to_json(name)]}),
        Key::HasMember(name) => json!({"do": "remove", "name": "rigs", "members": [name]}),
        Key::MemberPaused(name) | Key::Failed(name) => pause("rigs", Some(name)),
        Key::Paused(name) => pause(name, None),
        Key::Restricted(name) => {
            let hosts: Vec<_> = cluster::nodes().into_iter().skip(1).filter(|_| is_on).map(Node::name).collect();
            json!({"do": "set", "name": name, "hosts": hosts})
        }
        Key::Drained(node) => {
            return settings::change(&[key], value, || submit(node, json!({"op": "drain", "end": !is_on})));
        }
    };
    // `resume` ends all pauses of its name or member.
    let keys = match key {
        Key::Paused(name) if !is_on => [&[key][..], &reservations(name)].concat(),
        Key::MemberPaused(name) | Key::Failed(name) if !is_on => {
            [&[Key::MemberPaused(name), Key::Failed(name)][..], &reservations(name)].concat()
        }
        _ => vec![key],
    };
    if is_on && key.is_timed() {
        change["until_unix_ms"] = ((START_UNIX_US + PAUSES_END_US) / MS).into();
    }
    let mut changes = vec![change.clone()];
    // The member may have taken its pause along.
    if change["do"] == "resume" && change["member"].is_string() && moves::are_planned() {
        change["name"] = BENCH.into();
        changes.push(change);
    }
    settings::change(&keys, value, || configure_all(&changes))
}

fn reservation(name: &str, user: &str, is_on: bool) -> Value {
    let mut change = json!({"do": if is_on { "reserve" } else { "lift" }, "name": name, "reason": user});
    if MEMBERS.iter().any(|(member, _)| *member == name) {
        (change["name"], change["member"]) = ("rigs".into(), name.into());
    }
    let identity = if user == "root" { "me".to_owned() } else { format!("unix:{user}") };
    set(&mut change, "allow", is_on.then(|| vec![identity]));
    change
}

fn configure(change: &Value) -> Option<Confirmation> {
    configure_all(std::slice::from_ref(change))
}

pub(crate) fn configure_all(changes: &[Value]) -> Option<Confirmation> {
    submit(Node::any(), json!({"op": "configure", "changes": changes}))
}

pub(crate) fn call(node: Node, request: Value) -> Option<Value> {
    Client::connect("operator", node).call(request)
}

/// Whether an entry of `unconfirmed` may be this daemon.
fn may_stand_for(entry: &Value, node: Node) -> bool {
    // A daemon without a keeper file is known only by its socket, which names no host
    // (docs/operating/monitoring.md, `keeper_file`).
    if entry["cause"] == "earlier_release" && !plan().is_nfs {
        return entry["pid"].as_u64().is_some_and(|pid| node.has_had_process(pid));
    }
    // An empty name means that some daemons could not be asked.
    entry["node"] == node.name() || entry["node"] == ""
}

/// If the request succeeds, returns from when the daemons follow it.
fn submit(node: Node, request: Value) -> Option<Confirmation> {
    thread_local!(static UNDER_WAY: Cell<u32> = const { Cell::new(0) });
    let sent_us = now_us();
    UNDER_WAY.set(UNDER_WAY.get() + 1);
    let reply = call(node, request);
    UNDER_WAY.set(UNDER_WAY.get() - 1);
    let is_in_time = now_us() < sent_us + CONFIGURE_US_MAX || node.is_troubled_since(sent_us);
    assert!(is_in_time, "limit: the operator has waited since {} s for {reply:?}", trace::seconds(sent_us));
    // The client has checked why it got no reply.
    let reply = reply?;
    let is_in_the_past = reply["message"].as_str().is_some_and(|message| message.contains("in the past"));
    if is_in_the_past && settings::may_be(Key::ClockAhead(node), 1, sent_us) {
        return None;
    }
    if reply["error"] == "mismatch" && !is_in_the_past {
        // There was nothing to remove or to resume. The other operator may just have done that,
        // and a refusal waits for no daemon.
        if UNDER_WAY.get() > 0 {
            sleep(3 * SECOND);
        }
        return if is_calm_since(sent_us) { Some(now_us().into()) } else { None };
    }
    if reply["ok"] != true {
        let has_reason = node.is_troubled_since(sent_us) || node.another_may_hang_since(sent_us);
        assert!(has_reason, "refusal: the operator got {reply}, for no reason");
        return None;
    }
    let Some(unconfirmed) = reply["unconfirmed"].as_array().filter(|all| !all.is_empty()) else {
        return Some(now_us().into());
    };
    let is_listed = |other: &Node| unconfirmed.iter().any(|entry| may_stand_for(entry, *other));
    let (listed, by_now): (Vec<Node>, Vec<Node>) = cluster::nodes().into_iter().partition(is_listed);
    let is_troubled = |other: &Node| other.is_troubled_since(sent_us);
    let is_unnamed = listed.len() == cluster::nodes().len();
    let has_reason =
        is_troubled(&node) || if is_unnamed { listed.iter().any(is_troubled) } else { listed.iter().all(is_troubled) };
    assert!(has_reason, "refusal: the operator got {reply}, although these daemons work");
    // Only on NFS does a daemon stop granting when its settings are 5 s old (decision 40).
    let by_all_us = if plan().is_nfs { now_us() + 5 * SECOND } else { NEVER };
    Some(Confirmation { by_all_us, by_now })
}
