//! Carries out file operations on a local file system: makes the system calls for which the steps
//! in [`distrilock_engine::steps::local`] ask.
//!
//! A lock file that was deleted while it was held is noticed at the latest when the lock is
//! released or passed on. A release checks only after a hold of a second or more, or if the file is
//! to be deleted at once.

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::unistd::unlink;

use super::cleaners::STICKY;
use super::lock_directory::LockDirectory;
use super::lock_file::{DeletionWatch, OpenFile, Performed, failed};
use super::pool::Search;
use super::ranges::{ALL, BEYOND_SHARED, ByteRange, DELETION, HELD, SHARED};
use crate::base::clock;
use crate::daemon::scheduled::records::stamp::read_or_write_stamp;
use distrilock_engine::fault::Operation;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::steps::local::{Call, Next, Start, Steps};
use distrilock_engine::{FileOp, Mode};
use distrilock_protocol::name::LockName;

/// The mode of a new lock file, less the umask.
const PERMISSIONS: u32 = 0o664 | STICKY;

pub(super) struct LocalExecutor<'a> {
    lock_dir: &'a LockDirectory,
    name: &'a LockName,
    /// The name's lock file, while it is open.
    file: Option<OpenFile>,
    deletion_watch: DeletionWatch,
}

impl<'a> LocalExecutor<'a> {
    pub(super) fn new(lock_dir: &'a LockDirectory, name: &'a LockName, file: Option<OpenFile>) -> Self {
        let deletion_watch = DeletionWatch::new(file.as_ref());
        Self { lock_dir, name, file, deletion_watch }
    }

    /// If `op` takes parts of a pool, `search` chooses them.
    pub(super) fn perform(mut self, op: FileOp, search: Option<&Search<'_>>) -> Performed {
        // The steps of a plain unlock check nothing. After a long hold, we want to log it if the
        // file was deleted meanwhile; the result goes into `self.deletion_watch`.
        if op == FileOp::Unlock
            && let Some(file) = &self.file
            && file.was_locked_for_long(clock::now())
        {
            self.check_linked();
        }

        let start = self.file.as_ref().map_or(Start::Closed, |file| Start::Open { locked: file.locked() });
        let (mut steps, mut next) = Steps::begin(op, start);
        loop {
            match next {
                Next::Call(call) => {
                    let result = self.make_call(call, search);
                    next = steps.returned(result);
                }
                Next::End(outcome) => return self.deletion_watch.end(self.file, outcome),
            }
        }
    }

    /// The file keeps its locks.
    pub(super) fn into_file(self) -> Option<OpenFile> {
        self.file
    }

    fn make_call(&mut self, call: Call, search: Option<&Search<'_>>) -> CallResult {
        match call {
            Call::Open => self.open(OFlag::O_RDWR | OFlag::O_CREAT),
            Call::OpenToRead => self.open(OFlag::O_RDONLY),
            Call::Lock(Mode::Shared) => self.lock_shared(),
            Call::Lock(mode) => self.lock(Some(mode), ALL),
            Call::LockToDelete => self.lock(Some(Mode::Exclusive), DELETION),
            Call::Unlock => self.lock(None, ALL),
            Call::LockTurn => self.file().lock_turn(),
            Call::UnlockTurn => self.file().unlock_turn(),
            Call::LockHeld => self.file().lock_held(),
            Call::LockNumber(total) => self.file().lock_number(total),
            Call::LockSlots(total, wanted) => self.file().lock_slots(total, wanted, search),
            Call::UnlockSlots(first, count) => self.file().unlock_slots(first, count),
            Call::Uses => self.file().mode_held_elsewhere(),
            Call::Fence(mode) => {
                let mark = &self.lock_dir.mark;
                self.file().take_fence(mode, mark)
            }
            Call::Stamp(run) => read_or_write_stamp(self.lock_dir, self.name, run),
            Call::Check => self.check_path(),
            Call::Linked => self.check_linked(),
            Call::Held(mode) => self.is_held_elsewhere(mode),
            Call::Yield => {
                std::thread::yield_now();
                CallResult::Yes
            }
            Call::Unlink => self.unlink(),
            Call::Close => {
                self.deletion_watch.record_unlock();
                self.file = None;
                CallResult::Yes
            }
        }
    }

    fn file(&mut self) -> &mut OpenFile {
        self.file.as_mut().expect("the steps use a file only while it is open")
    }

    /// After a failure, a file that was open before stays open.
    pub(super) fn open(&mut self, flags: OFlag) -> CallResult {
        match OpenFile::open(self.lock_dir.c_path(self.name), flags, PERMISSIONS) {
            Ok(opened) => {
                self.file = Some(opened);
                CallResult::Yes
            }
            Err(failure) => failure,
        }
    }

    /// Unlocks the range if `mode` is `None`.
    fn lock(&mut self, mode: Option<Mode>, range: ByteRange) -> CallResult {
        let answer = self.file().lock(mode, range, clock::now());
        let has_unlocked = mode.is_none() && answer == CallResult::Yes;
        if has_unlocked {
            // Once it is unlocked, any daemon may delete the file, so that is no longer an anomaly.
            self.deletion_watch.record_unlock();
        }
        answer
    }

    /// Locks the file for shared holders. Their lock ends before the byte that each of them has to
    /// lock exclusively in order to take a fence.
    fn lock_shared(&mut self) -> CallResult {
        let was_exclusive = self.file().locked == Some(Mode::Exclusive);
        let answer = self.lock(Some(Mode::Shared), SHARED);
        if answer == CallResult::Yes && was_exclusive {
            // The exclusive lock covered the whole file, and only its first part was converted. The
            // rest would keep the shared holders of other daemons from taking fences.
            return self.file().unlock_range(BEYOND_SHARED);
        }
        answer
    }

    fn check_path(&mut self) -> CallResult {
        let found = self.file().check_path();
        self.deletion_watch.record_check(&found);
        found
    }

    fn check_linked(&mut self) -> CallResult {
        let found = self.file().check_linked();
        self.deletion_watch.record_check(&found);
        found
    }

    /// Deletes the lock file, or returns `Gone` if it is missing. The steps ask for this only under
    /// a lock that excludes every holder, after checking that the path refers to the locked file.
    fn unlink(&mut self) -> CallResult {
        let file = self.file();
        match unlink(&*file.path) {
            Ok(()) => CallResult::Yes,
            Err(Errno::ENOENT) => CallResult::Gone,
            Err(errno) => failed(Operation::Remove, &file.path, errno),
        }
    }

    /// Returns `Yes` if another process holds the name in a way that conflicts with `mode`. Only
    /// byte 0 is tested: a process that is merely deleting the file locks all other bytes. This
    /// answers a peek, and tells the engine after a refused lock whether a holder is in the way, or
    /// only a deletion after which it can try again.
    fn is_held_elsewhere(&mut self, mode: Mode) -> CallResult {
        match self.file().conflicting_lock(mode, HELD) {
            Ok(None) => CallResult::No,
            Ok(Some(_)) => CallResult::Yes,
            Err(failure) => failure,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::daemon::storage::ranges::FENCE;
    use crate::daemon::storage::{LockDirectory, ofd_lock};
    use distrilock_engine::{FileOp, Mode};
    use distrilock_protocol::name::LockName;

    /// A file goes from an exclusive holder to shared ones without being unlocked. Shared holders
    /// at other daemons then have to be able to take fences.
    #[test]
    fn a_lock_that_becomes_shared_frees_the_byte_of_fences() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let (file, _) = lock_dir.perform(&name, FileOp::Try(Mode::Exclusive), None);
        let other = std::fs::File::options().write(true).open(directory.path().join("n.lck")).unwrap();
        assert!(!ofd_lock::set(&other, Some(Mode::Exclusive), FENCE).unwrap());

        let (file, _) = lock_dir.perform(&name, FileOp::Try(Mode::Shared), file);
        assert_eq!(file.as_ref().unwrap().locked, Some(Mode::Shared));
        assert!(ofd_lock::set(&other, Some(Mode::Exclusive), FENCE).unwrap());
    }
}
