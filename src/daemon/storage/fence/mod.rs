//! Fences: per-name numbers that only increase (fencing tokens). A name's last fence is in its lock
//! file, written there under the lock. But a lock file can vanish: it is deleted when nobody uses
//! it, or by hand, or by a loss of power before its directory was written. So the fences of a file
//! that has none start above the [`Mark`] of the lock directory. A torn text in a lock file is as
//! good as none, since the mark is above it.
//!
//! On a local file system, a daemon that takes many fences of a name in a row reserves a [`Block`]
//! of them: it writes the highest into the file, and counts up to it in memory (decision 38).

pub(super) mod mark;
pub(super) mod text;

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
use mark::{Mark, PAUSE_MS};
use text::{Content, TEXT_BYTES, content, text};

impl OpenFile {
    /// Takes the next fence: waits for other processes and for the disk. An exclusive holder is
    /// alone; others exclude each other while they do it.
    pub(super) fn take_fence(&mut self, mode: Mode, mark: &Mark) -> CallResult {
        if mode == Mode::Exclusive {
            return self.fence(mark);
        }
        let answer = poll(FENCE_WAIT_MS_MAX, &PAUSE_MS, || match self.set(Some(Mode::Exclusive), FENCE) {
            CallResult::Yes => Ok(true),
            CallResult::No => Ok(false),
            failed => Err(failed),
        });
        match answer {
            Ok(true) => {
                let fence = self.fence(mark);
                // If the unlock fails, the byte is unlocked together with the name. Until then
                // others wait, and are refused with that reason.
                self.set(None, FENCE);
                fence
            }
            Err(failed) => failed,
            Ok(false) => self.failed_for(Cause::FenceBusy),
        }
    }

    fn failed_for(&self, cause: Cause) -> CallResult {
        CallResult::Failed(Fault { cause, path: self.path.to_string_lossy().into() })
    }

    fn fence(&mut self, mark: &Mark) -> CallResult {
        let mut bytes = [0; TEXT_BYTES + 1];
        let last = match pread(self.descriptor(), &mut bytes, 0).map(|count| content(&bytes[..count])) {
            Ok(Content::Nothing) => None,
            Ok(Content::Fence(number)) => Some(number),
            Ok(Content::Foreign) => return self.failed_for(Cause::ForeignContent),
            Err(errno) => return self.failed(Operation::Read, errno),
        };
        if let Some(fence) = self.block.as_mut().and_then(|block| block.take(last)) {
            return CallResult::Fence(fence);
        }
        let previous = self.block.take().map(|block| *block);
        let reservation = match mark.reserve(last, Block::count_after(previous, last), &self.path) {
            Ok(reservation) => reservation,
            Err(fault) => return CallResult::Failed(fault),
        };
        let text = text(reservation.end);
        let written = pwrite(self.descriptor(), text.as_bytes(), 0).and_then(|count| match count {
            TEXT_BYTES => fdatasync(self.descriptor()),
            _ => Err(Errno::ENOSPC),
        });
        if let Err(errno) = written {
            return self.failed(Operation::Write, errno);
        }
        // A block rests on the lock, and a file server may take that away unnoticed.
        if mark.is_local() {
            self.block = Some(Box::new(Block::new(reservation, previous, last)));
        }
        CallResult::Fence(reservation.first)
    }

    /// Locks the file exclusively and takes a fence from its block, if nothing has to be waited
    /// for. Otherwise the operation has to be carried out, and may find the file locked already.
    pub(crate) fn fence_at_once(&mut self, now_ms: u64) -> Option<u64> {
        self.block.as_ref().filter(|block| block.has_more())?;
        let is_held = match self.locked {
            Some(Mode::Exclusive) => self.check() == CallResult::Yes,
            _ => self.lock_at_once(now_ms),
        };
        let last = is_held.then(|| self.cached_fence()).flatten();
        self.block.as_mut()?.take(last)
    }

    /// Takes a fence at once for the fast path, where a failure must leave the file unlocked: the
    /// request may be refused before any operation begins.
    pub(crate) fn lock_with_fence_at_once(&mut self, now_ms: u64) -> Option<u64> {
        if self.is_locked() {
            return None;
        }
        let fence = self.fence_at_once(now_ms);
        if fence.is_none() && self.is_locked() {
            // If that fails, the operation finds the file locked.
            self.lock(None, ALL, now_ms);
        }
        fence
    }

    /// The number in the file, unless it would have to be read from the disk.
    fn cached_fence(&self) -> Option<u64> {
        let mut bytes = [0; TEXT_BYTES + 1];
        let count = match preadv2(self.descriptor(), &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT) {
            // Some file systems lack the flag, tmpfs among them (readv(2)).
            Err(rustix::io::Errno::OPNOTSUPP) => pread(self.descriptor(), &mut bytes, 0).ok()?,
            count => count.ok()?,
        };
        match content(&bytes[..count]) {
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
    use crate::daemon::storage::Files;

    /// A fence is taken at once only from a block, under the lock, in the file that the name means,
    /// and if nobody else has taken one.
    #[test]
    fn at_once() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::new(directory.path().into());
        let name = LockName::parse(b"n").unwrap();
        let fenced = |file| {
            let (file, outcome) = files.perform(&name, FileOp::TryFence(Mode::Exclusive), file);
            let Outcome::Fenced(Ok(fence)) = outcome else { panic!("{outcome:?}") };
            (files.perform(&name, FileOp::Unlock, file).0.unwrap(), fence)
        };
        let with_block = |file| {
            (0..FENCES_BEFORE_BLOCKS).fold(fenced(file), |(mut file, _), _| {
                assert_eq!(file.fence_at_once(0), None);
                fenced(Some(file))
            })
        };
        let (mut other, _) = fenced(None);
        let (mut one, last) = with_block(None);
        assert!(other.lock_at_once(0));
        assert_eq!(one.fence_at_once(0), None, "another process has the lock");
        assert!(other.unlock_at_once(0, true));
        assert_eq!(one.fence_at_once(0), Some(last + 1));
        assert_eq!(one.fence_at_once(0), Some(last + 2), "it is locked already");
        assert!(!other.lock_at_once(0) && one.unlock_at_once(0, true));

        assert_eq!(one.lock_with_fence_at_once(0), Some(last + 3));
        assert!(!other.lock_at_once(0) && one.unlock_at_once(0, true));

        fenced(Some(other));
        assert!(one.lock_with_fence_at_once(0).is_none() && !one.is_locked());
        assert_eq!(one.fence_at_once(0), None, "another process has taken a fence");
        let (mut one, _) = with_block(Some(one));
        assert!(one.fence_at_once(0).is_some());
        std::fs::remove_file(files.path("n")).unwrap();
        assert_eq!(one.fence_at_once(0), None, "the file is deleted");
    }
}
