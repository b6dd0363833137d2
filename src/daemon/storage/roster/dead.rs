//! Daemons that have died together with their keepers: which names wait for them, and how long.

use std::collections::HashSet;
use std::io;
use std::sync::atomic::Ordering;

use super::name_list;
use super::state::{DeadDaemon, NamesInUse};
use super::table::{Key, ROWS, Record, Table};
use crate::base::clock::{millis, now_ms};
use crate::base::sync::locked;
use crate::daemon::storage::lock_directory::Files;
use crate::daemon::storage::network::Network;
use crate::daemon::storage::{daemon_dir, kick_marker};
use crate::systemd::ids;
use distrilock_protocol::name::LockName;

impl Files {
    /// The daemon at this index had no liveness lock a moment ago: starts the delay of its names.
    pub(super) fn note_death(&self, table: &Table, index: usize) -> io::Result<()> {
        let first = table.record(index)?;
        let is_known = |dead: &[DeadDaemon]| dead.iter().any(|dead| (dead.index, dead.id) == (index, first.id));
        // A new daemon may have taken the index since that moment.
        if !first.is_active() || is_known(&locked(&self.roster.dead)) || table.is_alive(index)? {
            return Ok(());
        }
        let list = self.dir.open_to_read(&name_list::file_name(first.id));
        let (keys, record) = (list.ok().and_then(|list| name_list::read(list.0)), table.record(index)?);
        if record.id != first.id || !record.is_active() {
            return Ok(());
        }
        let names = match keys.filter(|_| !record.lacks_list) {
            Some(keys) => NamesInUse::Listed(keys),
            None => NamesInUse::Buckets(table.buckets(index)?.into()),
        };
        let stopped_ms = if names.is_empty() { 0 } else { self.holders_stop_by(index, record) };
        let delay_max_ms = self.roster.delay_max_ms.load(Ordering::SeqCst);
        let until_ms = stopped_ms.min(now_ms().saturating_add(delay_max_ms));
        let mut dead = locked(&self.roster.dead);
        if is_known(&dead) {
            return Ok(());
        }
        dead.push(DeadDaemon {
            index,
            id: record.id,
            stopped_ms,
            until_ms,
            names,
            kicked: HashSet::new(),
            shown: None,
        });
        drop(dead);
        self.roster.sweeper.wake();
        if let Some(delay_ms) = until_ms.checked_sub(now_ms()) {
            tracing::warn!(
                MESSAGE_ID = ids::LOCKS_WITHHELD,
                DELAY_MS = delay_ms,
                "a daemon of this directory was killed together with its keeper, or has lost its lease: the names that \
                 it had in use are not granted for {delay_ms} ms, until its holders have stopped"
            );
        }
        Ok(())
    }

    /// The lists of names that have no record, as when somebody has deleted the table.
    pub(in crate::daemon::storage) fn orphaned_name_lists(&self) -> io::Result<Vec<String>> {
        let mut lists = self.dir.names(&[daemon_dir::HELD_PREFIX])?;
        for (_, record) in self.with_table(|open| open.table.records())? {
            let own = name_list::file_name(record.id);
            lists.retain(|list| *list != own);
        }
        // A list is removed before its record.
        lists.retain(|list| self.dir.open_to_read(list).is_ok());
        Ok(lists)
    }

    /// When a dead daemon's holders have stopped. If it had been silent for long, it was cut off,
    /// and they stop within the lease by (B) and (C) of docs/internals/mechanisms.md.
    fn holders_stop_by(&self, index: usize, record: Record) -> u64 {
        let (now_ms, seen) = (now_ms(), locked(&self.roster.seen).get(&index).copied());
        match seen
            .filter(|(seen, _)| *seen == record && record.heartbeat != 0)
            .zip(self.network().and_then(Network::timing))
        {
            Some(((_, since_ms), timing)) if since_ms + millis(timing.silence) <= now_ms => {
                (since_ms + millis(timing.lease)).min(now_ms + record.delay_ms)
            }
            _ => now_ms + record.delay_ms,
        }
    }

    /// Whether a known death delays a name, and nobody has ended the delay at any daemon.
    pub(in crate::daemon::storage) fn is_delayed(&self, name: &LockName) -> bool {
        self.delaying(name).into_iter().any(|id| {
            let is_kicked = self.dir.open_to_read(&kick_marker::file_name(&name_list::file_name(id), name)).is_ok();
            if is_kicked {
                self.update_dead(id, |dead| _ = dead.kicked.insert(Key::of(name)));
            }
            !is_kicked
        })
    }

    /// The IDs of the dead daemons that delay a name.
    fn delaying(&self, name: &LockName) -> Vec<u64> {
        let dead = locked(&self.roster.dead);
        dead.iter().filter(|dead| dead.delay_ms(Key::of(name)).is_some()).map(|dead| dead.id).collect()
    }

    fn update_dead(&self, id: u64, update: impl FnOnce(&mut DeadDaemon)) {
        if let Some(dead) = locked(&self.roster.dead).iter_mut().find(|dead| dead.id == id) {
            update(dead);
        }
    }

    /// Has the roster's thread end a name's delay after a crash, at all daemons.
    pub(crate) fn end_crash_delay(&self, name: &LockName) {
        locked(&self.roster.kicked).insert(name.clone());
        self.roster.sweeper.wake();
    }

    /// Carries out [`end_crash_delay`](Self::end_crash_delay).
    pub(super) fn write_kicks(&self) {
        let kicked = std::mem::take(&mut *locked(&self.roster.kicked));
        for name in kicked {
            self.withheld.exempt(&name);
            for owner in self.delaying(&name).into_iter().map(name_list::file_name).chain(self.keepers_of(&name)) {
                if let Err(error) = self.dir.open_for_all(&kick_marker::file_name(&owner, &name)) {
                    tracing::warn!("cannot end the lock delay of {name}: {error}");
                }
            }
            self.is_delayed(&name);
        }
    }

    /// Finds the names behind the keys of dead daemons, as far as their lock files exist.
    pub(super) fn find_withheld_names(&self) {
        let is_new = |dead: &&DeadDaemon| dead.shown.is_none() && dead.until_ms > now_ms();
        let new: Vec<u64> = locked(&self.roster.dead).iter().filter(is_new).map(|dead| dead.id).collect();
        for id in new {
            let names = self.lock_names().into_iter().flatten().flatten();
            let names = names.filter(|name| self.delaying(name).contains(&id)).collect();
            self.update_dead(id, |dead| dead.shown = Some(names));
        }
    }

    /// Writes what is left of a dead daemon's delay, so that it does not start over at the next
    /// daemon. When nothing is left, this vacates the index.
    pub(super) fn count_down(&self, table: &Table, index: usize, id: u64, stopped_ms: u64) -> io::Result<()> {
        let (folder, list) = (&self.dir.path, name_list::file_name(id));
        if stopped_ms > now_ms() {
            let kicked = kick_marker::keys(folder, &list);
            self.update_dead(id, |dead| dead.kicked.extend(kicked));
        }
        if !table.lock_record(index)? {
            return Ok(());
        }
        let written = table.record(index).and_then(|record| match stopped_ms.saturating_sub(now_ms()) {
            _ if record.id != id => Ok(()),
            0 => {
                table.write_record(index, Record { id, ..Record::default() })?;
                table.write_buckets(index, &mut table.buckets(index)?, &[0; ROWS])?;
                self.remove_name_list(id);
                kick_marker::remove_all(folder, &list);
                table.write_record(index, Record::default())
            }
            left_ms => table.write_record(index, Record { delay_ms: record.delay_ms.min(left_ms + 1), ..record }),
        });
        table.unlock(index).and(written)
    }
}
