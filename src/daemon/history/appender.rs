//! [`Appender`]: writes lines to this process's segment (see `segment_file`), begins a new one when
//! that is full or gone, and keeps the directory within its bound (see `prune`).

use std::io;

use super::prune::{Bound, prune};
use super::record::{Closing, Record};
use super::segment_file::{HistoryDirectory, OwnSegment};
use crate::daemon::storage::LockDirectory;
use crate::limits::HISTORY_SEGMENT_BYTES_MIN;

/// This process's current segment, and what is needed to begin the next one.
pub(super) struct Appender {
    bound: Bound,
    /// The first line of each segment.
    head: Vec<u8>,
    segment: Option<OwnSegment>,
    /// The write that takes the segment beyond this size is its last.
    full_bytes: u64,
    /// How much was written since the directory's size was last checked.
    unchecked_bytes: u64,
    /// Up to when segments were deleted, if that is not written yet; otherwise 0.
    pruned_ms: u64,
}

/// The input of one write. Its times are on the directory's clock.
pub(super) struct Batch<'a> {
    pub(super) lines: &'a [u8],
    /// When this process started, and what time it is.
    pub(super) started_ms: u64,
    pub(super) now_ms: u64,
    /// Set if this is the process's last write.
    pub(super) closing: Option<Closing>,
}

impl Appender {
    pub(super) fn new(bound: Bound, head: &Record) -> Self {
        Self { bound, head: head.line(), segment: None, full_bytes: 0, unchecked_bytes: 0, pruned_ms: 0 }
    }

    /// Whether the next lines continue a segment. Closes one that has lost its lock with the lease.
    /// This does not query the storage, so `writer` can ask it even in a round that writes nothing.
    pub(super) fn has_segment(&mut self, lock_dir: &LockDirectory) -> bool {
        if self.segment.as_ref().is_some_and(|segment| !segment.has_lock(lock_dir)) {
            self.segment = None;
        }
        self.segment.is_some()
    }

    /// Like [`Self::has_segment`], but also closes a segment that somebody has deleted or resized.
    pub(super) fn has_intact_segment(&mut self, lock_dir: &LockDirectory) -> bool {
        if self.segment.as_ref().is_some_and(|segment| !segment.has_lock(lock_dir) || !segment.is_intact()) {
            self.segment = None;
        }
        self.segment.is_some()
    }

    /// Appends a batch in one write. Before that, it prunes old segments if a check is due, and
    /// creates a segment if there is none. After a failed write, the next batch begins another
    /// segment.
    ///
    /// The caller asks [`Self::has_intact_segment`] first. If there is none, the batch has to
    /// repeat the holds and waits that go on.
    pub(super) fn append(&mut self, lock_dir: &LockDirectory, batch: &Batch<'_>) -> io::Result<()> {
        let mut text = if self.segment.is_some() { Vec::new() } else { self.head.clone() };
        text.extend(batch.lines);
        self.unchecked_bytes += text.len() as u64;
        if self.segment.is_none() || self.unchecked_bytes >= self.bound.unchecked_bytes() {
            if let Some(history) = HistoryDirectory::find(&lock_dir.dir)? {
                let own = self.segment.as_ref().map(OwnSegment::name);
                // This may be a new file, which takes a whole block.
                let needed = (text.len() as u64).max(HISTORY_SEGMENT_BYTES_MIN);
                prune(&history, self.bound, needed, own, batch.now_ms, &mut self.pruned_ms)?;
            }
            self.unchecked_bytes = 0;
        }
        if self.pruned_ms > 0 {
            text.extend(Record::Pruned(self.pruned_ms).line());
        }
        let mut segment = match self.segment.take() {
            Some(segment) => segment,
            None => {
                // A new segment begins by repeating all holds and waits that go on. It gets at
                // least twice that size, so that the repetition does not fill it.
                self.full_bytes = self.bound.segment_bytes().max(2 * text.len() as u64);
                OwnSegment::create(lock_dir, batch.started_ms)?
            }
        };
        let is_full = segment.bytes + text.len() as u64 > self.full_bytes;
        let closing = match batch.closing {
            None if is_full => Some(Closing::Full),
            closing => closing,
        };
        if let Some(closing) = closing {
            text.extend(Record::Closed(closing).line());
        }
        if let Err(error) = segment.append(&text) {
            // Empty files must not pile up on a full disk, and take the place of the history.
            if segment.bytes == 0 {
                segment.remove();
            }
            return Err(error);
        }
        self.pruned_ms = 0;
        // A closed segment is dropped here, which unlocks it.
        if closing.is_none() {
            self.segment = Some(segment);
        }
        Ok(())
    }
}
