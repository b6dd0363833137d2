//! [`Changes`]: the pauses and changes of settings in all segments, joined with the settings that
//! are in force. These have the pauses whose beginning is older than the history.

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

#[derive(Default)]
pub(super) struct Changes {
    pub(super) settings: Arc<SettingsTable>,
    /// With their ids, by time and id.
    pub(super) all: Vec<(u64, HistoryChange)>,
    /// The places in `all` of each name, and of each pattern.
    names: BTreeMap<String, Vec<usize>>,
    patterns: BTreeMap<String, Vec<usize>>,
    /// By pool and time.
    memberships: Vec<Membership>,
}

impl Changes {
    pub(super) fn join<'a>(
        segments: impl Iterator<Item = &'a Segment>,
        settings: Arc<SettingsTable>,
        ahead_of_wall_ms: i64,
        now_ms: u64,
    ) -> Self {
        let pauses = settings.iter().flat_map(|it| it.pauses.iter().map(|pause| of_pause(&it.name, pause)));
        let mut in_force: HashMap<_, _> = pauses.map(|pause| encode_change(pause, ahead_of_wall_ms)).collect();
        let mut joined = Self { settings, ..Self::default() };
        for segment in segments {
            joined.all.extend(segment.changes.iter().cloned());
            joined.memberships.extend(segment.memberships.iter().cloned());
        }
        // The daemon that ended a pause knows best, and then the first one to notice.
        joined.all.sort_by_key(|(id, it)| (*id, it.ended_by.is_none(), it.ended_at_ms.unwrap_or(u64::MAX)));
        joined.all.dedup_by_key(|(id, _)| *id);
        for (id, pause) in joined.all.iter_mut().filter(|(_, change)| change.is_pause()) {
            if in_force.remove(id).is_none() && pause.ended_at_ms.is_none() {
                supply_end(pause, now_ms);
            }
        }
        joined.all.extend(in_force);
        joined.all.sort_by_key(|(id, change)| (change.at_ms, *id));
        joined.memberships.sort_by(|one, other| (&one.lock, one.at_ms).cmp(&(&other.lock, other.at_ms)));
        for (place, (_, change)) in joined.all.iter().enumerate() {
            let index = if is_pattern(&change.lock) { &mut joined.patterns } else { &mut joined.names };
            index.entry(change.lock.clone()).or_default().push(place);
        }
        joined
    }

    /// Returns the changes of a lock in their order, and then the pauses of matching patterns.
    pub(super) fn of(&self, lock: &str) -> Vec<&HistoryChange> {
        let matches = name_pattern::matcher(lock);
        let of_patterns = self.patterns.iter().filter(|(pattern, _)| matches(pattern)).map(|(_, places)| places);
        self.names.get(lock).into_iter().chain(of_patterns).flatten().map(|place| &self.all[*place].1).collect()
    }

    pub(super) fn memberships(&self, pool: &str) -> &[Membership] {
        let rest = &self.memberships[self.memberships.partition_point(|it| it.lock.as_str() < pool)..];
        &rest[..rest.partition_point(|it| it.lock == pool)]
    }
}

/// Ends a pause that is not in force, although no record has its end.
fn supply_end(pause: &mut HistoryChange, now_ms: u64) {
    let (at_ms, how) = match pause.until_ms {
        Some(until_ms) if until_ms <= now_ms => (until_ms, EXPIRED),
        // This daemon may not have read the settings since.
        _ if now_ms.saturating_sub(pause.at_ms) < HISTORY_CONTINUED_MS => return,
        _ => (pause.at_ms, NO_END),
    };
    (pause.ended_at_ms, pause.ended) = (Some(at_ms), Some(how.to_owned()));
}

/// Returns until when a change lasted: `u64::MAX` for a pause that goes on.
pub(super) fn ended_ms(change: &HistoryChange) -> u64 {
    if change.is_pause() { change.ended_at_ms.unwrap_or(u64::MAX) } else { change.at_ms }
}
