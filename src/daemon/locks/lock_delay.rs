//! Tells the other daemons how long they have to wait for this daemon's holders if it is killed
//! together with its keeper.

use distrilock_engine::time::{Millis, Moment};

use super::Locks;
use crate::daemon::storage::Promise;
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

    /// Call this before a request can be granted. The keeper file is all that a loss of power
    /// leaves of this daemon's holders, so the disk must have it first. This waits for one sync
    /// after the start, and for one whenever a client needs a longer delay than all before it.
    ///
    /// A file server has the delay in the roster, and outlives this host.
    #[inline]
    pub(crate) fn await_saved_lock_delay(&self) {
        if self.storage.lock_dir.network().is_none()
            && let Some(keeper_file) = self.keeper_file.get()
        {
            keeper_file.await_saved();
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
