//! [`OpenFile`]: an open lock file, and the system calls on it that are the same on every kind of
//! file system.

use std::ffi::{CStr, CString};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc::flock;
use nix::sys::stat::{Mode as Permissions, SFlag, fstat, lstat};

use super::cleaners::{STICKY, make_sticky};
use super::file_id::FileId;
use super::ofd_lock;
use super::ranges::{ALL, Range, lowered, raised};
use super::roster::listing::Listing;
use crate::base::kept::{Kept, KeptUntilDropped, keep};
use crate::limits::LOOK_AFTER_MS;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::fence::Block;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::{Mode, Outcome};

/// The number of a descriptor that no lock file may have, or -1.
static REFUSED: AtomicI32 = AtomicI32::new(-1);

/// A descriptor is about to be closed, and something else needs its number more than a lock file.
/// Without one, lock files may have any number again.
pub(crate) fn refuse_to_locks(descriptor: Option<BorrowedFd<'_>>) {
    REFUSED.store(descriptor.map_or(-1, |descriptor| descriptor.as_raw_fd()), Ordering::SeqCst);
}

/// An open lock file. Dropping it closes it, and the kernel drops its lock.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// Before the descriptor, so that it is dropped first.
    pub(super) kept: KeptUntilDropped,
    pub(super) descriptor: OwnedFd,
    pub(super) path: CString,
    /// The name has to mean this file for a lock on it to count.
    pub(super) id: FileId,
    pub(super) locked: Option<Mode>,
    /// The slots whose bytes it has locked, in ascending order.
    pub(super) slots: LockedSlots,
    /// On a network file system: the lease's [epoch](super::network::lease::Lease::epoch) in which
    /// its locks were last proven.
    pub(super) epoch: u64,
    /// On a network file system: a probe has shown that its locks are gone.
    pub(super) lost: bool,
    /// Its ranges are those for CephFS.
    pub(super) low: bool,
    /// On a local file system: since when it has been locked, by the clock of
    /// [`crate::base::clock`]; 0 if the previous process of the daemon locked it.
    pub(super) locked_ms: u64,
    /// On a local file system: the fences that this process has reserved in it.
    pub(super) block: Option<Box<Block>>,
    /// Its name's entry in the roster, from its first grant on.
    pub(super) listing: Option<Listing>,
}

/// The numbers of slots, in the room of one pointer: most files have none.
#[derive(Debug, Default)]
pub(super) struct LockedSlots(Option<Box<Box<[u16]>>>);

impl LockedSlots {
    pub(super) fn new(mut slots: Vec<u16>) -> Self {
        slots.sort_unstable();
        Self((!slots.is_empty()).then(|| Box::new(slots.into())))
    }

    pub(super) fn as_slice(&self) -> &[u16] {
        self.0.as_ref().map_or(&[], |slots| slots)
    }
}

/// What became of an operation on a lock file.
#[derive(Debug)]
pub(crate) struct Performed {
    /// The file, if it is open afterwards.
    pub file: Option<OpenFile>,
    /// What the engine learns.
    pub outcome: Outcome,
    /// The file was locked when the operation began, in a way that keeps every daemon from deleting
    /// it, and turned out to be deleted or replaced before it was unlocked.
    pub gone_while_held: bool,
    /// The file is closed, and may be there although nobody else is going to delete it.
    pub leaves_file: bool,
}

/// Whether the lock that a file had when an operation began protected nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldBefore {
    holds: bool,
    gone: bool,
}

impl HeldBefore {
    /// At the beginning of an operation.
    pub(super) fn of(file: Option<&OpenFile>) -> Self {
        Self { holds: file.is_some_and(|file| file.is_locked() && !file.lost), gone: false }
    }

    /// A look at the open file has found this.
    pub(super) fn looked(&mut self, found: &CallResult) {
        self.gone |= self.holds && matches!(found, CallResult::No | CallResult::Gone);
    }

    /// The lock has been given up: from now on anybody may delete the file.
    pub(super) fn given_up(&mut self) {
        self.holds = false;
    }

    /// The end of the operation.
    pub(super) fn end(self, file: Option<OpenFile>, outcome: Outcome) -> Performed {
        // A loss is reported to the holders and logged.
        let told = matches!(outcome, Outcome::Lost(_));
        Performed { file, outcome, gone_while_held: self.gone && !told, leaves_file: false }
    }
}

impl OpenFile {
    /// Opens a lock file, with these flags in addition to those for every lock file.
    /// Without `O_RDWR`, anything but a regular file counts as absent.
    pub(super) fn open(path: CString, flags: OFlag, permissions: u32) -> (Option<Self>, CallResult) {
        // O_NOFOLLOW: no lock outside the directory; O_NONBLOCK: a FIFO or a device must not block
        // us.
        let flags = flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let opened = open(&*path, flags, Permissions::from_bits_truncate(permissions));
        let opened = opened.and_then(|descriptor| {
            if descriptor.as_raw_fd() == REFUSED.load(Ordering::SeqCst) {
                return Err(Errno::EMFILE);
            }
            Ok((fstat(&descriptor)?, descriptor))
        });
        let reading = !flags.contains(OFlag::O_RDWR);
        let (stat, descriptor) = match opened {
            Ok(opened) => opened,
            Err(Errno::ENOENT) if reading => return (None, CallResult::Gone),
            Err(errno) => return (None, failed(Operation::Open, &path, errno)),
        };
        if stat.st_mode & SFlag::S_IFMT.bits() != SFlag::S_IFREG.bits() {
            return (None, if reading { CallResult::Gone } else { failed(Operation::Open, &path, Errno::EINVAL) });
        }
        // The file may have been there already. Only one that is opened to be held is changed.
        if flags.contains(OFlag::O_CREAT) && permissions & STICKY != 0 {
            make_sticky(&descriptor, &stat);
        }
        let id = FileId::from(&stat);
        (
            Some(Self {
                kept: KeptUntilDropped(descriptor.as_raw_fd()),
                descriptor,
                path,
                id,
                locked: None,
                slots: LockedSlots::default(),
                epoch: 0,
                lost: false,
                low: false,
                locked_ms: 0,
                block: None,
                listing: None,
            }),
            CallResult::Yes,
        )
    }

    /// Its descriptor.
    pub(super) fn descriptor(&self) -> &OwnedFd {
        &self.descriptor
    }

    /// Locks or unlocks a range, if no other process is in the way.
    pub(super) fn set(&self, mode: Option<Mode>, range: Range) -> CallResult {
        match ofd_lock::set(&self.descriptor, mode, self.placed(range)) {
            Ok(true) => CallResult::Yes,
            Ok(false) => CallResult::No,
            Err(errno) => self.failed(Operation::Lock, errno),
        }
    }

    /// Returns a lock of another process that would be in the way, if there is one.
    pub(super) fn ask(&self, mode: Mode, range: Range) -> Result<Option<flock>, CallResult> {
        let found = ofd_lock::in_the_way(&self.descriptor, mode, self.placed(range));
        let found = found.map_err(|errno| self.failed(Operation::Lock, errno))?;
        Ok(if self.low { found.map(raised) } else { found })
    }

    fn placed(&self, range: Range) -> Range {
        if self.low { lowered(range) } else { range }
    }

    pub(super) fn failed(&self, operation: Operation, errno: Errno) -> CallResult {
        failed(operation, &self.path, errno)
    }

    /// Whether it has a lock, in whichever mode.
    #[must_use]
    pub(crate) fn is_locked(&self) -> bool {
        self.locked.is_some()
    }

    /// Whether it has been locked for so long that the release looks whether its file is still
    /// there. Somebody who deletes lock files by hand is slow, and the call would be felt where
    /// locks come and go ten thousand times a second.
    pub(super) fn was_locked_for_long(&self, now_ms: u64) -> bool {
        self.is_locked() && now_ms.saturating_sub(self.locked_ms) >= LOOK_AFTER_MS
    }

    /// Tells the keeper whether it is locked, which has to come before a grant, and the roster if
    /// it is not.
    pub(super) fn publish_lock(&self) {
        keep(self.kept.0, self.is_locked().then_some(Kept::LockFile));
        if let (false, Some(listing)) = (self.is_locked(), &self.listing) {
            listing.release();
        }
    }

    /// The mode of its lock.
    #[must_use]
    pub(crate) fn locked(&self) -> Option<Mode> {
        self.locked
    }
}

/// Calls on a local file system.
impl OpenFile {
    /// Locks a range in a mode, or unlocks it, and remembers that.
    pub(super) fn lock(&mut self, mode: Option<Mode>, range: Range, now_ms: u64) -> CallResult {
        let answer = self.set(mode, range);
        if answer == CallResult::Yes {
            if self.locked.is_none() {
                self.locked_ms = now_ms;
            }
            self.locked = mode;
            self.slots = LockedSlots::default();
            self.publish_lock();
        }
        answer
    }

    /// Whether the name means this file.
    pub(super) fn check(&self) -> CallResult {
        match lstat(&*self.path) {
            Ok(stat) if FileId::from(&stat) == self.id => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(Errno::ENOENT) => CallResult::Gone,
            Err(errno) => self.failed(Operation::Stat, errno),
        }
    }

    /// Whether any name means this file.
    pub(super) fn linked(&self) -> CallResult {
        match fstat(&self.descriptor) {
            Ok(stat) if stat.st_nlink > 0 => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(errno) => self.failed(Operation::Stat, errno),
        }
    }
}

/// What an operation does on a local file system if nothing is in its way. If these return false,
/// the operation has to be carried out, and finds out why.
impl OpenFile {
    /// Locks the file exclusively, if the name still means it.
    pub(crate) fn lock_at_once(&mut self, now_ms: u64) -> bool {
        if self.is_locked() || self.lock(Some(Mode::Exclusive), ALL, now_ms) != CallResult::Yes {
            return false;
        }
        let is_it = self.check() == CallResult::Yes;
        if !is_it {
            // If that fails, the operation finds the file locked.
            self.lock(None, ALL, now_ms);
        }
        is_it
    }

    /// Unlocks the file. If the client asks or the lock was held for long, it first `looks` whether
    /// the file is still there.
    pub(crate) fn unlock_at_once(&mut self, now_ms: u64, looks: bool) -> bool {
        let looks = looks || self.was_locked_for_long(now_ms);
        let is_there = !looks || self.linked() == CallResult::Yes;
        is_there && self.lock(None, ALL, now_ms) == CallResult::Yes
    }
}

pub(super) fn failed(operation: Operation, path: &CStr, errno: Errno) -> CallResult {
    CallResult::Failed(Fault::system(operation, path.to_string_lossy(), errno as i32))
}

#[cfg(test)]
mod tests {
    use crate::daemon::storage::Files;
    use distrilock_engine::{FileOp, Mode, Outcome};
    use distrilock_protocol::name::LockName;

    /// A file is locked at once if no other process locks it and the name still means it. Where
    /// that fails, it is not locked, and the operation finds out more.
    #[test]
    fn at_once() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let opened = |file| {
            let (file, outcome) = files.perform(&name, FileOp::Try(Mode::Exclusive), file);
            let (file, unlocked) = files.perform(&name, FileOp::Unlock, file);
            assert_eq!((outcome, unlocked), (Outcome::Locked, Outcome::Unlocked { file_gone: false }));
            file.unwrap()
        };
        let (mut one, mut other) = (opened(None), opened(None));
        assert!(one.lock_at_once(0));
        assert!(!other.lock_at_once(0) && !other.is_locked());
        assert!(one.unlock_at_once(0, true) && !one.is_locked());
        assert!(other.lock_at_once(0));

        std::fs::remove_file(files.path("n")).unwrap();
        assert!(!other.unlock_at_once(0, true) && other.is_locked(), "the client is to learn that the file is gone");
        assert!(other.unlock_at_once(0, false));
        assert!(!one.lock_at_once(0) && !one.is_locked());
        let mut new = opened(Some(one));
        assert!(!other.lock_at_once(0), "the name means another file");
        assert!(new.lock_at_once(0));
    }
}
