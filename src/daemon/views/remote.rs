//! [`RemoteLocks`]: what other daemons show of their locks. Each daemon writes that into its
//! *board*, a file in the lock directory. Listings and snapshots use the latest reading of them.
//!
//! A reading stores *ages* (how long ago a hold or wait began), so each answer adds the time that
//! has passed since the reading.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use super::listing::shortened;
use super::queue_position::Queue;
use super::waits::RemoteWaits;
use crate::base::clock::{millis, now_ms};
use crate::base::timeout_scale::stretched_ms;
use crate::explain::{Claimant, LockView};
use crate::limits::PLACE_AGE_MS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::LockDelay;

/// One reading of the other daemons' boards, merged.
#[derive(Debug, Default)]
pub(crate) struct RemoteLocks {
    /// When the boards were read; `None` before the first reading.
    pub(crate) read: Option<Instant>,
    /// The locks that the boards show. Their times are ages, as of `read`.
    pub(crate) locks: BTreeMap<LockName, LockView>,
    /// The queues of these locks, unless a board may have left a part of one out.
    pub(crate) queues: BTreeMap<LockName, Queue>,
    /// Who waits for whom at the daemons that run.
    pub(crate) waits: Arc<[RemoteWaits]>,
    /// How many locks the boards leave out.
    pub unlisted: usize,
    /// How many boards could not be read.
    pub(crate) unread: usize,
}

impl RemoteLocks {
    /// What is shown of a name, however old the reading is. Check [`Self::is_outdated`] if that
    /// matters.
    #[must_use]
    pub(crate) fn lock(&self, name: &LockName) -> Option<LockView> {
        self.locks.get(name).map(|lock| self.aged(lock))
    }

    pub(crate) fn delay(&self, name: &LockName) -> Option<LockDelay> {
        // What was read long ago may be about an earlier holder.
        if self.is_outdated() {
            return None;
        }
        let delay = self.locks.get(name)?.delay.clone()?;
        Some(shortened(delay, self.age_ms()))
    }

    /// The queue of a name at other daemons; `None` if it is not known.
    pub(crate) fn queue(&self, name: &LockName) -> Option<&Queue> {
        static EMPTY: Queue = Queue::EMPTY;
        if self.is_outdated() {
            return None;
        }
        match self.queues.get(name) {
            Some(queue) => Some(queue),
            // A missing name means that nobody waits, but only if the boards leave no lock out. The
            // waiters on an `unread` board do not count, here or in `queues`. The place that is
            // shown for a waiter may then be too good, but no grant depends on it.
            None if self.unlisted == 0 => Some(&EMPTY),
            None => None,
        }
    }

    /// Somebody who holds a name, however old the reading is. It only serves to word a refusal.
    #[must_use]
    pub(crate) fn holder(&self, name: &LockName) -> Option<Claimant> {
        let mut holder = self.locks.get(name)?.first_holder()?.clone();
        holder.since_ms = holder.since_ms.saturating_add(self.age_ms());
        Some(holder)
    }

    pub(crate) fn age_ms(&self) -> u64 {
        self.read.map_or(0, |read| millis(read.elapsed()))
    }

    pub(crate) fn names(&self, after: Option<&LockName>) -> impl Iterator<Item = &LockName> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.locks.range::<LockName, _>(range).map(|(name, _)| name)
    }

    /// True if there is no reading yet, or if the last one is too old to trust.
    pub(crate) fn is_outdated(&self) -> bool {
        // On a busy machine, one reading of large boards can take longer than the plain limit.
        self.read.is_none() || self.age_ms() >= stretched_ms(PLACE_AGE_MS_MAX)
    }

    /// Why locks may be missing that are not counted in `unlisted`.
    pub(crate) fn incomplete(&self) -> Option<String> {
        if self.is_outdated() {
            return Some("the lock directory does not say in time what other daemons hold; ask again".to_owned());
        }
        let unread = self.unread;
        if unread > 0 {
            return Some(format!("the daemon cannot read {unread} of the files .distrilock/board-* of other daemons"));
        }
        None
    }

    fn aged(&self, lock: &LockView) -> LockView {
        let mut lock = lock.clone();
        lock.age(self.age_ms());
        lock
    }

    /// All locks, with moments on this host's clock in place of ages.
    pub(super) fn moments(&self) -> impl Iterator<Item = (LockName, LockView)> {
        let now_ms = now_ms();
        self.locks.iter().map(move |(name, lock)| {
            let mut lock = self.aged(lock);
            // A delay that is over keeps the moment 0, so that it does not count as a change.
            if let Some(delay) = lock.delay.as_mut().filter(|delay| delay.left_ms > 0) {
                delay.left_ms = delay.left_ms.saturating_add(now_ms);
            }
            lock.map_times(|age_ms| now_ms.saturating_sub(age_ms));
            (name.clone(), lock)
        })
    }
}
