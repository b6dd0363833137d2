//! The files of the history, in `.distrilock/history/` (decision 42). Each is a segment: one
//! process appends to it, and has it locked for as long as it does. What the bytes mean is not
//! known here.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};

use rustix::fs::{AtFlags, Dir, OFlags, fstatvfs, statat, unlinkat};
use rustix::io::Errno;

use super::daemon_dir::{self, HISTORY};
use super::lock_directory::Files;
use super::ofd_lock;
use super::ranges::ALL;
use crate::base::kept::{Kept, KeptUntilDropped, keep};
use crate::limits::FOLDER_ENTRIES_MAX;
use distrilock_engine::Mode;

/// The segment to which this process appends.
#[derive(Debug)]
pub(crate) struct OwnSegment {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// Before the file, so that it is dropped first.
    _kept: KeptUntilDropped,
    file: File,
    /// When it was locked: a lease that is broken later has taken the lock away.
    pub(crate) epoch: u64,
}

impl OwnSegment {
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Whether it is as this process has left it: nobody has deleted it or cut it.
    pub(crate) fn is_intact(&self) -> bool {
        self.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0 && metadata.len() == self.bytes)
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
    pub(crate) file: File,
    /// Whether its process still writes to it.
    pub(crate) is_locked: bool,
    /// Newer than what is listed: opening a file makes an NFS client ask the server (nfs(5),
    /// "Close-to-open cache consistency").
    pub(crate) bytes: u64,
    pub(crate) written_ms: u64,
}

/// The directory of the segments, open.
#[derive(Debug)]
pub(crate) struct HistoryFolder {
    folder: OwnedFd,
    flags: OFlags,
}

impl Files {
    /// `None` if no daemon has written any history.
    pub(crate) fn history_folder(&self) -> io::Result<Option<HistoryFolder>> {
        match daemon_dir::open_folder(self.directory(), HISTORY) {
            Ok(folder) => {
                self.refresh_listing(&folder, "")?;
                Ok(Some(HistoryFolder { folder, flags: self.folder_flags() }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a segment of this process, which started at this time, and locks it. The keeper
    /// notes the daemon's death in it, as in a board.
    pub(crate) fn create_segment(&self, started_ms: u64) -> io::Result<OwnSegment> {
        let (directory, epoch) = (self.directory(), self.epoch());
        daemon_dir::create_like(directory, daemon_dir::create(directory)?.join(HISTORY))?;
        let folder = daemon_dir::open_folder(directory, HISTORY)?;
        let name = daemon_dir::unique_name(&format!("{started_ms}-"));
        let mode = daemon_dir::file_mode(fs::metadata(directory)?.mode());
        let file = daemon_dir::open_file_in(&folder, &name, self.folder_flags() | OFlags::CREATE | OFlags::EXCL, mode)?;
        if !ofd_lock::set(&file, Some(Mode::Exclusive), ALL)? {
            return Err(io::Error::other("another process has locked this daemon's new file"));
        }
        keep(file.as_raw_fd(), Some(Kept::Board));
        Ok(OwnSegment { name, bytes: 0, _kept: KeptUntilDropped(file.as_raw_fd()), file, epoch })
    }
}

impl HistoryFolder {
    /// The segments, the oldest first. Files of other names are somebody else's.
    pub(crate) fn list(&self) -> io::Result<Vec<ListedSegment>> {
        let mut listed = Vec::new();
        for entry in Dir::read_from(&self.folder)?.take(FOLDER_ENTRIES_MAX) {
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            let Some(started_ms) = name.split_once('-').and_then(|(number, _)| number.parse().ok()) else { continue };
            let found = match statat(&self.folder, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT | Errno::STALE) => continue,
                found => found?,
            };
            let written_ms = time_ms(found.st_mtime, found.st_mtime_nsec);
            let bytes = u64::try_from(found.st_size).unwrap_or(0);
            listed.push(ListedSegment { name: name.to_owned(), started_ms, bytes, written_ms });
        }
        listed.sort_by_key(|segment| segment.written_ms);
        Ok(listed)
    }

    /// How much room its file system has left, if that says so.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let found = fstatvfs(&self.folder).ok().filter(|found| found.f_blocks > 0)?;
        Some(found.f_bavail.saturating_mul(found.f_frsize))
    }

    pub(crate) fn open(&self, name: &str) -> io::Result<OpenSegment> {
        let file = daemon_dir::open_file_in(&self.folder, name, self.flags, 0)?;
        // Asked first: a process that ends in between has written what is read.
        let is_locked = ofd_lock::in_the_way(&file, Mode::Exclusive, ALL)?.is_some();
        let metadata = file.metadata()?;
        let written_ms = time_ms(metadata.mtime(), metadata.mtime_nsec());
        Ok(OpenSegment { file, is_locked, bytes: metadata.len(), written_ms })
    }

    /// Returns whether it is gone. Nobody uses its name again, so it does not matter when that
    /// takes effect.
    pub(crate) fn remove(&self, name: &str) -> bool {
        matches!(unlinkat(&self.folder, name, AtFlags::empty()), Ok(()) | Err(Errno::NOENT | Errno::STALE))
    }
}

impl OpenSegment {
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; usize::try_from(self.bytes).map_err(io::Error::other)?];
        self.file.read_exact_at(&mut content, 0)?;
        Ok(content)
    }
}

/// The types of these fields differ between architectures.
fn time_ms(seconds: impl TryInto<u64>, nanoseconds: impl TryInto<u64>) -> u64 {
    let (seconds, nanoseconds) = (seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0));
    seconds.saturating_mul(1000).saturating_add(nanoseconds / 1_000_000)
}
