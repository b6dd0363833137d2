//! Formats locks and their holders and waiters, as text and as JSON.
//!
//! A session has a `node` only if it is connected to another daemon than the one that was asked.
//! Its `since_ms` is a duration: how long it has held or waited.

use std::fmt;

use serde_json::{Value, json};

use super::{delay, output, pause, restrictions};
use crate::cli::options::names::shown;
use crate::explain::{Claimant, LockView, Reserved};
use distrilock_client::{BackgroundProcess, ModeWord, Peeked, SessionInfo};
use distrilock_protocol::want::rank;

/// A session for people: its name, what else is known about it, and since when it holds or waits.
/// Not escaped.
pub(crate) fn describe(session: &SessionInfo) -> String {
    let mut text = called(session);
    let pid = session.introduction.pid.map(|pid| format!("pid {pid}"));
    let details: Vec<String> = pid
        .into_iter()
        .chain(session.introduction.command.clone())
        .chain(session.introduction.note.clone().filter(|note| !note.is_empty()))
        .collect();
    if !details.is_empty() {
        text.push_str(&format!(" ({})", details.join(", ")));
    }
    format!("{text} for {}", output::duration(session.since_ms))
}

/// What a session is called: its name, or else its number. A session of another daemon gets `@HOST`
/// appended, unless its name has an `@`. HOST is its own host, or else its daemon's. Not escaped.
pub(crate) fn called(session: &SessionInfo) -> String {
    let text = session.introduction.name.clone().unwrap_or_else(|| session.session.clone());
    match &session.node {
        Some(node) if !text.contains('@') => format!("{text}@{}", session.introduction.host.as_ref().unwrap_or(node)),
        _ => text,
    }
}

/// A session that held a lock when its daemon was last heard of. Not escaped.
pub(crate) fn describe_last_known(session: &SessionInfo) -> String {
    let ago = output::duration(session.seen_ms.unwrap_or_default());
    let node = session.node.as_deref().unwrap_or_default();
    format!("{}, as the daemon at {node} said {ago} ago; that daemon does not run any more", describe(session))
}

/// Who holds a lock, and what pauses or delays it, in a few words for a line; `None` if nothing is
/// in the way. Not escaped.
pub(crate) fn obstacle(lock: &LockView) -> Option<String> {
    let delay = lock.delay.as_ref().map(|delay| format!("in a {}", delay::describe(delay)));
    // The holder comes last, since a terminal cuts the end of a line off.
    let parts: Vec<String> = [lock.pause().map(pause::describe), delay, holders(lock)].into_iter().flatten().collect();
    if parts.is_empty() { None } else { Some(parts.join("; ")) }
}

/// Not escaped.
pub(crate) fn summary(lock: &LockView) -> String {
    format!("{} is {}", shown(&lock.lock), state(lock))
}

/// By whom a lock is held, how many wait, and what restricts it. Not escaped.
pub(crate) fn state(lock: &LockView) -> String {
    let held = obstacle(lock).unwrap_or_else(|| "free".to_owned());
    held + &and_waiters(lock.waiter_count()) + &restrictions::briefly(lock)
}

pub(crate) fn and_waiters(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => "; 1 waits".to_owned(),
        count => format!("; {count} wait"),
    }
}

/// `held by` a session, or `reserved by` it and why. Not escaped.
pub(crate) fn held_by(holder: &Claimant) -> String {
    let held = match &holder.reserved {
        Some(reservation) => format!("reserved by {}, which {}", describe(holder), waits_for(reservation)),
        None => format!("held by {}", describe(holder)),
    };
    match holder.seen_ms {
        Some(seen_ms) => format!("{held}, through a daemon that has been silent for {}", output::duration(seen_ms)),
        None => held,
    }
}

/// What the request that has reserved a lock waits for. Not escaped.
pub(crate) fn waits_for(reservation: &Reserved) -> String {
    format!("waits for {}", reservation.waits_for.as_deref().map_or_else(|| "another lock".to_owned(), shown))
}

/// The first holder and how many others there are, or `None` if nobody is known to hold the lock.
fn holders(lock: &LockView) -> Option<String> {
    let Some(first) = lock.first_holder().map(held_by) else {
        // The lock's file is locked, but no holder is listed. A lock delay is described separately.
        if lock.contender && lock.delay.is_none() {
            return Some("held by another daemon, or a program that locks its file".to_owned());
        }
        return None;
    };
    Some(match lock.holder_count() {
        0 | 1 => first,
        2 => format!("{first} and another"),
        total => format!("{first} and {} others", total - 1),
    })
}

/// The waiters of a lock in the order of its queue. A [`LockView`] has those of the daemon that was
/// asked first, and then those of others.
pub(crate) fn in_order(waiters: &[Claimant]) -> Vec<&Claimant> {
    let mut waiters: Vec<&Claimant> = waiters.iter().collect();
    // With the present as time 0, a waiter arrived at minus `since_ms`. The lowest rank is first.
    waiters.sort_by_key(|waiter| rank(0, waiter.priority).saturating_sub_unsigned(waiter.since_ms));
    waiters
}

pub(crate) fn waiters(peeked: &Peeked) -> usize {
    peeked.waiters.saturating_add(peeked.waiters_elsewhere)
}

pub(crate) fn place(best: usize, worst: Option<usize>, total: usize) -> String {
    match worst {
        Some(worst) => format!("place {best} to {worst} of {total}"),
        None => format!("place {best} of {total}"),
    }
}

pub(crate) fn on_other_hosts(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => ", 1 on another host".to_owned(),
        count => format!(", {count} on other hosts"),
    }
}

/// The mode, place and priority of one of `total` waiters, each after a comma, where they matter.
pub(crate) fn how_it_waits(waiter: &SessionInfo, total: usize) -> String {
    let mut parts = Vec::from_iter(mode_of_waiter(waiter));
    if total > 1
        && let Some(best) = waiter.place
    {
        parts.push(place(best, waiter.place_max, total));
    }
    if waiter.priority != 0 {
        parts.push(format!("priority {}", waiter.priority));
    }
    parts.iter().map(|part| format!(", {part}")).collect()
}

/// How a session holds a lock, if that is not the usual way.
pub(crate) fn mode_of_holder(holder: &SessionInfo) -> Option<String> {
    match (&holder.taken[..], holder.slots, &holder.mode) {
        ([_, ..], Some(slots), _) => Some(format!("slot {} of {slots}", numbers(&holder.taken))),
        (_, _, ModeWord::Shared) => Some("shared".to_owned()),
        _ => None,
    }
}

/// How a session wants a lock, if that is not the usual way.
fn mode_of_waiter(waiter: &SessionInfo) -> Option<String> {
    match (waiter.slots, &waiter.mode) {
        (Some(slots), _) => Some(format!("{} of {slots} slots", waiter.take.unwrap_or(1))),
        (None, ModeWord::Shared) => Some("shared".to_owned()),
        _ => None,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotUse {
    pub(crate) taken: usize,
    pub(crate) slots: u16,
}

impl SlotUse {
    /// `None` if the lock is not held in slots.
    pub(crate) fn from_view(lock: &LockView) -> Option<Self> {
        Some(Self { slots: lock.holders.iter().find_map(|holder| holder.slots)?, taken: lock.slots_taken() })
    }
}

impl fmt::Display for SlotUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} slots", self.taken, self.slots)
    }
}

fn numbers(numbers: &[u16]) -> String {
    numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(",")
}

/// A lock as `--json` prints it (docs/reference/json.md): as in the protocol, but with two fields
/// renamed, the waiters in order, and some values added that a script would have to compute.
pub(crate) fn lock_to_json(lock: &LockView) -> Value {
    let mut object = json!(lock.clone().into_wire());
    for (on_wire, printed) in [("run", "last_run"), ("attempt", "last_attempt")] {
        if let Some(value) = object.as_object_mut().and_then(|fields| fields.remove(on_wire)) {
            object[printed] = value;
        }
    }
    object["waiters"] = in_order(&lock.waiters).into_iter().map(|waiter| json!(waiter.info)).collect();
    object["locked"] = json!(lock.is_locked());
    object["contender"] = json!(lock.contender);
    object["holders_total"] = json!(lock.holder_count());
    object["waiters_total"] = json!(lock.waiter_count());
    if let Some(SlotUse { taken, slots }) = SlotUse::from_view(lock) {
        object["slots"] = json!(slots);
        object["slots_taken"] = json!(taken);
    }
    // Only the number of the recorded sequence is printed.
    if let Some(recorded) = &lock.sequence {
        object["sequence"] = json!(recorded.sequence);
    }
    object
}

/// Says which processes keep a lock for its holder, if it has named any. Not escaped.
pub(crate) fn kept_by(holder: &Claimant) -> Option<String> {
    // A holder with `lock --fd` lists its script too, for as long as that runs.
    let is_running = holder.background.iter().any(|process| Some(process.pid) == holder.pid);
    let ended = if is_running { "" } else { "its command has ended, and " };
    Some(format!("{ended}the lock is kept by {}", background_processes(&holder.background)?))
}

/// `None` if there are none. Not escaped.
pub(crate) fn background_processes(background: &[BackgroundProcess]) -> Option<String> {
    if background.is_empty() {
        return None;
    }
    let mut processes = Vec::new();
    for process in background {
        let name = if process.name.is_empty() { "a process" } else { &process.name };
        let detached = if process.detached { ", detached" } else { "" };
        processes.push(format!("{name} (pid {}{detached})", process.pid));
    }
    Some(processes.join(", "))
}
