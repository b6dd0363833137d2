//! Reads and writes the settings of names, which are kept in two identical files (the *copies*) in
//! `.distrilock/` (decision 40). A copy is a `framed_text` whose content is a line with the
//! revision, and then the text that `stored` interprets. It is *whole* if its checksum is right.
//!
//! A writer locks the first copy, and replaces one after the other in place, so that one is always
//! whole. Readers take no lock unless they find no whole copy.
//!
//! An empty first copy without a second is what a refused first change leaves behind, but also what
//! is left of lost settings. A third file, the *note*, tells the two apart: it is not empty once a
//! change has been written. It can also hold a value ([`SettingsWriter::write_note`]).

use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, OFlags, StatxFlags, statx};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::checksum::{checked_line, number_of};
use crate::base::clock;
use crate::daemon::storage::daemon_dir::framed_text;
use crate::daemon::storage::daemon_dir::{DaemonDir, OpenedFile, SETTINGS, SETTINGS_NOTE, SharedFile, is_one_of, poll};
use crate::daemon::storage::ranges::ALL;
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_LOCK_WAIT_MS};
use distrilock_engine::Mode;
use distrilock_engine::time::{Millis, Moment};

/// What a copy of this version begins with. The revision is the first line of its content.
const HEAD: &str = "distrilock settings 1 ";

/// What the note begins with, if it has a value.
const NOTE_HEAD: &str = "distrilock note 1 ";

/// The pause between two tries of a lock. It varies, so that daemons do not try in step.
const PAUSES: RangeInclusive<Millis> = Millis(5)..=Millis(49);

#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingsFiles<'a> {
    dir: &'a DaemonDir,
}

/// The state of a file, for noticing changes without reading it. It differs after each change,
/// unless two come within one tick of the file system's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileVersion {
    inode: u64,
    bytes: u64,
    changed_seconds: i64,
    changed_nanoseconds: u32,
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
    /// The index of a copy that is damaged, missing or behind the other.
    pub bad: Option<usize>,
}

/// What is in the place of one copy.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    Nothing,
    Empty,
    Damaged,
    /// Bytes whose checksum has not been computed yet.
    Unchecked(Vec<u8>),
    Whole(Content),
}

impl Found {
    fn checked(self) -> Self {
        match self {
            Self::Unchecked(bytes) => parse_copy(&bytes).map_or(Self::Damaged, Self::Whole),
            found => found,
        }
    }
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

    #[must_use]
    pub(crate) fn path(&self, copy: usize) -> PathBuf {
        self.dir.path.join(SETTINGS[copy])
    }

    /// Returns the message that explains why names are refused if both copies are damaged.
    #[must_use]
    pub(crate) fn damage(&self) -> String {
        format!(
            "{} and {} are both damaged, so any lock may be paused; write them anew with distrilock pool apply FILE, or \
             delete both to do without pools and hosts",
            self.path(0).display(),
            SETTINGS[1]
        )
    }

    /// Returns the version of the settings, or `None` if neither copy exists. While the first copy
    /// exists, this costs a file server one call.
    ///
    /// # Errors
    /// Those of statx(2).
    pub(crate) fn version(&self) -> io::Result<Option<FileVersion>> {
        let version = self.version_of_either_copy()?;
        if version.is_none() && self.dir.is_remote {
            // The client may only have cached that the files are missing.
            self.forget_absences()?;
            return self.version_of_either_copy();
        }
        Ok(version)
    }

    fn version_of_either_copy(&self) -> io::Result<Option<FileVersion>> {
        match version_of(&self.path(0))? {
            Some(version) => Ok(Some(version)),
            None => version_of(&self.path(1)),
        }
    }

    /// Returns the version of the second copy, so that damage to it is noticed. Returns `None` if
    /// the copy is missing or cannot be examined, and on a network file system, where each poll
    /// would cost a second call. There, such damage shows only when the copies are next read.
    #[must_use]
    pub(crate) fn local_copy_version(&self) -> Option<FileVersion> {
        if self.dir.is_remote {
            return None;
        }
        version_of(&self.path(1)).unwrap_or(None)
    }

    #[must_use]
    pub(crate) fn has_directory(&self) -> bool {
        self.dir.folder().is_ok()
    }

    /// Whether settings were written, and both copies are gone.
    #[must_use]
    pub(crate) fn have_vanished(&self) -> bool {
        // The note is checked first, because the first change writes it last. In the other order, a
        // first change between the two checks would look like a loss.
        self.is_noted() && matches!(self.version(), Ok(None))
    }

    /// Returns the message of a daemon that has never read the settings, and finds them gone while
    /// other daemons that have read them still run.
    #[must_use]
    pub(crate) fn loss(&self) -> String {
        format!(
            "the settings have vanished, so any lock may be paused; wait until the other daemons have noticed, write \
             them anew with distrilock pool apply FILE, or delete {} to do without them",
            self.dir.path.join(SETTINGS_NOTE).display()
        )
    }

    /// Reads the value that [`SettingsWriter::write_note`] has stored. Returns `None` if the note
    /// is missing, has no value, is torn or cannot be read.
    #[must_use]
    pub(crate) fn note<T: DeserializeOwned>(&self) -> Option<T> {
        let note = self.dir.folder().ok()?.open_unchecked(SETTINGS_NOTE, OFlags::RDONLY, 0).ok()?;
        // The value is an excerpt of the settings, so twice their limit is ample.
        let bytes = note.read_all(0, 2 * SETTINGS_BYTES_MAX as u64).ok()?;
        framed_text::json_of(NOTE_HEAD, &bytes)
    }

    /// A note that cannot be examined counts as none.
    fn is_noted(&self) -> bool {
        match version_of(&self.dir.path.join(SETTINGS_NOTE)) {
            Ok(Some(note)) => note.bytes > 0,
            Ok(None) | Err(_) => false,
        }
    }

    /// Accepts that both copies were deleted, by clearing the note. Returns whether there was a
    /// note and it is now cleared. The note is emptied rather than deleted, because only its owner
    /// could delete it from a sticky directory.
    pub(crate) fn clear_note(&self) -> bool {
        if !self.is_noted() {
            return false;
        }
        match self.open_or_create(SETTINGS_NOTE) {
            Ok(note) => note.set_len(0).is_ok(),
            Err(_) => false,
        }
    }

    /// Fetches the directory's attributes from the server, so that files which other hosts have
    /// created become visible. An NFS client remembers that a name does not exist until it sees the
    /// directory change (nfs(5), "Directory entry caching").
    fn forget_absences(&self) -> io::Result<()> {
        version_of(&self.dir.path)?;
        Ok(())
    }

    /// Reads both copies.
    ///
    /// # Errors
    /// If either cannot be read, since it may be the newer one. Also if neither is whole, and a
    /// writer keeps them locked for too long.
    pub(crate) fn read(&self) -> io::Result<Copies> {
        let copies = self.read_both(None)?;
        if copies.content.is_some() {
            return Ok(copies);
        }
        // A writer may have torn each copy just as it was read. So wait for writers, and read
        // again. If the first copy cannot be opened for that, the damage stands.
        let Ok(first) = self.open_to_read(0) else { return Ok(copies) };
        lock(&first, Mode::Shared, clock::now())?;
        self.read_both(Some(&first))
    }

    /// Reads both copies once, and picks the newest whole one. `locked_first` is the first copy, if
    /// the caller has opened and locked it.
    fn read_both(&self, locked_first: Option<&SharedFile>) -> io::Result<Copies> {
        self.forget_absences()?;
        let first = match locked_first {
            Some(file) => found_in(file)?,
            None => self.read_copy(0)?,
        };
        let second = self.read_copy(1)?;
        // Computing the checksum is most of the cost of pausing a name in large settings. If the
        // copies are equal, it is computed for only one of them.
        let are_equal = first == second;
        let first = match first.checked() {
            Found::Whole(content) if are_equal => return Ok(Copies { content: Some(content), bad: None }),
            first => first,
        };
        let copies = match (first, second.checked()) {
            (Found::Whole(first), Found::Whole(second)) if first == second => {
                Copies { content: Some(first), bad: None }
            }
            (Found::Whole(first), Found::Whole(second)) if first.revision < second.revision => {
                Copies { content: Some(second), bad: Some(0) }
            }
            (Found::Whole(first), _) => Copies { content: Some(first), bad: Some(1) },
            (_, Found::Whole(second)) => Copies { content: Some(second), bad: Some(0) },
            // The note shows that there were settings, so the empty copy means that they are lost.
            (Found::Empty, Found::Nothing) if self.is_noted() => Copies { content: None, bad: Some(0) },
            // There are no settings. A refused first change leaves an empty first copy.
            (Found::Nothing | Found::Empty, Found::Nothing) => Copies { content: Some(Content::default()), bad: None },
            _ => Copies { content: None, bad: Some(0) },
        };
        Ok(copies)
    }

    /// A symbolic link or a socket in a copy's place counts as damage.
    fn read_copy(&self, copy: usize) -> io::Result<Found> {
        match self.open_to_read(copy) {
            Ok(file) => found_in(&file),
            Err(error) if is_one_of(&error, &[Errno::NOENT]) => Ok(Found::Nothing),
            Err(error) if is_one_of(&error, &[Errno::LOOP, Errno::NXIO]) => Ok(Found::Damaged),
            Err(error) => Err(error),
        }
    }

    /// Opens a copy for reading. It skips the usual checks of the file, so that a copy with hard
    /// links, as backups make them, can still be read.
    fn open_to_read(&self, copy: usize) -> io::Result<SharedFile> {
        self.dir.folder()?.open_unchecked(SETTINGS[copy], OFlags::RDONLY, 0)
    }

    /// Locks the settings against other writers, and reads both copies under that lock. The time
    /// limit counts from `waiting_since`.
    ///
    /// # Errors
    /// If they cannot be opened or read, or another writer takes too long.
    pub(crate) fn lock(self, waiting_since: Moment) -> io::Result<SettingsWriter<'a>> {
        // If both copies are gone, the note has to be cleared before the first is created. An empty
        // first copy beside a note would count as damage.
        if self.version()?.is_none() {
            self.clear_note();
        }
        let first = self.open_or_create(SETTINGS[0])?;
        lock(&first, Mode::Exclusive, waiting_since)?;
        let copies = self.read_both(Some(&first))?;
        Ok(SettingsWriter { files: self, first, copies })
    }

    /// Opens a copy or the note for writing. A new file gets the mode that the directory calls for,
    /// and its directory entry is synced.
    fn open_or_create(&self, name: &str) -> io::Result<SharedFile> {
        let OpenedFile { file, mode_if_new } = self.dir.open_or_create(name)?;
        if let Some(mode) = mode_if_new {
            // A daemon that cannot read the settings grants nothing, so the mode ignores the umask.
            file.set_mode(mode);
            self.dir.sync_names(None)?;
        }
        Ok(file)
    }
}

impl SettingsWriter<'_> {
    /// Replaces the settings durably, one copy after the other. The change is in force once one
    /// copy is written, so a failure of the other is returned as `Ok(Some(error))`.
    ///
    /// # Errors
    /// If the copy that is written first could not be written. If only its sync has failed, it may
    /// be whole, and the change may then take effect in spite of the error.
    pub(crate) fn write(&self, revision: u64, text: &[u8]) -> io::Result<Option<io::Error>> {
        let framed = framed_text::text(HEAD, &[checked_line(revision).as_bytes(), text].concat());
        // If only one copy is good, it is overwritten last, so that one is whole at all times.
        let earlier_copy = self.copies.bad.unwrap_or(0);
        let later_copy = 1 - earlier_copy;
        if let Err(error) = self.write_copy(earlier_copy, &framed) {
            let is_first_change = self.copies.content.as_ref().is_some_and(|content| content.revision == 0);
            if is_first_change {
                // Half of the very first change would count as damage. If it cannot be removed
                // either, the error of the write is still the one to report.
                let _ = self.first.set_len(0);
            }
            return Err(error);
        }
        let later_error = self.write_copy(later_copy, &framed).err();
        // Failures to write the note are ignored: the settings are in force without it.
        if !self.files.is_noted()
            && let Ok(note) = self.files.open_or_create(SETTINGS_NOTE)
        {
            // Any length above 0 says that settings were written (`is_noted`).
            let _ = note.set_len(1);
        }
        Ok(later_error)
    }

    fn write_copy(&self, copy: usize, framed: &[u8]) -> io::Result<()> {
        if copy == 0 { self.first.replace(framed) } else { self.write_second(framed) }
    }

    /// Keeps a value in the note, which earlier releases leave alone.
    ///
    /// # Errors
    /// If it cannot be written.
    pub(crate) fn write_note(&self, value: &impl Serialize) -> io::Result<()> {
        self.files.open_or_create(SETTINGS_NOTE)?.replace(&framed_text::json_text(NOTE_HEAD, value))
    }

    /// Replaces the content of the second copy, in a way that fails if this writer has lost its
    /// lock on the first.
    fn write_second(&self, framed: &[u8]) -> io::Result<()> {
        let second = self.files.open_or_create(SETTINGS[1])?;
        // With a lock on this file too, a file server refuses the write if the locks are lost.
        lock(&second, Mode::Exclusive, clock::now())?;
        // The locks may have been lost before that one was taken. A read of the first copy would
        // then fail, so only its error matters.
        let _bytes_read = self.first.read_at(&mut [0], 0)?;
        second.replace(framed)
    }
}

/// Locks a whole copy until it is closed. Fails with `TimedOut` if another daemon still has it
/// locked [`SETTINGS_LOCK_WAIT_MS`] after `waiting_since`.
fn lock(file: &SharedFile, mode: Mode, waiting_since: Moment) -> io::Result<()> {
    let waited_ms = clock::now().0.saturating_sub(waiting_since.0);
    let left = Millis(SETTINGS_LOCK_WAIT_MS.saturating_sub(waited_ms));
    let is_locked = poll(left, &PAUSES, || file.lock_range(mode, ALL))?;
    if !is_locked {
        return Err(io::Error::new(ErrorKind::TimedOut, "another daemon is changing them, and does not finish"));
    }
    Ok(())
}

/// Returns the version of a file, or `None` if it does not exist. It bypasses the attribute cache
/// of a network file system, so it sees changes by other hosts.
fn version_of(path: &Path) -> io::Result<Option<FileVersion>> {
    match statx(CWD, path, AtFlags::STATX_FORCE_SYNC | AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS) {
        Ok(found) => Ok(Some(FileVersion {
            inode: found.stx_ino,
            bytes: found.stx_size,
            changed_seconds: found.stx_ctime.tv_sec,
            changed_nanoseconds: found.stx_ctime.tv_nsec,
        })),
        Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Reads an open copy, without checking it. The file's offset has to be 0.
fn found_in(file: &SharedFile) -> io::Result<Found> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(Found::Damaged);
    }
    let bytes_max = (SETTINGS_BYTES_MAX + framed_text::head_bytes(HEAD) + checked_line(0).len()) as u64;
    let capacity = usize::try_from(metadata.len().min(bytes_max)).unwrap_or(0) + 1;
    let bytes = file.read_all(capacity, bytes_max)?;
    if bytes.is_empty() { Ok(Found::Empty) } else { Ok(Found::Unchecked(bytes)) }
}

fn parse_copy(bytes: &[u8]) -> Option<Content> {
    let content = framed_text::content_of(HEAD, bytes)?;
    let (revision_line, text) = content.split_at_checked(checked_line(0).len())?;
    Some(Content { revision: number_of(revision_line)?, text: text.to_vec() })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Wherever a write of either copy breaks off, the settings are the old or the new ones, and
    /// the next change repairs both.
    #[test]
    fn a_write_that_breaks_off_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DaemonDir::new(directory.path(), &crate::daemon::storage::mount::Mount::Local);
        let files = SettingsFiles::new(&dir);
        assert_eq!((files.version().unwrap(), files.read().unwrap().content), (None, Some(Content::default())));
        let written = |revision, text: &[u8]| {
            assert!(files.lock(clock::now()).unwrap().write(revision, text).unwrap().is_none());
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

    /// A change that has used up its time behind others of its own daemon still gets one try.
    #[test]
    fn a_writer_whose_time_is_over_gets_only_free_settings() {
        let directory = tempfile::tempdir().unwrap();
        let dir = DaemonDir::new(directory.path(), &crate::daemon::storage::mount::Mount::Local);
        let files = SettingsFiles::new(&dir);
        let long_ago = Moment(0);
        let writer = files.lock(long_ago).unwrap();
        let error = files.lock(long_ago).err().unwrap();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        drop(writer);
        assert!(files.lock(long_ago).is_ok());
    }
}
