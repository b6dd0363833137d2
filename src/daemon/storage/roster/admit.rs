//! Takes the steps of [`distrilock_engine::steps::crash`] between locking a file and granting it.

use std::io;
use std::sync::atomic::Ordering;

use super::join::alone_ms;
use super::listing::Listing;
use super::state::OpenTable;
use super::table::{Key, Record};
use crate::base::clock::now_ms;
use crate::base::omit::is_omitted;
use crate::base::sync::locked;
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::lock_file::OpenFile;
use crate::daemon::storage::ranges::ALL;
use distrilock_engine::steps::crash::Step;
use distrilock_protocol::name::LockName;

impl Files {
    /// Admits a local file that has just been locked exclusively, or unlocks it and returns false.
    /// The operation then has to be carried out, and finds out why.
    #[inline]
    pub(crate) fn admit_at_once(&self, name: &LockName, file: &mut OpenFile) -> bool {
        let is_admitted = self.admit(name, Some(file)).unwrap_or(false);
        if !is_admitted {
            file.listing = None;
            file.lock(None, ALL, 0);
        }
        is_admitted
    }

    /// Whether a name may be granted whose `file` has just been locked. A peek has no file.
    #[inline]
    pub(in crate::daemon::storage) fn admit(
        &self,
        name: &LockName,
        mut file: Option<&mut OpenFile>,
    ) -> io::Result<bool> {
        if !self.roster.is_used() {
            return Ok(true);
        }
        let mut is_retry = false;
        loop {
            match self.take_steps(name, file.as_deref_mut()) {
                Err(error) if !is_retry && self.note_lost_table(&error) => is_retry = true,
                result => return result,
            }
        }
    }

    #[inline]
    fn take_steps(&self, name: &LockName, mut file: Option<&mut OpenFile>) -> io::Result<bool> {
        self.ensure_joined()?;
        let (mut step, mut peers, mut peer) = (Step::FIRST, None, 0);
        loop {
            step = step.next(match step {
                Step::List => file.take().map_or(Ok(()), |file| self.list_name(name, file)).map(|()| true)?,
                Step::IsAlone => self.is_alone()? || is_omitted("held-names"),
                Step::NextPeer => {
                    if peers.is_none() {
                        let users =
                            |open: &OpenTable| open.table.users(Key::of(name), open.index.unwrap_or(usize::MAX));
                        peers = Some(self.with_table(users)?);
                    }
                    peers.as_mut().and_then(Vec::pop).inspect(|next| peer = *next).is_some()
                }
                Step::IsAlive => self.with_table(|open| open.table.is_alive(peer))?,
                Step::IsDelayed => {
                    self.with_table(|open| self.note_death(&open.table, peer))?;
                    self.is_delayed(name)
                }
                Step::Grant => return Ok(true),
                Step::Withhold => return Ok(false),
            });
        }
    }

    /// Makes calls on the table. A directory that cannot have one gives the default.
    pub(super) fn with_table<T: Default>(&self, calls: impl FnOnce(&OpenTable) -> io::Result<T>) -> io::Result<T> {
        match &*self.roster.table() {
            Some(open) => calls(open),
            // Another thread has just failed to open it again.
            None if self.roster.opened_in.load(Ordering::SeqCst) != self.epoch() + 1 => {
                Err(rustix::io::Errno::IO.into())
            }
            None => Ok(T::default()),
        }
    }

    /// Has the table opened again if this error means that the file server has dropped it.
    pub(super) fn note_lost_table(&self, error: &io::Error) -> bool {
        let errno = error.raw_os_error().map(nix::errno::Errno::from_raw);
        let is_lost = self.network().zip(errno).is_some_and(|(network, errno)| network.means_lost(errno));
        if is_lost {
            self.roster.opened_in.store(0, Ordering::SeqCst);
        }
        is_lost
    }

    #[inline]
    fn list_name(&self, name: &LockName, file: &mut OpenFile) -> io::Result<()> {
        if file.listing.as_ref().is_some_and(Listing::renew) {
            return self.write_roster_delay();
        }
        self.list_unwritten(name, file);
        self.write_registration(Some(Key::of(name)))
    }

    /// Lists the name of a locked file, as of the next write.
    pub(in crate::daemon::storage) fn list_unwritten(&self, name: &LockName, file: &mut OpenFile) {
        let mut own = locked(&self.roster.own);
        file.listing = Some(Listing::new(own.names.add(Key::of(name)), &self.roster.sweeper));
        if !self.roster.has_granted.swap(true, Ordering::SeqCst) || own.record.is_remote && own.record.heartbeat == 0 {
            self.roster.sweeper.wake();
        }
    }

    /// Writes the delay that this daemon's holders need, if it has risen.
    #[inline]
    pub(crate) fn write_roster_delay(&self) -> io::Result<()> {
        let roster = &self.roster;
        let has_risen = roster.delay_ms.load(Ordering::SeqCst) > roster.written_delay_ms.load(Ordering::SeqCst);
        if has_risen && roster.is_used() { self.write_registration(None) } else { Ok(()) }
    }

    /// Writes what has changed, and the bucket of a `new` name. Locks are granted on a full disk,
    /// so this fails only if joining again can help; other failures are reported.
    pub(super) fn write_registration(&self, new: Option<Key>) -> io::Result<()> {
        self.with_table(|open| {
            let mut own = locked(&self.roster.own);
            let usual_ms = self.roster.delay_ms.load(Ordering::SeqCst);
            own.set_delay(usual_ms, self.roster.promises.left_ms());
            let mut buckets = own.buckets();
            new.map(Key::bucket).into_iter().for_each(|(row, bit)| buckets[row] |= bit);
            match own.write(&open.table, &buckets) {
                Ok(()) => {}
                Err(error) if self.note_lost_table(&error) => return Err(error),
                failed => self.roster.report(&failed),
            }
            self.roster.written_delay_ms.store(usual_ms, Ordering::SeqCst);
            Ok(())
        })
    }

    /// The clock has to be read here, after the file was locked: the daemon may have been frozen.
    #[inline]
    fn is_alone(&self) -> io::Result<bool> {
        let (until_ms, now_ms) = (self.roster.alone_until_ms.load(Ordering::SeqCst), now_ms());
        if now_ms < until_ms {
            return Ok(true);
        }
        self.await_known(now_ms);
        Ok(until_ms > 0 && self.with_table(|open| Ok(has_no_peer(open, &self.read_records(open)?)))?)
    }

    /// Reads the records of all daemons, and notes whether this one is alone.
    pub(super) fn read_records(&self, open: &OpenTable) -> io::Result<Vec<(usize, Record)>> {
        let until_ms = now_ms() + alone_ms(self.network().is_some());
        let records = open.table.records()?;
        self.roster.alone_until_ms.store(if has_no_peer(open, &records) { until_ms } else { 0 }, Ordering::SeqCst);
        Ok(records)
    }
}

/// Whether this daemon's is the only record. A newcomer would not wait for a daemon without one.
fn has_no_peer(open: &OpenTable, records: &[(usize, Record)]) -> bool {
    open.index.is_some() && records.iter().filter(|(_, it)| it.is_active()).map(|(index, _)| *index).eq(open.index)
}
