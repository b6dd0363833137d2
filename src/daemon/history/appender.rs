//! [`Appender`]: writes lines to this process's segment, begins a new one when that is full or
//! gone, and keeps the directory within its bound.

use std::io;

use super::prune::{Bound, prune};
use super::record::{Closing, Record};
use super::segment_file::{HistoryFolder, OwnSegment};
use crate::daemon::storage::LockDirectory;
use crate::limits::HISTORY_SEGMENT_BYTES_MIN;

pub(super) struct Appender {
    bound: Bound,
    /// The first line of each segment.
    head: Vec<u8>,
    segment: Option<OwnSegment>,
    /// At which size the segment is closed.
    full_bytes: u64,
    /// How much was written since the directory was last looked at.
    unchecked_bytes: u64,
    /// Up to when segments were deleted, if that is not written yet; otherwise 0.
    pruned_ms: u64,
}

/// What is written at once.
pub(super) struct Batch<'a> {
    pub(super) lines: &'a [u8],
    /// When this process started, and what time it is.
    pub(super) started_ms: u64,
    pub(super) now_ms: u64,
    pub(super) closing: Option<Closing>,
}

impl Appender {
    pub(super) fn new(bound: Bound, head: &Record) -> Self {
        Self { bound, head: head.line(), segment: None, full_bytes: 0, unchecked_bytes: 0, pruned_ms: 0 }
    }

    /// Whether the next lines continue a segment. This asks the storage only if `is_thorough`.
    pub(super) fn continues(&mut self, files: &LockDirectory, is_thorough: bool) -> bool {
        self.segment.take_if(|segment| !segment.is_valid(files, is_thorough));
        self.segment.is_some()
    }

    /// Writes once. After a failure, the next lines begin another segment.
    pub(super) fn append(&mut self, files: &LockDirectory, batch: &Batch<'_>) -> io::Result<()> {
        let mut text = if self.segment.is_some() { Vec::new() } else { self.head.clone() };
        text.extend(batch.lines);
        self.unchecked_bytes += text.len() as u64;
        if self.segment.is_none() || self.unchecked_bytes >= self.bound.unchecked_bytes() {
            if let Some(folder) = HistoryFolder::find(&files.dir)? {
                let own = self.segment.as_ref().map(OwnSegment::name);
                let needed = (text.len() as u64).max(HISTORY_SEGMENT_BYTES_MIN);
                prune(&folder, (self.bound, needed), own, (batch.now_ms, &mut self.pruned_ms))?;
            }
            self.unchecked_bytes = 0;
        }
        if self.pruned_ms > 0 {
            text.extend(Record::Pruned(self.pruned_ms).line());
        }
        let mut segment = match self.segment.take() {
            Some(segment) => segment,
            None => {
                // What goes on is repeated in each segment, which must not take most of the room.
                self.full_bytes = self.bound.segment_bytes().max(2 * text.len() as u64);
                OwnSegment::create(files, batch.started_ms)?
            }
        };
        let is_full = segment.bytes + text.len() as u64 > self.full_bytes;
        let closing = batch.closing.or(is_full.then_some(Closing::Full));
        text.extend(closing.map(|closing| Record::Closed(closing).line()).unwrap_or_default());
        if let Err(error) = segment.append(&text) {
            // Empty files must not pile up on a full disk, and take the place of the history.
            if segment.bytes == 0 {
                segment.remove();
            }
            return Err(error);
        }
        self.pruned_ms = 0;
        self.segment = closing.is_none().then_some(segment);
        Ok(())
    }
}
