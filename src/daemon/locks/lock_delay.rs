//! Tells the other daemons how long they have to wait for this daemon's holders if it is killed
//! together with its keeper, the process that otherwise keeps its files locked after a crash.

use super::Locks;
use crate::daemon::storage::Promise;
use crate::daemon::storage::roster;

impl Locks {
    /// Records that a session may keep working for `delay_ms` milliseconds after this daemon has
    /// died. Both the roster and the keeper file get that lock delay, unless they have a longer
    /// one.
    pub(crate) fn needs_delay(&self, delay_ms: u64) {
        roster::raise_delay(&self.storage.files, distrilock_engine::time::Millis(delay_ms));
        if let Some(keeper_file) = self.keeper_file.get() {
            keeper_file.raise_to(distrilock_engine::time::Millis(delay_ms));
        }
    }

    /// Makes other daemons wait until the monotonic moment `until_ms` if this one is killed with
    /// its keeper. Call it before telling a session that it keeps its locks that long.
    ///
    /// Dropping the result withdraws the promise. Returns `None` if they would wait that long
    /// anyway.
    pub(crate) fn promise_until(&self, until_ms: u64) -> Option<Promise> {
        roster::promise_until(&self.storage.files, distrilock_engine::time::Moment(until_ms))
    }
}
