//! A daemon joins the roster, and leaves it.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::{Errno, fcntl_dupfd_cloexec};

use super::name_list;
use super::promise::Promise;
use super::registration::{Registration, Written};
use super::state::OpenTable;
use super::table::{Record, Table};
use crate::base::clock::{millis, now_ms};
use crate::base::kept::{Kept, KeptUntilDropped, keep};
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{self, ROSTER, SharedFile, is_no_file, is_one_of};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::network::backend::Backend;
use crate::limits::{ALONE_MS, ALONE_NETWORK_MS, ROSTER_DAEMONS_MAX};

/// ceph-fuse drops locks of both kinds when their file is released, and Linux releases a dying
/// process's files from the highest descriptor down. So the table gets the first of these numbers
/// that the limit allows. A still higher one would slow down the start of each deleting process.
const HIGH_DESCRIPTORS: [i32; 3] = [16_383, 4095, 1023];

/// For how long a daemon that has found itself alone relies on that.
pub(super) fn alone_ms(is_remote: bool) -> u64 {
    if is_remote { ALONE_NETWORK_MS } else { ALONE_MS }
}

impl Files {
    /// Joins the roster, with holders that may work on for `delay_ms`. Those of other daemons are
    /// waited for up to `delay_max_ms`. Nothing happens if lock delays are off, or on a file system
    /// whose caches are unknown.
    pub(crate) fn join_roster(&self, delay_ms: u64, delay_max_ms: u64) {
        if delay_max_ms == 0 || self.network().is_some_and(|network| network.backend() == Backend::Unknown) {
            return;
        }
        self.roster.delay_ms.fetch_max(delay_ms.max(1), Ordering::SeqCst);
        self.roster.delay_max_ms.store(delay_max_ms, Ordering::SeqCst);
        // A failure has been reported, and the first grant tries again.
        let _ = self.ensure_joined();
        if self.network().is_none() {
            self.await_known(now_ms());
        }
        self.roster.sweeper.wake();
    }

    /// A holder may work on for this long. The roster says so before the next grant.
    pub(crate) fn raise_roster_delay(&self, delay_ms: u64) {
        if self.roster.delay_ms.fetch_max(delay_ms, Ordering::SeqCst) < delay_ms {
            self.roster.sweeper.wake();
        }
    }

    /// A holder is about to be told that it keeps its locks until this moment. Returns `None` if
    /// other daemons would wait that long anyway.
    pub(crate) fn promise_until(&self, until_ms: u64) -> Option<Promise> {
        let mut covered_ms = self.roster.written_delay_ms.load(Ordering::SeqCst);
        if let Some(timing) = self.network().and_then(Network::timing) {
            // After the death of a host, others wait for a lease from its last heartbeat.
            covered_ms = covered_ms.min(millis(timing.lease) / 2);
        }
        if !self.roster.is_used() || until_ms <= now_ms() + covered_ms {
            return None;
        }
        let promise = self.roster.promises.add(until_ms);
        // The next grant writes the delay, and so does a process that takes sessions over.
        self.roster.written_delay_ms.store(0, Ordering::SeqCst);
        // A session must not wait for a file server. There, the roster's thread writes it.
        if self.network().is_none() {
            // A failure is reported as a problem, and the roster's thread tries again.
            let _ = self.write_registration(None);
        }
        self.roster.sweeper.wake();
        Some(promise)
    }

    /// When the last [`Promise`] ends, or 0 if there is none.
    pub(in crate::daemon::storage) fn promised_until_ms(&self) -> u64 {
        self.roster.promises.until_ms()
    }

    /// Why other daemons might not wait for this one's holders.
    #[must_use]
    pub(crate) fn roster_fault(&self) -> Option<String> {
        locked(&self.roster.fault).clone()
    }

    /// Whether other daemons can tell which names this one has in use.
    #[must_use]
    pub(crate) fn is_in_roster(&self) -> bool {
        self.roster.is_used() && self.roster_fault().is_none()
    }

    /// Leaves the roster: no holder is left, or the next process has them all.
    pub(crate) fn leave_roster(&self) {
        self.roster.delay_max_ms.store(0, Ordering::SeqCst);
        let open = self.roster.open.write().unwrap_or_else(PoisonError::into_inner).take();
        locked(&self.roster.own).file = None;
        if let Some(OpenTable { table, index: Some(index), .. }) = &open
            && let Ok(id) = leave(table, *index)
        {
            self.remove_name_list(id);
        }
    }

    /// Waits until every other daemon knows that it is not alone.
    #[inline]
    pub(super) fn await_known(&self, now_ms: u64) {
        if let Some(left_ms) = self.roster.known_from_ms.load(Ordering::SeqCst).checked_sub(now_ms) {
            std::thread::sleep(Duration::from_millis(left_ms));
        }
    }

    /// Joins again if the file server may have dropped the liveness lock. Fails if the roster
    /// cannot be read, although other daemons may be in it.
    #[inline]
    pub(super) fn ensure_joined(&self) -> io::Result<()> {
        if self.roster.opened_in.load(Ordering::SeqCst) == self.epoch() + 1 { Ok(()) } else { self.rejoin() }
    }

    #[cold]
    fn rejoin(&self) -> io::Result<()> {
        let roster = &self.roster;
        let mut open = roster.open.write().unwrap_or_else(PoisonError::into_inner);
        let opened_in = self.epoch() + 1;
        if roster.opened_in.load(Ordering::SeqCst) == opened_in || !roster.is_used() {
            return Ok(());
        }
        roster.alone_until_ms.store(0, Ordering::SeqCst);
        let mut own = locked(&roster.own);
        // On NFS, a lost lock spoils all I/O until it is unlocked.
        if let Some(OpenTable { table, index: Some(index), .. }) = &open.take() {
            let _ = table.unlock(*index);
        }
        (own.written, own.file) = (None, None);
        let joined = self.open_table().and_then(|table| self.register(open.insert(table), &mut own));
        roster.report(&joined);
        match joined {
            Err(error) if open.is_none() && !is_unavailable(&error) => return Err(error),
            _ => roster.opened_in.store(opened_in, Ordering::SeqCst),
        }
        Ok(())
    }

    fn open_table(&self) -> io::Result<OpenTable> {
        self.dir.create()?;
        let (mut file, is_writable) = match self.dir.open_for_all(ROSTER) {
            Ok(file) => (file, true),
            // It can still wait for the holders of others.
            Err(error) => (self.dir.open_to_read(ROSTER).map_err(|_| error)?, false),
        };
        if self.network().is_some_and(|network| network.backend() == Backend::Ceph)
            && let Some(high) = HIGH_DESCRIPTORS.iter().find_map(|number| fcntl_dupfd_cloexec(&file.0, *number).ok())
        {
            file = SharedFile(high.into());
        }
        Ok(OpenTable { kept: KeptUntilDropped(file.as_raw_fd()), table: Table(file), is_writable, index: None })
    }

    /// Takes an index under a new ID, and writes all that the daemon has in use.
    fn register(&self, open: &mut OpenTable, own: &mut Registration) -> io::Result<()> {
        let (table, roster) = (&open.table, &self.roster);
        if !open.is_writable {
            return Err(Errno::ACCESS.into());
        }
        table.allocate()?;
        let (index, previous) = take_index(table, own.record.id)?;
        self.remove_name_list(previous.id);
        own.written = Some(Written { index, record: previous, buckets: table.buckets(index)? });
        open.index = Some(index);
        keep(open.kept.0, u16::try_from(index).ok().map(|index| Kept::Roster { index }));
        let delay_ms = roster.delay_ms.load(Ordering::SeqCst);
        let (id, former_id) = (rand::random_range(1..=u64::MAX), own.record.id);
        own.record = Record { id, is_remote: self.network().is_some(), ..Record::default() };
        own.set_delay(delay_ms, roster.promises.left_ms());
        self.create_name_list(own);
        own.write(table, &own.names.buckets())?;
        roster.written_delay_ms.store(delay_ms, Ordering::SeqCst);
        let others = table.records()?.into_iter().filter(|(other, record)| *other != index && record.is_active());
        if let Some(wait_ms) = others.map(|(_, record)| alone_ms(record.is_remote)).max() {
            // Clocks count whole milliseconds, and their rates differ.
            roster.known_from_ms.store(now_ms() + wait_ms + 2, Ordering::SeqCst);
        }
        self.remove_name_list(former_id);
        Ok(())
    }

    pub(super) fn create_name_list(&self, own: &mut Registration) {
        let file = self.dir.open_for_all(&name_list::file_name(own.record.id)).ok().map(|file| file.0);
        own.file = file.filter(|file| own.names.write_all(file).is_ok());
    }

    pub(super) fn remove_name_list(&self, id: u64) {
        if id != 0 {
            self.dir.remove(&name_list::file_name(id));
        }
    }
}

/// Locks the index that the daemon had under `own_id`, or a free one. Returns it with its record.
/// The liveness lock comes only after the record is checked, or a dead daemon would look alive.
fn take_index(table: &Table, own_id: u64) -> io::Result<(usize, Record)> {
    let records = table.records()?;
    let own = records.iter().filter(|(_, record)| record.id == own_id).map(|(index, _)| *index);
    let is_free = |index: &usize| !records.iter().any(|(other, record)| other == index && record.is_active());
    for index in own.chain((0..ROSTER_DAEMONS_MAX).filter(is_free)) {
        if table.lock_record(index)? {
            let record = table.record(index)?;
            if (record.id == own_id || !record.is_active()) && table.lock_as_alive(index)? {
                return Ok((index, record));
            }
            table.unlock(index)?;
        }
    }
    Err(io::Error::other(format!("it has room for {ROSTER_DAEMONS_MAX} daemons, and is full")))
}

/// Whether there is no roster that this daemon could ever read. It then grants without one.
fn is_unavailable(error: &io::Error) -> bool {
    is_no_file(error) || is_one_of(error, &[Errno::ACCESS, Errno::PERM, Errno::ROFS, Errno::NOSPC, Errno::DQUOT])
}

/// Writes that no holder is left, and returns the daemon's ID. Another daemon clears its buckets.
fn leave(table: &Table, index: usize) -> io::Result<u64> {
    let id = table.record(index)?.id;
    table.write_record(index, Record { id, ..Record::default() }).map(|()| id)
}

/// Leaves the roster in place of a dead daemon, whose holders have stopped.
pub(crate) fn leave_as_keeper(table: OwnedFd, index: u16) {
    let table = Table(SharedFile(table.into()));
    if let (Ok(id), Some(path)) = (leave(&table, index.into()), daemon_dir::path_of(&*table.0)) {
        daemon_dir::remove(&path.with_file_name(name_list::file_name(id)));
    }
}
