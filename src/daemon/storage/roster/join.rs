//! Decides which index of the table a daemon gets when it joins the roster, and gives the index up
//! when the daemon leaves.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering;

use rustix::io::{Errno, fcntl_dupfd_cloexec};

use super::access::is_join_current;
use super::alone::{await_peers, defer_grants_until_known};
use super::name_list;
use super::registration::{Registration, Written};
use super::state::OpenTable;
use super::table::{IndexedRecord, Record, Table};
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{self, ROSTER, SharedFile, is_no_file, is_one_of};
use crate::daemon::storage::keeper_tag::{Kept, KeptUntilDropped, keep};
use crate::daemon::storage::lock_directory::LockDirectory;
use crate::daemon::storage::network::backend::Backend;
use crate::limits::ROSTER_DAEMONS_MAX;
use distrilock_engine::time::Millis;

/// ceph-fuse drops locks of both kinds when their file is released, and Linux releases a dying
/// process's files from the highest descriptor down. So the table gets the first of these numbers
/// that the limit allows. A still higher one would slow down the start of each deleting process.
const HIGH_DESCRIPTORS: [i32; 3] = [16_383, 4095, 1023];

/// Enters this daemon into the roster when it starts. Its clients may keep working for `delay`
/// after its death, and it waits for those of other daemons for up to `delay_max`. Nothing happens
/// if lock delays are off, or on a file system whose caches are unknown.
pub(crate) fn join(lock_dir: &LockDirectory, delay: Millis, delay_max: Millis) {
    if delay_max == Millis::ZERO {
        return;
    }
    if lock_dir.network().is_some_and(|network| network.backend() == Backend::Unknown) {
        return;
    }
    let roster = &lock_dir.roster;
    // A record with a delay of 0 would say that the daemon has left.
    roster.delay_ms.fetch_max(delay.0.max(1), Ordering::SeqCst);
    roster.delay_max_ms.store(delay_max.0, Ordering::SeqCst);
    // A failure has been reported, and the first grant tries again.
    let _ = ensure_joined(lock_dir);
    if lock_dir.network().is_none() {
        // Otherwise the first grant would sleep, and a local grant runs on a session's thread.
        await_peers(lock_dir);
    }
    // The background thread sleeps while the roster is not used.
    roster.sweeper.wake();
}

/// Joins again if the liveness lock or the table may have been lost. Fails if the table cannot be
/// read although other daemons may be in it.
#[inline]
pub(super) fn ensure_joined(lock_dir: &LockDirectory) -> io::Result<()> {
    if is_join_current(lock_dir) {
        return Ok(());
    }
    rejoin(lock_dir)
}

/// Every failure is recorded for the health checks. It is returned only if the table could not be
/// opened for a reason that may pass, since no grant can then be checked against dead daemons.
#[cold]
fn rejoin(lock_dir: &LockDirectory) -> io::Result<()> {
    let roster = &lock_dir.roster;
    let mut open = roster.table_mut();
    // The epoch is read before the liveness lock is taken, so that a lease which breaks meanwhile
    // leads to another join.
    let opened_in = lock_dir.epoch() + 1;
    let has_other_thread_joined = roster.opened_in.load(Ordering::SeqCst) == opened_in;
    if has_other_thread_joined || !roster.is_used() {
        return Ok(());
    }
    // Other daemons may have joined while this one was missing from the table.
    roster.alone_until_ms.store(0, Ordering::SeqCst);

    let mut own = locked(&roster.own);
    let table = match open.take() {
        // Closing the table would drop the liveness lock for a moment, in which other daemons would
        // take this one for dead and withhold its names.
        Some(old) if is_liveness_lock_proven(lock_dir, &old, &own) => Ok(OpenTable { index: None, ..old }),
        Some(old) => {
            // The old descriptor is closed first: closing it later would drop the new lock.
            close_table(old);
            open_table(lock_dir)
        }
        None => open_table(lock_dir),
    };
    own.written = None;
    own.file = None;

    let joined = match table {
        Ok(table) => register(lock_dir, open.insert(table), &mut own),
        Err(error) => Err(error),
    };
    roster.report(&joined);
    if let Err(error) = joined
        && open.is_none()
        && !is_unavailable(&error)
    {
        return Err(error);
    }
    roster.opened_in.store(opened_in, Ordering::SeqCst);
    Ok(())
}

/// Returns whether the file server still has this daemon's liveness lock and record, although the
/// lease has begun a new epoch. That is usual after a lost lease: the daemon joins again at once,
/// and each lock file that it finds lost later starts another epoch.
fn is_liveness_lock_proven(lock_dir: &LockDirectory, open: &OpenTable, own: &Registration) -> bool {
    let Some(network) = lock_dir.network() else {
        return false;
    };
    let Some(written) = &own.written else {
        return false;
    };
    let is_rejoin_requested = lock_dir.roster.opened_in.load(Ordering::SeqCst) == 0;
    if is_rejoin_requested || network.is_in_doubt() {
        return false;
    }
    // On CephFS the test asks the server. On NFS the kernel answers it, but the read then fails if
    // the lock is lost. The record also shows that the lock is not that of a later daemon.
    let is_locked = open.table.is_alive(written.index).unwrap_or(false);
    is_locked && open.table.record(written.index).is_ok_and(|record| record == written.record)
}

fn close_table(open: OpenTable) {
    if let Some(index) = open.index {
        // On NFS, a lost lock spoils all I/O until it is unlocked. If this fails, closing the file
        // is all that is left to do.
        let _ = open.table.unlock(index);
    }
    drop(open);
}

/// Returns whether an error from opening the roster means that there is none which this daemon
/// could ever read. Refusing all locks for good would not help, so the daemon then grants without
/// looking for dead daemons.
fn is_unavailable(error: &io::Error) -> bool {
    is_no_file(error) || is_one_of(error, &[Errno::ACCESS, Errno::PERM, Errno::ROFS, Errno::NOSPC, Errno::DQUOT])
}

/// A daemon that cannot open the table for writing opens it for reading, so that it can still wait
/// for the clients of other daemons that die.
fn open_table(lock_dir: &LockDirectory) -> io::Result<OpenTable> {
    lock_dir.dir.create()?;
    let mut is_writable = true;
    let mut file = match lock_dir.dir.open_for_all(ROSTER) {
        Ok(file) => file,
        Err(write_error) => {
            let Ok(file) = lock_dir.dir.open_to_read(ROSTER) else {
                return Err(write_error);
            };
            is_writable = false;
            file
        }
    };
    if lock_dir.network().is_some_and(|network| network.backend() == Backend::Ceph) {
        file = with_high_descriptor(file);
    }
    let kept = KeptUntilDropped(file.as_raw_fd());
    Ok(OpenTable { kept, table: Table(file), is_writable, index: None })
}

/// The file must have no locks yet: closing its old descriptor would drop them.
fn with_high_descriptor(file: SharedFile) -> SharedFile {
    for number in HIGH_DESCRIPTORS {
        if let Ok(high) = fcntl_dupfd_cloexec(&file.0, number) {
            return SharedFile(high.into());
        }
    }
    file
}

/// Gives this daemon a record under a new random ID. `own` has what is to be written, and is
/// updated with what has been.
fn register(lock_dir: &LockDirectory, open: &mut OpenTable, own: &mut Registration) -> io::Result<()> {
    if !open.is_writable {
        return Err(Errno::ACCESS.into());
    }
    let roster = &lock_dir.roster;
    let table = &open.table;
    debug_assert!(open.index.is_none() && own.written.is_none(), "a daemon has at most one record");
    let former_id = own.record.id;

    table.allocate()?;
    let IndexedRecord { index, record: previous } = claim_index(table, former_id)?;
    // The record's previous owner has no holders left, or is this daemon, which lists its names
    // again below.
    name_list::remove_file_of(&lock_dir.dir, previous.id);
    // Writes change only what differs, so they must start from what the index's last user left.
    own.written = Some(Written { index, record: previous, buckets: table.buckets(index)? });
    open.index = Some(index);
    // If this daemon dies, its keeper holds the record's lock too, and gives the record up once the
    // clients have stopped.
    let kept = u16::try_from(index).ok().map(|index| Kept::Roster { index });
    keep(open.kept.0, kept);

    let delay = Millis(roster.delay_ms.load(Ordering::SeqCst));
    // The ID is new, since other daemons may have recorded the former one as dead.
    let id = rand::random_range(1..=u64::MAX);
    own.record = Record { id, is_remote: lock_dir.network().is_some(), ..Record::default() };
    own.set_delay(delay, roster.promises.time_left());
    let buckets = own.names.buckets();
    // The ID comes before its list, and the buckets stand for the names meanwhile. If a kill left a
    // list without a record, the table would look incomplete, and the next crash delay every name.
    own.write(table, &buckets)?;
    own.create_name_list(&lock_dir.dir);
    own.write(table, &buckets)?;
    roster.written_delay_ms.store(delay.0, Ordering::SeqCst);

    // The records are read after the write: of two daemons that join at once, at least one then
    // sees the other. A daemon that believes it is alone would not notice our death, so our grants
    // wait until it cannot believe that any more.
    defer_grants_until_known(roster, &table.entries()?, index);
    name_list::remove_file_of(&lock_dir.dir, former_id);
    Ok(())
}

/// Takes the liveness lock of the record that this daemon had under `own_id`, or otherwise of the
/// first free one. The record of a dead daemon is not free while its clients may still work.
fn claim_index(table: &Table, own_id: u64) -> io::Result<IndexedRecord> {
    let entries = table.entries()?;
    let former = entries.iter().filter(|entry| entry.record.id == own_id).map(|entry| entry.index);
    let free = (0..ROSTER_DAEMONS_MAX).filter(|index| !has_active_record(&entries, *index));
    for index in former.chain(free) {
        if !table.lock_record(index)? {
            continue;
        }
        // Another daemon may have taken the index since the first read, and died. The liveness lock
        // comes only after this check, or that daemon would look alive.
        let record = table.record(index)?;
        let is_available = record.id == own_id || !record.is_active();
        if is_available && table.lock_as_alive(index)? {
            return Ok(IndexedRecord { index, record });
        }
        table.unlock(index)?;
    }
    Err(io::Error::other(format!("it has room for {ROSTER_DAEMONS_MAX} daemons, and is full")))
}

fn has_active_record(entries: &[IndexedRecord], index: usize) -> bool {
    entries.iter().any(|entry| entry.index == index && entry.record.is_active())
}

/// Takes this daemon out of the roster for good. Others then do not treat its end as a crash, and
/// grant its names at once. So call it only when no holder is left, or the next process has them
/// all.
pub(crate) fn leave(lock_dir: &LockDirectory) {
    let roster = &lock_dir.roster;
    // This comes first, so that no other thread joins again.
    roster.delay_max_ms.store(0, Ordering::SeqCst);
    let open = roster.table_mut().take();
    locked(&roster.own).file = None;
    // If the write fails, the list has to stay: others will take this daemon for a dead one.
    if let Some(open) = &open
        && let Some(index) = open.index
        && let Ok(id) = write_departure(&open.table, index)
    {
        name_list::remove_file_of(&lock_dir.dir, id);
    }
}

/// Takes a dead daemon out of the roster, so that others grant its names at once. The caller is the
/// keeper, and the daemon's clients have stopped by now. `table` is the daemon's descriptor of the
/// roster file, and `index` that of its record.
pub(crate) fn leave_as_keeper(table: OwnedFd, index: u16) {
    let table = Table(SharedFile(table.into()));
    let departure = write_departure(&table, usize::from(index));
    let table_path = daemon_dir::path_of(&*table.0);
    // If the write has failed, the list has to stay: others will take the daemon for a dead one.
    if let Ok(id) = departure
        && let Some(table_path) = table_path
    {
        daemon_dir::remove(&table_path.with_file_name(name_list::file_name(id)));
    }
}

/// Returns the daemon's ID. Another daemon clears the bits of its names later.
fn write_departure(table: &Table, index: usize) -> io::Result<u64> {
    let id = table.record(index)?.id;
    table.write_record(index, Record::left(id))?;
    Ok(id)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::thread;

    use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

    use super::*;
    use crate::base::clock;
    use crate::daemon::storage::network::Network;
    use crate::daemon::storage::network::lease::Lease;

    /// Joins the roster of a directory that counts as one on NFS.
    fn joined_with_lease(directory: &tempfile::TempDir) -> LockDirectory {
        let lock_dir = LockDirectory::with_lease(directory.path().into());
        join(&lock_dir, Millis(5000), Millis(5000));
        assert_eq!(locked(&lock_dir.roster.own).written.as_ref().unwrap().index, 0);
        lock_dir
    }

    fn lease(lock_dir: &LockDirectory) -> &Lease {
        lock_dir.network().and_then(Network::lease).unwrap()
    }

    /// After a lost lease, each lock file that turns out to be lost starts another epoch.
    #[test]
    fn a_daemon_that_still_has_its_lock_never_looks_dead() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = joined_with_lease(&directory);
        let of_peer = Table(SharedFile(File::open(lock_dir.dir.path.join(ROSTER)).unwrap()));
        thread::scope(|scope| {
            let joining = scope.spawn(|| {
                for _ in 0..300 {
                    let former_id = of_peer.record(0).unwrap().id;
                    lease(&lock_dir).start_new_epoch();
                    ensure_joined(&lock_dir).unwrap();
                    assert_ne!(of_peer.record(0).unwrap().id, former_id);
                }
            });
            while !joining.is_finished() {
                assert!(of_peer.is_alive(0).unwrap());
            }
        });
        assert_eq!(of_peer.entries().unwrap().len(), 1);
    }

    /// The table is deleted first, so it exists afterwards only if it was opened again.
    #[test]
    fn the_table_is_opened_again_unless_its_lock_is_proven() {
        fn is_opened_again_after(mishap: impl FnOnce(&LockDirectory, &Table)) -> bool {
            let directory = tempfile::tempdir().unwrap();
            let lock_dir = joined_with_lease(&directory);
            let path = lock_dir.dir.path.join(ROSTER);
            fs::remove_file(&path).unwrap();
            mishap(&lock_dir, &lock_dir.roster.table().as_ref().unwrap().table);
            lease(&lock_dir).start_new_epoch();
            ensure_joined(&lock_dir).unwrap();
            path.exists()
        }

        assert!(!is_opened_again_after(|_, _| ()));
        assert!(is_opened_again_after(|_, table| table.unlock(0).unwrap()));
        assert!(is_opened_again_after(|_, table| table.write_record(0, Record::default()).unwrap()));
        assert!(is_opened_again_after(|lock_dir, _| lock_dir.roster.request_rejoin()));
        assert!(is_opened_again_after(|lock_dir, _| lease(lock_dir).doubt_until(clock::now() + Millis(3_600_000))));
    }

    /// A table that refuses writes ends the join where a kill may end it: before the record.
    #[test]
    fn an_interrupted_join_leaves_no_list_without_a_record() {
        let directory = tempfile::tempdir().unwrap();
        let lock_dir = LockDirectory::new(directory.path().into());
        lock_dir.dir.create().unwrap();
        let file = memfd_create("roster", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).unwrap();
        let kept = KeptUntilDropped(file.as_raw_fd());
        let table = Table(SharedFile(file.into()));
        table.allocate().unwrap();
        fcntl_add_seals(&*table.0, SealFlags::WRITE).unwrap();

        let mut open = OpenTable { kept, table, is_writable: true, index: None };
        register(&lock_dir, &mut open, &mut Registration::default()).unwrap_err();
        assert_eq!(open.index, Some(0));
        assert_eq!(lock_dir.dir.names(&[daemon_dir::HELD_PREFIX]).unwrap(), Vec::<String>::new());
    }
}
