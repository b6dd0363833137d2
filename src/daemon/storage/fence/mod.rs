//! Fences: per-name numbers that only increase (fencing tokens).
//!
//! A name's last fence is in its lock file, and is written there under the lock. But a lock file
//! can vanish: it is deleted when nobody uses it, or by hand, or is lost if the power fails before
//! its directory was written. So the fences of a file that has none start above the [`Mark`] of the
//! lock directory, which is never below a granted fence. For the same reason, a partly written text
//! in a lock file can count as no fence.
//!
//! On a local file system, a daemon that takes many fences of a name in a row reserves a [`Block`]
//! of them: it writes the highest into the file, and counts up to it in memory (decision 38).
//!
//! While another daemon is paused in the middle of taking a fence, a request that may wait keeps
//! its place. One that may not is refused as `storage`, and so is a holder that asks for a fence
//! afterwards.

pub(super) mod mark;
pub(super) mod text;
mod witness;

use std::io::IoSliceMut;

use nix::errno::Errno;
use nix::sys::uio::{pread, pwrite};
use nix::unistd::fdatasync;
use rustix::io::{ReadWriteFlags, preadv2};

use super::daemon_dir::poll;
use super::lock_file::OpenFile;
use super::ranges::{ALL, FENCE};
use crate::limits::FENCE_WAIT_MS_MAX;
use distrilock_engine::Mode;
use distrilock_engine::fault::{Cause, Fault, Operation};
use distrilock_engine::fence::Block;
use distrilock_engine::steps::call::CallResult;
use distrilock_engine::time::{Millis, Moment};
use mark::{Mark, PAUSES};
use text::{Content, TEXT_BYTES, content, text};

impl OpenFile {
    /// Takes the name's next fence, which is higher than all earlier ones, and returns it as
    /// `Fence`. The file is locked in `mode`. This may wait for other processes and for the disk.
    pub(super) fn take_fence(&mut self, mode: Mode, mark: &Mark) -> CallResult {
        // An exclusive lock already keeps every other process from taking a fence.
        if mode == Mode::Exclusive {
            return self.next_fence(mark);
        }
        // Other daemons may hold the name too. Without a lock on the fence byte, two of them could
        // read the same last fence, and grant the same next one.
        match poll(Millis(FENCE_WAIT_MS_MAX), &PAUSES, || self.try_lock_fence_byte()) {
            Ok(true) => {}
            Ok(false) => return self.fence_failed(Cause::FenceBusy),
            Err(failure) => return failure,
        }
        let fence = self.next_fence(mark);
        // If this unlock fails, the byte is unlocked together with the name. Until then, others
        // wait for it, and are refused with `FenceBusy`.
        self.unlock_range(FENCE);
        fence
    }

    fn try_lock_fence_byte(&self) -> Result<bool, CallResult> {
        match self.lock_range(Mode::Exclusive, FENCE) {
            CallResult::Yes => Ok(true),
            CallResult::No => Ok(false),
            failure => Err(failure),
        }
    }

    fn fence_failed(&self, cause: Cause) -> CallResult {
        CallResult::Failed(Fault { cause, path: self.path.to_string_lossy().into() })
    }

    /// Returns the fence that follows the last one in the lock file, once the disk has a number
    /// that is at least as high. The caller keeps all other processes from taking a fence
    /// meanwhile.
    fn next_fence(&mut self, mark: &Mark) -> CallResult {
        // The extra byte shows whether the file is longer than a fence's text, and thus not ours.
        let mut bytes = [0; TEXT_BYTES + 1];
        let byte_count = match pread(self.descriptor(), &mut bytes, 0) {
            Ok(byte_count) => byte_count,
            Err(errno) => return self.failed(Operation::Read, errno),
        };
        let last = match content(&bytes[..byte_count]) {
            Content::Nothing => None,
            Content::Fence(number) => Some(number),
            // Another program's data is never overwritten.
            Content::Foreign => return self.fence_failed(Cause::ForeignContent),
        };

        // A block of reserved fences needs no write. It is valid only while the file still has its
        // highest number: another daemon that takes a fence writes a higher one.
        if let Some(block) = self.block()
            && let Some(fence) = block.take(last)
        {
            return CallResult::Fence(fence);
        }

        // The first raise could hide that the mark was set back while no daemon ran.
        if !mark.witness.has_checked() {
            mark.check_for_fall();
        }
        // The directory's mark is raised first, so that it covers these fences even if the lock
        // file is lost.
        let previous_block = self.extras.as_mut().and_then(|extras| extras.block.take());
        let fence_count = Block::count_after(previous_block, last);
        let reservation = match mark.reserve(last, fence_count, &self.path) {
            Ok(reservation) => reservation,
            Err(fault) => return CallResult::Failed(fault),
        };
        if let Err(errno) = self.write_fence(reservation.end) {
            return self.failed(Operation::Write, errno);
        }
        mark.witness.observe(&self.path, last, reservation);
        // A block relies on the lock, and a file server may take a lock away unnoticed.
        if mark.is_local() {
            self.extras.get_or_insert_default().block = Some(Block::new(reservation, previous_block, last));
        }
        CallResult::Fence(reservation.first)
    }

    /// Writes the highest reserved fence into the lock file, and waits for the disk, so that a loss
    /// of power cannot bring back a lower number. A short write counts as a full disk.
    fn write_fence(&self, highest: u64) -> Result<(), Errno> {
        let text = text(highest);
        let written_bytes = pwrite(self.descriptor(), text.as_bytes(), 0)?;
        if written_bytes != TEXT_BYTES {
            return Err(Errno::ENOSPC);
        }
        fdatasync(self.descriptor())
    }

    /// Locks the file exclusively, unless it is locked so already, and returns the next fence,
    /// without waiting for the disk or for another process. That works only if an earlier write has
    /// reserved a block of fences of which some are left.
    ///
    /// After `None`, the caller falls back to the full file operation. The file may have been left
    /// locked then.
    pub(crate) fn try_fast_fence(&mut self, now: Moment) -> Option<u64> {
        let has_reserved_fence = self.block().is_some_and(|block| block.has_more());
        if !has_reserved_fence {
            return None;
        }
        let is_held = if self.locked == Some(Mode::Exclusive) {
            // I3: a grant needs a fresh check that the path still refers to the locked file.
            self.check_path() == CallResult::Yes
        } else {
            self.try_fast_lock(now)
        };
        if !is_held {
            return None;
        }
        debug_assert_eq!(self.locked, Some(Mode::Exclusive), "I2: a fence is granted through a locked file");
        // The file is read under the lock. If another daemon has taken a fence since the block was
        // reserved, the number has changed, and the block gives nothing.
        let last = self.cached_fence();
        let block = self.block()?;
        block.take(last)
    }

    fn block(&mut self) -> Option<&mut Block> {
        self.extras.as_mut()?.block.as_mut()
    }

    /// Locks an unlocked file exclusively for the fast path, and returns the next of the fences
    /// that an earlier write has reserved.
    ///
    /// Unlike [`try_fast_fence`](Self::try_fast_fence), this undoes its lock if it gets no fence.
    /// The request may then be refused before any file operation begins, and nothing would unlock
    /// the file.
    pub(crate) fn try_fast_lock_with_fence(&mut self, now: Moment) -> Option<u64> {
        if self.is_locked() {
            return None;
        }
        let fence = self.try_fast_fence(now);
        if fence.is_none() && self.is_locked() {
            // If the unlock fails, `locked` stays set, and the next operation starts from that.
            self.lock(None, ALL, now);
        }
        fence
    }

    /// Reads the file's fence from the page cache, since the fast path must not wait for the disk.
    /// After `None`, the full file operation reads the file again, and reports any error.
    fn cached_fence(&self) -> Option<u64> {
        let mut bytes = [0; TEXT_BYTES + 1];
        let read = preadv2(self.descriptor(), &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT);
        let byte_count = match read {
            Ok(byte_count) => byte_count,
            // Some file systems lack the flag, tmpfs among them (readv(2)).
            Err(rustix::io::Errno::OPNOTSUPP) => pread(self.descriptor(), &mut bytes, 0).ok()?,
            Err(_) => return None,
        };
        match content(&bytes[..byte_count]) {
            Content::Fence(number) => Some(number),
            Content::Nothing | Content::Foreign => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use distrilock_engine::limits::FENCES_BEFORE_BLOCKS;
    use distrilock_engine::{FileOp, Outcome};
    use distrilock_protocol::name::LockName;

    use super::*;
    use crate::daemon::storage::{DeletionCheck, LockDirectory};

    /// A fence is taken at once only from a block, under the lock, in the file that the name means,
    /// and if nobody else has taken one.
    #[test]
    fn a_fast_fence_comes_only_from_a_valid_block() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let fenced = |file| {
            let (file, outcome) = lock_dir.perform(&name, FileOp::TryFence(Mode::Exclusive), file);
            let Outcome::Fenced(Ok(fence)) = outcome else { panic!("{outcome:?}") };
            (lock_dir.perform(&name, FileOp::Unlock, file).0.unwrap(), fence)
        };
        let with_block = |file| {
            (0..FENCES_BEFORE_BLOCKS).fold(fenced(file), |(mut file, _), _| {
                assert_eq!(file.try_fast_fence(Moment::BOOT), None);
                fenced(Some(file))
            })
        };
        let (mut other, _) = fenced(None);
        let (mut one, last) = with_block(None);
        assert!(other.try_fast_lock(Moment::BOOT));
        assert_eq!(one.try_fast_fence(Moment::BOOT), None, "another process has the lock");
        assert!(other.try_fast_unlock(Moment::BOOT, DeletionCheck::Always));
        assert_eq!(one.try_fast_fence(Moment::BOOT), Some(last + 1));
        assert_eq!(one.try_fast_fence(Moment::BOOT), Some(last + 2), "it is locked already");
        assert!(!other.try_fast_lock(Moment::BOOT) && one.try_fast_unlock(Moment::BOOT, DeletionCheck::Always));

        assert_eq!(one.try_fast_lock_with_fence(Moment::BOOT), Some(last + 3));
        assert!(!other.try_fast_lock(Moment::BOOT) && one.try_fast_unlock(Moment::BOOT, DeletionCheck::Always));

        fenced(Some(other));
        assert!(one.try_fast_lock_with_fence(Moment::BOOT).is_none() && !one.is_locked());
        assert_eq!(one.try_fast_fence(Moment::BOOT), None, "another process has taken a fence");
        let (mut one, _) = with_block(Some(one));
        assert!(one.try_fast_fence(Moment::BOOT).is_some());
        std::fs::remove_file(lock_dir.path("n")).unwrap();
        assert_eq!(one.try_fast_fence(Moment::BOOT), None, "the file is deleted");
    }
}
