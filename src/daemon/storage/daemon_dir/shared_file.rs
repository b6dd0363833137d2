//! [`SharedFile`]: an open file of `.distrilock/`, which other daemons may use at the same time.

use std::fs::{File, Metadata, Permissions};
use std::io::{self, Read};
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

use crate::daemon::storage::ofd_lock;
use crate::daemon::storage::ranges::Range;
use distrilock_engine::Mode;

/// The bit of a file's mode that says that its change time is when its daemon died.
const DIED_MODE: u32 = 0o100;

/// A file with byte-range locks and bounded reads.
#[derive(Debug)]
pub(crate) struct SharedFile(pub(crate) File);

impl Deref for SharedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl SharedFile {
    /// Locks a range. Returns false if another open file's lock is in the way.
    pub(crate) fn lock_range(&self, mode: Mode, range: Range) -> io::Result<bool> {
        Ok(ofd_lock::set(&self.0, Some(mode), range)?)
    }

    pub(crate) fn unlock_range(&self, range: Range) -> io::Result<bool> {
        Ok(ofd_lock::set(&self.0, None, range)?)
    }

    /// Whether another open file has locked any part of a range.
    pub(crate) fn is_locked(&self, range: Range) -> io::Result<bool> {
        Ok(ofd_lock::in_the_way(&self.0, Mode::Exclusive, range)?.is_some())
    }

    /// Reads a small record with a single call, which is one round trip to a file server.
    pub(crate) fn read_record(&self, offset: u64, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; bytes_max];
        let count = self.read_at(&mut bytes, offset)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Reads into zeroed bytes, and returns whether the file had them all. Those beyond its end
    /// stay as they are.
    pub(crate) fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
        match self.read_exact_at(bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
            read => read.map(|()| true),
        }
    }

    /// Reads a file that has just been opened, into a buffer that starts with this `capacity`.
    pub(crate) fn read_all(&self, capacity: usize, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(capacity);
        (&self.0).take(bytes_max).read_to_end(&mut bytes).map(|_| bytes)
    }

    /// Replaces the content in place, and waits for the disk. A rename would be simpler, but that
    /// of a host which is cut off may take effect after another host's change (decision 8); a file
    /// server refuses the write of a host that has lost its lock.
    pub(crate) fn replace(&self, content: &[u8]) -> io::Result<()> {
        self.write_all_at(content, 0)?;
        self.set_len(content.len() as u64)?;
        self.sync_all()
    }

    /// Sets the mode if possible: the file may be another user's, and some file systems have none.
    pub(crate) fn set_mode(&self, mode: u32) {
        let _ = self.set_permissions(Permissions::from_mode(mode));
    }

    /// Whether nobody has deleted it.
    pub(crate) fn is_linked(&self) -> bool {
        self.metadata().is_ok_and(|metadata| metadata.nlink() > 0)
    }

    /// When its daemon died, on the clock that stamps files, if that was [noted](note_death).
    pub(crate) fn noted_death_ms(&self) -> Option<i64> {
        let found = self.metadata().ok().filter(|found| found.mode() & DIED_MODE != 0)?;
        Some(timestamp_ms(found.ctime(), found.ctime_nsec()))
    }
}

/// Notes in a daemon's file that the daemon has just died, and unlocks the file. Changing the mode
/// sets the change time, and leaves the modification time, from which ages count (inode(7)).
pub(crate) fn note_death(file: OwnedFd) {
    let file = SharedFile(file.into());
    let _ = file.metadata().map(|found| file.set_mode(found.mode() | DIED_MODE));
}

/// A time of stat(2) in milliseconds since 1970. The types of its fields differ by architecture.
pub(crate) fn timestamp_ms(seconds: impl Into<i64>, nanoseconds: impl TryInto<i64>) -> i64 {
    seconds.into().saturating_mul(1000).saturating_add(nanoseconds.try_into().unwrap_or(0) / 1_000_000)
}

pub(crate) fn modified_ms(metadata: &Metadata) -> i64 {
    timestamp_ms(metadata.mtime(), metadata.mtime_nsec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A long content is replaced by a short one, and read in every way.
    #[test]
    fn reads_stop_at_the_end_or_at_their_bound() {
        let (file, mut bytes) = (SharedFile(tempfile::tempfile().unwrap()), [0; 3]);
        file.replace(b"a long text").and_then(|()| file.replace(b"abc")).unwrap();
        assert_eq!(file.read_record(1, 9).unwrap(), b"bc");
        assert_eq!((file.fill(&mut bytes, 1).unwrap(), &bytes), (false, b"bc\0"));
        assert_eq!((file.fill(&mut bytes, 0).unwrap(), &bytes), (true, b"abc"));
        assert_eq!(file.read_all(0, 2).unwrap(), b"ab");
    }
}
