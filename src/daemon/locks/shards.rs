//! [`Shards`]: the engine, divided by the hashes of names into shards that each have a mutex. Code
//! outside `locks` can only read it.
//!
//! Listings and counts walk through the names in batches, and hold no mutex between them, so that
//! requests do not wait for the whole walk.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::base::sync::locked;
use crate::daemon::storage::OpenFile;
use crate::limits::{COUNTED_AT_ONCE, HISTORY_OPEN_MAX, NAMES_AT_ONCE, QUEUE_ENTRIES_PER_READ};
use distrilock_engine::deadlock::{Holder, Queue};
use distrilock_engine::limits::SHARDS;
use distrilock_engine::pool::Pool;
use distrilock_engine::time::Moment;
use distrilock_engine::{Config, Engine, Hold, NamedClaim, Page, SessionId, Totals, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;

pub(super) type Shard = Engine<OpenFile>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardIndex(usize);

/// Where a walk through all names continues. The default is the start of the first shard.
#[derive(Debug, Default)]
pub(crate) struct CountFrom {
    shard: usize,
    after: Option<LockName>,
}

impl CountFrom {
    /// Returns where a walk continues after a batch from `shard`: after `last_name`, or at the
    /// start of the next shard for `None`. Returns `None` after the last shard.
    fn after(shard: usize, last_name: Option<LockName>) -> Option<Self> {
        let shard = if last_name.is_some() { shard } else { shard + 1 };
        if shard >= SHARDS {
            return None;
        }
        Some(Self { shard, after: last_name })
    }
}

/// Some consecutive names of one shard, in order.
struct NameBatch {
    names: std::vec::IntoIter<LockName>,
    /// Whether the shard has no names after these.
    is_last: bool,
}

/// The engine's shards. Each has its own mutex, so that requests for different names seldom wait
/// for each other.
#[derive(Debug)]
pub(crate) struct Shards {
    shards: Box<[Mutex<Shard>]>,
    /// For each shard, how often it may have changed.
    changes: [AtomicU64; SHARDS],
    hash: RandomState,
    /// Whether the daemon is handing over, so that only sessions may start anything.
    is_frozen: AtomicBool,
}

impl Shards {
    pub(super) fn new(config: &Config) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::new(Engine::new(config.clone()))).collect();
        let changes = std::array::from_fn(|_| AtomicU64::default());
        Self { shards, changes, hash: RandomState::new(), is_frozen: AtomicBool::new(false) }
    }

    pub(super) fn index_of(&self, name: &LockName) -> ShardIndex {
        let shard_count = SHARDS as u64;
        ShardIndex(usize::try_from(self.hash.hash_one(name) % shard_count).expect("there are few shards"))
    }

    pub(crate) fn all() -> impl Iterator<Item = ShardIndex> {
        (0..SHARDS).map(ShardIndex)
    }

    /// All requests for the shard's names wait until the guard is dropped, so keep it briefly.
    pub(super) fn lock(&self, shard: ShardIndex) -> MutexGuard<'_, Shard> {
        locked(&self.shards[shard.0])
    }

    /// Counts a possible change of a shard, so that cached views of it are renewed. Call it after
    /// the change.
    pub(super) fn changed(&self, shard: ShardIndex) {
        self.changes[shard.0].fetch_add(1, Ordering::Release);
    }

    /// Makes the cached views of a name be renewed, after a change that the engine does not see,
    /// such as what a holder says of itself.
    pub(crate) fn renew_views(&self, name: &LockName) {
        self.changed(self.index_of(name));
    }

    /// Returns how often a shard may have changed. If you read the shard after this call, you see
    /// all the changes that it counts.
    pub(crate) fn changes(&self, shard: ShardIndex) -> u64 {
        self.changes[shard.0].load(Ordering::Acquire)
    }

    pub(super) fn engine_for(&self, name: &LockName) -> MutexGuard<'_, Engine<OpenFile>> {
        self.lock(self.index_of(name))
    }

    /// Returns the holds that began before the moment `before`, in batches.
    pub(crate) fn held_before(&self, before: Moment) -> impl Iterator<Item = Vec<Hold>> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let CountFrom { shard, after } = next.take()?;
            let Page { found: held, continue_after } =
                self.lock(ShardIndex(shard)).held_before(after.as_ref(), COUNTED_AT_ONCE, before);
            next = CountFrom::after(shard, continue_after);
            Some(held)
        })
    }

    /// Returns the holders and the waiters of all names, for the history. They come in batches, and
    /// no shard is locked in between. Each name yields at most one more holder, and one more
    /// waiter, than the history follows.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Vec<NamedClaim>> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let CountFrom { shard, after } = next.take()?;
            let Page { found: claims, continue_after } =
                self.lock(ShardIndex(shard)).claims(after.as_ref(), COUNTED_AT_ONCE, HISTORY_OPEN_MAX + 1);
            next = CountFrom::after(shard, continue_after);
            Some(claims)
        })
    }

    pub(crate) fn is_wanted(&self, name: &LockName) -> bool {
        self.engine_for(name).is_wanted(name)
    }

    /// Returns why the pool `name` could not grant `wanted` even if nobody held any of it. Returns
    /// `None` if it could, or if the engine has not been given the pools yet. A session refuses
    /// such a request at once instead of letting it wait, since the cause is most likely a typo.
    pub(crate) fn misfit(&self, name: &LockName, wanted: &Share) -> Option<String> {
        let pools = self.engine_for(name).pools()?;
        let pool = pools.get(name).map(Arc::as_ref);
        Pool::misfit(pool, name, wanted)
    }

    pub(crate) fn pool(&self, name: &LockName) -> Option<Arc<Pool>> {
        self.engine_for(name).pools()?.get(name).cloned()
    }

    /// The list has one entry or none, like the other ways to select sessions.
    pub(crate) fn holders_of_member(&self, name: &LockName, member: &str) -> Vec<SessionId> {
        match self.engine_for(name).holder_of_member(name, member) {
            Some(session) => vec![session],
            None => Vec::new(),
        }
    }

    /// Returns whether the configured number of a pool's slots has been lowered or removed since a
    /// session took some. An unfinished acquire then has to take them again, since they may no
    /// longer fit.
    pub(crate) fn has_shrunk_under(&self, name: &LockName, session: SessionId) -> bool {
        self.engine_for(name).has_shrunk_under(name, session)
    }

    pub(crate) fn share_of(&self, name: &LockName, session: SessionId) -> Option<Share> {
        self.engine_for(name).share(name, session).cloned()
    }

    /// Locks one shard after another. Drop each guard before taking the next, so that requests in
    /// the other shards can go on.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Engine<OpenFile>>> {
        self.shards.iter().map(locked)
    }

    /// Makes the engine ignore timers, wake-ups and watches from now on, so that it comes to rest
    /// for a hand-over. Inputs of sessions and completed file operations still reach it.
    pub(crate) fn freeze(&self) {
        self.is_frozen.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::SeqCst)
    }

    /// Locks and unlocks every shard. If this returns, no thread is stuck while holding one. The
    /// watchdog relies on that.
    pub(crate) fn reach_all(&self) {
        for shard in self.each() {
            drop(shard);
        }
    }

    /// Counts the holders and waiters of all names, for the daemon's status line. Requests go on
    /// meanwhile, so the sums need not be those of a single moment.
    #[must_use]
    pub(crate) fn totals(&self) -> Totals {
        self.counts().fold(Totals::default(), Totals::with)
    }

    #[cfg(test)]
    pub(crate) fn count(&self) -> (usize, usize) {
        let all = self.totals();
        (all.held, all.waiting)
    }

    /// Each item covers one batch of names, and the caller adds them up.
    pub(crate) fn counts(&self) -> impl Iterator<Item = Totals> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let (totals, rest) = self.count_from(next.take()?);
            next = rest;
            Some(totals)
        })
    }

    /// Counts the holders and waiters of one batch of names. Also returns where the next batch
    /// starts, or `None` if this was the last one, so that a session can spread a long count over
    /// several turns of its task.
    pub(crate) fn count_from(&self, from: CountFrom) -> (Totals, Option<CountFrom>) {
        let CountFrom { shard, after } = from;
        let Page { found: totals, continue_after } =
            self.lock(ShardIndex(shard)).count(after.as_ref(), COUNTED_AT_ONCE);
        (totals, CountFrom::after(shard, continue_after))
    }

    /// Returns the first names after `after` that are held or waited for, at most `count`, in
    /// order. A listing builds one page from them.
    #[must_use]
    pub(crate) fn names(&self, after: Option<&LockName>, count: usize) -> Vec<LockName> {
        self.merge_names(after, count, |shard, after| shard.names(after).take(NAMES_AT_ONCE).cloned().collect())
    }

    /// Returns the next batch of one shard's names after `after` that are held or waited for. The
    /// batch is empty after the last name.
    pub(crate) fn names_of(&self, shard: ShardIndex, after: Option<&LockName>) -> Vec<LockName> {
        self.lock(shard).names(after).take(NAMES_AT_ONCE).cloned().collect()
    }

    pub(super) fn held(&self, after: Option<&LockName>, count: usize) -> Vec<LockName> {
        self.merge_names(after, count, |shard, after| shard.held(after).take(NAMES_AT_ONCE).cloned().collect())
    }

    /// Merges the sorted names of all shards, and returns the first ones after `after`, at most
    /// `count`. Names are spread over the shards by hash, but listings and the lease watch page
    /// through them in one order.
    ///
    /// `read` returns the next [`NAMES_AT_ONCE`] names of one shard, or fewer at its end. A shard
    /// is locked only for each such read.
    fn merge_names(
        &self,
        after: Option<&LockName>,
        count: usize,
        read: impl Fn(&Shard, Option<&LockName>) -> Vec<LockName>,
    ) -> Vec<LockName> {
        let read_batch = |shard: usize, after: Option<&LockName>| {
            let names = read(&self.lock(ShardIndex(shard)), after);
            NameBatch { is_last: names.len() < NAMES_AT_ONCE, names: names.into_iter() }
        };
        let mut batches: Vec<NameBatch> = (0..SHARDS).map(|shard| read_batch(shard, after)).collect();
        // The heap has the next name of each shard, with the lowest one on top.
        let mut candidates = BinaryHeap::new();
        for (shard, batch) in batches.iter_mut().enumerate() {
            if let Some(name) = batch.names.next() {
                candidates.push(Reverse((name, shard)));
            }
        }
        let mut names = Vec::new();
        while names.len() < count
            && let Some(Reverse((name, shard))) = candidates.pop()
        {
            let batch = &mut batches[shard];
            let is_used_up = batch.names.as_slice().is_empty();
            if is_used_up && !batch.is_last {
                *batch = read_batch(shard, Some(&name));
            }
            if let Some(following) = batch.names.next() {
                candidates.push(Reverse((following, shard)));
            }
            names.push(name);
        }
        names
    }

    /// Returns the queues of all names that requests wait for. `keep` may remove queues from each
    /// batch while no shard is locked.
    pub(crate) fn queues(&self, keep: impl Fn(&mut Vec<Queue>)) -> Vec<Queue> {
        let mut all = Vec::new();
        for shard in Self::all() {
            let mut after = None;
            loop {
                let Page { found: mut queues, continue_after } =
                    self.lock(shard).queues(after.as_ref(), QUEUE_ENTRIES_PER_READ);
                keep(&mut queues);
                all.append(&mut queues);
                after = continue_after;
                if after.is_none() {
                    break;
                }
            }
        }
        all
    }

    pub(crate) fn holds_of(&self, sessions: &BTreeSet<SessionId>) -> Vec<(LockName, Holder)> {
        let mut all = Vec::new();
        if sessions.is_empty() {
            return all;
        }
        for shard in Self::all() {
            let mut after = None;
            loop {
                let Page { found: mut holds, continue_after } =
                    self.lock(shard).holds_of(sessions, after.as_ref(), QUEUE_ENTRIES_PER_READ);
                all.append(&mut holds);
                after = continue_after;
                if after.is_none() {
                    break;
                }
            }
        }
        all
    }

    pub(crate) fn holder(&self, name: &LockName, session: SessionId) -> Option<Holder> {
        self.engine_for(name).holder(name, session)
    }

    pub(crate) fn holders(&self, name: &LockName) -> Vec<SessionId> {
        self.engine_for(name).holders(name)
    }

    /// Returns whether a session of this daemon holds a name exclusively. Only then does this
    /// daemon promise to wake another one when the lock is free: any other lock may have further
    /// holders elsewhere.
    pub(crate) fn holds_exclusively(&self, name: &LockName) -> bool {
        self.engine_for(name).holds_exclusively(name)
    }

    /// Returns whether all requests for a name are willing to wait, and the first one has been next
    /// for a long time. A try of its file is then only a poll, which will be repeated.
    pub(super) fn is_backed_off(&self, name: &LockName) -> bool {
        self.engine_for(name).is_backed_off(name)
    }

    #[cfg(test)]
    pub(crate) fn holds(&self, name: &LockName) -> bool {
        self.engine_for(name).holds(name)
    }

    /// Returns the names that have a file operation in flight. A hand-over to the next process
    /// waits until there are none, because such a name's file is with the operation, and cannot be
    /// passed on.
    pub(crate) fn in_flight(&self) -> BTreeSet<LockName> {
        let mut names = BTreeSet::new();
        for shard in self.each() {
            names.extend(shard.in_flight().cloned());
        }
        names
    }

    /// Returns whether the engine awaits the result of an operation on a name's lock file. That
    /// result may still refuse a new request, which therefore waits briefly before it replaces
    /// older ones.
    pub(crate) fn is_in_flight(&self, name: &LockName) -> bool {
        self.engine_for(name).is_in_flight(name)
    }

    /// Returns the engine's own copy of a name, if it has a record of it. Clones of a name share
    /// their memory, so keeping this copy in place of another one saves memory.
    pub(crate) fn own_name(&self, name: &LockName) -> Option<LockName> {
        self.engine_for(name).own_name(name).cloned()
    }

    /// This does not ask the file system, and so never waits for the disk.
    #[must_use]
    pub(crate) fn view(&self, name: &LockName) -> Option<View> {
        self.engine_for(name).view(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::time::Millis;
    use distrilock_engine::{Asked, Input, Mode, Pace, RequestId};

    /// Names of all shards come in their order, whatever page is asked for.
    #[test]
    fn names_in_order() {
        let shards = Shards::new(&Config {
            linger_time: Millis::ZERO,
            linger_files_max: 0,
            linger_evicts: false,
            pace: Pace::LOCAL,
            emits_events: false,
            emits_heads: false,
        });
        let mut all = BTreeSet::new();
        for number in 0..1500 {
            let name = LockName::parse(format!("n{number}").as_bytes()).unwrap();
            let asked = Asked { name: name.clone(), session: SessionId(1), request: RequestId(number) };
            let input = Input::Acquire { asked, want: Mode::Exclusive.into(), wait: true };
            shards.engine_for(&name).input(input, &mut Vec::new());
            all.insert(name);
        }
        let all: Vec<LockName> = all.into_iter().collect();
        assert_eq!(shards.names(None, 2000), all);
        for (after, count) in [(0, 1), (7, 257), (700, 0), (700, 700), (1490, 257), (1499, 257)] {
            let rest = &all[after + 1..];
            assert_eq!(shards.names(Some(&all[after]), count), rest[..rest.len().min(count)]);
        }
        assert_eq!(shards.count(), (0, 1500));
        assert_eq!(shards.held(None, 257), [], "nobody has carried out a try");
    }
}
