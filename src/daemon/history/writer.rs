//! [`Writer`]: once a second, turns what has ended and what has begun to last into records.
//!
//! Ends come from the backlog. What goes on is found by looking at the locks, so that no grant pays
//! for it.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;

use super::appender::{Appender, Batch};
use super::earlier;
use super::event::{Encoder, encode_settings, id_of};
use super::prune::Bound;
use super::record::{Closing, Gap, GapCause, Record};
use super::recorder::History;
use super::recorder::backlog::{Ending, Endings};
use super::recorder::recorded_event::RecordedEvent;
use super::recorder::settings_event::{SettingsEvent, ended_pauses};
use crate::base::clock::now_ms;
use crate::base::wall_clock::unix_ms;
use crate::daemon::boards::board_file::ReadBoards;
use crate::daemon::locks::{Locks, Shards};
use crate::daemon::pools::settings_table::SettingsTable;
use crate::daemon::queue::peer_state::PeerState;
use crate::limits::{
    HISTORY_BYTES_RANGE, HISTORY_FROM_MS, HISTORY_NOTICED_MAX, HISTORY_OPEN_MAX, HISTORY_RELEASES_EVERY_MS,
};
use distrilock_engine::{NamedClaim, SessionId};
use distrilock_protocol::name::LockName;

/// How a hold ends whose end did not get into the backlog.
pub(super) const NO_END: &str = "no end recorded";

/// What a writer works with.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub(super) locks: &'a Locks,
    pub(super) history: &'a History,
    pub(super) peers: &'a PeerState,
    pub(super) node: &'a str,
    /// When this process started, on its own clock.
    pub(super) started_ms: u64,
}

/// A hold or a wait that has not ended.
struct Open {
    event: RecordedEvent,
    /// The length of its line.
    bytes: u32,
    /// Whether the current segment has it.
    is_written: bool,
    /// It was gone at the last look. Its end may be on its way to the backlog.
    is_gone: bool,
}

/// The holds and waits that have lasted long enough, by their numbers; `None` for known ones.
type Lasting = HashMap<u64, Option<Box<Open>>>;

pub(super) struct Writer<'a> {
    sources: Sources<'a>,
    bound: Bound,
    is_off: bool,
    appender: Appender,
    open: HashMap<u64, Box<Open>>,
    /// The exit statuses of jobs whose holds go on, and when each was recorded.
    statuses: HashMap<(LockName, SessionId), (u8, u64)>,
    /// The settings as of the last round.
    settings: Arc<SettingsTable>,
    /// What has ended, and is not written yet.
    lines: Vec<u8>,
    /// Since when something is missing, if that is not written yet.
    missed_from_ms: Option<u64>,
    /// Since when more goes on than `open` has, and what the segment says of that.
    unlisted_ms: Option<u64>,
    written_unlisted_ms: Option<u64>,
    /// How often the locks had changed before the last look; `None`: look again in any case.
    changes: Option<u64>,
    /// When the last round began, and when earlier releases were last looked for.
    looked_ms: u64,
    releases_ms: Option<u64>,
}

/// Whether a status belongs to a hold, and not to an earlier one of the same session that was too
/// short to be recorded. A failure is recorded however short its hold is.
fn is_of_hold(status: u8, reported_ms: u64, since_ms: u64, held_ms: u64) -> bool {
    // A job reports at its end, which is not the first millisecond of a long hold.
    let ends_earlier_hold = reported_ms == since_ms && status == 0 && held_ms >= HISTORY_FROM_MS;
    reported_ms >= since_ms && !ends_earlier_hold
}

impl<'a> Writer<'a> {
    /// With a bound of 0 bytes, it writes only that it keeps no history.
    pub(super) fn new(sources: Sources<'a>, bytes: u64) -> Self {
        let is_off = bytes == 0;
        // One that keeps none must not delete what the others keep.
        let bound = Bound(if is_off { *HISTORY_BYTES_RANGE.end() } else { bytes });
        Self {
            sources,
            bound,
            is_off,
            appender: Appender::new(bound, &Record::Head { node: sources.node.to_owned(), is_off, extension: None }),
            open: HashMap::new(),
            statuses: HashMap::new(),
            settings: sources.locks.name_settings.current(),
            lines: Vec::new(),
            missed_from_ms: None,
            unlisted_ms: None,
            written_unlisted_ms: None,
            changes: None,
            looked_ms: sources.started_ms,
            releases_ms: None,
        }
    }

    /// Writes what is new, and returns whether there was anything.
    ///
    /// # Errors
    /// If it cannot be written. The next round tries again.
    pub(super) fn round(&mut self, closing: Option<Closing>) -> io::Result<bool> {
        let Sources { locks, history: History { backlog, .. }, peers, node, started_ms } = self.sources;
        self.notice_ended_pauses();
        let (files, now_ms) = (&locks.storage.lock_dir, now_ms());
        let has_segment = self.appender.continues(files, false);
        if self.is_off && has_segment && closing.is_none() {
            backlog.take();
            while backlog.next_of_settings().is_some() {}
            return Ok(false);
        }
        // In this order: what ends in between is in both.
        let lasting = if closing.is_none() { self.look(now_ms) } else { None };
        let is_same = |(lasting, is_all): &(Lasting, bool)| {
            *is_all == self.unlisted_ms.is_none()
                && lasting.len() == self.open.len()
                && lasting.keys().all(|id| self.open.contains_key(id))
        };
        let is_due = if has_segment { closing.is_some() } else { !self.open.is_empty() };
        if !is_due && !self.is_behind() && backlog.is_empty() && lasting.iter().all(is_same) {
            self.looked_ms = now_ms;
            return Ok(false);
        }
        let ahead_ms = peers.server_clock.rough_ahead_ms(files).inspect_err(|_| self.changes = None)?;
        let settings = locks.name_settings.current();
        let encoder = Encoder { node, ahead_ms, settings: &settings };
        let ended = self.add_endings(&encoder, backlog.take());
        if let Some((lasting, is_all)) = lasting {
            let has_all = self.follow(&encoder, lasting, is_all, &ended) && is_all;
            let from_ms = encoder.at(self.looked_ms.saturating_sub(HISTORY_FROM_MS));
            self.unlisted_ms = self.unlisted_ms.or(Some(from_ms)).filter(|_| !has_all);
        }
        self.add_settings(&encoder, closing.is_some());
        self.looked_ms = now_ms;
        if !is_due && !self.is_behind() && self.open.values().all(|open| open.is_written) {
            return Ok(false);
        }
        let lines = if self.is_off { Vec::new() } else { self.all_lines(&encoder, now_ms) };
        let batch = Batch { lines: &lines, started_ms: encoder.at(started_ms), now_ms: encoder.at(now_ms), closing };
        self.appender.append(files, &batch)?;
        self.open.values_mut().for_each(|open| open.is_written = true);
        (self.lines, self.missed_from_ms, self.written_unlisted_ms) = (Vec::new(), None, self.unlisted_ms);
        Ok(true)
    }

    /// Nobody else records the end of a pause that expires, or that release 0.4 ends.
    fn notice_ended_pauses(&mut self) {
        let old = std::mem::replace(&mut self.settings, self.sources.locks.name_settings.current());
        if Arc::ptr_eq(&old, &self.settings) {
            return;
        }
        let left = |name: &str| self.settings.get(name).map_or(&[][..], |settings| &settings.pauses[..]);
        let ended = old.iter().flat_map(|old| ended_pauses(old, left(&old.name), None, unix_ms()));
        let events = ended.take(HISTORY_NOTICED_MAX).map(|change| SettingsEvent::Change(change.into()));
        self.sources.history.backlog.add_settings(events.collect());
    }

    /// Adds changes of settings as far as the holds have left room; the others wait for the next
    /// round, if there is one.
    fn add_settings(&mut self, encoder: &Encoder<'_>, is_last: bool) {
        let (backlog, ahead_ms) = (&self.sources.history.backlog, encoder.ahead_of_wall_ms());
        while self.lines.len() < self.bound.write_bytes()
            && let Some(event) = backlog.next_of_settings()
        {
            for extension in encode_settings(event, ahead_ms) {
                self.add(extension.record(encoder.node));
            }
        }
        if is_last && backlog.next_of_settings().is_some() {
            self.miss();
        }
    }

    fn is_behind(&self) -> bool {
        !self.lines.is_empty() || self.missed_from_ms.is_some() || self.unlisted_ms != self.written_unlisted_ms
    }

    /// What has lasted long enough, and whether that is all of it; `None` if nothing has changed.
    fn look(&mut self, now_ms: u64) -> Option<(Lasting, bool)> {
        let shards = &self.sources.locks.shards;
        let changes = Shards::all().map(|shard| shards.changes(shard)).fold(0, u64::wrapping_add);
        if self.changes.replace(changes) == Some(changes) {
            return None;
        }
        let mut lasting = Lasting::new();
        for NamedClaim { name, mut claim, is_held } in shards.claims().flatten() {
            self.sources.history.marks.of(&name, &claim).correct(&mut claim, is_held);
            if now_ms.saturating_sub(claim.since.0).max(claim.waited.0) < HISTORY_FROM_MS {
                self.changes = None;
            } else if lasting.len() == HISTORY_OPEN_MAX {
                return Some((lasting, false));
            } else {
                let id = id_of(self.sources.node, &name, &claim, is_held);
                if self.open.contains_key(&id) {
                    lasting.insert(id, None);
                    continue;
                }
                let who = self.sources.locks.mailboxes.description(claim.session);
                let event = RecordedEvent::ongoing(name, claim, is_held, who);
                if !event.is_alias {
                    let open = Open { event, bytes: 0, is_written: false, is_gone: false };
                    lasting.insert(id, Some(open.into()));
                }
            }
        }
        Some((lasting, true))
    }

    /// Returns the numbers of what has ended.
    fn add_endings(&mut self, encoder: &Encoder<'_>, endings: Endings) -> HashSet<u64> {
        let mut ended = HashSet::new();
        if endings.missed > 0 {
            self.miss();
        }
        for ending in endings.list {
            match ending {
                Ending::Job { name, session, status, at_ms } => {
                    self.statuses.insert((name, session), (status, at_ms));
                }
                // A path through a link is held under two names, and counts under one.
                Ending::Event(event) if event.is_alias => {}
                Ending::Event(event) => {
                    let RecordedEvent { name, claim, held_ms, .. } = &*event;
                    let mut stored = encoder.encode(&event);
                    let id = id_of(&stored.node, name, claim, held_ms.is_some());
                    if event.orphan.is_some() {
                        self.add(Record::Late(id, stored));
                        continue;
                    }
                    if let Some(held_ms) = *held_ms
                        && let Some((status, at_ms)) = self.statuses.remove(&(name.clone(), claim.session))
                        && is_of_hold(status, at_ms, claim.since.0, held_ms)
                    {
                        stored.status = Some(status);
                    }
                    ended.insert(id);
                    self.open.remove(&id);
                    self.add(Record::End(id, stored));
                }
            }
        }
        // The end of a hold that is over by now may be in the next backlog, but in no later one.
        let (shards, looked_ms) = (&self.sources.locks.shards, self.looked_ms);
        self.statuses
            .retain(|(name, session), (_, at_ms)| *at_ms >= looked_ms || shards.holder(name, *session).is_some());
        ended
    }

    /// Brings what goes on up to date. Returns whether there was room for all of it.
    fn follow(&mut self, encoder: &Encoder<'_>, lasting: Lasting, is_all: bool, ended: &HashSet<u64>) -> bool {
        let mut gone = Vec::new();
        let mut is_unsure = false;
        self.open.retain(|id, open| {
            // Beyond the limit, a hold that was not seen may well go on.
            if lasting.contains_key(id) || open.event.held_ms.is_some() && !is_all {
                return true;
            }
            let stays = open.event.held_ms.is_some() && !std::mem::replace(&mut open.is_gone, true);
            is_unsure |= stays;
            gone.extend((!stays).then(|| (*id, encoder.encode(&open.event))));
            stays
        });
        for (id, mut event) in gone {
            (event.ended_at_ms, event.ended) = (Some(encoder.at(self.looked_ms)), Some(NO_END.to_owned()));
            self.add(if event.granted_at_ms.is_some() { Record::Late(id, event) } else { Record::Over(id) });
        }
        self.changes.take_if(|_| is_unsure);
        let mut bytes: usize = self.open.values().map(|open| open.bytes as usize).sum();
        for (id, open) in lasting {
            let Some(mut open) = open.filter(|_| !ended.contains(&id)) else { continue };
            if bytes >= self.bound.write_bytes() {
                return false;
            }
            let line_bytes = Record::Open(id, encoder.encode(&open.event)).lines(encoder.node).len();
            bytes += line_bytes;
            open.bytes = u32::try_from(line_bytes).unwrap_or(u32::MAX);
            self.open.insert(id, open);
        }
        true
    }

    fn add(&mut self, record: Record) {
        if self.lines.len() < self.bound.write_bytes() {
            self.lines.extend(record.lines(self.sources.node));
        } else {
            self.miss();
        }
    }

    fn miss(&mut self) {
        self.missed_from_ms.get_or_insert(self.looked_ms.saturating_sub(HISTORY_FROM_MS));
    }

    /// All that the segment lacks.
    fn all_lines(&mut self, encoder: &Encoder<'_>, now_ms: u64) -> Vec<u8> {
        let files = &self.sources.locks.storage.lock_dir;
        let mut lines = self.lines.clone();
        if !self.appender.continues(files, true) {
            self.open.values_mut().for_each(|open| open.is_written = false);
            self.written_unlisted_ms = None;
        }
        if self.unlisted_ms != self.written_unlisted_ms {
            lines.extend(Record::Unlisted(self.unlisted_ms).line());
        }
        for (id, open) in self.open.iter().filter(|(_, open)| !open.is_written) {
            lines.extend(Record::Open(*id, encoder.encode(&open.event)).lines(encoder.node));
        }
        let (node, until_ms) = (encoder.node.to_owned(), encoder.at(now_ms));
        let missed = |from_ms| Gap { from_ms: encoder.at(from_ms), until_ms, cause: GapCause::Missed, node };
        let mut gaps = Vec::from_iter(self.missed_from_ms.map(missed));
        // Readers see such daemons only while their boards are there.
        if self.releases_ms.is_none_or(|looked_ms| now_ms - looked_ms >= HISTORY_RELEASES_EVERY_MS) {
            let from_ms = encoder.at(self.releases_ms.replace(now_ms).unwrap_or(self.sources.started_ms));
            gaps.extend(earlier::gaps(files, &mut ReadBoards::default(), from_ms, until_ms).unwrap_or_default());
        }
        lines.extend(gaps.into_iter().flat_map(|gap| Record::Gap(gap).line()));
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A session reports a success, releases, and is granted the lock again within a millisecond.
    #[test]
    fn a_success_is_not_passed_on_to_the_next_hold() {
        assert!(!is_of_hold(0, 500, 500, 60_000));
        assert!(!is_of_hold(0, 499, 500, 60_000));
        assert!(is_of_hold(0, 501, 500, 60_000));
        assert!(is_of_hold(0, 500, 500, 0));
        assert!(is_of_hold(1, 500, 500, 60_000));
    }
}
