//! The roster's thread. It unlists released names, and watches the other daemons, so that a delay
//! counts from a death rather than from the next request. No grant relies on its pace.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use super::state::OpenTable;
use super::table::{self, Record};
use crate::base::clock::{millis, now_ms};
use crate::base::sync::locked;
use crate::daemon::storage::daemon_dir::{self, ROSTER};
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::network::Network;
use crate::limits::{ROSTER_CHECK_MS, ROSTER_CHECKS_PER_LEASE, SWEEP_MS, SWEEP_NETWORK_MS};

impl Files {
    /// Maintains the roster for as long as the process lives. Calls `checked` after each round.
    pub(crate) fn maintain_roster(&self, checked: impl Fn()) -> ! {
        let roster = &self.roster;
        roster.sweeper.thread.get_or_init(thread::current);
        let sweep_ms = if self.network().is_some() { SWEEP_NETWORK_MS } else { SWEEP_MS };
        let (mut check_at_ms, mut heartbeat) = (0, 0);
        loop {
            self.write_kicks();
            if !roster.is_used() {
                thread::park();
                continue;
            }
            roster.promises.forget_ended();
            let swept = roster.sweeper.sweep();
            let mut own = locked(&roster.own);
            swept.iter().flatten().for_each(|position| own.names.remove(*position));
            let is_due = now_ms() >= check_at_ms;
            if is_due || own.record.heartbeat == 0 {
                heartbeat = heartbeat % u16::MAX + 1;
                own.record.heartbeat = if own.record.is_remote && !own.names.is_empty() { heartbeat } else { 0 };
            }
            drop(own);
            // The next check finds the same failure.
            let _ = self.write_registration(None);
            if is_due {
                if let Err(error) = self.check_roster()
                    && !self.note_lost_table(&error)
                {
                    roster.report(&Err(error));
                }
                let timing = self.network().and_then(Network::timing);
                check_at_ms =
                    now_ms() + timing.map_or(ROSTER_CHECK_MS, |it| millis(it.lease) / ROSTER_CHECKS_PER_LEASE);
            }
            self.find_withheld_names();
            checked();
            let left_ms = check_at_ms.saturating_sub(now_ms());
            match swept {
                Some(_) => thread::sleep(Duration::from_millis(sweep_ms.min(left_ms))),
                None => thread::park_timeout(Duration::from_millis(left_ms)),
            }
        }
    }

    fn check_roster(&self) -> io::Result<()> {
        self.ensure_joined()?;
        let is_registered = self.with_table(|open| {
            let records = self.read_records(open)?;
            let is_registered = self.check_registration(open, &records)?;
            self.watch_others(open, &records).map(|()| is_registered)
        })?;
        if !is_registered {
            self.roster.opened_in.store(0, Ordering::SeqCst);
        }
        self.ensure_joined()
    }

    /// Clears the buckets that have no names left, and repeats writes that have failed. Returns
    /// false if the daemon has to join again, as when somebody has deleted the table.
    fn check_registration(&self, open: &OpenTable, records: &[(usize, Record)]) -> io::Result<bool> {
        // A file server reports a deleted file by itself.
        if self.network().is_none() {
            let (file, named) = (open.table.0.metadata()?, fs::symlink_metadata(self.dir.path.join(ROSTER)));
            match named {
                Ok(named) if (named.dev(), named.ino()) != (file.dev(), file.ino()) || file.len() < table::BYTES => {
                    return Ok(false);
                }
                Err(error) if daemon_dir::is_no_file(&error) => return Ok(false),
                _ => {}
            }
        }
        let mut own = locked(&self.roster.own);
        let Some(written) = &own.written else { return Ok(false) };
        let found = records.iter().find(|(index, _)| *index == written.index).map_or(0, |(_, record)| record.id);
        if found != written.record.id {
            return Ok(false);
        }
        if own.file.is_none() {
            self.create_name_list(&mut own);
        }
        let buckets = own.names.buckets();
        own.write(&open.table, &buckets)?;
        self.roster.report(&Ok(()));
        Ok(true)
    }

    fn watch_others(&self, open: &OpenTable, records: &[(usize, Record)]) -> io::Result<()> {
        let (roster, table) = (&self.roster, &open.table);
        let mut gone = Vec::new();
        for &(index, record) in records.iter().filter(|(index, _)| Some(*index) != open.index) {
            if !record.is_active() {
                gone.push((index, record.id, 0));
            } else if self.is_suspect(index, record) && !table.is_alive(index)? {
                self.note_death(table, index)?;
            }
        }
        // A grant may have found a death since `records` were read, so each record is read again.
        let dead: Vec<_> = locked(&roster.dead).iter().map(|dead| (dead.index, dead.id, dead.stopped_ms)).collect();
        for (index, id, stopped_ms) in dead {
            let record = table.record(index)?;
            if record.id == id && record.is_active() && Some(index) != open.index {
                gone.push((index, id, stopped_ms));
            } else if stopped_ms <= now_ms() {
                locked(&roster.dead).retain(|dead| (dead.index, dead.id) != (index, id));
            }
        }
        gone.into_iter()
            .filter(|_| open.is_writable)
            .try_for_each(|(index, id, stopped_ms)| self.count_down(table, index, id, stopped_ms))
    }

    /// Notes a daemon's record, and returns whether to test its liveness lock. A file server is
    /// asked only about new daemons, and about those whose heartbeats have stopped recently.
    fn is_suspect(&self, index: usize, record: Record) -> bool {
        let Some(timing) = self.network().and_then(Network::timing) else { return true };
        let mut seen = locked(&self.roster.seen);
        match seen.get(&index) {
            Some((before, since_ms)) if *before == record => {
                record.heartbeat != 0 && now_ms() < since_ms + millis(timing.silence)
            }
            _ => seen.insert(index, (record, now_ms())).is_none_or(|(before, _)| before.id != record.id),
        }
    }
}
