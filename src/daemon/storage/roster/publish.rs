//! Decides when this daemon writes its names and its delay into the roster. Both have to be there
//! before a holder relies on them, since a daemon that is killed writes nothing more.

use std::io;
use std::sync::atomic::Ordering;

use super::access::{note_if_table_lost, with_table};
use super::listing::Listing;
use super::promise::Promise;
use super::table::Key;
use crate::base::clock::{self, millis};
use crate::base::sync::locked;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::lock_file::OpenFile;
use crate::daemon::storage::network::Network;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

/// Makes sure that the roster shows the name of a file that has just been locked, and this daemon's
/// delay. A name that is still listed from its last use costs no write.
#[inline]
pub(super) fn list_name(lock_dir: &LockDirectory, name: &LockName, file: &mut OpenFile) -> io::Result<()> {
    if let Some(listing) = &file.listing
        && listing.renew()
    {
        return write_delay(lock_dir);
    }
    list_unwritten(lock_dir, name, file);
    write_registration(lock_dir, Some(Key::from_name(name)))
}

/// Lists the name only in memory. Other daemons see it after the next write.
pub(in crate::daemon::storage) fn list_unwritten(lock_dir: &LockDirectory, name: &LockName, file: &mut OpenFile) {
    let roster = &lock_dir.roster;
    let mut own = locked(&roster.own);
    let position = own.names.add(Key::from_name(name));
    file.listing = Some(Listing::new(position, &roster.sweeper));

    // The background thread starts the counter by which others see that this host reaches the
    // server.
    let lacks_heartbeat = own.record.is_remote && own.record.heartbeat == 0;
    if lacks_heartbeat {
        roster.sweeper.wake();
    }
}

/// Records that a holder may keep working for `delay` after this daemon's death. That time never
/// falls, and is written into the roster before the next grant.
pub(crate) fn raise_delay(lock_dir: &LockDirectory, delay: Millis) {
    let previous = Millis(lock_dir.roster.delay_ms.fetch_max(delay.0, Ordering::SeqCst));
    if delay > previous {
        lock_dir.roster.sweeper.wake();
    }
}

/// Writes this daemon's delay if it has risen. Call it before a grant: other daemons wait only as
/// long as the table says.
#[inline]
pub(crate) fn write_delay(lock_dir: &LockDirectory) -> io::Result<()> {
    let roster = &lock_dir.roster;
    let has_risen = roster.delay_ms.load(Ordering::SeqCst) > roster.written_delay_ms.load(Ordering::SeqCst);
    if has_risen && roster.is_used() {
        return write_registration(lock_dir, None);
    }
    Ok(())
}

/// Makes other daemons wait until `until` if this one dies. Call it before a holder
/// is told that it keeps its locks until then, and keep the result for as long as that applies.
///
/// Returns `None` if the roster is not used, or other daemons would wait that long anyway.
pub(crate) fn promise_until(lock_dir: &LockDirectory, until: Moment) -> Option<Promise> {
    let roster = &lock_dir.roster;
    // The duration for which others would wait if this daemon died now.
    let mut covered = Millis(roster.written_delay_ms.load(Ordering::SeqCst));
    if let Some(timing) = lock_dir.network().and_then(Network::timing) {
        // After the death of a host, others wait only for a lease from its last heartbeat.
        covered = covered.min(Millis(millis(timing.lease) / 2));
    }
    if !roster.is_used() || until <= clock::now() + covered {
        return None;
    }

    let promise = roster.promises.add(until);
    // This makes the next grant write the delay, and also a process that takes sessions over.
    roster.written_delay_ms.store(0, Ordering::SeqCst);
    // A session must not wait for a file server. There, the roster's thread writes the delay.
    if lock_dir.network().is_none() {
        // A failure is reported as a problem, and the roster's thread tries again.
        let _ = write_registration(lock_dir, None);
    }
    roster.sweeper.wake();
    Some(promise)
}

/// Writes what has changed in this daemon's list of names and in its record. `new_key` has just
/// been listed, and its bit gets set. No bit is cleared here: the roster's thread does that.
///
/// Locks are granted even on a full disk. So this fails only if the file server has dropped the
/// table, where joining again can help; any other failure is reported as a [`fault`].
pub(super) fn write_registration(lock_dir: &LockDirectory, new_key: Option<Key>) -> io::Result<()> {
    let roster = &lock_dir.roster;
    with_table(lock_dir, |open| {
        let mut own = locked(&roster.own);
        let usual = Millis(roster.delay_ms.load(Ordering::SeqCst));
        own.set_delay(usual, roster.promises.time_left());
        let mut buckets = own.written_buckets();
        if let Some(key) = new_key {
            let bucket = key.bucket();
            buckets[bucket.row] |= bucket.mask;
        }
        if let Err(error) = own.write(&open.table, &buckets) {
            if note_if_table_lost(lock_dir, &error) {
                return Err(error);
            }
            // The roster's thread repeats the write at each of its checks.
            roster.report(&Err(error));
        }
        // This is stored even after a failure, so that not every grant repeats a write that fails.
        // Grants would go ahead either way. The fault is reported, and the background thread keeps
        // writing what the table lacks. This may overwrite the 0 of a promise that was made during
        // the write, but `promise_until` also wakes that thread, which writes in every round.
        roster.written_delay_ms.store(usual.0, Ordering::SeqCst);
        Ok(())
    })
}

/// Returns why this daemon cannot keep its entry in the roster, if it cannot. Other daemons might
/// then not wait for its clients if it is killed.
#[must_use]
pub(crate) fn fault(lock_dir: &LockDirectory) -> Option<String> {
    lock_dir.roster.current_fault()
}
