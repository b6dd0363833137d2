//! [`KeptFile`]: the keeper file of a daemon that has died, in its keeper. It tells the other
//! daemons which locks the keeper keeps, so that they can show the delay and end it on a kick.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::daemon_dir::{self, KEEPER_PREFIX, KEPT_PREFIX, path_of};
use super::keeper_file::{KeeperRecord, RECORD_NAMES_MAX};
use super::kick_marker;
use super::lock_directory::LockDirectory;
use super::roster::table::Key;
use crate::base::clock;
use distrilock_engine::time::Moment;
use distrilock_protocol::name::LockName;

/// A lock file that stays locked until this is dropped.
#[derive(Debug)]
pub(crate) struct KeptLock {
    _file: OwnedFd,
    /// `None` if /proc does not show it.
    name: Option<LockName>,
}

impl KeptLock {
    #[must_use]
    pub(crate) fn new(file: OwnedFd) -> Self {
        let name = lock_name_of(&file);
        Self { _file: file, name }
    }
}

fn lock_name_of(file: &OwnedFd) -> Option<LockName> {
    let path = path_of(file)?;
    LockDirectory::name_of(path.file_name()?.as_encoded_bytes())
}

/// Whether a dead daemon had an entry in the roster, from which other daemons learn the names that
/// it had in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InRoster {
    Yes,
    No,
}

#[derive(Debug)]
pub(crate) struct KeptFile {
    file: File,
    /// The moment until which the locks are kept at most.
    until: Moment,
    in_roster: InRoster,
    /// Whether the file has the names of the locks, and has been renamed.
    is_announced: bool,
}

impl KeptFile {
    #[must_use]
    pub(crate) fn new(file: OwnedFd, until: Moment, in_roster: InRoster) -> Self {
        Self { file: file.into(), until, in_roster, is_announced: false }
    }

    /// Shows other daemons which locks of the dead daemon this keeper still holds, unless that is
    /// done, so that they can explain the wait and end it on a kick. It writes their names, and
    /// renames the file from `keeper-UUID` to `kept-UUID`.
    ///
    /// This needs /proc and room on the disk, so call it again from time to time. Until it
    /// succeeds, the others take the daemon for one that lives and does not answer. The locks are
    /// safe either way.
    pub(crate) fn announce(&mut self, locks: &[KeptLock]) {
        if self.is_announced {
            return;
        }
        // The names come first, since others read them as soon as the file has its new name.
        if self.write(locks).is_err() {
            return;
        }
        if let Some(path) = path_of(&self.file)
            && let Some(new_path) = kept_path(&path)
        {
            self.is_announced = fs::rename(&path, new_path).is_ok();
        }
    }

    /// The first names are in a line of JSON. Older releases cannot read a longer one, so each
    /// further name follows on a line of its own.
    fn write(&self, locks: &[KeptLock]) -> io::Result<()> {
        let names: Vec<&LockName> = locks.iter().filter_map(|lock| lock.name.as_ref()).collect();
        let (first, further) = names.split_at(names.len().min(RECORD_NAMES_MAX));
        let time_left = self.until.since(clock::now());
        let mut record = KeeperRecord::of_this_process(time_left);
        record.in_roster = self.in_roster == InRoster::Yes;
        record.locks = first.iter().map(ToString::to_string).collect();
        if !further.is_empty() {
            record.further_locks = Some(further.len());
        }
        let mut content = record.to_line()?;
        for name in further {
            content.extend_from_slice(name.as_str().as_bytes());
            content.push(b'\n');
        }
        self.file.write_all_at(&content, 0)
    }

    /// Closes, and so unlocks, the lock files for which `kick --after 0` has left a marker.
    pub(crate) fn release_kicked(&self, locks: &mut Vec<KeptLock>) {
        let kicked = self.with_folder_and_name(kick_marker::keys).unwrap_or_default();
        if kicked.is_empty() {
            return;
        }
        let count_before = locks.len();
        locks.retain(|lock| match &lock.name {
            Some(name) => !kicked.contains(&Key::from_name(name)),
            None => true,
        });
        if locks.len() < count_before {
            // If this fails, others show a delay that has ended. They grant the lock all the same.
            let _ = self.write(locks);
        }
    }

    /// Deletes the dead daemon's file, and the marker files of kicks that refer to it. Other
    /// daemons then no longer wait for that daemon's clients, so call it only when all have
    /// stopped.
    pub(crate) fn remove(self) {
        self.with_folder_and_name(kick_marker::remove_all);
        let path = path_of(&self.file);
        // It is emptied while it is locked, so that nobody takes it for that of a killed daemon. If
        // that fails, another daemon waits needlessly at worst.
        let _ = self.file.set_len(0);
        // NFS would turn the deletion of an open file into a rename.
        drop(self.file);
        if let Some(path) = path {
            daemon_dir::remove(&path);
        }
    }

    /// The keeper has only a descriptor, and renames the file, so the path comes from /proc.
    /// Returns `None` if /proc does not show it.
    fn with_folder_and_name<T>(&self, call: fn(&Path, &str) -> T) -> Option<T> {
        let path = path_of(&self.file)?;
        let folder = path.parent()?;
        let name = path.file_name()?.to_str()?;
        Some(call(folder, name))
    }
}

fn kept_path(keeper_path: &Path) -> Option<PathBuf> {
    let unique = keeper_path.file_name()?.to_str()?.strip_prefix(KEEPER_PREFIX)?;
    Some(keeper_path.with_file_name(format!("{KEPT_PREFIX}{unique}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::time::Millis;

    /// The file cannot get its new name at first, and gets it at a later try.
    #[test]
    fn a_failed_announcement_is_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let old_path = directory.path().join(format!("{KEEPER_PREFIX}1"));
        let new_path = directory.path().join(format!("{KEPT_PREFIX}1"));
        let mut kept =
            KeptFile::new(File::create(&old_path).unwrap().into(), clock::now() + Millis(1000), InRoster::No);
        fs::create_dir(&new_path).unwrap();
        kept.announce(&[]);
        assert!(old_path.exists());
        fs::remove_dir(&new_path).unwrap();
        kept.announce(&[]);
        assert!(new_path.is_file() && !old_path.exists());
    }
}
