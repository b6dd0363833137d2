//! [`KeeperFile`]: decides what this daemon's own keeper file says, and when it is written.

use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use super::record::KeeperRecord;
use crate::base::clock;
use crate::base::spawn;
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{KEEPER_PREFIX, OwnedFile};
use crate::daemon::storage::keeper_tag::Kept;
use crate::daemon::storage::lock_directory::LockDirectory;
use distrilock_engine::time::{Millis, Moment};

const RETRY_AFTER: Millis = Millis(10_000);

/// This daemon's own keeper file, and what it should say.
#[derive(Debug, Default)]
pub(crate) struct KeeperFile {
    /// `None` until it is created, and once it is removed.
    file: Mutex<Option<OwnedFile>>,
    /// The file has been removed for good, and must not be created again.
    is_removed: AtomicBool,
    /// The longest duration for which any holder so far may work on after the daemon's death.
    delay_ms: AtomicU64,
    /// The longest `delay_ms` whose write and sync have ended, even if they have failed.
    saved_delay_ms: AtomicU64,
    /// The tasks that are woken after the next sync.
    waiters: Mutex<Vec<Waker>>,
    /// The delay of a holder that declares none.
    default_delay_ms: u64,
    /// Whether the file is on a local disk, where grants wait for it.
    is_local: bool,
    /// The moment until which a holder has been promised its locks, or 0.
    promised_until_ms: AtomicU64,
    /// See [`KeeperRecord::settings`].
    settings: AtomicU64,
    /// See [`KeeperRecord::in_roster`].
    in_roster: AtomicBool,
    /// The moment at which to repeat a write that has failed, or 0 if none has.
    retry_at_ms: AtomicU64,
}

impl KeeperFile {
    /// The file exists only after [`create`](Self::create).
    pub(crate) fn new(lock_dir: &LockDirectory, delay: Millis) -> Self {
        Self {
            delay_ms: AtomicU64::new(delay.0),
            default_delay_ms: delay.0,
            is_local: lock_dir.network().is_none(),
            in_roster: AtomicBool::new(lock_dir.roster.shows_own_names()),
            ..Self::default()
        }
    }

    /// Creates and locks the file. It replaces any that this daemon has, whose lock a file server
    /// may have dropped. The old file goes only when the new one is locked and written, so that
    /// other daemons always find one.
    ///
    /// # Errors
    /// If it cannot be created, locked or written.
    pub(crate) fn create(&self, lock_dir: &LockDirectory) -> io::Result<()> {
        let fresh = create_locked_file(lock_dir, self.record())?;
        let mut current = locked(&self.file);
        let is_removed = self.is_removed.load(Ordering::SeqCst);
        // Another thread may have been faster, with a file of a later lease.
        let is_outdated = current.as_ref().is_some_and(|current| current.epoch > fresh.epoch);
        let spare = if is_removed || is_outdated { Some(fresh) } else { current.replace(fresh) };
        drop(current);
        if let Some(spare) = spare {
            discard(spare);
        }
        Ok(())
    }

    /// Records that a holder may keep working for `delay` after this daemon's death, so that a
    /// daemon which starts after a crash waits that long.
    ///
    /// If that is longer than before, a new thread writes the file: that is seldom needed, and may
    /// wait for a file server. If it fails, the call for a later holder tries again.
    pub(crate) fn raise_to(self: &Arc<Self>, delay: Millis) {
        let has_risen = self.delay_ms.fetch_max(delay.0, Ordering::Relaxed) < delay.0;
        let must_write = has_risen || self.take_due_retry();
        if !must_write {
            return;
        }
        if self.is_local {
            // Grants wait for this, so it cannot be left to a later holder for lack of a thread.
            self.sync_soon();
        } else if self.spawn(Self::write_and_sync).is_err() {
            self.schedule_retry();
        }
    }

    /// Whether the disk has a delay that is long enough for a holder that has raised it to `delay`.
    /// Like a full disk, a failure holds up no grant.
    pub(crate) fn has_saved(&self, delay: Millis) -> bool {
        self.is_delay_saved() || self.saved_delay_ms.load(Ordering::Acquire) >= delay.0.max(self.default_delay_ms)
    }

    /// Completes when [`Self::has_saved`] holds. Whoever raises the delay has started the sync.
    pub(crate) async fn saved(&self, delay: Millis) {
        poll_fn(|cx| {
            // This comes before the check, so that no sync can end unnoticed in between.
            let mut waiters = locked(&self.waiters);
            if self.has_saved(delay) {
                return Poll::Ready(());
            }
            waiters.push(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Blocks until the disk has the file with the longest delay so far.
    pub(crate) fn save_delay(&self) {
        if self.is_delay_saved() {
            return;
        }
        let guard = locked(&self.file);
        // Another thread may have saved it while this one waited for the mutex.
        if !self.is_delay_saved() {
            self.save(guard.as_ref());
        }
    }

    #[inline]
    pub(crate) fn is_delay_saved(&self) -> bool {
        self.saved_delay_ms.load(Ordering::Acquire) >= self.delay_ms.load(Ordering::Relaxed)
    }

    /// Writes that this daemon honours a revision of the settings. A daemon that changes those
    /// reads the files of all others to learn when the change is in force, so this also repeats a
    /// failed write. It may wait for a file server.
    pub(crate) fn confirm_settings(&self, revision: u64) {
        let has_changed = self.settings.swap(revision, Ordering::Relaxed) != revision;
        let has_settings = revision > 0;
        if has_changed || (has_settings && self.take_due_retry()) {
            self.write();
        }
    }

    /// Updates the facts from which a daemon that starts after this one's crash decides which names
    /// to hold back, and for how long (`Crashed::find`). It reads them from this daemon's file in
    /// `.distrilock/`, so they have to be on the disk before the crash.
    ///
    /// The facts come from the roster. If any has changed, this writes and syncs the file, which
    /// may wait for the disk or a file server.
    pub(crate) fn sync_with_roster(&self, lock_dir: &LockDirectory) {
        // A holder may have been told that it keeps its locks for longer than usual, as by `kick
        // --after`. Others then have to wait until that moment.
        let until = lock_dir.roster.promised_until().unwrap_or(Moment::BOOT);
        let has_promise_changed = self.promised_until_ms.swap(until.0, Ordering::Relaxed) != until.0;

        // If the roster has our names, others hold back only those.
        let in_roster = lock_dir.roster.shows_own_names();
        let has_roster_changed = self.in_roster.swap(in_roster, Ordering::Relaxed) != in_roster;

        if has_promise_changed || has_roster_changed {
            self.write_and_sync();
        }
    }

    /// Clears a retry that is due, so that of several threads only one writes.
    fn take_due_retry(&self) -> bool {
        let clear_if_due = |retry_at_ms: u64| {
            let is_scheduled = retry_at_ms > 0;
            if is_scheduled && Moment(retry_at_ms) <= clock::now() { Some(0) } else { None }
        };
        self.retry_at_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, clear_if_due).is_ok()
    }

    fn schedule_retry(&self) {
        let retry_at = clock::now() + RETRY_AFTER;
        self.retry_at_ms.store(retry_at.0, Ordering::Relaxed);
    }

    /// The sync is needed because clients on other hosts outlive a loss of power here. This may
    /// wait for the disk or a file server.
    pub(crate) fn write_and_sync(&self) {
        self.save(locked(&self.file).as_ref());
    }

    /// The caller holds the mutex of the file.
    fn save(&self, owned: Option<&OwnedFile>) {
        // This is read first, so that the record has at least this delay.
        let delay_ms = self.delay_ms.load(Ordering::Relaxed);
        if let Some(owned) = owned
            && let Err(error) = self.save_into(&owned.file)
        {
            tracing::warn!("cannot sync {}: {error}", owned.path.display());
            self.schedule_retry();
        }
        self.saved_delay_ms.fetch_max(delay_ms, Ordering::Release);
        let waiters = std::mem::take(&mut *locked(&self.waiters));
        for waiter in waiters {
            waiter.wake();
        }
    }

    fn write(&self) {
        // The record is built under the mutex, so that an older one cannot overwrite a newer one.
        let guard = locked(&self.file);
        let Some(owned) = &*guard else {
            return;
        };
        if let Err(error) = self.record().write(&owned.file) {
            tracing::warn!("cannot write {}: {error}", owned.path.display());
            self.schedule_retry();
        }
    }

    /// Syncs on a thread of its own, so that a busy disk does not hold up sessions that are handed
    /// over.
    pub(crate) fn sync_soon(self: &Arc<Self>) {
        if self.spawn(Self::write_and_sync).is_err() {
            self.write_and_sync();
        }
    }

    fn spawn(self: &Arc<Self>, work: fn(&Self)) -> io::Result<()> {
        let file = Arc::clone(self);
        spawn::thread("keeper-file", move || work(&file))?;
        Ok(())
    }

    fn record(&self) -> KeeperRecord {
        let settings = self.settings.load(Ordering::Relaxed);
        let in_roster = self.in_roster.load(Ordering::Relaxed);
        let promised = Moment(self.promised_until_ms.load(Ordering::Relaxed)).since(clock::now());
        let delay = Millis(self.delay_ms.load(Ordering::Relaxed)).max(promised);
        KeeperRecord { settings, in_roster, ..KeeperRecord::of_this_process(delay) }
    }

    /// Checks that a daemon which starts after this one's crash would find the file that makes it
    /// wait for our clients. A write that has failed is repeated first, even if its retry is not
    /// due yet. This may wait for a file server.
    pub(crate) fn check(&self) -> io::Result<()> {
        let guard = locked(&self.file);
        let Some(owned) = &*guard else {
            return Ok(());
        };
        let has_failed_write = self.retry_at_ms.swap(0, Ordering::Relaxed) > 0;
        if has_failed_write && let Err(error) = self.save_into(&owned.file) {
            self.schedule_retry();
            return Err(error);
        }
        fs::symlink_metadata(&owned.path)?;
        // A copy in its place is not locked, so other daemons take it for that of a dead one.
        if owned.file.metadata()?.nlink() == 0 {
            return Err(io::Error::other("it was replaced, as by a restore under a running daemon"));
        }
        Ok(())
    }

    /// On ext4, XFS and Btrfs, this also saves the name of a new file.
    fn save_into(&self, file: &File) -> io::Result<()> {
        let written = self.record().write(file);
        // Even a file without a record shows a crash, so it is synced in any case.
        let synced = file.sync_all();
        written.and(synced)
    }

    /// Deletes this daemon's file for good, so that its end does not look like a crash. A daemon
    /// that starts then grants at once, so call this only when no holder is left, or the next
    /// process has them all.
    pub(crate) fn remove(&self) {
        // This comes first, so that a thread which is creating a new file discards that too.
        self.is_removed.store(true, Ordering::SeqCst);
        let owned = locked(&self.file).take();
        if let Some(owned) = owned {
            discard(owned);
        }
    }
}

/// Others take a file that is unlocked and not empty for a crashed daemon's, so it is locked before
/// it is written.
fn create_locked_file(lock_dir: &LockDirectory, mut record: KeeperRecord) -> io::Result<OwnedFile> {
    let owned = OwnedFile::create(&lock_dir.dir, None, KEEPER_PREFIX, lock_dir.epoch())?;
    // The caller knows this only from the last round of the roster's thread.
    record.in_roster = lock_dir.roster.shows_own_names();
    if record.write(&owned.file).is_err() {
        // Even on a full disk the file can get a length. It is then not empty and has no record,
        // which makes the next daemon wait for a default delay.
        let lengthened = owned.file.set_len(1);
        if let Err(error) = lengthened {
            discard(owned);
            return Err(error);
        }
    }
    owned.keep_as(Some(Kept::KeeperFile));
    Ok(owned)
}

/// The file is untagged first, so that the keeper does not take it over if the daemon dies.
fn discard(owned: OwnedFile) {
    owned.keep_as(None);
    // It is emptied while it is locked, so that nobody takes it for that of a killed daemon. If
    // that fails, another daemon waits needlessly at worst.
    let _ = owned.file.set_len(0);
    owned.remove();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::storage::keeper_file::record::OtherKeeperFile;

    /// A confirmation could not be written. It is written later, although nothing has changed.
    #[test]
    fn a_confirmation_that_failed_is_written_again() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let own = KeeperFile::new(&lock_dir, Millis::ZERO);
        own.create(&lock_dir).unwrap();
        let name = lock_dir.dir.names(&[KEEPER_PREFIX]).unwrap().remove(0);
        let confirmed = || OtherKeeperFile::read(&lock_dir.dir, &name).unwrap().content.unwrap().settings;
        own.settings.store(7, Ordering::Relaxed);
        own.schedule_retry();
        own.confirm_settings(7);
        assert_eq!(confirmed(), 0);
        own.retry_at_ms.store(clock::now().0, Ordering::Relaxed);
        own.confirm_settings(7);
        assert_eq!(confirmed(), 7);
    }

    /// The delay has risen, and its thread has not run yet. A grant does not get ahead of it.
    #[test]
    fn a_grant_waits_for_a_longer_delay() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let own = KeeperFile::new(&lock_dir, Millis(10));
        own.create(&lock_dir).unwrap();
        assert!(!own.is_delay_saved());
        own.save_delay();
        assert!(own.is_delay_saved());

        own.delay_ms.store(27_000, Ordering::Relaxed);
        assert!(own.has_saved(Millis(10)) && !own.has_saved(Millis(27_000)));
        own.save_delay();
        let name = lock_dir.dir.names(&[KEEPER_PREFIX]).unwrap().remove(0);
        assert_eq!(OtherKeeperFile::read(&lock_dir.dir, &name).unwrap().content.unwrap().delay(), Millis(27_000));
    }

    /// The file is replaced, as after a broken lease. The old one is gone at once, so the new one
    /// has its promise and its revision before any further write.
    #[test]
    fn a_new_file_says_what_the_old_one_said() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let own = KeeperFile::new(&lock_dir, Millis::ZERO);
        own.create(&lock_dir).unwrap();
        let promised_until = clock::now() + Millis(3_000_000);
        own.promised_until_ms.store(promised_until.0, Ordering::Relaxed);
        own.confirm_settings(7);

        own.create(&lock_dir).unwrap();
        let names = lock_dir.dir.names(&[KEEPER_PREFIX]).unwrap();
        assert_eq!(names.len(), 1);
        let record = OtherKeeperFile::read(&lock_dir.dir, &names[0]).unwrap().content.unwrap();
        assert_eq!(record.settings, 7);
        assert!(clock::now() + record.delay() >= promised_until);
    }

    /// A file that is created during a clean end would later be taken for that of a crash.
    #[test]
    fn a_removed_file_is_not_created_again() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let own = KeeperFile::new(&lock_dir, Millis::ZERO);
        own.create(&lock_dir).unwrap();
        own.remove();
        own.create(&lock_dir).unwrap();
        assert_eq!(lock_dir.dir.names(&[KEEPER_PREFIX]).unwrap().len(), 0);
    }
}
