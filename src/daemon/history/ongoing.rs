//! [`Ongoing`]: this daemon's holds and waits that have lasted long enough for the history, and
//! have not ended.
//!
//! The writer finds them by scanning the locks, so that no grant pays for it. Each segment needs an
//! `Open` record ([`Record`]) of each of them, since older segments may be deleted. Their ends come
//! through the backlog; `writer` describes a round.

use std::collections::{HashMap, HashSet};

use super::event::{Encoder, id_of};
use super::record::Record;
use super::recorder::History;
use super::recorder::recorded_event::RecordedEvent;
use crate::daemon::locks::{Locks, Shards};
use crate::limits::{HISTORY_FROM_MS, HISTORY_OPEN_MAX};
use distrilock_engine::NamedClaim;
use distrilock_protocol::v1::HistoryEvent;

/// The holds and waits that go on, and what the current segment says of them.
#[derive(Default)]
pub(super) struct Ongoing {
    by_id: HashMap<u64, Box<OpenEvent>>,
    /// The moment since which there have been more holds and waits than `by_id` has room for, on
    /// the directory's clock. `None` if it has all. Segments store it in an `Unlisted` record.
    overflow_since_ms: Option<u64>,
    /// The value of `overflow_since_ms` that the current segment has.
    written_overflow_since_ms: Option<u64>,
    /// How often the locks had changed before the last scan. `None` forces the next scan.
    scanned_changes: Option<u64>,
}

struct OpenEvent {
    event: RecordedEvent,
    /// The length of its lines.
    bytes: u32,
    /// Whether the current segment has it.
    is_written: bool,
    /// Whether a complete scan has missed this hold. Its end may be on its way to the backlog. The
    /// flag is never cleared, so a hold gets that extra round only once.
    was_missing: bool,
}

/// The holds and waits that one scan of the locks has found.
pub(super) struct Scan {
    by_id: HashMap<u64, Scanned>,
    /// False if the scan stopped at [`HISTORY_OPEN_MAX`].
    is_complete: bool,
}

enum Scanned {
    /// [`Ongoing`] has it already.
    Known,
    New(Box<OpenEvent>),
}

impl Ongoing {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Finds the holds and waits that have lasted long enough. Returns `None` if the result cannot
    /// differ from that of the last scan.
    pub(super) fn scan(&mut self, locks: &Locks, history: &History, node: &str, now_ms: u64) -> Option<Scan> {
        let changes = Shards::all().map(|shard| locks.shards.changes(shard)).fold(0, u64::wrapping_add);
        if self.scanned_changes == Some(changes) {
            return None;
        }
        self.scanned_changes = Some(changes);

        let mut by_id = HashMap::new();
        for NamedClaim { name, mut claim, is_held } in locks.shards.claims().flatten() {
            let mark = history.marks.get(&name, &claim);
            mark.remove_inherited_wait(&mut claim, is_held);
            // A hold also counts, however young it is, if the wait for it was long enough.
            let lasted_ms = now_ms.saturating_sub(claim.since.0).max(claim.waited.0);
            if lasted_ms < HISTORY_FROM_MS {
                // It may become old enough without any change of the locks, so scan again.
                self.force_next_scan();
                continue;
            }
            if by_id.len() == HISTORY_OPEN_MAX {
                return Some(Scan { by_id, is_complete: false });
            }
            let id = id_of(node, &name, &claim, is_held);
            if self.by_id.contains_key(&id) {
                by_id.insert(id, Scanned::Known);
                continue;
            }
            let who = locks.mailboxes.description(claim.session);
            let event = RecordedEvent::ongoing(name, claim, is_held, who);
            // A path through a link is held under two names, and counts under one.
            if !event.is_alias {
                let open = OpenEvent { event, bytes: 0, is_written: false, was_missing: false };
                by_id.insert(id, Scanned::New(Box::new(open)));
            }
        }
        Some(Scan { by_id, is_complete: true })
    }

    pub(super) fn force_next_scan(&mut self) {
        self.scanned_changes = None;
    }

    pub(super) fn agrees_with(&self, scan: &Scan) -> bool {
        scan.is_complete == self.overflow_since_ms.is_none()
            && scan.by_id.len() == self.by_id.len()
            && scan.by_id.keys().all(|id| self.by_id.contains_key(id))
    }

    pub(super) fn remove_ended(&mut self, id: u64) {
        self.by_id.remove(&id);
    }

    /// Removes the holds and waits that a scan no longer finds although no end has come from the
    /// backlog, and returns them with their ids.
    ///
    /// A hold that is returned gets recorded as ended, so it has two safeguards. A wait needs
    /// neither: the writer only withdraws its `Open` record, and a later scan that finds it adds it
    /// again.
    pub(super) fn remove_vanished(&mut self, scan: &Scan, encoder: &Encoder<'_>) -> Vec<(u64, HistoryEvent)> {
        let mut vanished = Vec::new();
        let mut needs_second_scan = false;
        self.by_id.retain(|id, open| {
            if scan.by_id.contains_key(id) {
                return true;
            }
            let is_hold = open.event.held_ms.is_some();
            if is_hold && !scan.is_complete {
                // The scan may have stopped before it reached this hold.
                return true;
            }
            if is_hold && !open.was_missing {
                // Its end gets one more round to arrive in the backlog.
                open.was_missing = true;
                needs_second_scan = true;
                return true;
            }
            vanished.push((*id, encoder.encode(&open.event)));
            false
        });
        if needs_second_scan {
            self.force_next_scan();
        }
        vanished
    }

    /// Adds the new holds and waits of a scan, except those that have `ended` since. It stops when
    /// the lines of all that goes on take `bytes_max`. If it or the scan has left anything out, an
    /// overflow begins at `from_ms`, unless there is one already.
    pub(super) fn add_new(
        &mut self,
        scan: Scan,
        ended: &HashSet<u64>,
        encoder: &Encoder<'_>,
        bytes_max: usize,
        from_ms: u64,
    ) {
        let mut has_all = scan.is_complete;
        let mut bytes: usize = self.by_id.values().map(|open| open.bytes as usize).sum();
        for (id, scanned) in scan.by_id {
            let Scanned::New(mut open) = scanned else { continue };
            if ended.contains(&id) {
                continue;
            }
            if bytes >= bytes_max {
                has_all = false;
                break;
            }
            let line_bytes = open.lines(id, encoder).len();
            bytes += line_bytes;
            open.bytes = u32::try_from(line_bytes).unwrap_or(u32::MAX);
            self.by_id.insert(id, open);
        }
        if has_all {
            self.overflow_since_ms = None;
        } else if self.overflow_since_ms.is_none() {
            self.overflow_since_ms = Some(from_ms);
        }
    }

    pub(super) fn has_unwritten_overflow(&self) -> bool {
        self.overflow_since_ms != self.written_overflow_since_ms
    }

    pub(super) fn has_unwritten_events(&self) -> bool {
        self.by_id.values().any(|open| !open.is_written)
    }

    pub(super) fn encode_unwritten(&self, encoder: &Encoder<'_>, lines: &mut Vec<u8>) {
        if self.has_unwritten_overflow() {
            lines.extend(Record::Unlisted(self.overflow_since_ms).line());
        }
        for (id, open) in &self.by_id {
            if !open.is_written {
                lines.extend(open.lines(*id, encoder));
            }
        }
    }

    pub(super) fn mark_written(&mut self) {
        for open in self.by_id.values_mut() {
            open.is_written = true;
        }
        self.written_overflow_since_ms = self.overflow_since_ms;
    }

    /// Notes that a new segment begins, which has nothing yet.
    pub(super) fn mark_unwritten(&mut self) {
        for open in self.by_id.values_mut() {
            open.is_written = false;
        }
        self.written_overflow_since_ms = None;
    }
}

impl OpenEvent {
    fn lines(&self, id: u64, encoder: &Encoder<'_>) -> Vec<u8> {
        Record::Open(id, encoder.encode(&self.event)).lines(encoder.node)
    }
}
