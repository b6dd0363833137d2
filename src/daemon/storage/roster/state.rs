//! [`Roster`]: what a daemon knows of the roster. Nothing here makes a file call.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::listing::Sweeper;
use super::promise::Promises;
use super::registration::Registration;
use super::table::{Buckets, Key, Record, Table};
use crate::base::clock;
use crate::base::sync::locked;
use crate::daemon::storage::keeper_tag::KeptUntilDropped;
use crate::daemon::storage::withheld::KeptLocks;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

/// The state that grants share with the roster's thread. `open` is locked before `own`, and only
/// those two are held during file calls.
#[derive(Debug, Default)]
pub(in crate::daemon::storage) struct Roster {
    pub(super) open: RwLock<Option<OpenTable>>,
    pub(super) own: Mutex<Registration>,
    pub(super) sweeper: Arc<Sweeper>,
    /// The longest duration for which this daemon waits for the holders of a dead one. It is 0
    /// while the roster is not used.
    pub(super) delay_max_ms: AtomicU64,
    /// The duration for which this daemon's holders may work on after its death.
    pub(super) delay_ms: AtomicU64,
    pub(super) promises: Promises,
    /// The value of `delay_ms` at the last attempt to write it into the roster. Storing 0 forces
    /// another write.
    pub(super) written_delay_ms: AtomicU64,
    /// One more than the lease's epoch in which the table was opened; 0 if it has to be opened.
    pub(super) opened_in: AtomicU64,
    /// The moment until which no other daemon can have granted anything; 0 if there are others.
    pub(super) alone_until_ms: AtomicU64,
    /// The moment from which no other daemon believes that it is alone.
    pub(super) known_from_ms: AtomicU64,
    /// The records of the other daemons by their indexes. Only a file server needs them.
    pub(super) seen: Mutex<HashMap<usize, SeenRecord>>,
    /// The deaths that this daemon has found.
    pub(super) dead: Mutex<Vec<DeadDaemon>>,
    /// The names whose delays an administrator wants to end, until the roster's thread does so.
    pub(super) kicked: Mutex<HashSet<LockName>>,
    /// Why other daemons might not wait for this daemon's holders.
    pub(super) fault: Mutex<Option<String>>,
}

/// The table, as this daemon has opened it.
#[derive(Debug)]
pub(super) struct OpenTable {
    /// Removes the keeper's tag from the descriptor. It stands before `table` so that it is
    /// dropped before the descriptor is closed.
    pub(super) kept: KeptUntilDropped,
    pub(super) table: Table,
    pub(super) is_writable: bool,
    /// This daemon's index, if it has one.
    pub(super) index: Option<usize>,
}

/// Another daemon's record, as the roster's thread last read it.
#[derive(Clone, Copy, Debug)]
pub(super) struct SeenRecord {
    pub(super) record: Record,
    /// The moment at which the thread first read exactly this record.
    pub(super) unchanged_since: Moment,
}

/// A daemon that has died together with its keeper.
#[derive(Debug)]
pub(super) struct DeadDaemon {
    pub(super) index: usize,
    pub(super) id: u64,
    /// The moment by which its holders have stopped.
    pub(super) stopped_by: Moment,
    /// The moment until which this daemon withholds its names. `--lock-delay` can make that earlier
    /// than `stopped_by`.
    pub(super) until: Moment,
    pub(super) names: NamesInUse,
    /// The names whose delays an administrator has ended.
    pub(super) kicked: HashSet<Key>,
    /// Those of its names that had lock files, to show to clients; `None` until the directory has
    /// been read.
    pub(super) shown: Option<Vec<LockName>>,
}

/// The names that a daemon had in use when it died.
#[derive(Debug)]
pub(super) enum NamesInUse {
    /// The keys in its list of names.
    Listed(HashSet<Key>),
    /// Its list is missing or damaged, so every name of these buckets counts.
    Buckets(Box<Buckets>),
}

impl NamesInUse {
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Listed(keys) => keys.is_empty(),
            Self::Buckets(buckets) => buckets.iter().all(|byte| *byte == 0),
        }
    }

    /// Buckets can delay too many names, but never too few.
    fn contains(&self, key: Key) -> bool {
        match self {
            Self::Listed(keys) => keys.contains(&key),
            Self::Buckets(buckets) => {
                let bucket = key.bucket();
                buckets[bucket.row] & bucket.mask != 0
            }
        }
    }
}

impl DeadDaemon {
    /// An index alone does not identify a daemon, since indexes are reused.
    pub(super) fn is(&self, index: usize, id: u64) -> bool {
        self.index == index && self.id == id
    }

    fn time_left(&self) -> Option<Millis> {
        let now = clock::now();
        if now > self.until {
            return None;
        }
        Some(self.until.since(now))
    }

    pub(super) fn delay_left(&self, key: Key) -> Option<Millis> {
        let time_left = self.time_left()?;
        if !self.names.contains(key) || self.kicked.contains(&key) {
            return None;
        }
        Some(time_left)
    }

    fn kept_locks(&self) -> Option<KeptLocks> {
        let mut locks = Vec::new();
        for name in self.shown.as_deref().unwrap_or_default() {
            if self.delay_left(Key::from_name(name)).is_some() {
                locks.push(name.clone());
            }
        }
        let time_left = self.time_left()?;
        Some(KeptLocks { locks, time_left })
    }
}

impl Roster {
    /// Returns whether this daemon takes part in the roster, and has not left.
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.delay_max_ms.load(Ordering::SeqCst) > 0
    }

    /// Returns whether other daemons can tell from the roster which names this one has in use, and
    /// so would hold back just those if it died.
    pub(in crate::daemon::storage) fn shows_own_names(&self) -> bool {
        self.is_used() && self.current_fault().is_none()
    }

    pub(super) fn current_fault(&self) -> Option<String> {
        locked(&self.fault).clone()
    }

    pub(in crate::daemon::storage) fn promised_until(&self) -> Option<Moment> {
        self.promises.until()
    }

    /// The guard keeps other threads from closing the table. This takes no file lock.
    pub(super) fn table(&self) -> RwLockReadGuard<'_, Option<OpenTable>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn table_mut(&self) -> RwLockWriteGuard<'_, Option<OpenTable>> {
        self.open.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the next grant, or the roster's thread, join again. Call it if other daemons may no
    /// longer see this one as alive.
    pub(super) fn request_rejoin(&self) {
        self.opened_in.store(0, Ordering::SeqCst);
    }

    /// A name has to wait for all dead daemons that had it in use, so the longest time counts.
    pub(in crate::daemon::storage) fn withheld_for(&self, name: &LockName) -> Option<Millis> {
        let all_dead = locked(&self.dead);
        all_dead.iter().filter_map(|dead| dead.delay_left(Key::from_name(name))).max()
    }

    pub(in crate::daemon::storage) fn kept_locks(&self) -> Vec<KeptLocks> {
        locked(&self.dead).iter().filter_map(DeadDaemon::kept_locks).collect()
    }

    /// Returns the IDs of the dead daemons whose clients may still be working under a name.
    pub(super) fn ids_delaying(&self, name: &LockName) -> Vec<u64> {
        let mut ids = Vec::new();
        for dead in locked(&self.dead).iter() {
            if dead.delay_left(Key::from_name(name)).is_some() {
                ids.push(dead.id);
            }
        }
        ids
    }

    /// Callers make their file calls without the mutex, so the daemon may have been forgotten
    /// meanwhile. Nothing happens then.
    pub(super) fn update_dead(&self, id: u64, update: impl FnOnce(&mut DeadDaemon)) {
        let mut all_dead = locked(&self.dead);
        if let Some(dead) = all_dead.iter_mut().find(|dead| dead.id == id) {
            update(dead);
        }
    }

    /// An error becomes the current fault, for the health checks, and a success clears it. Only the
    /// first error in a row is logged.
    pub(super) fn report(&self, result: &io::Result<()>) {
        let fault = result.as_ref().err().map(ToString::to_string);
        let previous_fault = std::mem::replace(&mut *locked(&self.fault), fault);
        if previous_fault.is_none()
            && let Err(error) = result
        {
            tracing::warn!(
                "cannot write .distrilock/roster: {error}; work can overlap if a daemon is killed together with \
                 its keeper"
            );
        }
    }
}
