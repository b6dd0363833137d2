//! [`Listing`]: a lock file's entry in the daemon's list of names. It outlasts a release until the
//! next sweep, so a name that is locked again and again costs neither a write nor a mutex.
//!
//! The state of an entry is a set of flags in one atomic byte. A new lock and a sweep therefore
//! cannot both win: either the sweep finds the file locked and keeps the entry, or the lock finds
//! the entry removed and lists the name again.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;

use crate::base::sync::locked;

/// The file is locked.
const HELD: u8 = 1;
/// The entry is in the queue of the next sweep.
const QUEUED: u8 = 2;
/// The file was locked again since the last sweep, so the entry stays for one more.
const REUSED: u8 = 4;
/// A sweep has removed the entry, for good.
const REMOVED: u8 = 8;

/// What a lock file shares with the sweeper.
#[derive(Debug)]
struct ListEntry {
    /// The name's position in the list of names.
    position: usize,
    flags: AtomicU8,
    sweeper: Arc<Sweeper>,
}

/// Keeps a name listed until it is released or dropped.
#[derive(Debug)]
pub(in crate::daemon::storage) struct Listing(Arc<ListEntry>);

impl Listing {
    pub(super) fn new(position: usize, sweeper: &Arc<Sweeper>) -> Self {
        Self(Arc::new(ListEntry { position, flags: AtomicU8::new(HELD), sweeper: Arc::clone(sweeper) }))
    }

    /// Records that the file is locked again. Returns false if a sweep has removed the name
    /// meanwhile; the caller must then list it again before it grants it.
    #[inline]
    pub(super) fn renew(&self) -> bool {
        let flags_before = self.0.flags.fetch_or(HELD | REUSED, Ordering::SeqCst);
        flags_before & REMOVED == 0
    }

    /// Lets a sweep remove the name. Putting that off keeps writes out of the release. Calling this
    /// again does nothing.
    #[inline]
    pub(in crate::daemon::storage) fn release(&self) {
        let entry = &self.0;
        let Ok(flags_before) = entry.flags.try_update(Ordering::SeqCst, Ordering::SeqCst, flags_after_release) else {
            return;
        };
        let was_queued = flags_before & QUEUED != 0;
        if !was_queued {
            locked(&entry.sweeper.queue).push(Arc::clone(entry));
            entry.sweeper.wake();
        }
    }
}

impl Drop for Listing {
    /// A name that stayed listed after its file was closed would be withheld needlessly after a
    /// crash.
    fn drop(&mut self) {
        self.release();
    }
}

#[inline]
fn flags_after_release(flags: u8) -> Option<u8> {
    let is_held = flags & HELD != 0;
    let is_removed = flags & REMOVED != 0;
    if !is_held || is_removed {
        return None;
    }
    Some((flags & !HELD) | QUEUED)
}

/// Exactly one flag of the result is set.
fn flags_after_sweep(flags: u8) -> u8 {
    if flags & HELD != 0 {
        // A locked name must stay listed. Its next release queues it again.
        HELD
    } else if flags & REUSED != 0 {
        // A busy name stays for another sweep, which saves the writes for listing it again.
        QUEUED
    } else {
        REMOVED
    }
}

/// The entries that have been released, and the thread that removes them.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    queue: Mutex<Vec<Arc<ListEntry>>>,
    /// The roster's thread, once it runs.
    pub(super) thread: OnceLock<Thread>,
}

impl Sweeper {
    pub(super) fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Returns the positions that the caller has to remove from the list of names. Returns `None`
    /// if nothing was queued, so that no further sweep is needed before the next release.
    pub(super) fn sweep(&self) -> Option<Vec<usize>> {
        let mut entries = std::mem::take(&mut *locked(&self.queue));
        if entries.is_empty() {
            return None;
        }
        let mut removed = Vec::new();
        entries.retain(|entry| {
            let flags = entry.sweep();
            if flags == REMOVED {
                removed.push(entry.position);
            }
            flags == QUEUED
        });
        locked(&self.queue).append(&mut entries);
        Some(removed)
    }
}

impl ListEntry {
    /// Returns the new flags. The update is atomic, so that a concurrent grant either keeps the
    /// name listed or finds it removed.
    fn sweep(&self) -> u8 {
        let flags_before = self.flags.update(Ordering::SeqCst, Ordering::SeqCst, flags_after_sweep);
        flags_after_sweep(flags_before)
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
