//! [`OpenFile`]: an open lock file, and the system calls on it that are the same on every kind of
//! file system.

use std::ffi::{CStr, CString};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicI32, Ordering};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc::flock;
use nix::sys::stat::{FileStat, Mode as Permissions, SFlag, fstat, lstat};

use super::cleaners::{STICKY, make_sticky};
use super::file_id::FileId;
use super::ofd_lock;
use super::open_watch::OpenWatch;
use super::ranges::{ALL, ByteRange, lowered, raised};
use super::roster::listing::Listing;
use crate::daemon::storage::keeper_tag::{Kept, KeptUntilDropped, keep};
use crate::limits::CHECK_FILE_AFTER_MS;
use distrilock_engine::fault::{Fault, Operation};
use distrilock_engine::fence::Block;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::time::{Millis, Moment};
use distrilock_engine::{Mode, Outcome};

static RESERVED_DESCRIPTOR: AtomicI32 = AtomicI32::new(NO_DESCRIPTOR);

const NO_DESCRIPTOR: i32 = -1;

/// Keeps lock files from taking the number of a descriptor that is about to be closed. `None` ends
/// the reservation.
///
/// When descriptors have run out, the server closes a spare one in order to accept a connection.
/// A lock file that another thread opens just then must not keep the freed number.
pub(crate) fn reserve_descriptor(descriptor: Option<BorrowedFd<'_>>) {
    let number = match descriptor {
        Some(descriptor) => descriptor.as_raw_fd(),
        None => NO_DESCRIPTOR,
    };
    RESERVED_DESCRIPTOR.store(number, Ordering::SeqCst);
}

/// An open lock file. Dropping it closes it, and the kernel drops its lock.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// The descriptor's tag for the keeper. It is declared before the descriptor, so that the tag
    /// is removed before the file is closed.
    pub(super) kept: KeptUntilDropped,
    pub(super) descriptor: OwnedFd,
    pub(super) path: CString,
    /// The lock counts only while `path` still refers to this file.
    pub(super) id: FileId,
    /// The mode in which this process has locked the file, if it has.
    pub(super) locked: Option<Mode>,
    /// The slots whose bytes are locked through this file. The parts of a pool are not listed.
    pub(super) slots: LockedSlots,
    /// On a network file system: the lease's [epoch](super::network::lease::Lease::epoch) in which
    /// the file's locks were last proven.
    pub(super) epoch: u64,
    /// On a network file system: a probe has shown that the file's locks are gone.
    pub(super) lost: bool,
    /// The file is on CephFS, where every range is [`lowered`] before it is locked.
    pub(super) is_on_ceph: bool,
    /// On a local file system: the moment at which the file was locked. It is [`Moment::BOOT`] if
    /// the previous process of the daemon locked the file.
    pub(super) locked_at: Moment,
    pub(super) extras: Option<Box<LocalExtras>>,
    /// The name's entry in the roster of names in use, from its first grant on.
    pub(super) listing: Option<Listing>,
}

/// What only some files on a local file system need. It is boxed to keep [`OpenFile`] small.
#[derive(Debug, Default)]
pub(super) struct LocalExtras {
    /// The fences that this process has reserved in the file.
    pub(super) block: Option<Block>,
    /// The watch for other processes, once the lock has been busy.
    pub(super) open_watch: Option<OpenWatch>,
}

/// Slot numbers in ascending order. The list is boxed twice so that it takes the room of one
/// pointer in [`OpenFile`]: most files have no slots.
#[derive(Debug, Default)]
pub(super) struct LockedSlots(Option<Box<Box<[u16]>>>);

impl LockedSlots {
    pub(super) fn new(mut slots: Vec<u16>) -> Self {
        if slots.is_empty() {
            return Self(None);
        }
        slots.sort_unstable();
        Self(Some(Box::new(slots.into_boxed_slice())))
    }

    /// The slots are remembered because the kernel does not report an open file's own locks.
    pub(super) fn as_slice(&self) -> &[u16] {
        match &self.0 {
            Some(slots) => slots,
            None => &[],
        }
    }
}

/// When a release checks that nobody has deleted the lock file while it was locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeletionCheck {
    /// The client wants to know.
    Always,
    /// Only the log wants to know, and a short hold is not worth the system call.
    AfterLongHold,
}

/// The result of an operation on a lock file.
#[derive(Debug)]
pub(crate) struct Performed {
    /// The file, if it is open afterwards.
    pub file: Option<OpenFile>,
    /// What the engine learns.
    pub outcome: Outcome,
    /// The file was deleted or replaced while this daemon had it locked, and `outcome` does not
    /// report that. The lock keeps every daemon from deleting the file, so something else did it.
    pub gone_while_held: bool,
    /// The file is closed, but may still exist, and no other process is going to delete it.
    pub leaves_file: bool,
}

impl Performed {
    pub(super) fn plain(file: Option<OpenFile>, outcome: Outcome) -> Self {
        Self { file, outcome, gone_while_held: false, leaves_file: false }
    }
}

/// Follows, through one operation, the lock that the file had when the operation began. If the file
/// turns out to be deleted or replaced under that lock, the lock has protected nothing, and the
/// daemon logs that ([`Performed::gone_while_held`]).
#[derive(Clone, Copy, Debug)]
pub(super) struct DeletionWatch {
    /// The file was locked when the operation began, and has not been unlocked or closed since.
    is_still_held: bool,
    /// A check under that lock has found the file deleted or replaced.
    was_found_gone: bool,
}

impl DeletionWatch {
    pub(super) fn new(file: Option<&OpenFile>) -> Self {
        let is_still_held = match file {
            Some(file) => file.is_locked() && !file.lost,
            None => false,
        };
        Self { is_still_held, was_found_gone: false }
    }

    /// `No` and `Gone` mean that the file was replaced or deleted.
    pub(super) fn record_check(&mut self, found: &CallResult) {
        let is_gone = matches!(found, CallResult::No | CallResult::Gone);
        if self.is_still_held && is_gone {
            self.was_found_gone = true;
        }
    }

    /// From now on, any daemon may delete the file.
    pub(super) fn record_unlock(&mut self) {
        self.is_still_held = false;
    }

    pub(super) fn end(self, file: Option<OpenFile>, outcome: Outcome) -> Performed {
        // A lost lock is reported to its holders and logged anyway, so it needs no second report.
        let is_reported = matches!(outcome, Outcome::Lost(_));
        let gone_while_held = self.was_found_gone && !is_reported;
        Performed { file, outcome, gone_while_held, leaves_file: false }
    }
}

impl OpenFile {
    /// Opens a lock file without locking it. `flags` are added to those that every lock file gets,
    /// and `permissions` are the mode of a file that is created.
    ///
    /// Without `O_RDWR`, the caller only wants to query the locks: the error is then `Gone` if the
    /// path is missing or is not a regular file. With `O_RDWR`, both cases are `Failed`.
    pub(super) fn open(path: CString, flags: OFlag, permissions: u32) -> Result<Self, CallResult> {
        // O_NOFOLLOW keeps a symbolic link from making us create or lock a file outside the
        // directory. O_NONBLOCK keeps a FIFO or a device from blocking the call.
        let flags = flags | OFlag::O_CLOEXEC | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let is_read_only = !flags.contains(OFlag::O_RDWR);
        let (descriptor, stat) = match open_and_stat(&path, flags, permissions) {
            Ok(opened) => opened,
            Err(Errno::ENOENT) if is_read_only => return Err(CallResult::Gone),
            Err(errno) => return Err(failed(Operation::Open, &path, errno)),
        };

        let is_regular_file = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits();
        if !is_regular_file {
            if is_read_only {
                return Err(CallResult::Gone);
            }
            return Err(failed(Operation::Open, &path, Errno::EINVAL));
        }

        // open(2) applies `permissions` only to a new file, so one that existed may lack the sticky
        // bit that protects it from systemd-tmpfiles. We change only a file that we mean to hold.
        let is_opened_to_hold = flags.contains(OFlag::O_CREAT);
        let wants_sticky_bit = permissions & STICKY != 0;
        if is_opened_to_hold && wants_sticky_bit {
            make_sticky(&descriptor, &stat);
        }

        Ok(Self {
            kept: KeptUntilDropped(descriptor.as_raw_fd()),
            descriptor,
            path,
            id: FileId::from(&stat),
            locked: None,
            slots: LockedSlots::default(),
            epoch: 0,
            lost: false,
            is_on_ceph: false,
            locked_at: Moment::BOOT,
            extras: None,
            listing: None,
        })
    }

    pub(super) fn descriptor(&self) -> &OwnedFd {
        &self.descriptor
    }

    /// Locks a range in `mode`, without waiting. Returns `No` if another process has a conflicting
    /// lock. This only makes the system call: the caller has to update `locked` and `slots`.
    pub(super) fn lock_range(&self, mode: Mode, range: ByteRange) -> CallResult {
        self.set_lock(Some(mode), range)
    }

    /// Unlocks a range. This only makes the system call: the caller has to update `locked` and
    /// `slots`.
    pub(super) fn unlock_range(&self, range: ByteRange) -> CallResult {
        self.set_lock(None, range)
    }

    /// Locks and unlocks both pass through here, so that both get the offsets that CephFS needs.
    fn set_lock(&self, mode: Option<Mode>, range: ByteRange) -> CallResult {
        match ofd_lock::set(&self.descriptor, mode, self.range_for_kernel(range)) {
            Ok(true) => CallResult::Yes,
            Ok(false) => CallResult::No,
            Err(errno) => self.failed(Operation::Lock, errno),
        }
    }

    /// Returns a lock that would keep this file from locking `range` in `mode`, if there is one.
    /// Locks that were taken through this same open file are never reported.
    pub(super) fn conflicting_lock(&self, mode: Mode, range: ByteRange) -> Result<Option<flock>, CallResult> {
        match ofd_lock::in_the_way(&self.descriptor, mode, self.range_for_kernel(range)) {
            // Callers work with the usual offsets, so those of CephFS are translated back.
            Ok(Some(found)) if self.is_on_ceph => Ok(Some(raised(found))),
            Ok(found) => Ok(found),
            Err(errno) => Err(self.failed(Operation::Lock, errno)),
        }
    }

    fn range_for_kernel(&self, range: ByteRange) -> ByteRange {
        if self.is_on_ceph { lowered(range) } else { range }
    }

    pub(super) fn failed(&self, operation: Operation, errno: Errno) -> CallResult {
        failed(operation, &self.path, errno)
    }

    #[must_use]
    pub(crate) fn is_locked(&self) -> bool {
        self.locked.is_some()
    }

    /// A release after a short hold does not check for a deletion. Somebody who deletes lock files
    /// by hand is slow, and one more system call would be felt where locks come and go ten thousand
    /// times a second.
    pub(super) fn was_locked_for_long(&self, now: Moment) -> bool {
        let locked_for = now.since(self.locked_at);
        self.is_locked() && locked_for >= Millis(CHECK_FILE_AFTER_MS)
    }

    /// Shows the keeper and the roster whether the file is locked. They protect its holders if this
    /// daemon dies, so this must precede every grant.
    pub(super) fn publish_lock(&self) {
        if self.is_locked() {
            keep(self.kept.0, Some(Kept::LockFile));
            return;
        }
        keep(self.kept.0, None);
        // The name is no longer in use, so the roster may drop it from this daemon's list.
        if let Some(listing) = &self.listing {
            listing.release();
        }
    }

    #[must_use]
    pub(crate) fn locked(&self) -> Option<Mode> {
        self.locked
    }
}

/// Calls on a local file system.
impl OpenFile {
    /// Locks a range in `mode`, or unlocks it if `mode` is `None`. On success, this records that as
    /// the state of the whole file, which then has no slots. It also tells the keeper.
    pub(super) fn lock(&mut self, mode: Option<Mode>, range: ByteRange, now: Moment) -> CallResult {
        let answer = self.set_lock(mode, range);
        if answer != CallResult::Yes {
            return answer;
        }
        // Converting a lock to another mode does not restart its time.
        if self.locked.is_none() {
            self.locked_at = now;
        }
        self.locked = mode;
        self.slots = LockedSlots::default();
        self.publish_lock();
        CallResult::Yes
    }

    /// Checks that the path still refers to this open file. Returns `No` if it refers to another
    /// file, and `Gone` if it is missing.
    ///
    /// A lock on a deleted or replaced file excludes nobody, because other daemons lock the new
    /// file. Comparing inodes is enough: an inode number is not reused while the file is open.
    pub(super) fn check_path(&self) -> CallResult {
        match lstat(&*self.path) {
            Ok(stat) if FileId::from(&stat) == self.id => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(Errno::ENOENT) => CallResult::Gone,
            Err(errno) => self.failed(Operation::Stat, errno),
        }
    }

    /// Returns `No` if the file has been deleted. This is cheaper than
    /// [`check_path`](Self::check_path), but does not notice a rename.
    pub(super) fn check_linked(&self) -> CallResult {
        match fstat(&self.descriptor) {
            Ok(stat) if stat.st_nlink > 0 => CallResult::Yes,
            Ok(_) => CallResult::No,
            Err(errno) => self.failed(Operation::Stat, errno),
        }
    }
}

/// The fast path on a local file system: the calls that an operation makes if nothing is in its
/// way.
impl OpenFile {
    /// Locks an unlocked file exclusively on the fast path, and returns true if that has worked and
    /// the path still refers to the file. After false, the caller falls back to the full file
    /// operation, which finds out what is in the way.
    pub(crate) fn try_fast_lock(&mut self, now: Moment) -> bool {
        if self.is_locked() {
            return false;
        }
        if self.lock(Some(Mode::Exclusive), ALL, now) != CallResult::Yes {
            return false;
        }
        // The check has to follow the lock: until then, another daemon may delete the file, and a
        // lock on a deleted file excludes nobody.
        if self.check_path() != CallResult::Yes {
            // If the unlock fails, `locked` stays set, and the full operation starts from that.
            self.lock(None, ALL, now);
            return false;
        }
        true
    }

    /// Unlocks the file on the fast path, and returns true if that has worked. After false, the
    /// file is still locked, and the caller falls back to the full file operation.
    ///
    /// If the lock was held for long, or the client wants to know ([`DeletionCheck::Always`]), this
    /// first checks that the file has not been deleted. The full operation reports a deletion.
    pub(crate) fn try_fast_unlock(&mut self, now: Moment, check: DeletionCheck) -> bool {
        let checks_file = check == DeletionCheck::Always || self.was_locked_for_long(now);
        // The check has to precede the unlock, after which any daemon may delete the file.
        if checks_file && self.check_linked() != CallResult::Yes {
            return false;
        }
        self.lock(None, ALL, now) == CallResult::Yes
    }
}

/// Fails with EMFILE if the file gets the number that [`reserve_descriptor`] has reserved.
fn open_and_stat(path: &CStr, flags: OFlag, permissions: u32) -> Result<(OwnedFd, FileStat), Errno> {
    let descriptor = open(path, flags, Permissions::from_bits_truncate(permissions))?;
    if descriptor.as_raw_fd() == RESERVED_DESCRIPTOR.load(Ordering::SeqCst) {
        return Err(Errno::EMFILE);
    }
    let stat = fstat(&descriptor)?;
    Ok((descriptor, stat))
}

pub(super) fn failed(operation: Operation, path: &CStr, errno: Errno) -> CallResult {
    CallResult::Failed(Fault::system(operation, path.to_string_lossy(), errno as i32))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::storage::LockDirectory;
    use distrilock_engine::FileOp;
    use distrilock_protocol::name::LockName;

    /// A file is locked at once if no other process locks it and the name still means it. Where
    /// that fails, it is not locked, and the operation finds out more.
    #[test]
    fn the_fast_path_locks_only_a_free_current_file() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let opened = |file| {
            let (file, outcome) = lock_dir.perform(&name, FileOp::Try(Mode::Exclusive), file);
            let (file, unlocked) = lock_dir.perform(&name, FileOp::Unlock, file);
            assert_eq!((outcome, unlocked), (Outcome::Locked, Outcome::Unlocked { file_gone: false }));
            file.unwrap()
        };
        let (mut one, mut other) = (opened(None), opened(None));
        assert!(one.try_fast_lock(Moment::BOOT));
        assert!(!other.try_fast_lock(Moment::BOOT) && !other.is_locked());
        assert!(one.try_fast_unlock(Moment::BOOT, DeletionCheck::Always) && !one.is_locked());
        assert!(other.try_fast_lock(Moment::BOOT));

        std::fs::remove_file(lock_dir.path("n")).unwrap();
        assert!(
            !other.try_fast_unlock(Moment::BOOT, DeletionCheck::Always) && other.is_locked(),
            "the client is to learn that the file is gone"
        );
        assert!(other.try_fast_unlock(Moment::BOOT, DeletionCheck::AfterLongHold));
        assert!(!one.try_fast_lock(Moment::BOOT) && !one.is_locked());
        let mut new = opened(Some(one));
        assert!(!other.try_fast_lock(Moment::BOOT), "the name means another file");
        assert!(new.try_fast_lock(Moment::BOOT));
    }
}
