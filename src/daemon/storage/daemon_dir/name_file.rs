//! Small files that the daemons keep for names, in directories of `.distrilock/`: one file for each
//! name. They outlive the lock, the session and the daemon. Every daemon of every release holds the
//! name's lock while it reads or writes a stamp or an end file, except when it reads for display.
//! The file of a sequence number has a lock of its own (`sequence::records`).
//!
//! Names may have a date in them, so such files pile up. Each directory has a limit. Where there
//! are many files, creating one first deletes a few that have expired.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use super::tally::{Tally, Version, version};
use super::{DaemonDir, Folder, SharedFile, if_exists, is_hard_link, is_no_file, timestamp_ms, unix_time};
use crate::base::shortage::is_shortage;
use crate::daemon::storage::lock_directory::Files;
use crate::limits::{STAMP_KEPT_MS, STAMPS_DELETED_AT_ONCE, STAMPS_LOOKED_AT, STAMPS_MANY, STAMPS_MAX};
use distrilock_engine::fault::{Cause, Operation};
use distrilock_engine::time::{Millis, UnixTime};
use distrilock_protocol::name::LockName;

/// One kind of per-name file, such as the stamps: where the files are, and when they expire.
#[derive(Debug)]
pub(crate) struct NameFileKind {
    /// Their directory in `.distrilock/`.
    pub(crate) folder: &'static str,
    /// How their names end: no longer than that of a lock file, so that the longest name fits.
    pub(crate) suffix: &'static str,
    /// The most that one can contain.
    pub(crate) bytes_max: usize,
    /// Returns whether a file with this content may be deleted, at this time on the file system's
    /// clock.
    pub(crate) is_expired: fn(&[u8], UnixTime) -> bool,
    /// Returns for how long after its last write a file with this content has to stay even if an
    /// operator wants it removed: the period of its job. Somebody else's text always has to.
    pub(crate) needed_for: fn(&[u8]) -> Millis,
}

/// How many files of one kind there are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileCount {
    pub(crate) files: usize,
    /// The state of their directory when they were counted.
    version: Option<Version>,
    /// Whether two counts have found that state. One can miss a change in the same clock tick.
    is_settled: bool,
}

impl NameFileKind {
    /// Returns the lock that a per-name file, such as the record of a job's last run, belongs to.
    /// Returns `None` unless the file's name is a valid lock name with the expected suffix, so that
    /// listings and counts skip foreign files.
    fn name_of(&self, file_name: &str) -> Option<LockName> {
        let name = file_name.strip_suffix(self.suffix)?;
        LockName::parse(name.as_bytes()).ok()
    }

    /// Lists the lock names that have a file of this kind, so that old ones can be removed.
    pub(crate) fn names(&self, dir: &DaemonDir) -> io::Result<Vec<LockName>> {
        let Some(folder) = dir.subfolder_to_list(self.folder)? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for entry in folder.names()? {
            names.extend(self.name_of(&entry?));
        }
        Ok(names)
    }

    /// Counts the files of this kind, so that the daemon can warn before they reach their limit. It
    /// lists their directory only if that has changed since the `previous` count.
    pub(crate) fn count(&self, dir: &DaemonDir, previous: FileCount) -> io::Result<FileCount> {
        let Some(folder) = if_exists(dir.subfolder(self.folder))? else {
            return Ok(FileCount::default());
        };
        let version = version(&folder);
        let is_unchanged = version.is_some() && version == previous.version;
        if is_unchanged && previous.is_settled {
            return Ok(previous);
        }
        Ok(FileCount { files: self.names(dir)?.len(), version, is_settled: is_unchanged })
    }

    /// Reads an open file of this kind. It reads one byte beyond the limit, so that the caller can
    /// recognize a file that is too long.
    pub(crate) fn read(&self, file: &SharedFile) -> io::Result<Vec<u8>> {
        file.read_record(0, self.bytes_max + 1)
    }

    /// Calls `visit` with the lock name and content of each file of this kind, so that a listing
    /// can show the last runs of all jobs. This is for display only, since no lock keeps others
    /// from writing meanwhile. Returns how many files were not read, so that the listing can say
    /// that it is incomplete.
    ///
    /// # Errors
    /// If the directory cannot be read, or the system is short of resources.
    pub(crate) fn read_each(&self, dir: &DaemonDir, mut visit: impl FnMut(LockName, &[u8])) -> io::Result<usize> {
        let Some(folder) = dir.subfolder_to_list(self.folder)? else {
            return Ok(0);
        };
        let mut entries = folder.names()?;
        let mut unreadable = 0;
        // Daemons that add files at the same moment can exceed the limit a little.
        for entry in entries.by_ref().take(2 * STAMPS_MAX) {
            let entry = entry?;
            let Some(name) = self.name_of(&entry) else {
                continue;
            };
            match folder.open(&entry).and_then(|file| self.read(&file)) {
                Ok(bytes) => visit(name, &bytes),
                Err(error) if is_shortage(&error) => return Err(error),
                // The entry is gone, or is not a daemon's file, so nothing was missed.
                Err(error) if is_no_file(&error) && !is_hard_link(&error) => {}
                Err(_) => unreadable += 1,
            }
        }
        let beyond_limit = entries.take(STAMPS_MAX).count();
        Ok(unreadable + beyond_limit)
    }
}

/// The file of one kind for one name. It need not exist.
pub(crate) struct NameFile<'a> {
    files: &'a Files,
    kind: &'static NameFileKind,
    /// What it is called in the directory.
    file: String,
}

impl<'a> NameFile<'a> {
    /// Returns a handle to a small file that the daemons keep about the lock `name`. `kind` says
    /// which one, such as the record of its job's last run. This makes no file call, and the file
    /// need not exist.
    pub(crate) fn of(files: &'a Files, kind: &'static NameFileKind, name: &LockName) -> Self {
        Self { files, kind, file: format!("{name}{}", kind.suffix) }
    }

    /// Returns the full path of this small file about a lock, such as
    /// `DIR/.distrilock/stamps/NAME.run`. Callers use it to name the file in errors, and to find
    /// the directories above it. The file need not exist.
    pub(crate) fn path(&self) -> PathBuf {
        self.files.dir.path.join(self.kind.folder).join(&self.file)
    }

    /// Reads what is recorded for this lock name, such as its job's last run. Returns `None` if
    /// there is no file, which is normal: it is created only by the first write, and may have
    /// expired since.
    pub(crate) fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.open()? else {
            return Ok(None);
        };
        let bytes = self.kind.read(&file)?;
        Ok(Some(bytes))
    }

    /// Opens the file with this lock name's record, such as its job's last run, without creating
    /// anything. Returns `None` if it or its directory does not exist. Both are created only by the
    /// first write, so that just means that nothing is recorded.
    pub(crate) fn open(&self) -> io::Result<Option<SharedFile>> {
        let Some(folder) = if_exists(self.files.dir.subfolder(self.kind.folder))? else {
            return Ok(None);
        };
        if_exists(folder.open(&self.file))
    }

    /// Opens the file with this lock name's record in order to write it, and creates it if it does
    /// not exist. It tries to open first, because only a new file has to pass the limit on the
    /// number of files, which may take listing the directory.
    pub(crate) fn open_or_create(&self) -> Result<SharedFile, Cause> {
        match self.open().map_err(write_failed)? {
            Some(file) => Ok(file),
            None => self.create(),
        }
    }

    /// Overwrites the beginning of the open file with `text`, without truncating it. The text is a
    /// record about this lock name, such as its job's last run, which the name's next holder has to
    /// see.
    pub(crate) fn write(&self, file: &SharedFile, text: &[u8]) -> Result<(), Cause> {
        file.write_all_at(text, 0).map_err(write_failed)?;
        // On a network file system the next holder may be on another host, so the text has to
        // reach the server before the lock is released.
        if self.files.network().is_some() {
            file.sync_all().map_err(write_failed)?;
        }
        Ok(())
    }

    /// Returns whether the file has to stay when an operator removes old records: it was written
    /// less than `idle` before `now`, or its job still depends on it. A missing file need not.
    pub(crate) fn is_needed(&self, idle: Millis, now: UnixTime) -> io::Result<bool> {
        let Some(file) = self.open()? else {
            return Ok(false);
        };
        let metadata = file.metadata()?;
        let written = unix_time(timestamp_ms(metadata.mtime(), metadata.mtime_nsec()));
        let age = Millis(now.0.saturating_sub(written.0));
        let needed_for = (self.kind.needed_for)(&self.kind.read(&file)?);
        Ok(age < idle.max(needed_for))
    }

    /// Deletes the file, if there is one, to make room for other names. The caller holds the name's
    /// lock, so that no holder is using the record.
    pub(crate) fn remove(&self) -> io::Result<()> {
        if let Some(folder) = if_exists(self.files.dir.subfolder(self.kind.folder))? {
            if_exists(folder.remove(&self.file).map_err(io::Error::from))?;
        }
        Ok(())
    }

    /// Creates the file, and its directory if necessary. Names may contain dates, so such files
    /// pile up, and their directory has a limit. Fails with `StampsFull` if that is reached.
    fn create(&self) -> Result<SharedFile, Cause> {
        let dir = &self.files.dir;
        let folder_name = self.kind.folder;
        dir.create_subfolder(folder_name).map_err(write_failed)?;
        let folder = dir.subfolder(folder_name).map_err(write_failed)?;
        let mode = dir.file_mode().map_err(write_failed)?;
        // A stored count of the files, if it is still valid, shows that there is room. That saves
        // listing a large directory.
        let tally = match Tally::read(dir, folder_name, &folder) {
            Some(tally) => tally,
            None => self.make_room_and_count(&folder)?,
        };
        let file = folder.create(&self.file, mode).map_err(write_failed)?;
        tally.add(dir, folder_name, &folder, mode);
        Ok(file)
    }

    /// Makes sure that there is room before a per-name file is created. Names may contain dates, so
    /// such files pile up, and their directory has a limit. This counts them, deletes a few expired
    /// ones if there are many, and fails with `StampsFull` if there is still no room. The caller
    /// stores the returned count, so that the next creation need not list the directory.
    fn make_room_and_count(&self, folder: &Folder) -> Result<Tally, Cause> {
        let entries = folder.names().map_err(write_failed)?;
        // Entries that cannot be read, or are not files of this kind, do not count.
        let names: Vec<LockName> = entries.flatten().filter_map(|entry| self.kind.name_of(&entry)).collect();
        let deleted = if names.len() >= STAMPS_MANY { delete_old(self.files, self.kind, folder, &names) } else { 0 };
        let left = names.len() - deleted;
        if left >= STAMPS_MAX {
            return Err(Cause::StampsFull);
        }
        Ok(Tally::counted(left, deleted))
    }
}

/// Describes an error that kept a per-name file from being written.
#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it")]
fn write_failed(error: io::Error) -> Cause {
    Cause::io(Operation::WriteStamp, &error)
}

/// Deletes a few expired files of this `kind` among those of `names`, to make room in their
/// directory, and returns how many. A client is waiting for this, so each call examines only some
/// of the names. `names` must not be empty.
pub(crate) fn delete_old(files: &Files, kind: &'static NameFileKind, folder: &Folder, names: &[LockName]) -> usize {
    debug_assert!(!names.is_empty(), "only a directory with many files is pruned");
    // Nothing is deleted on a network file system. If this host is cut off meanwhile, the deletion
    // may take effect after another host has written a new run into the same file (decision 8).
    if files.network().is_some() {
        return 0;
    }
    // Without the time, no file is known to have expired.
    let Ok(now) = files.dir.time() else {
        return 0;
    };
    // The time picks the starting point, so that each call examines different names.
    let start = usize::try_from(now.0).unwrap_or_default() % names.len();
    let rotated = names[start..].iter().chain(&names[..start]);
    let mut attempts = 0;
    let mut deleted = 0;
    for name in rotated.take(STAMPS_LOOKED_AT) {
        if attempts == STAMPS_DELETED_AT_ONCE {
            break;
        }
        if !was_written_long_ago(kind, folder, name, now) {
            continue;
        }
        attempts += 1;
        if delete_if_expired(files, kind, folder, name, now) {
            deleted += 1;
        }
    }
    deleted
}

/// Returns whether a name's file is a candidate for deletion when its directory needs room: it was
/// last modified more than [`STAMP_KEPT_MS`] before or after `now`. Deleting takes the name's lock,
/// and this one stat(2) spares that for recent files. The caller still checks the content.
fn was_written_long_ago(kind: &NameFileKind, folder: &Folder, name: &LockName, now: UnixTime) -> bool {
    let Ok(stat) = folder.stat(&format!("{name}{}", kind.suffix)) else {
        return false;
    };
    let modified = unix_time(timestamp_ms(stat.st_mtime, 0));
    let distance = Millis(now.0.abs_diff(modified.0));
    distance > Millis(STAMP_KEPT_MS)
}

/// Deletes a name's record, such as its job's last run, if it has expired, to make room in a
/// directory whose number of files is limited. Returns whether it did. A holder of the name may be
/// using the file, so this tries the name's lock, and gives up if it is not free.
fn delete_if_expired(
    files: &Files,
    kind: &'static NameFileKind,
    folder: &Folder,
    name: &LockName,
    now: UnixTime,
) -> bool {
    let file = NameFile::of(files, kind, name);
    // The age and the content are read under the lock, so that no holder can renew the file before
    // the deletion. A file that cannot be locked, read or removed just stays.
    let deletion = files.while_unused(name, || {
        if was_written_long_ago(kind, folder, name, now)
            && let Ok(Some(text)) = file.read()
            && (kind.is_expired)(&text, now)
        {
            return folder.remove(&file.file).is_ok();
        }
        false
    });
    matches!(deletion, Ok(Some(true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Like a sequence number, these files have no time in them.
    const UNDATED: NameFileKind = NameFileKind {
        folder: "undated",
        suffix: ".u",
        bytes_max: 16,
        is_expired: |_, _| true,
        needed_for: |_| Millis::ZERO,
    };

    /// A file was chosen for its age, but a holder has written it before the deletion got the lock.
    /// It stays until it is old again.
    #[test]
    fn a_file_that_was_renewed_meanwhile_stays() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let named = NameFile::of(&files, &UNDATED, &name);
        named.write(&named.open_or_create().unwrap(), b"42").unwrap();
        let folder = files.dir.subfolder(UNDATED.folder).unwrap();

        let now = files.dir.time().unwrap();
        assert!(!delete_if_expired(&files, &UNDATED, &folder, &name, now));
        assert!(named.path().exists());

        let much_later = UnixTime(now.0 + 2 * STAMP_KEPT_MS);
        assert!(delete_if_expired(&files, &UNDATED, &folder, &name, much_later));
    }
}
