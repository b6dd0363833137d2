//! Tells the other daemons how long they have to wait for this daemon's holders if it is killed
//! together with its keeper.

use std::sync::Arc;

use distrilock_engine::time::{Millis, Moment};

use super::Locks;
use crate::daemon::storage::Promise;
use crate::daemon::storage::keeper_file::KeeperFile;
use crate::daemon::storage::roster;

impl Locks {
    /// Records that a session may keep working for `delay` after this daemon has died. Other
    /// daemons learn that time from two files in the lock directory, the shared *roster* and this
    /// daemon's *keeper file*, and withhold its names for that long. Both get this delay, unless
    /// they have a longer one.
    pub(crate) fn raise_lock_delay(&self, delay: Millis) {
        roster::raise_delay(&self.storage.lock_dir, delay);
        if let Some(keeper_file) = self.keeper_file.get() {
            keeper_file.raise_to(delay);
        }
    }

    /// Returns the keeper file if grants have to wait for it. It is all that a loss of power leaves
    /// of this daemon's holders. A file server has the delay in the roster, and outlives this host.
    #[inline]
    fn local_keeper_file(&self) -> Option<&Arc<KeeperFile>> {
        if self.storage.lock_dir.network().is_some() { None } else { self.keeper_file.get() }
    }

    /// Whether a session with this `delay` may be granted locks. That takes one sync after the
    /// start, and one whenever a client needs a longer delay than all before it.
    #[inline]
    pub(crate) fn is_lock_delay_saved(&self, delay: impl FnOnce() -> Millis) -> bool {
        self.local_keeper_file().is_none_or(|file| file.is_delay_saved() || file.has_saved(delay()))
    }

    /// Completes when [`Self::is_lock_delay_saved`] holds for `delay`.
    pub(crate) fn lock_delay_saved(&self, delay: Millis) -> impl Future<Output = ()> + Send + use<> {
        let file = self.local_keeper_file().cloned();
        async move {
            if let Some(file) = file {
                file.saved(delay).await;
            }
        }
    }

    /// Blocks the thread until the disk has the longest delay so far.
    pub(crate) fn save_lock_delay(&self) {
        if let Some(file) = self.local_keeper_file() {
            file.save_delay();
        }
    }

    /// Makes other daemons wait until the moment `until` if this one is killed together with its
    /// keeper. Call it before telling a session that it keeps its locks that long.
    ///
    /// Dropping the result withdraws the promise. Returns `None` if they would wait that long
    /// anyway.
    pub(crate) fn promise_until(&self, until: Moment) -> Option<Promise> {
        roster::promise_until(&self.storage.lock_dir, until)
    }
}
