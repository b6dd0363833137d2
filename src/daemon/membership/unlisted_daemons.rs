//! How a change of the settings finds daemons that have no keeper file, as on a full disk.
//!
//! On a network file system, such a daemon still has its presence file, without which it does not
//! start. On a local one it takes a [`RevisionLock`], which needs neither room nor the right to
//! write. That would not do on NFS, where a lock on a directory never reaches the server.

use std::fs::File;
use std::io;

use rustix::io::Errno;

use crate::daemon::storage::daemon_dir::{SharedFile, is_one_of, poll};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::network::presence::locked_pids;
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::Mode;

/// A read lock on the lock directory itself. Byte N is locked until the daemon honours revision N.
#[derive(Debug)]
pub(crate) struct RevisionLock(SharedFile);

impl RevisionLock {
    /// Unlocks all revisions up to this one. If that fails, a change waits for the next call.
    pub(crate) fn confirm(&self, revision: u64) {
        let _ = self.0.unlock_range((0, byte_of(revision) + 1));
    }
}

fn byte_of(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX).min(i64::MAX - 1)
}

impl Files {
    /// Makes changes of the settings wait for this daemon, if the directory can be locked at all.
    pub(crate) fn lock_revisions(&self) -> io::Result<Option<RevisionLock>> {
        // A directory cannot be opened for writing, so no write lock is ever in the way.
        self.with_local_directory(|directory| directory.lock_range(Mode::Shared, ALL).map(|_| RevisionLock(directory)))
    }

    /// Waits until each daemon honours a revision or has a keeper file. Returns false if that is
    /// not known after `wait_ms`.
    pub(crate) fn await_unlisted_daemons(&self, revision: u64, wait_ms: u64, pause_ms: u64) -> bool {
        let is_done = || Ok::<_, ()>(self.has_unlisted_daemon(revision).is_ok_and(|found| !found));
        poll(wait_ms, &(pause_ms..=pause_ms), is_done) == Ok(true)
    }

    fn has_unlisted_daemon(&self, revision: u64) -> io::Result<bool> {
        if self.with_local_directory(|directory| directory.is_locked((byte_of(revision), 1)))? == Some(true) {
            return Ok(true);
        }
        let mut unlisted = locked_pids(&self.dir)?;
        if unlisted.is_empty() {
            return Ok(false);
        }
        // Daemons of different hosts may have the same process number. Host names can change.
        for daemon in self.daemons_with_keeper_files()? {
            // A file that cannot be read is awaited anyway.
            if let Some(index) = unlisted.iter().position(|pid| daemon.pid.is_none_or(|listed| listed == *pid)) {
                unlisted.swap_remove(index);
            }
        }
        Ok(!unlisted.is_empty())
    }

    /// Returns `None` on a network file system, and for a directory that never takes locks.
    fn with_local_directory<T>(&self, call: impl FnOnce(SharedFile) -> io::Result<T>) -> io::Result<Option<T>> {
        if self.network().is_some() {
            return Ok(None);
        }
        let lasting = [Errno::ACCESS, Errno::PERM, Errno::BADF, Errno::INVAL, Errno::ISDIR, Errno::OPNOTSUPP];
        match File::open(self.directory()).map(SharedFile).and_then(call) {
            Err(error) if is_one_of(&error, &lasting) => Ok(None),
            result => result.map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::daemon::storage::daemon_dir::{OwnedFile, PRESENCE_PREFIX};
    use crate::daemon::storage::network::presence::DaemonInfo;

    /// Two daemons lock the directory. They confirm different revisions, one after the other.
    #[test]
    fn a_revision_is_awaited_until_every_daemon_confirms_it() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let awaited = || [6, 7, 8, u64::MAX].map(|revision| files.has_unlisted_daemon(revision).unwrap());
        let [one, other] = [(); 2].map(|()| files.lock_revisions().unwrap().unwrap());
        one.confirm(7);
        assert_eq!(awaited(), [true; 4]);
        other.confirm(u64::MAX);
        assert_eq!(awaited(), [false, false, true, true]);
    }

    /// Two daemons with one process number have presence files, and only one has a keeper file.
    #[test]
    fn a_presence_file_without_a_keeper_file_is_awaited_while_it_is_locked() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let announce = || {
            let presence = OwnedFile::create(&files.dir, None, PRESENCE_PREFIX, 0).unwrap();
            let info = DaemonInfo::of_this_process(directory.path(), "server").unwrap();
            (&*presence.file).write_all(&serde_json::to_vec(&info).unwrap()).unwrap();
            presence
        };
        let (_listed, keeper_file) = (announce(), files.keeper_file(0));
        files.create_keeper_file(&keeper_file).unwrap();
        assert!(files.await_unlisted_daemons(1, 0, 0));
        let unlisted = announce();
        assert!(!files.await_unlisted_daemons(1, 0, 0));
        unlisted.file.unlock_range(ALL).unwrap();
        assert!(files.await_unlisted_daemons(1, 0, 0));
    }
}
