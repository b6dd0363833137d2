//! Small files that the daemons keep for names, in directories of `.distrilock/`: one file for each
//! name. They outlive the lock, the session and the daemon. Whoever reads or writes such a file
//! holds the lock of its name, at any daemon of any release; only those who show them to people
//! read them without it.
//!
//! Names may have a date in them, so such files pile up. Each directory has a limit, and where
//! there are many, a new file makes a few go that nobody can need any more.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::tally::Tally;
use super::{Folder, SharedFile, if_exists, is_no_file};
use crate::base::shortage::is_shortage;
use crate::daemon::storage::lock_directory::Files;
use crate::limits::{STAMP_KEPT_MS, STAMPS_DELETED_AT_ONCE, STAMPS_LOOKED_AT, STAMPS_MANY, STAMPS_MAX};
use distrilock_engine::fault::{Cause, Operation};
use distrilock_engine::{FileOp, Mode, Outcome};
use distrilock_protocol::name::LockName;

/// A kind of such files.
#[derive(Debug)]
pub(crate) struct NameFileKind {
    /// Their directory in `.distrilock/`.
    pub(crate) folder: &'static str,
    /// How their names end: no longer than that of a lock file, so that the longest name fits.
    pub(crate) suffix: &'static str,
    /// The most that one can contain.
    pub(crate) bytes_max: usize,
    /// Whether nobody can need a file with this content any more, at this time on the clock that
    /// stamps files.
    pub(crate) is_expired: fn(&[u8], i64) -> bool,
}

impl NameFileKind {
    /// The name whose file this is.
    fn name_of(&self, file: &str) -> Option<LockName> {
        LockName::parse(file.strip_suffix(self.suffix)?.as_bytes()).ok()
    }

    /// What is in an open file, and some more if that is too much.
    pub(crate) fn read(&self, file: &SharedFile) -> io::Result<Vec<u8>> {
        file.read_record(0, self.bytes_max + 1)
    }
}

/// The file of a name.
pub(crate) struct NameFile<'a> {
    files: &'a Files,
    kind: &'static NameFileKind,
    /// What it is called in the directory.
    file: String,
}

impl<'a> NameFile<'a> {
    pub(crate) fn of(files: &'a Files, kind: &'static NameFileKind, name: &LockName) -> Self {
        Self { files, kind, file: format!("{name}{}", kind.suffix) }
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.files.dir.path.join(self.kind.folder).join(&self.file)
    }

    /// What is in it; `None` if there is none.
    pub(crate) fn read(&self) -> io::Result<Option<Vec<u8>>> {
        self.open()?.map(|file| self.kind.read(&file)).transpose()
    }

    /// Opens it, if it exists.
    pub(crate) fn open(&self) -> io::Result<Option<SharedFile>> {
        if_exists(self.files.dir.subfolder(self.kind.folder).and_then(|folder| folder.open(&self.file)))
    }

    pub(crate) fn open_or_create(&self) -> Result<SharedFile, Cause> {
        self.open().map_err(write_failed)?.map_or_else(|| self.create(), Ok)
    }

    /// Replaces the beginning of the open file.
    pub(crate) fn write(&self, file: &SharedFile, text: &[u8]) -> Result<(), Cause> {
        file.write_all_at(text, 0).map_err(write_failed)?;
        // On a network file system the next holder may be on another host.
        if self.files.network().is_some() {
            file.sync_all().map_err(write_failed)?;
        }
        Ok(())
    }

    /// Makes a new one, and room for it if there are many.
    fn create(&self) -> Result<SharedFile, Cause> {
        let (dir, name) = (&self.files.dir, self.kind.folder);
        let folder = dir.create_subfolder(name).and_then(|()| dir.subfolder(name)).map_err(write_failed)?;
        let mode = dir.file_mode().map_err(write_failed)?;
        let tally = Tally::read(dir, name, &folder).map_or_else(|| self.count(&folder), Ok)?;
        let file = folder.create(&self.file, mode).map_err(write_failed)?;
        tally.add(dir, name, &folder, mode);
        Ok(file)
    }

    /// Counts the files of its kind, after some have made room, and refuses one too many.
    fn count(&self, folder: &Folder) -> Result<Tally, Cause> {
        let entries = folder.names().map_err(write_failed)?;
        let names: Vec<LockName> = entries.filter_map(|entry| self.kind.name_of(&entry.ok()?)).collect();
        let gone = if names.len() >= STAMPS_MANY { self.files.delete_old(self.kind, folder, &names) } else { 0 };
        let left = names.len() - gone;
        if left >= STAMPS_MAX { Err(Cause::StampsFull) } else { Ok(Tally::counted(left, gone)) }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it")]
fn write_failed(error: io::Error) -> Cause {
    Cause::io(Operation::WriteStamp, &error)
}

impl Files {
    /// What is in each file of a kind, for display only: no lock keeps others from writing
    /// meanwhile. Returns how many could not be read.
    ///
    /// # Errors
    /// If the directory cannot be read, or the system has no resources just now.
    pub(crate) fn each_name_file(
        &self,
        kind: &'static NameFileKind,
        mut see: impl FnMut(LockName, &[u8]),
    ) -> io::Result<usize> {
        let Some(folder) = self.dir.subfolder_to_list(kind.folder)? else { return Ok(0) };
        let (mut entries, mut unread) = (folder.names()?, 0);
        // Daemons that add files at the same moment can exceed the limit a little.
        for entry in entries.by_ref().take(2 * STAMPS_MAX) {
            let entry = entry?;
            let Some(name) = kind.name_of(&entry) else { continue };
            match folder.open(&entry).and_then(|file| kind.read(&file)) {
                Ok(bytes) => see(name, &bytes),
                Err(error) if is_shortage(&error) => return Err(error),
                Err(error) => unread += usize::from(!is_no_file(&error)),
            }
        }
        Ok(unread + entries.take(STAMPS_MAX).count())
    }

    /// Deletes a few files that have expired, and returns how many. Looks only at some of these
    /// names, each time at others, since a run waits for it. None goes on a network file system: if
    /// this host is cut off meanwhile, the deletion may take effect when another host has written a
    /// new run into the same file (decision 8).
    pub(crate) fn delete_old(&self, kind: &'static NameFileKind, folder: &Folder, names: &[LockName]) -> usize {
        if self.network().is_some() {
            return 0;
        }
        let Ok(now_ms) = self.time_ms() else { return 0 };
        let start = usize::try_from(now_ms.unsigned_abs()).unwrap_or_default() % names.len();
        let some = names[start..].iter().chain(&names[..start]).take(STAMPS_LOOKED_AT);
        let was_written_long_ago = |name: &&LockName| {
            let found = folder.stat(&format!("{name}{}", kind.suffix));
            let age_ms = |seconds: i64| now_ms.saturating_sub(seconds.saturating_mul(1000)).unsigned_abs();
            found.is_ok_and(|found| age_ms(found.st_mtime) > STAMP_KEPT_MS)
        };
        let deletes = |name: &&LockName| self.delete_if_old(kind, folder, name, now_ms);
        some.filter(was_written_long_ago).take(STAMPS_DELETED_AT_ONCE).filter(deletes).count()
    }

    /// Deletes a file if it has expired. Whoever reads or writes it holds the lock of its name; so
    /// that lock is taken meanwhile, and nobody is waited for.
    fn delete_if_old(&self, kind: &'static NameFileKind, folder: &Folder, name: &LockName, now_ms: i64) -> bool {
        let (lock, outcome) = self.perform(name, FileOp::Try(Mode::Exclusive), None);
        let file = NameFile::of(self, kind, name);
        let is_expired = || file.read().is_ok_and(|read| read.is_some_and(|text| (kind.is_expired)(&text, now_ms)));
        let is_gone = outcome == Outcome::Locked && is_expired() && folder.remove(&file.file).is_ok();
        if lock.is_some() {
            drop(self.perform(name, FileOp::Retire, lock));
        }
        is_gone
    }
}
