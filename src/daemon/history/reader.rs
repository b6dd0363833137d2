//! [`Reader`]: reads the segments of all daemons (see `segment_file`), and joins them into one
//! index of events. It keeps that, so that a further question indexes only the segments that have
//! changed.

use std::collections::HashMap;
use std::io;
use std::rc::Rc;

use super::earlier::{self, BoardAuthor};
use super::index::Index;
use super::loader::Loader;
use super::open_holds::{ImpliedEnd, OpenHolds, Rank};
use super::reading::Reading;
use super::record::{Closing, Gap, GapCause};
use super::segment::Segment;
use super::segment_file::{HistoryDirectory, ListedSegment};
use super::writer::NO_END;
use crate::daemon::boards::board_file::ReadBoards;
use crate::daemon::storage::LockDirectory;
use crate::limits::HISTORY_CONTINUED_MS;

/// A segment, and what has become of its process.
struct FoundSegment {
    listed: ListedSegment,
    is_locked: bool,
    /// When its daemon died, if its keeper has noted that.
    died_ms: Option<u64>,
    /// `None`: it is older than anybody has asked for.
    content: Option<Segment>,
}

impl FoundSegment {
    fn alive_ms(&self, now_ms: u64) -> u64 {
        if self.is_locked { now_ms } else { self.listed.written_ms.max(self.died_ms.unwrap_or(0)) }
    }

    /// Whether it may have anything of the period that is asked for. Its holds can count as going
    /// on for [`HISTORY_CONTINUED_MS`] after its last write.
    fn is_needed(&self, scope: Scope) -> bool {
        self.alive_ms(scope.now_ms).saturating_add(HISTORY_CONTINUED_MS) >= scope.since_ms
    }

    /// Returns the end to assume for those of its holds that have no end in any segment, or `None`
    /// if they go on. `closing` is what the segment's last line says, if it has such a line.
    fn implied_end(&self, closing: Option<Closing>, now_ms: u64) -> Option<ImpliedEnd> {
        let at_ms = self.listed.written_ms.max(self.died_ms.unwrap_or(0));
        let how = match closing {
            None if self.is_locked => return None,
            None if self.died_ms.is_some() => "its daemon died",
            // A living daemon also leaves such a segment, after a failed write or a broken lease.
            // Its holds then count as ended until its next segment repeats them.
            None => "its daemon died, at this time or later",
            Some(Closing::Stop) => "its daemon stopped",
            // The segment that continues this one may not have been written yet.
            Some(Closing::Full | Closing::Restart) if now_ms.saturating_sub(at_ms) < HISTORY_CONTINUED_MS => {
                return None;
            }
            Some(Closing::Full | Closing::Restart) => NO_END,
        };
        Some(ImpliedEnd { at_ms, how })
    }

    /// Adds the gaps that its `segment` records, and those that follow from its state.
    fn add_gaps(&self, segment: &Segment, now_ms: u64, gaps: &mut Vec<Gap>) {
        gaps.extend(segment.gaps.iter().cloned());
        let gap = |from_ms, cause| Gap { from_ms, until_ms: self.alive_ms(now_ms), cause, node: segment.node.clone() };
        if segment.is_off {
            gaps.push(gap(self.listed.started_ms, GapCause::Off));
        }
        // A daemon locks a segment after it has created it, so a new one can be empty and unlocked.
        let is_new = now_ms.abs_diff(self.listed.written_ms) < HISTORY_CONTINUED_MS;
        let is_emptied = self.listed.bytes == 0 && !is_new;
        // While a segment is locked, its last line may just be in the middle of a write.
        let is_cut = !self.is_locked && (segment.is_torn || is_emptied);
        if segment.is_damaged || is_cut {
            gaps.push(gap(self.listed.started_ms, GapCause::Damaged));
        }
        // Holds and waits without an `Open` record are still recorded when they end, so they are
        // missing only while they go on, or if their daemon has died. After a closed segment, the
        // next one says whether the overflow lasts.
        if segment.closing.is_none()
            && let Some(from_ms) = segment.overflow_since_ms
        {
            gaps.push(gap(from_ms, GapCause::Missed));
        }
    }

    fn offer_open_holds(&self, segment: &Segment, now_ms: u64, open_holds: &mut OpenHolds) {
        let end = self.implied_end(segment.closing, now_ms);
        let alive_ms = self.alive_ms(now_ms);
        let rank = if end.is_some() { Rank::Over { alive_ms } } else { Rank::GoesOn { alive_ms } };
        for record in segment.open.values() {
            // Waits in a closed segment are skipped: one that goes on is repeated in the next.
            if record.is_hold || segment.closing.is_none() {
                open_holds.offer(*record, end, rank);
            }
        }
        for record in &segment.late {
            open_holds.offer(*record, None, Rank::Late);
        }
    }
}

/// What was read for earlier questions.
#[derive(Default)]
pub(super) struct Reader {
    /// By the names of their files.
    found: HashMap<String, FoundSegment>,
    /// The events of the segments in `found`. The last [`Reading`] refers to the same index.
    index: Rc<Index>,
    /// The number of the segment that was parsed last.
    last_number: u32,
    boards: ReadBoards<BoardAuthor>,
}

#[derive(Clone, Copy)]
pub(super) struct Scope {
    /// The start of the period that is asked for. All times here are on the directory's clock.
    pub(super) since_ms: u64,
    pub(super) now_ms: u64,
    /// When this process started: without segments, the history begins then.
    pub(super) started_ms: u64,
    pub(super) bytes_max: u64,
}

impl Reader {
    /// Brings the index up to date, and returns it with the gaps that were found.
    ///
    /// # Errors
    /// If the directory cannot be listed. A file that cannot be read is a gap.
    pub(super) fn read(&mut self, lock_dir: &LockDirectory, scope: Scope) -> io::Result<Reading> {
        let Scope { since_ms, now_ms, started_ms, bytes_max } = scope;
        let mut reading = Reading::new(since_ms, started_ms, Loader::new(lock_dir.dir.clone()));
        let unread = |from_ms, until_ms| Gap { from_ms, until_ms, cause: GapCause::Unread, node: String::new() };
        // Segments that are no longer listed stay in `before`, and are dropped with it.
        let mut before = std::mem::take(&mut self.found);
        if let Some(history) = HistoryDirectory::find(&lock_dir.dir)? {
            let mut bytes_left = bytes_max;
            // The budget of bytes goes to the latest segments first.
            for listed in history.list()?.into_iter().rev() {
                let name = listed.name.clone();
                let from_ms = listed.started_ms;
                reading.begins_ms = reading.begins_ms.min(from_ms);
                match self.read_one(&history, listed, before.remove(&name), scope, &mut bytes_left) {
                    Ok(found) => {
                        self.found.insert(name, found);
                    }
                    // The segment is unreadable or over the budget. It may still be written, so its
                    // gap lasts until now.
                    Err(_) => reading.gaps.push(unread(from_ms, now_ms)),
                }
            }
        }
        // Neither these gaps nor events that fail to load have a known start, so they begin at 0.
        match earlier::gaps(lock_dir, &mut self.boards, 0, now_ms) {
            Ok(gaps) => reading.gaps.extend(gaps),
            Err(_) => reading.gaps.push(unread(0, now_ms)),
        }
        self.join(&mut reading, now_ms);
        if reading.loader.take_missed() {
            reading.gaps.push(unread(0, now_ms));
        }
        Ok(reading)
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.found.values().filter_map(|found| found.content.as_ref())
    }

    fn join(&mut self, reading: &mut Reading, now_ms: u64) {
        let mut open_holds = OpenHolds::default();
        for found in self.found.values() {
            let Some(segment) = &found.content else { continue };
            reading.loader.segments.insert(segment.number, found.listed.name.clone());
            reading.pruned_ms = reading.pruned_ms.max(segment.pruned_ms.min(now_ms));
            found.add_gaps(segment, now_ms, &mut reading.gaps);
            found.offer_open_holds(segment, now_ms, &mut open_holds);
        }
        let index = Rc::make_mut(&mut self.index);
        // This also drops the events that the last reading pieced together in memory.
        index.keep_segments(|number| reading.loader.segments.contains_key(&number));
        open_holds.add_to(index, &mut reading.loader);
        // A stable sort would need room for a copy.
        index.entries.sort_unstable_by_key(|entry| (entry.order(), entry.location));
        reading.index = Rc::clone(&self.index);
    }

    /// Returns a listed segment in its present state. `before` is what the last reading found of
    /// it. It is parsed only if the `scope` needs it, and `before` has no up-to-date content.
    fn read_one(
        &mut self,
        history: &HistoryDirectory,
        listed: ListedSegment,
        before: Option<FoundSegment>,
        scope: Scope,
        bytes_left: &mut u64,
    ) -> io::Result<FoundSegment> {
        // A segment that was unlocked and is listed as before cannot have changed. One that was
        // locked is always opened, since an NFS client may list it as it was a minute ago.
        let is_final = before.as_ref().is_some_and(|found| !found.is_locked && found.listed == listed);
        let before = match before {
            Some(found) if is_final && !found.is_needed(scope) => return Ok(FoundSegment { content: None, ..found }),
            Some(found) if is_final && found.content.is_some() => {
                charge(bytes_left, found.listed.bytes)?;
                return Ok(found);
            }
            before => before,
        };

        let open = history.open(&listed.name)?;
        let died_ms = open.file.noted_death_ms().and_then(|died_ms| died_ms.try_into().ok());
        let listed = ListedSegment { bytes: open.bytes, written_ms: open.written_ms, ..listed };
        let mut found = FoundSegment { listed, is_locked: open.is_locked, died_ms, content: None };
        if !found.is_needed(scope) {
            return Ok(found);
        }
        charge(bytes_left, open.bytes)?;
        if let Some(before) = before
            && before.listed == found.listed
        {
            found.content = before.content;
        }
        if found.content.is_none() {
            // A new number makes `join` drop the index entries of the previous parse. Number 0 is
            // skipped, since the loader uses it for events in memory.
            self.last_number = self.last_number.checked_add(1).unwrap_or(1);
            found.content = Some(Segment::parse(open.into_content(), self.last_number, Rc::make_mut(&mut self.index))?);
        }
        Ok(found)
    }
}

fn charge(bytes_left: &mut u64, bytes: u64) -> io::Result<()> {
    if bytes > *bytes_left {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    *bytes_left -= bytes;
    Ok(())
}
