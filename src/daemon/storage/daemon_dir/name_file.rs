//! Small files that the daemons keep for names, in directories of `.distrilock/`: one file for each
//! name. They outlive the lock, the session and the daemon. Every daemon of every release holds the
//! name's lock while it reads or writes a stamp or an end file, except when it reads for display.
//! The file of a sequence number has a lock of its own (`sequence::records`).
//!
//! Names may have a date in them, so such files pile up. `room` creates them within a limit, and
//! deletes old ones.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

use super::retention::{Relevance, Retention};
use super::tally::{Version, version};
use super::{DaemonDir, SharedFile, if_exists, is_hard_link, is_no_file, refresh, timestamp_ms, unix_time};
use crate::base::shortage::is_shortage;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::limits::STAMPS_MAX;
use distrilock_engine::fault::{Cause, Operation};
use distrilock_engine::time::UnixTime;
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
    /// Returns what may depend on a file with this content, which decides when it expires.
    pub(crate) relevance: fn(&[u8]) -> Relevance,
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
    pub(super) fn name_of(&self, file_name: &str) -> Option<LockName> {
        let name = file_name.strip_suffix(self.suffix)?;
        LockName::parse(name.as_bytes()).ok()
    }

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

    /// Lists the directory only if it has changed since the `previous` count.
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

    /// Reads one byte beyond the limit, so that the caller can recognize a file that is too long.
    pub(crate) fn read(&self, file: &SharedFile) -> io::Result<Vec<u8>> {
        file.read_record(0, self.bytes_max + 1)
    }

    /// Calls `visit` with the lock name of each wanted file of this kind, and with its content or
    /// the error of reading it. This is for display only, since no lock keeps others from writing
    /// meanwhile. Returns how many files that may be a daemon's were not read, so that a listing
    /// can say that it is incomplete.
    ///
    /// # Errors
    /// If the directory cannot be read, or the system is short of resources.
    pub(crate) fn read_each(
        &self,
        dir: &DaemonDir,
        is_wanted: impl Fn(&LockName) -> bool,
        mut visit: impl FnMut(&LockName, io::Result<Vec<u8>>),
    ) -> io::Result<usize> {
        let Some(folder) = dir.subfolder_to_list(self.folder)? else {
            return Ok(0);
        };
        let mut entries = folder.names()?;
        let mut unreadable = 0;
        // Daemons that add files at the same moment can exceed the limit a little.
        for entry in entries.by_ref().take(2 * STAMPS_MAX) {
            let entry = entry?;
            let Some(name) = self.name_of(&entry).filter(&is_wanted) else {
                continue;
            };
            match folder.open(&entry).and_then(|file| self.read(&file)) {
                Ok(bytes) => visit(&name, Ok(bytes)),
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => {
                    // An entry that is gone, or is not a daemon's file, hides no record.
                    if !is_no_file(&error) || is_hard_link(&error) {
                        unreadable += 1;
                    }
                    visit(&name, Err(error));
                }
            }
        }
        let beyond_limit = entries.take(STAMPS_MAX).count();
        Ok(unreadable + beyond_limit)
    }
}

/// The file of one kind for one name. It need not exist.
pub(crate) struct NameFile<'a> {
    pub(super) lock_dir: &'a LockDirectory,
    pub(super) kind: &'static NameFileKind,
    /// What it is called in the directory.
    pub(super) file: String,
}

impl<'a> NameFile<'a> {
    pub(crate) fn new(lock_dir: &'a LockDirectory, kind: &'static NameFileKind, name: &LockName) -> Self {
        Self { lock_dir, kind, file: format!("{name}{}", kind.suffix) }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.lock_dir.dir.path.join(self.kind.folder).join(&self.file)
    }

    /// Returns `None` if there is no file, which is normal: only the first write creates it, and it
    /// may have expired since.
    pub(crate) fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let Some(file) = self.open()? else {
            return Ok(None);
        };
        let bytes = self.kind.read(&file)?;
        Ok(Some(bytes))
    }

    pub(crate) fn open(&self) -> io::Result<Option<SharedFile>> {
        let Some(folder) = if_exists(self.lock_dir.dir.subfolder(self.kind.folder))? else {
            return Ok(None);
        };
        if self.lock_dir.network().is_some() {
            // Another host may have deleted the file, and a cached name would still lead to it.
            refresh(&folder.descriptor, "")?;
        }
        if_exists(folder.open(&self.file))
    }

    /// Overwrites the beginning of the file, without truncating it, and waits for the disk. The
    /// next holder may be on another host, or follow a loss of power, and must not repeat the run.
    pub(crate) fn write(&self, file: &SharedFile, text: &[u8]) -> Result<(), Cause> {
        if self.lock_dir.network().is_some() {
            file.write_all_at(text, 0).map_err(write_failed)?;
            return file.sync_all().map_err(write_failed);
        }
        // The name comes first, so that whoever finds a text in the file can rely on it.
        let is_new = file.metadata().map_err(write_failed)?.len() == 0;
        if is_new {
            self.sync_name().map_err(write_failed)?;
        }
        file.write_all_at(text, 0).map_err(write_failed)?;
        file.sync_data().map_err(write_failed)
    }

    pub(crate) fn sync_name(&self) -> io::Result<()> {
        self.lock_dir.dir.sync_names(Some(self.kind.folder))
    }

    pub(super) fn is_needed(&self, retention: Retention, now: UnixTime) -> io::Result<bool> {
        let Some(file) = self.open()? else {
            return Ok(false);
        };
        // A cached time could hide that another host has just written the file.
        refresh(&file.0, "")?;
        let metadata = file.metadata()?;
        let written = unix_time(timestamp_ms(metadata.mtime(), metadata.mtime_nsec()));
        let relevance = (self.kind.relevance)(&self.kind.read(&file)?);
        Ok(retention.keeps(relevance, written, now))
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it")]
pub(super) fn write_failed(error: io::Error) -> Cause {
    Cause::io(Operation::WriteStamp, &error)
}
