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
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::lock_file::OpenFile;
use crate::daemon::storage::network::Network;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

/// Makes sure that the roster shows the name of a file that has just been locked, and the current
/// delay. A name that is still listed from its last use costs no write.
#[inline]
pub(super) fn list_name(files: &Files, name: &LockName, file: &mut OpenFile) -> io::Result<()> {
    if let Some(listing) = &file.listing
        && listing.renew()
    {
        return write_delay(files);
    }
    list_unwritten(files, name, file);
    write_registration(files, Some(Key::of(name)))
}

/// Adds the name of a locked file to this daemon's list in memory. Other daemons see it only after
/// the next write.
pub(in crate::daemon::storage) fn list_unwritten(files: &Files, name: &LockName, file: &mut OpenFile) {
    let roster = &files.roster;
    let mut own = locked(&roster.own);
    let position = own.names.add(Key::of(name));
    file.listing = Some(Listing::new(position, &roster.sweeper));

    // The roster's thread notes the first grant in the keeper file, and starts the heartbeat.
    let is_first_grant = !roster.has_granted.swap(true, Ordering::SeqCst);
    let lacks_heartbeat = own.record.is_remote && own.record.heartbeat == 0;
    if is_first_grant || lacks_heartbeat {
        roster.sweeper.wake();
    }
}

/// Records that a holder may work on for `delay` after this daemon's death. The
/// delay never falls, and the roster has it before the next grant.
pub(crate) fn raise_delay(files: &Files, delay: Millis) {
    let previous = Millis(files.roster.delay_ms.fetch_max(delay.0, Ordering::SeqCst));
    if delay > previous {
        files.roster.sweeper.wake();
    }
}

/// Writes the delay that this daemon's holders need, if it has risen since the last write.
#[inline]
pub(crate) fn write_delay(files: &Files) -> io::Result<()> {
    let roster = &files.roster;
    let has_risen = roster.delay_ms.load(Ordering::SeqCst) > roster.written_delay_ms.load(Ordering::SeqCst);
    if has_risen && roster.is_used() {
        return write_registration(files, None);
    }
    Ok(())
}

/// Makes other daemons wait until `until` if this one dies. Call it before a holder
/// is told that it keeps its locks until then, and keep the result for as long as that applies.
///
/// Returns `None` if the roster is not used, or other daemons would wait that long anyway.
pub(crate) fn promise_until(files: &Files, until: Moment) -> Option<Promise> {
    let roster = &files.roster;
    // The duration for which others would wait if this daemon died now.
    let mut covered = Millis(roster.written_delay_ms.load(Ordering::SeqCst));
    if let Some(timing) = files.network().and_then(Network::timing) {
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
    if files.network().is_none() {
        // A failure is reported as a problem, and the roster's thread tries again.
        let _ = write_registration(files, None);
    }
    roster.sweeper.wake();
    Some(promise)
}

/// Writes what has changed in this daemon's list of names and in its record, and sets the bit of a
/// name that has just been listed (`new_key`). It clears no bit: the roster's thread does that.
///
/// Locks are granted even on a full disk. So this fails only if the table is lost, where joining
/// again can help; any other failure is reported as a [`fault`].
pub(super) fn write_registration(files: &Files, new_key: Option<Key>) -> io::Result<()> {
    let roster = &files.roster;
    with_table(files, |open| {
        let mut own = locked(&roster.own);
        let usual = Millis(roster.delay_ms.load(Ordering::SeqCst));
        own.set_delay(usual, roster.promises.time_left());
        let mut buckets = own.written_buckets();
        if let Some(key) = new_key {
            let bucket = key.bucket();
            buckets[bucket.row] |= bucket.mask;
        }
        if let Err(error) = own.write(&open.table, &buckets) {
            if note_if_table_lost(files, &error) {
                return Err(error);
            }
            // The roster's thread repeats the write at each of its checks.
            roster.report(&Err(error));
        }
        roster.written_delay_ms.store(usual.0, Ordering::SeqCst);
        Ok(())
    })
}

/// Why other daemons might not wait for this one's holders, if there is a reason.
#[must_use]
pub(crate) fn fault(files: &Files) -> Option<String> {
    files.roster.current_fault()
}
