//! The files of the history, in `.distrilock/history/` (decision 42). Each is a segment: one
//! process appends to it, and has it locked for as long as it does. What the bytes mean is not
//! known here.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::fstatvfs;
use rustix::io::Errno;

use crate::base::kept::Kept;
use crate::daemon::storage::daemon_dir::{Folder, HISTORY, OwnedFile, SharedFile, modified_ms, timestamp_ms};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::ranges::ALL;
use crate::limits::FOLDER_ENTRIES_MAX;

/// The segment to which this process appends.
#[derive(Debug)]
pub(crate) struct OwnSegment {
    owned: OwnedFile,
    pub(crate) bytes: u64,
}

impl OwnSegment {
    pub(crate) fn name(&self) -> &str {
        &self.owned.name
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.owned.file.write_all_at(bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Whether it is still locked and, if `is_thorough`, nobody has deleted it or cut it.
    pub(crate) fn is_valid(&self, files: &Files, is_thorough: bool) -> bool {
        let is_intact = || self.owned.file.metadata().is_ok_and(|found| found.nlink() > 0 && found.len() == self.bytes);
        self.owned.epoch == files.epoch() && (!is_thorough || is_intact())
    }

    pub(crate) fn remove(self) {
        self.owned.remove();
    }
}

/// A segment as the directory lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub(crate) name: String,
    /// When its process started, on the clock that stamps files.
    pub(crate) started_ms: u64,
    pub(crate) bytes: u64,
    pub(crate) written_ms: u64,
}

/// A segment that is open to be read.
#[derive(Debug)]
pub(crate) struct OpenSegment {
    pub(crate) file: SharedFile,
    /// Whether its process still writes to it.
    pub(crate) is_locked: bool,
    /// Newer than what is listed: opening a file makes an NFS client ask the server (nfs(5),
    /// "Close-to-open cache consistency").
    pub(crate) bytes: u64,
    pub(crate) written_ms: u64,
}

/// The directory of the segments, open.
#[derive(Debug)]
pub(crate) struct HistoryFolder(Folder);

impl Files {
    /// `None` if no daemon has written any history.
    pub(crate) fn history_folder(&self) -> io::Result<Option<HistoryFolder>> {
        Ok(self.dir.subfolder_to_list(HISTORY)?.map(HistoryFolder))
    }

    /// Creates a segment of this process, which started at this time, and locks it. The keeper
    /// notes the daemon's death in it, as in a board.
    pub(crate) fn create_segment(&self, started_ms: u64) -> io::Result<OwnSegment> {
        let owned = OwnedFile::create(&self.dir, Some(HISTORY), &format!("{started_ms}-"), self.epoch())?;
        owned.keep_as(Some(Kept::Board));
        Ok(OwnSegment { owned, bytes: 0 })
    }
}

impl HistoryFolder {
    /// The segments, the oldest first. Files of other names are somebody else's.
    pub(crate) fn list(&self) -> io::Result<Vec<ListedSegment>> {
        let mut listed = Vec::new();
        for name in self.0.names()?.take(FOLDER_ENTRIES_MAX) {
            let name = name?;
            let Some(started_ms) = name.split_once('-').and_then(|(number, _)| number.parse().ok()) else { continue };
            let found = match self.0.stat(&name) {
                Err(Errno::NOENT | Errno::STALE) => continue,
                found => found?,
            };
            let written_ms = timestamp_ms(found.st_mtime, found.st_mtime_nsec).try_into().unwrap_or(0);
            let bytes = u64::try_from(found.st_size).unwrap_or(0);
            listed.push(ListedSegment { name, started_ms, bytes, written_ms });
        }
        listed.sort_by_key(|segment| segment.written_ms);
        Ok(listed)
    }

    /// How much room its file system has left, if that says so.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let found = fstatvfs(&self.0.descriptor).ok().filter(|found| found.f_blocks > 0)?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    pub(crate) fn open(&self, name: &str) -> io::Result<OpenSegment> {
        let file = self.0.open(name)?;
        // Asked first: a process that ends in between has written what is read.
        let is_locked = file.is_locked(ALL)?;
        let metadata = file.metadata()?;
        let written_ms = modified_ms(&metadata).try_into().unwrap_or(0);
        Ok(OpenSegment { file, is_locked, bytes: metadata.len(), written_ms })
    }

    /// Returns whether it is gone. Nobody uses its name again, so it does not matter when that
    /// takes effect.
    pub(crate) fn remove(&self, name: &str) -> bool {
        matches!(self.0.remove(name), Ok(()) | Err(Errno::NOENT | Errno::STALE))
    }
}

impl OpenSegment {
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; usize::try_from(self.bytes).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut content, 0)?;
        Ok(content)
    }
}
