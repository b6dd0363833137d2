//! [`CurrentSettings`]: the settings of names as this daemon knows them. `name_settings`
//! reads them from the lock directory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::settings_table::SettingsTable;
use crate::base::clock::now_ms;
use crate::base::host_list::Host;
use crate::base::sync::locked;
use crate::limits::SETTINGS_STALE_MS;
use distrilock_engine::Admission;
use distrilock_protocol::name::LockName;

/// The latest settings.
#[derive(Debug, Default)]
pub(crate) struct CurrentSettings {
    table: RwLock<Arc<SettingsTable>>,
    /// The table before, until the engine has the pools and the passes of the new one.
    previous: RwLock<Option<Arc<SettingsTable>>>,
    /// Whether the table says anything.
    any: AtomicBool,
    /// When a file server last showed that the table is current; 0 on a local file system.
    checked_ms: AtomicU64,
    /// Admission was closed since that was too long ago.
    was_stale: AtomicBool,
    /// This host, as of the last change of the table.
    own_host: RwLock<Host>,
    /// The hosts that the log has named since then for not knowing their domain.
    doubted: Mutex<BTreeSet<String>>,
}

impl CurrentSettings {
    /// The table. This never waits for the storage.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<SettingsTable> {
        Arc::clone(&self.table.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether any name has settings, or may have.
    #[must_use]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Whether the file server has been silent for so long that a pause may have been missed.
    pub(crate) fn is_stale(&self) -> bool {
        let checked_ms = self.checked_ms.load(Ordering::Relaxed);
        checked_ms > 0 && now_ms().saturating_sub(checked_ms) > SETTINGS_STALE_MS
    }

    /// What the settings allow for a name. Call it under the name's shard, or after a change: the
    /// change goes through all shards, so no grant that follows it sees the old table.
    pub(crate) fn admission(&self, name: &LockName) -> Admission {
        if !self.any() {
            return Admission::Open;
        }
        if self.is_stale() {
            self.was_stale.store(true, Ordering::Relaxed);
            return Admission::Closed;
        }
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        // Opening it earlier could grant what neither table allows, such as a member that is paused
        // in the same change that resumes its pool.
        let stays_closed = |old: &Arc<SettingsTable>| {
            let pauses = old.pauses_of(name);
            old.fault().is_some() || !pauses.is_empty() && pauses != table.pauses_of(name)
        };
        let previous = self.previous.read().unwrap_or_else(PoisonError::into_inner);
        if previous.as_ref().is_some_and(stays_closed) { Admission::Closed } else { table.admission(name) }
    }

    /// Replaces the table. No pause ends before [`Self::complete`].
    pub(crate) fn replace(&self, new: Arc<SettingsTable>) {
        *self.own_host.write().unwrap_or_else(PoisonError::into_inner) = Host::local();
        locked(&self.doubted).clear();
        let old = self.current();
        let any = !new.is_empty() || !old.is_empty();
        *self.previous.write().unwrap_or_else(PoisonError::into_inner) = Some(old);
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = new;
        self.any.store(any, Ordering::SeqCst);
    }

    /// The engine has all that the new table says.
    pub(crate) fn complete(&self) {
        // A large table takes too long to drop under the lock.
        let _old = self.previous.write().unwrap_or_else(PoisonError::into_inner).take();
        self.any.store(!self.current().is_empty(), Ordering::SeqCst);
    }

    /// A call to the file server that began at this time has shown that the table is current.
    /// Returns whether admission was closed for lack of that.
    pub(crate) fn checked(&self, begun_ms: u64) -> bool {
        self.checked_ms.store(begun_ms, Ordering::Relaxed);
        self.was_stale.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn own_host(&self) -> Host {
        self.own_host.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that a host was admitted without a domain. Returns whether to log that.
    pub(crate) fn is_new_doubt(&self, host: &Host) -> bool {
        /// Clients choose the names, so they must fill neither the memory nor the log.
        const DOUBTED_MAX: usize = 100;
        let mut doubted = locked(&self.doubted);
        doubted.len() < DOUBTED_MAX && doubted.insert(host.name().to_owned())
    }
}
