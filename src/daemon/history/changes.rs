//! [`Changes`]: the pauses and changes of settings in all segments, joined with the settings that
//! are in force. The settings supply the pauses that began before the history does. `event` defines
//! the ids and the directory's clock.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::event::encode_change;
use super::recorder::settings_event::{EXPIRED, Membership, of_pause};
use super::segment::Segment;
use super::writer::NO_END;
use crate::base::name_pattern;
use crate::daemon::pools::settings_table::SettingsTable;
use crate::limits::HISTORY_CONTINUED_MS;
use distrilock_protocol::v1::{HistoryChange, is_pattern};

/// Each pause and change once, sorted and indexed by name.
#[derive(Default)]
pub(super) struct Changes {
    /// The settings that are in force.
    pub(super) settings: Arc<SettingsTable>,
    /// The changes with their ids, sorted by time and id.
    pub(super) all: Vec<(u64, HistoryChange)>,
    /// For each name, the positions of its changes in `all`.
    by_name: BTreeMap<String, Vec<usize>>,
    by_pattern: BTreeMap<String, Vec<usize>>,
    /// Sorted by pool and time. A write that was repeated leaves duplicates, which `absences`
    /// tolerates.
    memberships: Vec<Membership>,
}

impl Changes {
    /// Joins the changes in `segments` with the pauses in `settings`. The directory's clock shows
    /// `now_ms`, and is `ahead_of_wall_ms` ahead of the wall clock that the settings use.
    pub(super) fn join<'a>(
        segments: impl Iterator<Item = &'a Segment>,
        settings: Arc<SettingsTable>,
        ahead_of_wall_ms: i64,
        now_ms: u64,
    ) -> Self {
        let pauses = settings.iter().flat_map(|named| named.pauses.iter().map(|pause| of_pause(&named.name, pause)));
        let in_force = pauses.map(|pause| encode_change(pause, ahead_of_wall_ms)).collect();
        let mut joined = Self { settings, ..Self::default() };
        for segment in segments {
            joined.all.extend(segment.changes.iter().cloned());
            joined.memberships.extend(segment.memberships.iter().cloned());
        }
        joined.keep_best_records();
        joined.reconcile_pauses(in_force, now_ms);
        joined.sort_and_index();
        joined
    }

    /// Keeps one record for each id. A pause has a record of its beginning, and may have several of
    /// its end. The best one sorts first: the one that says who ended the pause, or else the one
    /// with the earliest end.
    fn keep_best_records(&mut self) {
        self.all.sort_by_key(|(id, change)| (*id, change.ended_by.is_none(), change.ended_at_ms.unwrap_or(u64::MAX)));
        self.all.dedup_by_key(|(id, _)| *id);
    }

    /// Ends the recorded pauses that are not `in_force`, and adds the pauses that have no record.
    fn reconcile_pauses(&mut self, mut in_force: HashMap<u64, HistoryChange>, now_ms: u64) {
        for (id, pause) in self.all.iter_mut().filter(|(_, change)| change.is_pause()) {
            let is_in_force = in_force.remove(id).is_some();
            if !is_in_force && pause.ended_at_ms.is_none() {
                supply_end(pause, now_ms);
            }
        }
        self.all.extend(in_force);
    }

    fn sort_and_index(&mut self) {
        self.all.sort_by_key(|(id, change)| (change.at_ms, *id));
        self.memberships.sort_by(|one, other| (&one.lock, one.at_ms).cmp(&(&other.lock, other.at_ms)));
        for (position, (_, change)) in self.all.iter().enumerate() {
            let index = if is_pattern(&change.lock) { &mut self.by_pattern } else { &mut self.by_name };
            index.entry(change.lock.clone()).or_default().push(position);
        }
    }

    /// Returns the changes of a lock in their order, and then the pauses of matching patterns.
    pub(super) fn for_lock(&self, lock: &str) -> Vec<&HistoryChange> {
        let change_at = |position: &usize| &self.all[*position].1;
        let mut changes = Vec::new();
        if let Some(positions) = self.by_name.get(lock) {
            changes.extend(positions.iter().map(change_at));
        }
        let matches = name_pattern::matcher(lock);
        for (pattern, positions) in &self.by_pattern {
            if matches(pattern) {
                changes.extend(positions.iter().map(change_at));
            }
        }
        changes
    }

    /// Returns when members joined and left a pool, the earliest first.
    pub(super) fn memberships(&self, pool: &str) -> &[Membership] {
        let start = self.memberships.partition_point(|membership| membership.lock.as_str() < pool);
        let end = self.memberships.partition_point(|membership| membership.lock.as_str() <= pool);
        &self.memberships[start..end]
    }
}

/// Ends a pause that is not in force, although no record has its end.
fn supply_end(pause: &mut HistoryChange, now_ms: u64) {
    if let Some(until_ms) = pause.until_ms
        && until_ms <= now_ms
    {
        pause.ended_at_ms = Some(until_ms);
        pause.ended = Some(EXPIRED.to_owned());
        return;
    }
    // A new pause may be missing only because this daemon has not read the settings since.
    if now_ms.saturating_sub(pause.at_ms) < HISTORY_CONTINUED_MS {
        return;
    }
    // Its real end is unknown, so it counts with a length of 0.
    pause.ended_at_ms = Some(pause.at_ms);
    pause.ended = Some(NO_END.to_owned());
}

/// Returns until when a change lasted: `u64::MAX` for a pause that goes on.
pub(super) fn ended_ms(change: &HistoryChange) -> u64 {
    if change.is_pause() { change.ended_at_ms.unwrap_or(u64::MAX) } else { change.at_ms }
}
