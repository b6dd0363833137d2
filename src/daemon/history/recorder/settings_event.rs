//! [`SettingsEvent`]: what the history keeps of a change of a name's settings.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use distrilock_protocol::v1::{HistoryChange, NameSettings, Pause};

/// How many members or hosts a description names.
const NAMED_MAX: usize = 8;

/// How a pause ends that has reached its time.
pub(crate) const EXPIRED: &str = "expired";

/// A pause or a change, or who has joined or left a pool. Its times are wall-clock times, which
/// `history::event` converts for the segment.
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

pub(super) fn of_edit(old: &NameSettings, new: &NameSettings, by: &str, at_ms: u64) -> Vec<SettingsEvent> {
    let added = members_only_in(new, old);
    let removed = members_only_in(old, new);
    let mut changes = Vec::new();
    let text = describe(old, new, &added, &removed);
    if !text.is_empty() {
        let mut change = HistoryChange::default();
        change.lock = new.name.clone();
        change.what = HistoryChange::CHANGED.into();
        change.at_ms = at_ms;
        change.by = by.to_owned();
        change.text = text;
        if pool_size(old) != pool_size(new) {
            change.slots_before = Some(pool_size(old));
            change.slots = Some(pool_size(new));
        }
        changes.push(change);
    }
    changes.extend(ended_pauses(old, &new.pauses, Some(by), at_ms));
    for begun in pauses_only_in(&new.pauses, &old.pauses) {
        changes.push(of_pause(&new.name, begun.pause));
    }

    let mut events = Vec::from_iter(changes.into_iter().map(|change| SettingsEvent::Change(change.into())));
    for (is_added, members) in [(true, added), (false, removed)] {
        if !members.is_empty() {
            events.push(SettingsEvent::Membership(Membership { lock: new.name.clone(), at_ms, is_added, members }));
        }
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
    change.lock = name.to_owned();
    change.what = HistoryChange::PAUSED.into();
    change.at_ms = pause.since_unix_ms;
    change.by = pause.by.clone();
    change.text = pause.reason.clone();
    change.until_ms = pause.until_unix_ms;
    change.member = pause.member.clone();
    change.allow = pause.allow.clone();
    change
}

/// Returns the pauses in `old` that are not among those `left` at `at_ms`, with their ends. `by` is
/// who has ended them, if that is known. No end is put before its pause's beginning, which may come
/// from another host's clock.
pub(crate) fn ended_pauses(old: &NameSettings, left: &[Pause], by: Option<&str>, at_ms: u64) -> Vec<HistoryChange> {
    let mut ended = Vec::new();
    for UnmatchedPause { pause, is_renewed } in pauses_only_in(&old.pauses, left) {
        let mut change = of_pause(&old.name, pause);
        if let Some(until_ms) = pause.until_unix_ms
            && until_ms <= at_ms
        {
            change.ended_at_ms = Some(until_ms.max(change.at_ms));
            change.ended = Some(EXPIRED.to_owned());
        } else {
            let how = if is_renewed { "renewed" } else { "resumed" };
            change.ended_at_ms = Some(at_ms.max(change.at_ms));
            change.ended = Some(how.to_owned());
            change.ended_by = by.map(str::to_owned);
        }
        ended.push(change);
    }
    ended
}

/// A pause that only one of two lists has.
struct UnmatchedPause<'a> {
    pause: &'a Pause,
    /// The other list has a pause of the same member and reason, which began at another time.
    is_renewed: bool,
}

/// Returns the `pauses` that `others` lacks. Two pauses are the same if their member, reason and
/// beginning are.
fn pauses_only_in<'a>(pauses: &'a [Pause], others: &'a [Pause]) -> Vec<UnmatchedPause<'a>> {
    // A member can have two pauses with one reason, if one has followed it from another pool.
    let same: HashSet<_> = others.iter().map(|other| (&other.member, &other.reason, other.since_unix_ms)).collect();
    let alike: HashSet<_> = others.iter().map(|other| (&other.member, &other.reason)).collect();
    let mut unmatched = Vec::new();
    for pause in pauses {
        if !same.contains(&(&pause.member, &pause.reason, pause.since_unix_ms)) {
            unmatched.push(UnmatchedPause { pause, is_renewed: alike.contains(&(&pause.member, &pause.reason)) });
        }
    }
    unmatched
}

fn members_only_in(pool: &NameSettings, other: &NameSettings) -> Vec<String> {
    pool.members.iter().filter(|it| other.member(&it.name).is_none()).map(|it| it.name.clone()).collect()
}

/// Describes all differences but those of pauses and of the counts of failures, in a text of
/// limited length.
fn describe(old: &NameSettings, new: &NameSettings, added: &[String], removed: &[String]) -> String {
    let mut parts = Vec::new();
    if old.size != new.size {
        let was = old.size.map(|size| format!(" (was {size})")).unwrap_or_default();
        parts.push(new.size.map_or_else(|| format!("no size{was}"), |size| format!("size {size}{was}")));
    }
    let relabelled = new.members.iter().filter(|it| old.member(&it.name).is_some_and(|old| old.labels != it.labels));
    let relabelled = Vec::from_iter(relabelled.map(|it| it.name.clone()));
    for (verb, names) in [("added", added), ("removed", removed), ("relabelled", &relabelled[..])] {
        if !names.is_empty() {
            parts.push(format!("{verb} {}", some_of(names)));
        }
    }
    if old.hosts != new.hosts {
        parts.push(if new.hosts.is_empty() { "all hosts".into() } else { format!("hosts {}", some_of(&new.hosts)) });
    }
    if old.fixed_order != new.fixed_order {
        parts.push(format!("order {}", if new.fixed_order { "fixed" } else { "rotate" }));
    }
    if old.pause_after != new.pause_after {
        // 0 means never.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_unchanged_pauses_with_one_reason_are_not_renewed() {
        let pauses = [1, 2].map(|since_ms| {
            serde_json::from_value(serde_json::json!({"reason": "broken", "by": "ann", "since_unix_ms": since_ms}))
                .unwrap()
        });
        assert!(pauses_only_in(&pauses, &pauses).is_empty());
    }
}
