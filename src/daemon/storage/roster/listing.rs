//! [`Listing`]: a lock file's entry in the daemon's list of names. It outlasts a release until the
//! next sweep, so a name that is locked again and again costs neither a write nor a mutex.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;

use crate::base::sync::locked;

/// The file is locked.
const HELD: u8 = 1;
/// The next sweep looks at the entry.
const QUEUED: u8 = 2;
/// The file was locked again since the last sweep, which earns the entry a second chance.
const REUSED: u8 = 4;
/// A sweep has removed the entry, for good.
const REMOVED: u8 = 8;

#[derive(Debug)]
struct ListEntry {
    position: usize,
    flags: AtomicU8,
    sweeper: Arc<Sweeper>,
}

/// Keeps a name listed until it is released or dropped.
#[derive(Debug)]
pub(in crate::daemon::storage) struct Listing(Arc<ListEntry>);

impl Listing {
    /// The listing of a locked file, whose name is at this position of the list.
    pub(super) fn new(position: usize, sweeper: &Arc<Sweeper>) -> Self {
        Self(Arc::new(ListEntry { position, flags: HELD.into(), sweeper: Arc::clone(sweeper) }))
    }

    /// The file is locked again. Returns false if its name is no longer listed.
    #[inline]
    pub(super) fn renew(&self) -> bool {
        self.0.flags.fetch_or(HELD | REUSED, Ordering::SeqCst) & REMOVED == 0
    }

    /// The file is not locked.
    #[inline]
    pub(in crate::daemon::storage) fn release(&self) {
        let released = |flags| (flags & (HELD | REMOVED) == HELD).then_some((flags & !HELD) | QUEUED);
        if self.0.flags.fetch_update(Ordering::SeqCst, Ordering::SeqCst, released).is_ok_and(|it| it & QUEUED == 0) {
            locked(&self.0.sweeper.queue).push(Arc::clone(&self.0));
            self.0.sweeper.wake();
        }
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.release();
    }
}

/// The entries that have been released, and the thread that removes them.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    queue: Mutex<Vec<Arc<ListEntry>>>,
    pub(super) thread: OnceLock<Thread>,
}

impl Sweeper {
    pub(super) fn wake(&self) {
        self.thread.get().inspect(|thread| thread.unpark());
    }

    /// Returns the positions to remove from the list, or `None` if nothing has been released.
    pub(super) fn sweep(&self) -> Option<Vec<usize>> {
        let mut entries = Some(std::mem::take(&mut *locked(&self.queue))).filter(|it| !it.is_empty())?;
        let swept = |flags| match flags & (HELD | REUSED) {
            0 => REMOVED,
            REUSED => QUEUED,
            _ => HELD,
        };
        let mut removed = Vec::new();
        entries.retain(|entry| {
            let (Ok(before) | Err(before)) =
                entry.flags.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |flags| Some(swept(flags)));
            removed.extend((swept(before) == REMOVED).then_some(entry.position));
            swept(before) == QUEUED
        });
        locked(&self.queue).append(&mut entries);
        Some(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In every order of locks, releases and sweeps, an entry is removed exactly once, and never
    /// while its file relies on it.
    #[test]
    fn a_held_name_stays_listed() {
        for order in 0..3_u32.pow(8) {
            let sweeper = Arc::default();
            let (listing, mut is_held, mut removed) = (Listing::new(7, &sweeper), true, Vec::new());
            for step in 0..8 {
                match order / 3_u32.pow(step) % 3 {
                    0 => is_held = listing.renew(),
                    1 => {
                        listing.release();
                        is_held = false;
                    }
                    _ => removed.extend(sweeper.sweep().unwrap_or_default()),
                }
                assert!(!is_held || removed.is_empty(), "{order}");
            }
            drop(listing);
            removed.extend(std::iter::from_fn(|| sweeper.sweep()).flatten());
            assert_eq!(removed, [7], "{order}");
        }
    }
}
