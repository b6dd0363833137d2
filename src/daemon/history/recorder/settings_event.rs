//! [`SettingsEvent`]: what the history keeps of a change of a name's settings.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use distrilock_protocol::v1::{HistoryChange, NameSettings, Pause};

/// How many members or hosts a description names.
const NAMED_MAX: usize = 8;

/// How a pause ends that has reached its time.
pub(crate) const EXPIRED: &str = "expired";

/// Its times are on this host's wall clock.
#[derive(Debug)]
pub(crate) enum SettingsEvent {
    Change(Box<HistoryChange>),
    Membership(Membership),
}

/// Members have joined a pool, or left it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    pub(crate) lock: String,
    pub(crate) at_ms: u64,
    pub(crate) is_added: bool,
    pub(crate) members: Vec<String>,
}

/// Returns the events of a change that `by` has made to one name.
pub(super) fn of_edit(old: &NameSettings, new: &NameSettings, by: &str, at_ms: u64) -> Vec<SettingsEvent> {
    let (added, removed) = (members_only_in(new, old), members_only_in(old, new));
    let mut change = HistoryChange::default();
    (change.lock, change.what, change.at_ms) = (new.name.clone(), HistoryChange::CHANGED.into(), at_ms);
    (change.by, change.text) = (by.to_owned(), describe(old, new, &added, &removed));
    if pool_size(old) != pool_size(new) {
        (change.slots_before, change.slots) = (Some(pool_size(old)), Some(pool_size(new)));
    }
    let mut changes = Vec::from_iter((!change.text.is_empty()).then_some(change));
    changes.extend(ended_pauses(old, &new.pauses, Some(by), at_ms));
    changes.extend(pauses_only_in(&new.pauses, &old.pauses).into_iter().map(|(pause, _)| of_pause(&new.name, pause)));
    let mut events = Vec::from_iter(changes.into_iter().map(|change| SettingsEvent::Change(change.into())));
    for (is_added, members) in [(true, added), (false, removed)].into_iter().filter(|(_, names)| !names.is_empty()) {
        events.push(SettingsEvent::Membership(Membership { lock: new.name.clone(), at_ms, is_added, members }));
    }
    events
}

/// Returns the size of a pool or the number of its members; 0 if the name is no pool.
pub(crate) fn pool_size(settings: &NameSettings) -> u32 {
    settings.size.unwrap_or_else(|| settings.members.len().try_into().unwrap_or(u32::MAX))
}

/// Converts a pause that goes on.
pub(crate) fn of_pause(name: &str, pause: &Pause) -> HistoryChange {
    let mut change = HistoryChange::default();
    (change.lock, change.what, change.at_ms) = (name.to_owned(), HistoryChange::PAUSED.into(), pause.since_unix_ms);
    (change.by, change.text, change.until_ms) = (pause.by.clone(), pause.reason.clone(), pause.until_unix_ms);
    (change.member, change.allow) = (pause.member.clone(), pause.allow.clone());
    change
}

/// Returns the pauses of a name that are not `left` at a time, with their ends.
pub(crate) fn ended_pauses(old: &NameSettings, left: &[Pause], by: Option<&str>, at_ms: u64) -> Vec<HistoryChange> {
    let ended = |(pause, is_renewed): (&Pause, bool)| {
        let (at_ms, how, by) = match pause.until_unix_ms {
            Some(until_ms) if until_ms <= at_ms => (until_ms, EXPIRED, None),
            _ => (at_ms, if is_renewed { "renewed" } else { "resumed" }, by),
        };
        let mut change = of_pause(&old.name, pause);
        change.ended_at_ms = Some(at_ms.max(change.at_ms));
        (change.ended, change.ended_by) = (Some(how.to_owned()), by.map(str::to_owned));
        change
    };
    pauses_only_in(&old.pauses, left).into_iter().map(ended).collect()
}

/// Returns the pauses that `others` lacks, each with whether it has another of the same reason.
fn pauses_only_in<'a>(pauses: &'a [Pause], others: &'a [Pause]) -> Vec<(&'a Pause, bool)> {
    let others: HashMap<_, _> = others.iter().map(|it| ((&it.member, &it.reason), it.since_unix_ms)).collect();
    let lacking = |pause: &'a Pause| {
        let since_ms = others.get(&(&pause.member, &pause.reason));
        (since_ms != Some(&pause.since_unix_ms)).then_some((pause, since_ms.is_some()))
    };
    pauses.iter().filter_map(lacking).collect()
}

fn members_only_in(pool: &NameSettings, other: &NameSettings) -> Vec<String> {
    pool.members.iter().filter(|it| other.member(&it.name).is_none()).map(|it| it.name.clone()).collect()
}

/// Describes all differences but those of pauses, in a text of limited length.
fn describe(old: &NameSettings, new: &NameSettings, added: &[String], removed: &[String]) -> String {
    let mut parts = Vec::new();
    if old.size != new.size {
        let was = old.size.map(|size| format!(" (was {size})")).unwrap_or_default();
        parts.push(new.size.map_or_else(|| format!("no size{was}"), |size| format!("size {size}{was}")));
    }
    let relabelled = new.members.iter().filter(|it| old.member(&it.name).is_some_and(|old| old.labels != it.labels));
    let relabelled = Vec::from_iter(relabelled.map(|it| it.name.clone()));
    for (verb, names) in [("added", added), ("removed", removed), ("relabelled", &relabelled[..])] {
        parts.extend((!names.is_empty()).then(|| format!("{verb} {}", some_of(names))));
    }
    if old.hosts != new.hosts {
        parts.push(if new.hosts.is_empty() { "all hosts".into() } else { format!("hosts {}", some_of(&new.hosts)) });
    }
    if old.fixed_order != new.fixed_order {
        parts.push(format!("order {}", if new.fixed_order { "fixed" } else { "rotate" }));
    }
    if old.pause_after != new.pause_after {
        parts.push(format!("pause-after {}", new.pause_after.unwrap_or(0)));
    }
    parts.join("; ")
}

fn some_of(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, more @ [_, ..])) => format!("{} and {} more", named.join(", "), more.len()),
        _ => names.join(", "),
    }
}
