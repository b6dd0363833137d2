//! [`Shards`]: the engine, one value in a mutex for each share of the names. Outside of `locks` it
//! can only be read.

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
use distrilock_engine::{Claim, Config, Engine, SessionId, Totals, View};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;

pub(super) type Shard = Engine<OpenFile>;

/// The place of a shard among the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardIndex(usize);

/// Where a count of all names goes on.
#[derive(Debug, Default)]
pub(crate) struct CountFrom {
    shard: usize,
    after: Option<LockName>,
}

impl CountFrom {
    /// After this name of a shard, or with the next shard, if there is one.
    fn after(shard: usize, after: Option<LockName>) -> Option<Self> {
        let next = Self { shard: shard + usize::from(after.is_none()), after };
        (next.shard < SHARDS).then_some(next)
    }
}

/// The engine's shards. A name belongs to the one that its hash says.
#[derive(Debug)]
pub(crate) struct Shards {
    shards: Box<[Mutex<Shard>]>,
    /// How often each of them may have changed.
    changes: [AtomicU64; SHARDS],
    hash: RandomState,
    /// Only sessions begin anything now: the daemon hands over.
    is_frozen: AtomicBool,
}

impl Shards {
    pub(super) fn new(config: &Config) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::new(Engine::new(config.clone()))).collect();
        let changes = std::array::from_fn(|_| AtomicU64::default());
        Self { shards, changes, hash: RandomState::new(), is_frozen: AtomicBool::new(false) }
    }

    pub(super) fn index_of(&self, name: &LockName) -> ShardIndex {
        let places = SHARDS as u64;
        ShardIndex(usize::try_from(self.hash.hash_one(name) % places).expect("there are few shards"))
    }

    pub(crate) fn all() -> impl Iterator<Item = ShardIndex> {
        (0..SHARDS).map(ShardIndex)
    }

    pub(super) fn lock(&self, shard: ShardIndex) -> MutexGuard<'_, Shard> {
        locked(&self.shards[shard.0])
    }

    /// Something may have happened in a shard. Said afterwards.
    pub(super) fn changed(&self, shard: ShardIndex) {
        self.changes[shard.0].fetch_add(1, Ordering::Release);
    }

    /// How often that was said: whoever reads the shard after this number has what led to it.
    pub(crate) fn changes(&self, shard: ShardIndex) -> u64 {
        self.changes[shard.0].load(Ordering::Acquire)
    }

    /// Locks the shard of a name.
    pub(super) fn of(&self, name: &LockName) -> MutexGuard<'_, Engine<OpenFile>> {
        self.lock(self.index_of(name))
    }

    /// Who has held which name since before a time, in pieces: no shard is locked in between.
    pub(crate) fn held_before(&self, before_ms: u64) -> impl Iterator<Item = Vec<(LockName, SessionId, u64)>> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let CountFrom { shard, after } = next.take()?;
            let (held, after) = self.lock(ShardIndex(shard)).held_before(after.as_ref(), COUNTED_AT_ONCE, before_ms);
            next = CountFrom::after(shard, after);
            Some(held)
        })
    }

    /// Who holds which name (`true`) and who waits, in pieces: no shard is locked in between. Of
    /// one name, there is at most one more of each than the history follows.
    pub(crate) fn claims(&self) -> impl Iterator<Item = Vec<(LockName, Claim, bool)>> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let CountFrom { shard, after } = next.take()?;
            let (claims, after) =
                self.lock(ShardIndex(shard)).claims(after.as_ref(), COUNTED_AT_ONCE, HISTORY_OPEN_MAX + 1);
            next = CountFrom::after(shard, after);
            Some(claims)
        })
    }

    /// Whether sessions of this daemon wait for a name.
    pub(crate) fn is_wanted(&self, name: &LockName) -> bool {
        self.of(name).is_wanted(name)
    }

    /// Why a pool could never grant a request, if that is known.
    pub(crate) fn misfit(&self, name: &LockName, wanted: &Share) -> Option<String> {
        let pools = self.of(name).pools()?;
        Pool::misfit(pools.get(name).map(|pool| &**pool), name, wanted)
    }

    /// What the settings say of a pool.
    pub(crate) fn pool(&self, name: &LockName) -> Option<Arc<Pool>> {
        self.of(name).pools()?.get(name).cloned()
    }

    /// The session of this daemon that holds a member, if one does.
    pub(crate) fn holders_of_member(&self, name: &LockName, member: &str) -> Vec<SessionId> {
        self.of(name).holder_of_member(name, member).into_iter().collect()
    }

    /// See [`Engine::has_shrunk_under`].
    pub(crate) fn has_shrunk_under(&self, name: &LockName, session: SessionId) -> bool {
        self.of(name).has_shrunk_under(name, session)
    }

    /// What a session holds of a pool.
    pub(crate) fn share_of(&self, name: &LockName, session: SessionId) -> Option<Share> {
        self.of(name).share(name, session).cloned()
    }

    /// Locks one shard after the other.
    pub(super) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Engine<OpenFile>>> {
        self.shards.iter().map(locked)
    }

    /// From now on timers, hints and watches begin nothing.
    pub(crate) fn freeze(&self) {
        self.is_frozen.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen.load(Ordering::SeqCst)
    }

    /// Returns once every shard could be locked: none is stuck.
    pub(crate) fn reach_all(&self) {
        self.each().for_each(drop);
    }

    /// How many locks are held, and how many requests wait.
    #[must_use]
    pub(crate) fn count(&self) -> (usize, usize) {
        let all = self.counts().fold(Totals::default(), Totals::with);
        (all.held, all.waiting)
    }

    /// The totals over all names, in pieces: no shard is locked in between.
    pub(crate) fn counts(&self) -> impl Iterator<Item = Totals> {
        let mut next = Some(CountFrom::default());
        std::iter::from_fn(move || {
            let (totals, rest) = self.count_from(next.take()?);
            next = rest;
            Some(totals)
        })
    }

    /// What the next names add up to, and where to go on.
    pub(crate) fn count_from(&self, from: CountFrom) -> (Totals, Option<CountFrom>) {
        let CountFrom { shard, after } = from;
        let (totals, after) = self.lock(ShardIndex(shard)).count(after.as_ref(), COUNTED_AT_ONCE);
        (totals, CountFrom::after(shard, after))
    }

    /// The first names after `after` that are held or waited for, at most `count`, in order.
    #[must_use]
    pub(crate) fn names(&self, after: Option<&LockName>, count: usize) -> Vec<LockName> {
        self.first(after, count, |shard, after| shard.names(after).take(NAMES_AT_ONCE).cloned().collect())
    }

    /// The next names of one shard after `after` that are held or waited for: a few at a time, none
    /// after the last one.
    pub(crate) fn names_of(&self, shard: ShardIndex, after: Option<&LockName>) -> Vec<LockName> {
        self.lock(shard).names(after).take(NAMES_AT_ONCE).cloned().collect()
    }

    /// The first held names after `after`, at most `count`, in order.
    pub(super) fn held(&self, after: Option<&LockName>, count: usize) -> Vec<LockName> {
        self.first(after, count, |shard, after| shard.held(after).take(NAMES_AT_ONCE).cloned().collect())
    }

    /// The first names after `after` in the order of all shards, at most `count`. `read` reads the
    /// next names of one shard, a few at a time: fewer than [`NAMES_AT_ONCE`] are the last ones.
    fn first(
        &self,
        after: Option<&LockName>,
        count: usize,
        read: impl Fn(&Shard, Option<&LockName>) -> Vec<LockName>,
    ) -> Vec<LockName> {
        let piece = |at: usize, after: Option<&LockName>| {
            let names = read(&self.lock(ShardIndex(at)), after);
            (names.len() < NAMES_AT_ONCE, names.into_iter())
        };
        let mut pieces: Vec<_> = (0..SHARDS).map(|at| piece(at, after)).collect();
        let firsts = pieces.iter_mut().enumerate().filter_map(|(at, (_, names))| Some(Reverse((names.next()?, at))));
        let mut next: BinaryHeap<_> = firsts.collect();
        let mut names = Vec::new();
        while names.len() < count
            && let Some(Reverse((name, at))) = next.pop()
        {
            let (is_last, rest) = &mut pieces[at];
            let mut following = rest.next();
            if following.is_none() && !*is_last {
                pieces[at] = piece(at, Some(&name));
                following = pieces[at].1.next();
            }
            next.extend(following.map(|following| Reverse((following, at))));
            names.push(name);
        }
        names
    }

    /// The queues of all names that requests wait for. Each piece is passed through `keep` before
    /// the next one is read, while no shard is locked.
    pub(crate) fn queues(&self, keep: impl Fn(&mut Vec<Queue>)) -> Vec<Queue> {
        let mut all = Vec::new();
        for shard in Self::all() {
            let mut after = None;
            loop {
                let (mut queues, next) = self.lock(shard).queues(after.as_ref(), QUEUE_ENTRIES_PER_READ);
                keep(&mut queues);
                all.append(&mut queues);
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        all
    }

    /// What these sessions hold, read in pieces.
    pub(crate) fn holds_of(&self, sessions: &BTreeSet<SessionId>) -> Vec<(LockName, Holder)> {
        let mut all = Vec::new();
        for shard in Self::all().filter(|_| !sessions.is_empty()) {
            let mut after = None;
            loop {
                let (mut holds, next) = self.lock(shard).holds_of(sessions, after.as_ref(), QUEUE_ENTRIES_PER_READ);
                all.append(&mut holds);
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        all
    }

    /// How a session holds a name, if it does.
    pub(crate) fn holder(&self, name: &LockName, session: SessionId) -> Option<Holder> {
        self.of(name).holder(name, session)
    }

    /// The sessions of this daemon that hold the name.
    pub(crate) fn holders(&self, name: &LockName) -> Vec<SessionId> {
        self.of(name).holders(name)
    }

    /// Whether a session of this daemon holds the name exclusively.
    pub(crate) fn holds_exclusively(&self, name: &LockName) -> bool {
        self.of(name).holds_exclusively(name)
    }

    /// See [`Engine::is_calm`].
    pub(super) fn is_calm(&self, name: &LockName) -> bool {
        self.of(name).is_calm(name)
    }

    /// Whether sessions of this daemon hold the name.
    #[cfg(test)]
    pub(crate) fn holds(&self, name: &LockName) -> bool {
        self.of(name).holds(name)
    }

    /// The names that have a file operation in flight.
    pub(crate) fn in_flight(&self) -> BTreeSet<LockName> {
        self.each().flat_map(|shard| shard.in_flight().cloned().collect::<Vec<_>>()).collect()
    }

    /// Whether a file operation on the name is under way.
    pub(crate) fn is_in_flight(&self, name: &LockName) -> bool {
        self.of(name).is_in_flight(name)
    }

    /// The name as the engine has it: it shares its memory with all that is known of it.
    pub(crate) fn own_name(&self, name: &LockName) -> Option<LockName> {
        self.of(name).own_name(name).cloned()
    }

    /// What is known of a name without asking the file system.
    #[must_use]
    pub(crate) fn view(&self, name: &LockName) -> Option<View> {
        self.of(name).view(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::{Asked, Input, Mode, Pace, RequestId};

    /// Names of all shards come in their order, whatever page is asked for.
    #[test]
    fn names_in_order() {
        let shards = Shards::new(&Config {
            linger_ms: 0,
            linger_files_max: 0,
            linger_evicts: false,
            pace: Pace::LOCAL,
            tells_past: false,
            tells_heads: false,
        });
        let mut all = BTreeSet::new();
        for number in 0..1500 {
            let name = LockName::parse(format!("n{number}").as_bytes()).unwrap();
            let asked = Asked { name: name.clone(), session: SessionId(1), request: RequestId(number) };
            let input = Input::Acquire { asked, want: Mode::Exclusive.into(), wait: true };
            shards.of(&name).input(input, &mut Vec::new());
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
