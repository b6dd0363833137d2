//! [`ShownShards`]: the locks of this daemon that others are shown, shard by shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::listing::{last_delay, own_lock, withheld};
use crate::base::clock::now_ms;
use crate::daemon::locks::{Locks, ShardIndex, Shards};
use crate::daemon::stop_time::Delay;
use crate::explain::LockView;
use crate::limits::{BOARD_AFTER_MS, BOARD_NAMES_MAX, BOARD_SESSIONS_MAX};
use distrilock_engine::{Claim, SessionId, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::LockDelay;

/// A form in which a lock is kept until its shard changes.
pub(crate) trait CachedLock: PartialEq + Sized {
    /// `before` has the locks that its shard had, in the order of their names.
    fn cached(lock: LockView, before: &[Self]) -> Self;
}

/// What is as it was before stays the same value.
impl CachedLock for Arc<LockView> {
    fn cached(lock: LockView, before: &[Self]) -> Self {
        let old = before.binary_search_by(|old| old.lock.cmp(&lock.lock)).ok().map(|place| &before[place]);
        old.filter(|old| ***old == lock).map_or_else(|| Self::new(lock), Self::clone)
    }
}

/// What is shown of all shards.
pub(crate) struct ShownShards<L = Arc<LockView>> {
    shards: Vec<ShownShard<L>>,
    /// For how many milliseconds a lock has to be held or waited for.
    after_ms: u64,
}

/// What is shown of a shard.
struct ShownShard<L> {
    /// How often the shard had changed before it was read.
    changes: u64,
    /// Somebody in it does not hold or wait for long enough yet; or has a reservation, which can
    /// come to wait for another lock without a change in the shard. A crash delay also ends so.
    is_young: bool,
    locks: Vec<L>,
    unlisted: usize,
    /// The holders, and their lock delays: these begin without a change in the shard. Boxed: most
    /// holders have none.
    delays: BTreeMap<SessionId, Option<Box<Delay>>>,
}

impl<L> Default for ShownShard<L> {
    fn default() -> Self {
        Self { changes: 0, is_young: false, locks: Vec::new(), unlisted: 0, delays: BTreeMap::new() }
    }
}

impl<L: CachedLock> ShownShards<L> {
    pub(crate) fn new() -> Self {
        Self { shards: Shards::all().map(|_| ShownShard::default()).collect(), after_ms: BOARD_AFTER_MS }
    }

    /// From now on, locks that were granted just now are shown as well.
    pub(crate) fn include_young(&mut self) {
        self.after_ms = 0;
    }

    /// Looks at the shards in which something has happened, and keeps at most `locks_max` locks of
    /// each. Returns whether anything has changed.
    pub(crate) fn collect(&mut self, locks: &Locks, locks_max: usize) -> bool {
        let mut differs = false;
        for (index, shown) in Shards::all().zip(&mut self.shards) {
            let changes = locks.shards.changes(index);
            let is_stale =
                |(holder, delay): (&SessionId, &Option<_>)| locks.mailboxes.delay(*holder).map(Box::new) != *delay;
            if changes != shown.changes || shown.is_young || shown.delays.iter().any(is_stale) {
                let new = ShownShard { changes, ..shown_of(locks, index, locks_max, self.after_ms, &shown.locks) };
                differs |= new.locks != shown.locks || new.unlisted != shown.unlisted;
                *shown = new;
            }
        }
        differs
    }

    pub(crate) fn locks(&self) -> impl Iterator<Item = &L> {
        self.shards.iter().flat_map(|shard| &shard.locks)
    }

    pub(crate) fn unlisted(&self) -> usize {
        self.shards.iter().map(|shard| shard.unlisted).sum()
    }
}

/// What others are shown of a shard, which is locked for a few names at a time.
fn shown_of<L: CachedLock>(
    locks: &Locks,
    index: ShardIndex,
    locks_max: usize,
    after_ms: u64,
    before: &[L],
) -> ShownShard<L> {
    let (until_ms, mut shown) = (now_ms().saturating_sub(after_ms), ShownShard::default());
    let (mut after, mut looked_at) = (None, 0);
    while looked_at < BOARD_NAMES_MAX {
        let names = locks.shards.names_of(index, after.as_ref());
        for name in &names {
            let Some(view) = locks.shards.view(name) else { continue };
            let Some(lock) = shown_name(locks, name, &view, until_ms, &mut shown) else { continue };
            if shown.locks.len() >= locks_max {
                shown.unlisted += 1;
                continue;
            }
            shown.locks.push(L::cached(lock, before));
        }
        looked_at += names.len();
        let Some(last) = names.into_iter().next_back() else { break };
        after = Some(last);
    }
    shown
}

/// A lock, if a session has held it or waited for it since `until_ms` or longer.
fn shown_name<L>(
    locks: &Locks,
    name: &LockName,
    view: &View,
    until_ms: u64,
    shown: &mut ShownShard<L>,
) -> Option<LockView> {
    let old_enough = |claim: &&Claim| claim.since.0 <= until_ms;
    let claims = || view.holders.iter().chain(&view.waiters);
    shown.is_young |= !claims().all(|claim| old_enough(&claim)) || view.holders.iter().any(|holder| holder.reserved);
    claims().find(old_enough)?;
    let delay = last_delay(view.holders.iter().filter_map(|holder| {
        let read = || locks.mailboxes.delay(holder.session).map(Box::new);
        shown.delays.entry(holder.session).or_insert_with(read).as_deref().cloned()
    }));
    let withheld = withheld(locks, name).filter(|_| view.holders.is_empty());
    shown.is_young |= withheld.is_some();
    let delay = delay.or(withheld.map(|delay| LockDelay::new(delay.cause, now_ms() + delay.left_ms)));
    // All waiters are shown, since places depend on new ones as well.
    let holders = view.holders.iter().filter(old_enough).take(BOARD_SESSIONS_MAX);
    // Moments do not change from one writing to the next.
    Some(LockView { contender: false, delay, ..own_lock(locks, name, view, holders, |moment_ms| moment_ms) })
}
