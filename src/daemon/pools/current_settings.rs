//! [`CurrentSettings`]: the settings of names as this daemon knows them, and whether they allow a
//! name to be granted. `reader` reads them from the lock directory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use super::settings_table::SettingsTable;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::{SETTINGS_STALE_MS, SIZES_MAY_DIFFER_MS};
use crate::pool_rules::host_list::Host;
use distrilock_engine::Admission;
use distrilock_protocol::name::LockName;

/// The value of `checked_ms` before the first successful poll, and always on a local file system,
/// where the settings never become stale. If the first poll fails, `reader` closes all names by
/// giving the table a fault.
const NEVER_CHECKED: u64 = 0;

#[derive(Debug, Default)]
pub(crate) struct CurrentSettings {
    table: RwLock<Arc<SettingsTable>>,
    /// The previous table, from [`Self::replace`] until [`Self::complete`]. Meanwhile the engine is
    /// told the new pools, and which requests may pass the new reservations.
    previous: RwLock<Option<Arc<SettingsTable>>>,
    /// Whether the table, or the previous one, says anything. Without settings, an admission costs
    /// only this load.
    any: AtomicBool,
    /// The monotonic moment at which a file server last showed the table to be current, or
    /// [`NEVER_CHECKED`].
    checked_ms: AtomicU64,
    /// Whether a name has been closed because the table [was stale](Self::is_stale).
    was_stale: AtomicBool,
    /// The monotonic moment until which another daemon may know a larger size of some pool.
    sizes_may_differ_until_ms: AtomicU64,
    /// This host, as of the last change of the table.
    own_host: RwLock<Host>,
    /// The hosts that were logged for not sending their domain, since the last change of the table.
    hosts_without_domain: Mutex<BTreeSet<String>>,
}

impl CurrentSettings {
    /// This never waits for the storage.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<SettingsTable> {
        Arc::clone(&self.table.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns whether any name has settings, or may have them because they cannot be read.
    #[must_use]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Returns whether the file server has been silent for so long that this daemon may have missed
    /// a new pause.
    pub(crate) fn is_stale(&self) -> bool {
        let checked_ms = self.checked_ms.load(Ordering::Relaxed);
        if checked_ms == NEVER_CHECKED {
            return false;
        }
        now_ms().saturating_sub(checked_ms) > SETTINGS_STALE_MS
    }

    /// Returns whether the settings allow a name to be granted, and on which terms.
    ///
    /// For a request, call this under the mutex of the name's shard. After a change of the
    /// settings, `update_admissions` in `locks::name_settings` goes through all shards and corrects
    /// the engine's copies, so no grant after that can rest on the old table.
    pub(crate) fn admission(&self, name: &LockName) -> Admission {
        // Names stay open without settings, even if that knowledge is stale. So a host that is cut
        // off can overlook a pause that is the directory's only setting (decision 40).
        if !self.any() {
            return Admission::Open;
        }
        // Any name may have been paused since the file server last answered.
        if self.is_stale() {
            self.was_stale.store(true, Ordering::Relaxed);
            return Admission::Closed;
        }
        let table = self.table.read().unwrap_or_else(PoisonError::into_inner);
        let previous = self.previous.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(previous) = previous.as_ref()
            && stays_closed_during_change(name, previous, &table)
        {
            return Admission::Closed;
        }
        table.admission(name)
    }

    /// Starts a change of the settings. New pauses apply at once, but no pause ends before
    /// [`Self::complete`] is called.
    pub(crate) fn replace(&self, new: Arc<SettingsTable>) {
        *self.own_host.write().unwrap_or_else(PoisonError::into_inner) = Host::local();
        locked(&self.hosts_without_domain).clear();
        let old = self.current();
        let has_any_settings = !new.is_empty() || !old.is_empty();
        // The old table is kept first, so that `admission` never sees the new one without it.
        *self.previous.write().unwrap_or_else(PoisonError::into_inner) = Some(old);
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = new;
        self.any.store(has_any_settings, Ordering::SeqCst);
    }

    /// Completes a change of the settings, so that the pauses of the old table end. Call it once
    /// the engine has the pools and the passes of the new table.
    pub(crate) fn complete(&self) {
        // A large table takes long to drop, so this variable keeps it until the write lock has been
        // released.
        let _old = self.previous.write().unwrap_or_else(PoisonError::into_inner).take();
        self.any.store(!self.current().is_empty(), Ordering::SeqCst);
    }

    /// Records that a call to the file server, which began at the monotonic moment `begun_ms`, has
    /// shown the table to be current. Returns whether names were closed because it was stale: the
    /// caller then has to open them again.
    pub(crate) fn checked(&self, begun_ms: u64) -> bool {
        self.checked_ms.store(begun_ms, Ordering::Relaxed);
        self.was_stale.swap(false, Ordering::Relaxed)
    }

    /// Records that a pool may have shrunk. Call it before the engine gets the new size.
    pub(crate) fn record_possible_shrinking(&self) {
        self.sizes_may_differ_until_ms.store(now_ms() + SIZES_MAY_DIFFER_MS, Ordering::SeqCst);
    }

    /// Returns whether another daemon may still grant slots by a former, larger size of some pool.
    pub(crate) fn may_sizes_differ(&self) -> bool {
        now_ms() < self.sizes_may_differ_until_ms.load(Ordering::SeqCst)
    }

    pub(crate) fn own_host(&self) -> Host {
        self.own_host.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that a host was admitted although its domain is unknown. Returns whether the caller
    /// should log that, which happens once for each host until the settings change.
    pub(crate) fn record_host_without_domain(&self, host: &Host) -> bool {
        /// Clients choose the names, so they must fill neither the memory nor the log.
        const LOGGED_HOSTS_MAX: usize = 100;
        let mut logged = locked(&self.hosts_without_domain);
        let has_room = logged.len() < LOGGED_HOSTS_MAX;
        has_room && logged.insert(host.name().to_owned())
    }
}

/// Returns whether a name has to stay closed until the change from the `old` to the `new` table is
/// complete: the old one could not be read, or has pauses of the name that change.
///
/// Opening it earlier could grant what neither table allows, such as a member that is paused in the
/// same change that resumes its pool.
fn stays_closed_during_change(name: &LockName, old: &SettingsTable, new: &SettingsTable) -> bool {
    if old.fault().is_some() {
        return true;
    }
    let old_pauses = old.pauses_of(name);
    !old_pauses.is_empty() && old_pauses != new.pauses_of(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The engine keeps a closed name closed until it is told otherwise.
    #[test]
    fn names_that_stale_settings_have_closed_are_opened_again() {
        let settings = CurrentSettings::default();
        let pool = serde_json::from_value(serde_json::json!({"name": "pool", "size": 2})).unwrap();
        settings.replace(Arc::new(SettingsTable::new(1, [pool], 0)));
        settings.complete();
        let name = LockName::parse(b"a").unwrap();
        let just_after_boot_ms = 1;
        let never_stale_ms = u64::MAX;
        assert!(!settings.checked(just_after_boot_ms));
        assert_eq!(settings.admission(&name), Admission::Closed);
        assert!(settings.checked(never_stale_ms), "the caller has to open the name");
        assert_eq!(settings.admission(&name), Admission::Open);
        assert!(!settings.checked(never_stale_ms), "once is enough");
    }
}
