//! The settings of names, in two copies in `.distrilock/` (decision 40). What they say is not known
//! here.
//!
//! A writer locks the first copy, and replaces one after the other in place, so that one is always
//! whole. Readers take no lock unless they find no whole copy.
//!
//! An empty first copy without a second is what a refused first change leaves behind, but also what
//! is left of lost settings. A note, written after each change, tells the two apart.

use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags, statx};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::checksum::{checked_line, number_of};
use crate::daemon::storage::daemon_dir::framed_text;
use crate::daemon::storage::daemon_dir::{
    DaemonDir, SETTINGS, SETTINGS_NOTE, SharedFile, is_one_of, poll, sync_directory,
};
use crate::daemon::storage::ranges::ALL;
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_LOCK_WAIT_MS};
use distrilock_engine::Mode;

/// What a copy of this version begins with. The revision is the first line of its content.
const HEAD: &str = "distrilock settings 1 ";

/// What the note begins with, if it has a value.
const NOTE_HEAD: &str = "distrilock note 1 ";

/// The pause between two tries of a lock. It varies, so that daemons do not try in step.
const PAUSE_MS: RangeInclusive<u64> = 5..=49;

/// The settings of a lock directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingsFiles<'a> {
    dir: &'a DaemonDir,
}

/// Differs after each change, unless two come within one tick of the file system's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    bytes: u64,
    changed: (i64, u32),
}

/// What a whole copy says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Content {
    /// Rises with each change; 0 before the first.
    pub revision: u64,
    /// Empty before the first change.
    pub text: Vec<u8>,
}

/// What both copies say.
#[derive(Debug)]
pub(crate) struct Copies {
    /// The newest whole one; `None` if both are damaged.
    pub content: Option<Content>,
    /// Which one is damaged, missing or behind the other.
    pub bad: Option<usize>,
}

#[derive(Debug)]
enum Found {
    Nothing,
    Empty,
    Damaged,
    Whole(Content),
}

/// The settings, locked against other writers.
#[derive(Debug)]
pub(crate) struct SettingsWriter<'a> {
    files: SettingsFiles<'a>,
    first: SharedFile,
    /// What they said when they were locked.
    pub copies: Copies,
}

impl<'a> SettingsFiles<'a> {
    pub(crate) fn new(dir: &'a DaemonDir) -> Self {
        Self { dir }
    }

    /// Where a copy is.
    #[must_use]
    pub(crate) fn path(&self, copy: usize) -> PathBuf {
        self.dir.path.join(SETTINGS[copy])
    }

    /// Why names are refused if both copies are damaged, and what to do.
    #[must_use]
    pub(crate) fn damage(&self) -> String {
        format!(
            "{} and {} are both damaged, so any lock may be paused; write them anew with distrilock pool apply FILE, or \
             delete both to do without pools and hosts",
            self.path(0).display(),
            SETTINGS[1]
        )
    }

    /// The version, if there are settings. It costs a file server one call.
    ///
    /// # Errors
    /// Those of statx(2).
    pub(crate) fn version(&self) -> io::Result<Option<FileVersion>> {
        let look = || version_of(&self.path(0))?.map_or_else(|| version_of(&self.path(1)), |found| Ok(Some(found)));
        match look()? {
            None if self.dir.is_remote => self.forget_absences().and_then(|()| look()),
            found => Ok(found),
        }
    }

    /// The version of the second copy on a local file system, so that damage to it is noticed.
    #[must_use]
    pub(crate) fn local_copy_version(&self) -> Option<FileVersion> {
        if self.dir.is_remote { None } else { version_of(&self.path(1)).ok()? }
    }

    /// Whether the folder of the files exists.
    #[must_use]
    pub(crate) fn has_folder(&self) -> bool {
        self.dir.folder().is_ok()
    }

    /// Whether settings were written, and both copies are gone.
    #[must_use]
    pub(crate) fn have_vanished(&self) -> bool {
        // In this order, since the first change writes the note last.
        self.is_noted() && matches!(self.version(), Ok(None))
    }

    /// What a daemon says that has never read the settings, and finds them gone while others that
    /// have read them still run.
    #[must_use]
    pub(crate) fn loss(&self) -> String {
        format!(
            "the settings have vanished, so any lock may be paused; wait until the other daemons have noticed, write \
             them anew with distrilock pool apply FILE, or delete {} to do without them",
            self.dir.path.join(SETTINGS_NOTE).display()
        )
    }

    /// The value in the note, if it has one that is whole and can be read.
    #[must_use]
    pub(crate) fn note<T: DeserializeOwned>(&self) -> Option<T> {
        let note = self.dir.folder().ok()?.open_unchecked(SETTINGS_NOTE, OFlags::RDONLY, 0).ok()?;
        let bytes = note.read_all(0, 2 * SETTINGS_BYTES_MAX as u64).ok()?;
        framed_text::json_of(NOTE_HEAD, &bytes)
    }

    fn is_noted(&self) -> bool {
        let note = version_of(&self.dir.path.join(SETTINGS_NOTE));
        note.is_ok_and(|note| note.is_some_and(|note| note.bytes > 0))
    }

    /// Accepts that both copies were deleted. Returns whether there was a note of them. The note is
    /// emptied, because only its owner could delete it from a sticky directory.
    pub(crate) fn clear_note(&self) -> bool {
        self.is_noted() && self.open_or_create(SETTINGS_NOTE).and_then(|note| note.set_len(0)).is_ok()
    }

    /// An NFS client remembers that a name does not exist until it sees the directory change
    /// (nfs(5), "Directory entry caching").
    fn forget_absences(&self) -> io::Result<()> {
        version_of(&self.dir.path).map(drop)
    }

    /// Reads both copies.
    ///
    /// # Errors
    /// If one cannot be read, and may be the newer one.
    pub(crate) fn read(&self) -> io::Result<Copies> {
        let copies = self.read_both(None)?;
        if copies.content.is_some() {
            return Ok(copies);
        }
        // A writer may have been faster than the reading.
        let Ok(first) = self.open_to_read(0) else { return Ok(copies) };
        lock(&first, Mode::Shared)?;
        self.read_both(Some(&first))
    }

    fn read_both(&self, first: Option<&SharedFile>) -> io::Result<Copies> {
        self.forget_absences()?;
        let found = |copy| match self.open_to_read(copy) {
            Ok(file) => found_in(&file),
            Err(error) if is_one_of(&error, &[Errno::NOENT]) => Ok(Found::Nothing),
            Err(error) if is_one_of(&error, &[Errno::LOOP, Errno::NXIO]) => Ok(Found::Damaged),
            Err(error) => Err(error),
        };
        Ok(match (first.map_or_else(|| found(0), found_in)?, found(1)?) {
            (Found::Whole(one), Found::Whole(other)) if one == other => Copies { content: Some(one), bad: None },
            (Found::Whole(one), Found::Whole(other)) if one.revision < other.revision => {
                Copies { content: Some(other), bad: Some(0) }
            }
            (Found::Whole(one), _) => Copies { content: Some(one), bad: Some(1) },
            (_, Found::Whole(other)) => Copies { content: Some(other), bad: Some(0) },
            (Found::Empty, Found::Nothing) if self.is_noted() => Copies { content: None, bad: Some(0) },
            (Found::Nothing | Found::Empty, Found::Nothing) => Copies { content: Some(Content::default()), bad: None },
            _ => Copies { content: None, bad: Some(0) },
        })
    }

    /// A copy with hard links, as backups make them, can still be read.
    fn open_to_read(&self, copy: usize) -> io::Result<SharedFile> {
        self.dir.folder()?.open_unchecked(SETTINGS[copy], OFlags::RDONLY, 0)
    }

    /// Waits for other writers, and reads both copies.
    ///
    /// # Errors
    /// If they cannot be opened or read, or another writer takes too long.
    pub(crate) fn lock(self) -> io::Result<SettingsWriter<'a>> {
        if self.version()?.is_none() {
            self.clear_note();
        }
        let first = self.open_or_create(SETTINGS[0])?;
        lock(&first, Mode::Exclusive)?;
        Ok(SettingsWriter { copies: self.read_both(Some(&first))?, files: self, first })
    }

    fn open_or_create(&self, name: &str) -> io::Result<SharedFile> {
        let (file, new_mode) = self.dir.open_or_create(name)?;
        if let Some(mode) = new_mode {
            // A daemon that cannot read it grants nothing, so the umask does not count.
            file.set_mode(mode);
            sync_directory(&self.dir.path)?;
        }
        Ok(file)
    }
}

impl SettingsWriter<'_> {
    /// Replaces the settings durably. Returns why the second copy could not be written, if so: the
    /// change is in force all the same.
    ///
    /// # Errors
    /// If the first one could not be written.
    pub(crate) fn write(&self, revision: u64, text: &[u8]) -> io::Result<Option<io::Error>> {
        let framed = framed_text::text(HEAD, &[checked_line(revision).as_bytes(), text].concat());
        let write = |copy| match copy {
            0 => self.first.replace(&framed),
            _ => self.write_second(&framed),
        };
        // The only good copy comes last.
        let first = self.copies.bad.unwrap_or(0);
        write(first).inspect_err(|_| {
            if self.copies.content.as_ref().is_some_and(|content| content.revision == 0) {
                // Half of the very first change would count as damage.
                let _ = self.first.set_len(0);
            }
        })?;
        let failed = write(1 - first).err();
        if !self.files.is_noted() {
            // The settings are in force without it.
            let _ = self.files.open_or_create(SETTINGS_NOTE).and_then(|note| note.set_len(1));
        }
        Ok(failed)
    }

    /// Keeps a value in the note, which earlier releases leave alone.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write_note(&self, value: &impl Serialize) -> io::Result<()> {
        self.files.open_or_create(SETTINGS_NOTE)?.replace(&framed_text::json_text(NOTE_HEAD, value))
    }

    /// It is locked as well, so that a file server refuses the write if the locks are lost, and the
    /// first copy is read to show that they were not lost before.
    fn write_second(&self, framed: &[u8]) -> io::Result<()> {
        let second = self.files.open_or_create(SETTINGS[1])?;
        lock(&second, Mode::Exclusive)?;
        let _ = self.first.read_at(&mut [0], 0)?;
        second.replace(framed)
    }
}

fn lock(file: &SharedFile, mode: Mode) -> io::Result<()> {
    let busy = || io::Error::new(ErrorKind::TimedOut, "another daemon is changing them, and does not finish");
    poll(SETTINGS_LOCK_WAIT_MS, &PAUSE_MS, || file.lock_range(mode, ALL))?.then_some(()).ok_or_else(busy)
}

fn version_of(path: &Path) -> io::Result<Option<FileVersion>> {
    match statx(CWD, path, AtFlags::STATX_FORCE_SYNC | AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS) {
        Ok(found) => {
            let changed = (found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec);
            Ok(Some(FileVersion { inode: found.stx_ino, bytes: found.stx_size, changed }))
        }
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// `file` is read from its offset, which has to be 0.
fn found_in(file: &SharedFile) -> io::Result<Found> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(Found::Damaged);
    }
    let bytes_max = (SETTINGS_BYTES_MAX + framed_text::head_bytes(HEAD) + checked_line(0).len()) as u64;
    let bytes = file.read_all(usize::try_from(metadata.len().min(bytes_max)).unwrap_or(0) + 1, bytes_max)?;
    let whole = framed_text::content_of(HEAD, &bytes).and_then(|content| {
        let (line, text) = content.split_at_checked(checked_line(0).len())?;
        Some(Found::Whole(Content { revision: number_of(line)?, text: text.to_vec() }))
    });
    Ok(whole.unwrap_or(if bytes.is_empty() { Found::Empty } else { Found::Damaged }))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Wherever a write of either copy breaks off, the settings are the old or the new ones, and
    /// the next change mends both.
    #[test]
    fn a_write_that_breaks_off_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DaemonDir::new(directory.path(), &crate::daemon::storage::mount::Mount::Local);
        let files = SettingsFiles::new(&dir);
        assert_eq!((files.version().unwrap(), files.read().unwrap().content), (None, Some(Content::default())));
        let written = |revision, text: &[u8]| {
            assert!(files.lock().unwrap().write(revision, text).unwrap().is_none());
            assert_eq!(files.read().unwrap().bad, None);
            fs::read(files.path(0)).unwrap()
        };
        let (old, new) = (written(1, b"old, and longer"), written(2, b"new"));
        for cut in 0..=new.len() {
            let torn = [&new[..cut], &old[cut..]].concat();
            for (first, second, least) in [(&torn, &old, 1), (&new, &torn, 2), (&torn, &new, 2)] {
                fs::write(files.path(0), first).and_then(|()| fs::write(files.path(1), second)).unwrap();
                let Content { revision, text } = files.read().unwrap().content.unwrap();
                assert!(revision >= least && (revision == 2) == (text == b"new"), "{cut}");
            }
        }
        fs::write(files.path(0), "").and_then(|()| fs::write(files.path(1), "")).unwrap();
        assert_eq!(files.read().unwrap().content, None);
        written(3, b"anew");
    }
}
