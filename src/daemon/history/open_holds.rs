//! [`OpenHolds`]: pieces together the holds and waits whose own process has written no end.
//!
//! Several segments can have a record of the same hold: each segment of its process repeats it, and
//! a later process may add how it ended. The reader offers all of them, and the best one counts.
//! Ids can repeat once a host has rebooted, so two records are about the same hold only if they
//! also began at about the same time.

use std::collections::HashMap;

use super::index::{Index, IndexEntry};
use super::loader::{BATCH_BYTES_MAX, Loader};
use super::segment::Provisional;
use distrilock_protocol::v1::HistoryEvent;

/// With how many holds of the same id a record is compared at most. Each stands for another boot of
/// the host.
const REBOOTS_MAX: usize = 16;

/// How far two processes may differ on when a hold began: each estimates the file server's clock.
const SAME_MS: u64 = 60_000;

/// How well a record knows its hold. The greater rank wins, and the fields count in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// A later process has written the record, with the hold's end.
    pub(super) is_late: bool,
    /// The record's process still has the hold.
    pub(super) goes_on: bool,
    /// Until when the record's segment was in use.
    pub(super) alive_ms: u64,
}

/// When and how the open holds of a segment have ended, judging by the fate of its process.
#[derive(Clone, Copy)]
pub(super) struct ImpliedEnd {
    pub(super) at_ms: u64,
    pub(super) how: &'static str,
}

/// What is known of one hold or wait.
struct OpenHold {
    /// The record with the highest rank, which says whether and how it has ended.
    best: Provisional,
    rank: Rank,
    end: Option<ImpliedEnd>,
    /// The record that says who it was. A later process knows how a hold ended, and little else.
    details: Provisional,
}

impl OpenHold {
    /// Combines the details of one record with the end of the best one.
    fn event(&self, load: impl Fn(Provisional) -> Option<HistoryEvent>) -> Option<HistoryEvent> {
        let mut best = load(self.best)?;
        if let Some(end) = self.end {
            best.ended_at_ms = Some(end.at_ms.max(self.best.began_ms));
            best.ended = Some(end.how.to_owned());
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

/// The holds and waits without an `End` record, by their ids.
#[derive(Default)]
pub(super) struct OpenHolds(HashMap<u64, Vec<OpenHold>>);

impl OpenHolds {
    /// Adds a record, and keeps the better one if its hold is known already.
    pub(super) fn offer(&mut self, record: Provisional, end: Option<ImpliedEnd>, rank: Rank) {
        let offered = OpenHold { best: record, rank, end, details: record };
        // An id nearly always has one hold.
        let holds = self.0.entry(record.id).or_insert_with(|| Vec::with_capacity(1));
        let is_same = |known: &OpenHold| known.details.began_ms.abs_diff(record.began_ms) <= SAME_MS;
        let Some(position) = holds.iter().take(REBOOTS_MAX).position(is_same) else {
            holds.push(offered);
            return;
        };
        let known = &mut holds[position];
        // Keep the record with the higher rank. If that lacks the client's address, as one made
        // from a board does, take the details from the other.
        let worse = if rank > known.rank { std::mem::replace(known, offered) } else { offered };
        if !known.details.has_peer && worse.details.has_peer {
            known.details = worse.details;
        }
    }

    /// Adds an event to the index for each hold or wait whose end is not there already.
    pub(super) fn add_to(mut self, index: &mut Index, loader: &mut Loader) {
        for ended in &index.entries {
            self.forget(ended);
        }
        let holds = Vec::from_iter(self.0.into_values().flatten());
        for (position, hold) in holds.iter().enumerate() {
            let upcoming = || holds[position..].iter().flat_map(|hold| [hold.best.location, hold.details.location]);
            let event = hold.event(|record| loader.event(record.id, record.location, upcoming(), BATCH_BYTES_MAX));
            if let Some(event) = event
                && let Some(location) = loader.keep(hold.best.id, &event)
            {
                index.add(hold.best.id, &event, location);
            }
        }
    }

    /// Drops the hold of which `ended` is the complete record.
    fn forget(&mut self, ended: &IndexEntry) {
        if let Some(holds) = self.0.get_mut(&ended.id) {
            let lasted = ended.asked_at_ms.saturating_sub(SAME_MS)..=ended.ended_at_ms.saturating_add(SAME_MS);
            holds.retain(|hold| !lasted.contains(&hold.details.began_ms));
        }
    }
}
