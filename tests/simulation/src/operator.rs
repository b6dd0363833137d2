//! The operator: changes pools, pauses and hosts, kicks and drains, each time at any daemon.

use std::cell::Cell;

use kernel::host::{START_UNIX_US, USERS};
use kernel::random::{one_in, pick, within};
use kernel::thread::{MS, SECOND, now_us, sleep};
use serde_json::{Value, json};

use crate::client::Client;
use crate::cluster::{self, Node, is_calm_since};
use crate::members::{self, MEMBERS};
use crate::moves::{self, BENCH};
use crate::plan::{Action, KICK_AFTER_US, plan};
use crate::request::set;
use crate::settings::{self, Key, reservations};
use crate::trace;

/// No seed lasts so long.
const HOUR_US: u64 = 3600 * SECOND;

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
        Action::StepClock => step_clock(name),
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
        Action::Kick => kick(json!({"op": "kick", "lock": name, "reason": "a test"})),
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
        request["after_ms"] = (KICK_AFTER_US / MS).into();
    }
    call(Node::any(), request);
}

fn for_a_while(key: Key, value: u64) {
    apply(key, value);
    sleep(within(0..6 * SECOND));
    apply(key, 1 - value);
}

/// While a name is paused, one host's clock is past the end of every pause for a while. Its daemon
/// may write the settings meanwhile.
fn step_clock(name: &'static str) {
    /// Within this time a daemon looks at its clock again.
    const POLL_US: u64 = 3 * SECOND;
    let node = Node::any();
    if node.0.get().clock_ahead_us.get() > 0 || settings::may_be(Key::ClockAhead(node), 1, now_us()) {
        return;
    }
    let lasts_us = within(0..4 * SECOND);
    let pause = pick(&[Key::Paused(name), Key::Reserved(name, "alice"), Key::MemberPaused(MEMBERS[0].0)]);
    settings::record(Key::ClockAhead(node), 1);
    apply(pause, 1);
    trace::event(node.name(), "FAULT", "its clock is ahead");
    node.disturb(lasts_us + POLL_US);
    node.0.get().clock_ahead_us.set(3 * HOUR_US);
    let mut client = Client::connect("operator", node);
    if one_in(2) {
        // The clock is corrected in time, however long the reply takes.
        let change = json!({"do": "set", "name": "unused", "size": within(1..1000)});
        client.send(json!({"op": "configure", "changes": [change]}));
    }
    sleep(lasts_us);
    node.0.get().clock_ahead_us.set(0);
    trace::event(node.name(), "FAULT", "its clock is right again");
    sleep(POLL_US);
    settings::record(Key::ClockAhead(node), 0);
    sleep(within(0..6 * SECOND));
    apply(pause, 0);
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
    if change["do"] == "pause" || change["do"] == "reserve" {
        let ends = plan().actions.contains(&Action::StepClock);
        set(&mut change, "until_unix_ms", if ends { Some((START_UNIX_US + HOUR_US) / 1000) } else { None });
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

fn configure(change: &Value) -> Option<u64> {
    configure_all(std::slice::from_ref(change))
}

pub(crate) fn configure_all(changes: &[Value]) -> Option<u64> {
    submit(Node::any(), json!({"op": "configure", "changes": changes}))
}

pub(crate) fn call(node: Node, request: Value) -> Option<Value> {
    Client::connect("operator", node).call(request)
}

/// If the request succeeds, returns from when all daemons follow it.
fn submit(node: Node, request: Value) -> Option<u64> {
    thread_local!(static UNDER_WAY: Cell<u32> = const { Cell::new(0) });
    UNDER_WAY.set(UNDER_WAY.get() + 1);
    let (sent_us, reply) = (now_us(), call(node, request).unwrap_or_default());
    UNDER_WAY.set(UNDER_WAY.get() - 1);
    if reply["error"] == "mismatch" && UNDER_WAY.get() > 0 {
        // The other operator may have made this change, and a refusal waits for no daemon.
        sleep(3 * SECOND);
    }
    let is_calm = is_calm_since(sent_us);
    // `mismatch` means that there was nothing to remove or to resume.
    let is_done = reply["ok"] == true || reply["error"] == "mismatch" && is_calm;
    assert!(is_done || !is_calm, "the operator got {reply}, for no reason");
    if reply["unconfirmed"][0].is_null() {
        return is_done.then(now_us);
    }
    assert!(!is_calm, "the operator got {reply}, although all daemons work");
    // Only on NFS does a daemon stop granting when its settings are 5 s old (decision 40).
    plan().is_nfs.then(|| now_us() + 5 * SECOND)
}
