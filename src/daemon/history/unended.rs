//! [`Unended`]: the best record of each hold or wait whose own process has not written its end.
//! Numbers can repeat once a host has rebooted, so two records are about the same only if they also
//! began at about the same time.

use std::collections::HashMap;

use super::entry::{Entry, Index};
use super::loader::{BATCH_BYTES_MAX, Loader};
use super::segment::Provisional;
use distrilock_protocol::v1::HistoryEvent;

/// With how many holds of the same number a record is compared.
const REBOOTS_MAX: usize = 16;

/// How far two processes may differ on when a hold began: each estimates the file server's clock.
const SAME_MS: u64 = 60_000;

/// How well a record knows a hold: whether a later process has ended it, whether it goes on, and
/// until when its segment was in use.
type Rank = (bool, bool, u64);

/// When and how the holds of a segment have ended with their process.
pub(super) type End = (u64, &'static str);

/// What is known of one hold or wait.
struct Known {
    best: Provisional,
    rank: Rank,
    end: Option<End>,
    /// The record that says who it was. A later process knows how a hold ended, and little else.
    details: Provisional,
}

impl Known {
    fn event(&self, load: impl Fn(Provisional) -> Option<HistoryEvent>) -> Option<HistoryEvent> {
        let mut best = load(self.best)?;
        if let Some((at_ms, how)) = self.end {
            best.ended_at_ms = Some(at_ms.max(self.best.began_ms));
            best.ended = Some(how.to_owned());
        }
        if self.details.location == self.best.location {
            return Some(best);
        }
        let mut event = load(self.details)?;
        event.ended_at_ms = best.ended_at_ms.map(|at_ms| at_ms.max(self.details.began_ms));
        event.ended = best.ended;
        Some(event)
    }
}

#[derive(Default)]
pub(super) struct Unended(HashMap<u64, Vec<Known>>);

impl Unended {
    pub(super) fn offer(&mut self, record: Provisional, end: Option<End>, rank: Rank) {
        let offered = Known { best: record, rank, end, details: record };
        // A number nearly always has one hold.
        let all = self.0.entry(record.id).or_insert_with(|| Vec::with_capacity(1));
        let is_same = |known: &Known| known.details.began_ms.abs_diff(record.began_ms) <= SAME_MS;
        let Some(place) = all.iter().take(REBOOTS_MAX).position(is_same) else {
            return all.push(offered);
        };
        let known = &mut all[place];
        let worse = if rank > known.rank { std::mem::replace(known, offered) } else { offered };
        if !known.details.has_peer && worse.details.has_peer {
            known.details = worse.details;
        }
    }

    /// Adds those to the index whose ends it does not have.
    pub(super) fn add_to(mut self, index: &mut Index, loader: &mut Loader) {
        index.entries.iter().for_each(|entry| self.forget(entry));
        let all = Vec::from_iter(self.0.into_values().flatten());
        for (place, known) in all.iter().enumerate() {
            let upcoming = || all[place..].iter().flat_map(|known| [known.best.location, known.details.location]);
            let event = known.event(|record| loader.event(record.id, record.location, upcoming(), BATCH_BYTES_MAX));
            if let Some(event) = event
                && let Some(location) = loader.keep(known.best.id, &event)
            {
                index.add(known.best.id, &event, location);
            }
        }
    }

    fn forget(&mut self, ended: &Entry) {
        if let Some(all) = self.0.get_mut(&ended.id) {
            let lasted = ended.asked_at_ms.saturating_sub(SAME_MS)..=ended.ended_at_ms.saturating_add(SAME_MS);
            all.retain(|known| !lasted.contains(&known.details.began_ms));
        }
    }
}
