//! [`Roster`]: what a daemon knows of the roster.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};

use super::listing::Sweeper;
use super::promise::Promises;
use super::registration::Registration;
use super::table::{Buckets, Key, Record, Table};
use crate::base::clock::now_ms;
use crate::base::kept::KeptUntilDropped;
use crate::base::sync::locked;
use distrilock_protocol::name::LockName;

/// The state that grants share with the roster's thread. `open` is locked before `own`, and only
/// those two are held during file calls.
#[derive(Debug, Default)]
pub(in crate::daemon::storage) struct Roster {
    pub(super) open: RwLock<Option<OpenTable>>,
    pub(super) own: Mutex<Registration>,
    pub(super) sweeper: Arc<Sweeper>,
    /// This process has listed a name.
    pub(in crate::daemon::storage) has_granted: AtomicBool,
    /// The longest wait for the holders of a dead daemon, or 0 while the roster is not used.
    pub(super) delay_max_ms: AtomicU64,
    /// How long this daemon's holders may work on after its death.
    pub(super) delay_ms: AtomicU64,
    /// The times beyond that which holders have been told.
    pub(super) promises: Promises,
    /// The value of `delay_ms` at the last write into the roster.
    pub(super) written_delay_ms: AtomicU64,
    /// One more than the lease's epoch in which the table was opened; 0 if it has to be opened.
    pub(super) opened_in: AtomicU64,
    /// Until then, no other daemon can have granted anything. It is 0 if there are others.
    pub(super) alone_until_ms: AtomicU64,
    /// From then on, no other daemon believes that it is alone.
    pub(super) known_from_ms: AtomicU64,
    /// The records of the others by their indexes, and since when each has been the same.
    pub(super) seen: Mutex<HashMap<usize, (Record, u64)>>,
    pub(super) dead: Mutex<Vec<DeadDaemon>>,
    /// Names whose delays an administrator wants to end.
    pub(super) kicked: Mutex<HashSet<LockName>>,
    /// Why others might not wait for this daemon's holders.
    pub(super) fault: Mutex<Option<String>>,
}

#[derive(Debug)]
pub(super) struct OpenTable {
    /// Before the table, so that it is dropped first.
    pub(super) kept: KeptUntilDropped,
    pub(super) table: Table,
    pub(super) is_writable: bool,
    /// This daemon's index, if it has one.
    pub(super) index: Option<usize>,
}

/// A daemon that has died together with its keeper.
#[derive(Debug)]
pub(super) struct DeadDaemon {
    pub(super) index: usize,
    pub(super) id: u64,
    /// When its holders have stopped.
    pub(super) stopped_ms: u64,
    /// Until when its names are withheld here: `--lock-delay` can make that earlier.
    pub(super) until_ms: u64,
    pub(super) names: NamesInUse,
    /// The names whose delays an administrator has ended.
    pub(super) kicked: HashSet<Key>,
    /// Its names that had lock files, for listings; `None` until the directory has been read.
    pub(super) shown: Option<Vec<LockName>>,
}

#[derive(Debug)]
pub(super) enum NamesInUse {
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
}

impl DeadDaemon {
    /// For how many more milliseconds its death delays a name, if it does.
    pub(super) fn delay_ms(&self, key: Key) -> Option<u64> {
        let (row, bit) = key.bucket();
        let was_in_use = match &self.names {
            NamesInUse::Listed(keys) => keys.contains(&key),
            NamesInUse::Buckets(buckets) => buckets[row] & bit != 0,
        };
        self.until_ms.checked_sub(now_ms()).filter(|_| was_in_use && !self.kicked.contains(&key))
    }
}

impl Roster {
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.delay_max_ms.load(Ordering::SeqCst) > 0
    }

    pub(super) fn table(&self) -> RwLockReadGuard<'_, Option<OpenTable>> {
        self.open.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// For how many more milliseconds a name is withheld for the deaths that are known.
    pub(in crate::daemon::storage) fn withheld_ms(&self, name: &LockName) -> Option<u64> {
        locked(&self.dead).iter().filter_map(|dead| dead.delay_ms(Key::of(name))).max()
    }

    /// The withheld names of each dead daemon, and for how many more milliseconds.
    pub(in crate::daemon::storage) fn withheld(&self) -> Vec<(Vec<LockName>, u64)> {
        let shown = |dead: &DeadDaemon| {
            let names = dead.shown.iter().flatten().filter(|name| dead.delay_ms(Key::of(name)).is_some());
            Some((names.cloned().collect(), dead.until_ms.checked_sub(now_ms())?))
        };
        locked(&self.dead).iter().filter_map(shown).collect()
    }

    /// Records why the daemon's names are not in the roster, or that they are.
    pub(super) fn report(&self, result: &std::io::Result<()>) {
        let fault = result.as_ref().err().map(ToString::to_string);
        let before = std::mem::replace(&mut *locked(&self.fault), fault);
        if let (None, Err(error)) = (before, result) {
            tracing::warn!(
                "cannot write .distrilock/roster: {error}; work can overlap if a daemon is killed together with \
                 its keeper"
            );
        }
    }
}
