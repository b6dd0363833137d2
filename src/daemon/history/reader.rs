//! [`Reader`]: reads the segments of all daemons, and joins them into one index of events. It keeps
//! that, so that a further question indexes only the segments that have changed.

use std::collections::HashMap;
use std::io;
use std::rc::Rc;

use super::earlier::{self, BoardAuthor};
use super::entry::Index;
use super::loader::Loader;
use super::reading::Reading;
use super::record::{Closing, Gap, GapCause};
use super::segment::Segment;
use super::segment_file::{HistoryFolder, ListedSegment};
use super::unended::{End, Unended};
use super::writer::NO_END;
use crate::daemon::boards::board_file::ReadBoards;
use crate::daemon::storage::LockDirectory;
use crate::limits::HISTORY_CONTINUED_MS;

/// A segment, and what has become of its process.
struct Found {
    listed: ListedSegment,
    is_locked: bool,
    /// When its daemon died, if its keeper has noted that.
    died_ms: Option<u64>,
    /// `None`: it is older than anybody has asked for.
    content: Option<Segment>,
}

impl Found {
    /// The last time at which its process is known to have lived.
    fn alive_ms(&self, now_ms: u64) -> u64 {
        if self.is_locked { now_ms } else { self.listed.written_ms.max(self.died_ms.unwrap_or(0)) }
    }

    /// When and how the holds have ended that have no end in any segment; `None`: they go on.
    fn end(&self, closing: Option<Closing>, now_ms: u64) -> Option<End> {
        let alive_ms = self.listed.written_ms.max(self.died_ms.unwrap_or(0));
        match closing {
            None if self.is_locked => None,
            None if self.died_ms.is_some() => Some((alive_ms, "its daemon died")),
            None => Some((alive_ms, "its daemon died, at this time or later")),
            Some(Closing::Stop) => Some((alive_ms, "its daemon stopped")),
            Some(Closing::Full | Closing::Restart) if now_ms.saturating_sub(alive_ms) < HISTORY_CONTINUED_MS => None,
            Some(Closing::Full | Closing::Restart) => Some((alive_ms, NO_END)),
        }
    }
}

#[derive(Default)]
pub(super) struct Reader {
    found: HashMap<String, Found>,
    /// The last reading shares it.
    index: Rc<Index>,
    /// The number of the segment that was parsed last.
    last_number: u32,
    boards: ReadBoards<BoardAuthor>,
}

/// What is to be read.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    pub(super) since_ms: u64,
    pub(super) now_ms: u64,
    /// When this process started: without segments, the history begins then.
    pub(super) started_ms: u64,
    /// How much is read at most.
    pub(super) bytes_max: u64,
}

impl Reader {
    /// # Errors
    /// If the directory cannot be listed. A file that cannot be read is a gap.
    pub(super) fn read(&mut self, files: &LockDirectory, scope: Scope) -> io::Result<Reading> {
        let Scope { since_ms, now_ms, started_ms, bytes_max } = scope;
        let mut reading = Reading::new(since_ms, started_ms, Loader::new(files.dir.clone()));
        let unread = |from_ms, until_ms| Gap { from_ms, until_ms, cause: GapCause::Unread, node: String::new() };
        let mut before = std::mem::take(&mut self.found);
        if let Some(folder) = HistoryFolder::find(&files.dir)? {
            let mut bytes_left = bytes_max;
            for listed in folder.list()?.into_iter().rev() {
                reading.begins_ms = reading.begins_ms.min(listed.started_ms);
                let (name, gap) = (listed.name.clone(), unread(listed.started_ms, now_ms));
                match self.read_one(&folder, listed, before.remove(&name), scope, &mut bytes_left) {
                    Ok(found) => drop(self.found.insert(name, found)),
                    Err(_) => reading.gaps.push(gap),
                }
            }
        }
        match earlier::gaps(files, &mut self.boards, 0, now_ms) {
            Ok(gaps) => reading.gaps.extend(gaps),
            Err(_) => reading.gaps.push(unread(0, now_ms)),
        }
        self.join(&mut reading, now_ms);
        if reading.loader.take_missed() {
            reading.gaps.push(unread(0, now_ms));
        }
        Ok(reading)
    }

    /// Returns the segments of the last reading.
    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.found.values().filter_map(|found| found.content.as_ref())
    }

    fn join(&mut self, reading: &mut Reading, now_ms: u64) {
        let mut unended = Unended::default();
        for found in self.found.values() {
            let Some(segment) = &found.content else { continue };
            reading.loader.segments.insert(segment.number, found.listed.name.clone());
            reading.gaps.extend(segment.gaps.iter().cloned());
            reading.pruned_ms = reading.pruned_ms.max(segment.pruned_ms.min(now_ms));
            let alive_ms = found.alive_ms(now_ms);
            let gap =
                |cause| Gap { from_ms: found.listed.started_ms, until_ms: alive_ms, cause, node: segment.node.clone() };
            reading.gaps.extend(segment.is_off.then(|| gap(GapCause::Off)));
            let is_cut = !found.is_locked && (segment.is_torn || found.listed.bytes == 0);
            reading.gaps.extend((segment.is_damaged || is_cut).then(|| gap(GapCause::Damaged)));
            let unlisted_ms = segment.unlisted_ms.filter(|_| segment.closing.is_none());
            reading.gaps.extend(unlisted_ms.map(|from_ms| Gap { from_ms, ..gap(GapCause::Missed) }));
            let end = found.end(segment.closing, now_ms);
            // A wait that goes on is in the next segment, which may be all that there is of it.
            for record in segment.open.values().filter(|record| record.is_hold || segment.closing.is_none()) {
                unended.offer(*record, end, (false, end.is_none(), alive_ms));
            }
            segment.late.iter().for_each(|record| unended.offer(*record, None, (true, false, 0)));
        }
        let index = Rc::make_mut(&mut self.index);
        index.keep_segments(|number| reading.loader.segments.contains_key(&number));
        unended.add_to(index, &mut reading.loader);
        // A stable sort would need room for a copy.
        index.entries.sort_unstable_by_key(|entry| (entry.order(), entry.location));
        reading.index = Rc::clone(&self.index);
    }

    /// Reads a segment, unless it is as it was `before`, or too old.
    fn read_one(
        &mut self,
        folder: &HistoryFolder,
        listed: ListedSegment,
        before: Option<Found>,
        scope: Scope,
        bytes_left: &mut u64,
    ) -> io::Result<Found> {
        let is_needed =
            |found: &Found| found.alive_ms(scope.now_ms).saturating_add(HISTORY_CONTINUED_MS) >= scope.since_ms;
        let mut take_room =
            |bytes| bytes_left.checked_sub(bytes).map(|left| *bytes_left = left).ok_or(io::ErrorKind::FileTooLarge);
        // An NFS client may list a file as it was a minute ago, so one in use is opened in any
        // case.
        let is_settled = |found: &Found| !found.is_locked && found.listed == listed;
        let before = match before {
            Some(found) if is_settled(&found) && !is_needed(&found) => return Ok(Found { content: None, ..found }),
            Some(found) if is_settled(&found) && found.content.is_some() => {
                take_room(found.listed.bytes)?;
                return Ok(found);
            }
            before => before,
        };
        let open = folder.open(&listed.name)?;
        let died_ms = open.file.noted_death_ms().and_then(|died_ms| died_ms.try_into().ok());
        let listed = ListedSegment { bytes: open.bytes, written_ms: open.written_ms, ..listed };
        let mut found = Found { listed, is_locked: open.is_locked, died_ms, content: None };
        if is_needed(&found) {
            take_room(open.bytes)?;
            let known = before.filter(|before| before.listed == found.listed).and_then(|before| before.content);
            found.content = Some(match known {
                Some(known) => known,
                None => {
                    self.last_number = self.last_number.checked_add(1).unwrap_or(1);
                    Segment::parse(open.into_content(), self.last_number, Rc::make_mut(&mut self.index))?
                }
            });
        }
        Ok(found)
    }
}
