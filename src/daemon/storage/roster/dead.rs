//! Decides which names wait for a daemon that has died together with its keeper, and for how long.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::Ordering;

use super::access::with_table;
use super::name_list;
use super::state::{DeadDaemon, NamesInUse};
use super::table::{Key, ROWS, Record, Table};
use crate::base::clock;
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{self, DaemonDir};
use crate::daemon::storage::kick_marker;
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::network::Network;
use crate::systemd::ids;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

/// Records that the daemon at `index` has died. The caller has just found its liveness lock free.
/// Nothing happens if the daemon has left in good order, or its death is known already.
pub(super) fn note_death(lock_dir: &LockDirectory, table: &Table, index: usize) -> io::Result<()> {
    let roster = &lock_dir.roster;
    let suspect = table.record(index)?;
    if !suspect.is_active() {
        return Ok(());
    }
    let is_known = locked(&roster.dead).iter().any(|dead| dead.is(index, suspect.id));
    if is_known {
        return Ok(());
    }
    // A new daemon may have taken the index since the caller's test, so that the record is its own.
    if table.is_alive(index)? {
        return Ok(());
    }

    let listed_keys = read_name_list(&lock_dir.dir, suspect.id);
    // The record is read again: the daemon may have left, or another one may have counted its delay
    // down and removed the list.
    let record = table.record(index)?;
    if record.id != suspect.id || !record.is_active() {
        return Ok(());
    }
    let names = match listed_keys {
        Some(keys) if !record.lacks_list => NamesInUse::Listed(keys),
        _ => NamesInUse::Buckets(Box::new(table.buckets(index)?)),
    };
    let stopped_by = if names.is_empty() { Moment::BOOT } else { holders_stopped_by(lock_dir, index, record) };
    let delay_max = Millis(roster.delay_max_ms.load(Ordering::SeqCst));
    let until = stopped_by.min(clock::now() + delay_max);

    let mut all_dead = locked(&roster.dead);
    // Another thread may have recorded the same death during the file calls.
    if all_dead.iter().any(|dead| dead.is(index, record.id)) {
        return Ok(());
    }
    all_dead.push(DeadDaemon { index, id: record.id, stopped_by, until, names, kicked: HashSet::new(), shown: None });
    drop(all_dead);

    roster.sweeper.wake();
    let now = clock::now();
    if now <= until {
        let delay_ms = until.since(now).0;
        tracing::warn!(
            MESSAGE_ID = ids::LOCKS_WITHHELD,
            DELAY_MS = delay_ms,
            "a daemon of this directory was killed together with its keeper, or has lost its lease: the names that \
             it had in use are not granted for {delay_ms} ms, until its holders have stopped"
        );
    }
    Ok(())
}

fn read_name_list(dir: &DaemonDir, id: u64) -> Option<HashSet<Key>> {
    let list = dir.open_to_read(&name_list::file_name(id)).ok()?;
    name_list::read(list.0)
}

/// Returns the moment by which the clients of a dead daemon have stopped working, so that its names
/// can be granted again. That is usually the delay in its `record`, counted from now.
///
/// On a file server it may be earlier. A daemon with names in use keeps changing a counter in its
/// record, the heartbeat. If that has stood still for as long as daemons tolerate a silent server,
/// the daemon was cut off. Its clients then stop within a lease of its last heartbeat, by (B) and
/// (C) of docs/internals/mechanisms.md.
fn holders_stopped_by(lock_dir: &LockDirectory, index: usize, record: Record) -> Moment {
    let now = clock::now();
    let seen = locked(&lock_dir.roster.seen).get(&index).copied();
    let timing = lock_dir.network().and_then(Network::timing);
    let after_full_delay = now + record.delay;

    if let Some(seen) = seen
        && let Some(timing) = timing
    {
        let has_heartbeat_stopped = record.heartbeat != 0 && seen.record == record;
        if has_heartbeat_stopped && seen.unchanged_since + clock::span(timing.silence) <= now {
            let after_lease = seen.unchanged_since + clock::span(timing.lease);
            return after_lease.min(after_full_delay);
        }
    }
    after_full_delay
}

/// Returns whether a name has to wait for a daemon that is known to be dead. This also looks for
/// kick markers, and remembers those that it finds.
pub(in crate::daemon::storage) fn is_delayed(lock_dir: &LockDirectory, name: &LockName) -> bool {
    for id in lock_dir.roster.ids_delaying(name) {
        let marker = kick_marker::file_name(&name_list::file_name(id), name);
        // A marker that cannot be opened counts as missing, which keeps the delay.
        let is_kicked = lock_dir.dir.open_to_read(&marker).is_ok();
        if !is_kicked {
            return true;
        }
        lock_dir.roster.update_dead(id, |dead| {
            dead.kicked.insert(Key::from_name(name));
        });
    }
    false
}

/// Returns the `held-ID` files whose daemons have no record, as after somebody has deleted the
/// table. If there are any, the table may lack a dead daemon, and cannot be relied on.
pub(in crate::daemon::storage) fn orphaned_name_lists(lock_dir: &LockDirectory) -> io::Result<Vec<String>> {
    let mut lists = lock_dir.dir.names(&[daemon_dir::HELD_PREFIX])?;
    let entries = with_table(lock_dir, |open| open.table.entries())?;
    for entry in entries {
        let list_with_record = name_list::file_name(entry.record.id);
        lists.retain(|list| *list != list_with_record);
    }
    // A list is removed before its record. So one that is gone by now was no orphan: its index was
    // vacated between the two reads above.
    lists.retain(|list| lock_dir.dir.open_to_read(list).is_ok());
    Ok(lists)
}

/// Finds the names to show to clients for newly dead daemons. A daemon lists only hashes, so this
/// compares those with the names of the lock files. No grant relies on the result.
pub(super) fn find_withheld_names(lock_dir: &LockDirectory) {
    let mut new_ids = Vec::new();
    for dead in locked(&lock_dir.roster.dead).iter() {
        if dead.shown.is_none() && dead.until > clock::now() {
            new_ids.push(dead.id);
        }
    }
    for id in new_ids {
        let names = lock_names_delayed_by(lock_dir, id);
        lock_dir.roster.update_dead(id, |dead| dead.shown = Some(names));
    }
}

/// The names are only shown, so whatever cannot be read is left out.
fn lock_names_delayed_by(lock_dir: &LockDirectory, id: u64) -> Vec<LockName> {
    let Ok(names) = lock_dir.lock_names() else {
        return Vec::new();
    };
    names.flatten().filter(|name| lock_dir.roster.ids_delaying(name).contains(&id)).collect()
}

/// A daemon that has died or left, and whose index has not been vacated yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct GoneDaemon {
    pub(super) index: usize,
    pub(super) id: u64,
    /// The moment by which its holders have stopped; [`Moment::BOOT`] if it has none.
    pub(super) stopped_by: Moment,
}

/// Writes into a dead daemon's record how much longer its clients may work, so that a daemon which
/// finds the death later does not start that wait over. When no time is left, this frees the
/// record. Until then, it also picks up kick markers.
pub(super) fn count_down(lock_dir: &LockDirectory, table: &Table, gone: GoneDaemon) -> io::Result<()> {
    if gone.stopped_by > clock::now() {
        let kicked = kick_marker::keys(&lock_dir.dir.path, &name_list::file_name(gone.id));
        lock_dir.roster.update_dead(gone.id, |dead| dead.kicked.extend(kicked));
    }
    if !table.lock_record(gone.index)? {
        // Another process is writing the record, or has taken the index.
        return Ok(());
    }
    let written = write_remaining_delay(&lock_dir.dir, table, gone);
    table.unlock(gone.index)?;
    written
}

/// The caller has locked the record.
fn write_remaining_delay(dir: &DaemonDir, table: &Table, gone: GoneDaemon) -> io::Result<()> {
    let record = table.record(gone.index)?;
    let time_left = gone.stopped_by.since(clock::now());
    if record.id != gone.id {
        // The index has been vacated or taken since, and may have another daemon's delay.
        return Ok(());
    }
    if time_left == Millis::ZERO {
        return vacate(dir, table, gone);
    }
    // Clocks count whole milliseconds, so this rounds up. Another daemon may have found the death
    // earlier, and written less already.
    let delay = record.delay.min(time_left + Millis(1));
    table.write_record(gone.index, Record { delay, ..record })
}

/// The caller has locked the record, and its daemon's clients have all stopped.
fn vacate(dir: &DaemonDir, table: &Table, gone: GoneDaemon) -> io::Result<()> {
    // The delay ends first, so that nobody finds an active record whose names are half removed.
    table.write_record(gone.index, Record::left(gone.id))?;
    let mut buckets = table.buckets(gone.index)?;
    table.write_buckets(gone.index, &mut buckets, &[0; ROWS])?;
    name_list::remove_file_of(dir, gone.id);
    kick_marker::remove_all(&dir.path, &name_list::file_name(gone.id));
    // The ID goes last, so that a later check can finish the job if this one is interrupted.
    table.write_record(gone.index, Record::default())
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::daemon::storage::daemon_dir::SharedFile;

    /// Only a record that is still active at the second reading shows a death.
    #[test]
    fn a_daemon_that_has_left_meanwhile_is_not_dead() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        let table = Table(SharedFile(tempfile::tempfile().unwrap()));
        table.allocate().unwrap();
        table.write_record(0, Record { id: 7, delay: Millis(5000), ..Record::default() }).unwrap();
        thread::scope(|scope| {
            // The mutex stops the thread between its two readings. If it is late, both find that
            // the daemon has left, and the outcome is the same.
            let dead = locked(&lock_dir.roster.dead);
            scope.spawn(|| note_death(&lock_dir, &table, 0).unwrap());
            thread::sleep(Duration::from_millis(200));
            table.write_record(0, Record::left(7)).unwrap();
            drop(dead);
        });
        assert!(locked(&lock_dir.roster.dead).is_empty());
    }
}
