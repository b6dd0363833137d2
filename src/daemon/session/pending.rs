//! [`PendingRequests`]: the one table of a session's unanswered requests. A few are searched; for
//! more it keeps an index, so that no lookup depends on how many there are.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use super::acquire::machine::Acquire;
use super::held::Held;
use crate::daemon::locks::gathering::{Gathering, Gatherings};
use crate::limits::FEW_REQUESTS_MAX;
use distrilock_engine::{Asked, RequestId, SessionId};
use distrilock_protocol::Form;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Id;

/// An unanswered request. For an acquire, `name`, `kind` and `deadline` describe the current part.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) number: RequestId,
    pub(super) name: LockName,
    pub(super) kind: RequestKind,
    pub(super) to: ReplyTo,
    /// When to withdraw the wait; `None` once that is done.
    pub(super) deadline: Option<Instant>,
    pub(super) acquire: Option<Box<PendingAcquire>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Try,
    Wait,
    /// A part of an acquire that was refused before the engine had answered.
    Abandoned,
    Release,
    Verify,
    Peek,
    PeekAll,
    Stamp,
    /// Not to the engine, but to the records of sequence numbers.
    Sequence,
}

/// Where the answer goes, and how it is written.
#[derive(Clone, Debug)]
pub(super) enum ReplyTo {
    V0(Form, u8),
    V1(Option<Id>),
    /// The session asks for its own sake.
    Nobody,
    /// A release of these locks. The part that is answered last sends the reply.
    ReleaseAll(Arc<(Option<Id>, Vec<LockName>)>),
}

/// An acquire's state machine, and what its driver keeps for it.
#[derive(Debug)]
pub(super) struct PendingAcquire {
    pub(super) machine: Acquire,
    pub(super) number: RequestId,
    /// The engine's number for the current part. A batch takes a new one for each.
    pub(super) engine_request: RequestId,
    pub(super) deadline: Option<Instant>,
    pub(super) gathering: Option<Box<Gathering>>,
    /// How many locks it counts against the limits. A batch omits those that the session holds.
    charged_locks: usize,
}

impl PendingAcquire {
    pub(super) fn new(number: RequestId, machine: Acquire, deadline: Option<Instant>, held: &Held) -> Box<Self> {
        let charged_locks = machine.locks().filter(|lock| !machine.is_batch || !held.contains(lock)).count();
        Box::new(Self { machine, number, engine_request: number, deadline, gathering: None, charged_locks })
    }

    /// Its current request to the engine.
    pub(super) fn asked(&self, session: SessionId) -> Asked {
        Asked { name: self.machine.current().lock.clone(), session, request: self.engine_request }
    }

    /// Publishes the locks that it still needs, for listings and pauses.
    pub(super) fn publish(&mut self, session: SessionId, all: &Gatherings) {
        // First, since dropping it removes whatever is published under this number.
        self.gathering = None;
        let locks = self.machine.locks().cloned().collect();
        self.gathering = Some(all.add((session, self.number), locks, self.machine.granted).into());
    }

    fn kind(&self) -> RequestKind {
        if self.machine.waits_for(self.machine.current()) { RequestKind::Wait } else { RequestKind::Try }
    }
}

/// What a request can be found by.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key<'a> {
    Id(&'a Id),
    Acquire(&'a LockName),
    Stamp(&'a LockName),
}

/// What is summed over all requests: the positions in [`Pending::counts`].
#[derive(Clone, Copy)]
enum Count {
    Waits,
    OfV0,
    Locks,
    Reserving,
}

impl Pending {
    pub(super) fn new(number: RequestId, name: &LockName, kind: RequestKind, to: ReplyTo) -> Self {
        Self { number, name: name.clone(), kind, to, deadline: None, acquire: None }
    }

    pub(super) fn of_acquire(to: ReplyTo, acquire: Box<PendingAcquire>) -> Self {
        let pending = Self::new(acquire.number, &acquire.machine.current().lock, acquire.kind(), to);
        Self { acquire: Some(acquire), ..pending }
    }

    /// The number under which the engine knows it.
    pub(super) fn engine_request(&self) -> RequestId {
        self.acquire.as_ref().map_or(self.number, |acquire| acquire.engine_request)
    }

    pub(super) fn asked(&self, session: SessionId) -> Asked {
        Asked { name: self.name.clone(), session, request: self.engine_request() }
    }

    fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        let id = if let ReplyTo::V1(Some(id)) = &self.to { Some(Key::Id(id)) } else { None };
        let stamp = (self.kind == RequestKind::Stamp).then_some(Key::Stamp(&self.name));
        id.into_iter().chain(stamp).chain(self.acquire.iter().flat_map(|it| it.machine.locks()).map(Key::Acquire))
    }

    fn counts(&self) -> [usize; 4] {
        [
            (self.kind == RequestKind::Wait).into(),
            matches!(self.to, ReplyTo::V0(..)).into(),
            self.acquire.as_ref().map_or(0, |acquire| acquire.charged_locks),
            self.acquire.as_ref().is_some_and(|acquire| acquire.machine.reserved().next().is_some()).into(),
        ]
    }

    fn is_lent(&self) -> bool {
        matches!(self.kind, RequestKind::Try | RequestKind::Wait) && self.acquire.is_none()
    }
}

/// A session's unanswered requests.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    /// Sorted by number.
    all: VecDeque<Pending>,
    index: Option<Box<Index>>,
}

#[derive(Debug, Default)]
struct Index {
    /// The hash of each [`Key`].
    keys: BTreeSet<(u64, RequestId)>,
    hasher: RandomState,
    deadlines: BTreeSet<(Instant, RequestId)>,
    counts: [usize; 4],
}

/// Lookups.
impl PendingRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Pending> {
        self.all.iter()
    }

    pub(super) fn acquires(&self) -> impl Iterator<Item = &PendingAcquire> {
        self.iter().filter_map(|pending| pending.acquire.as_deref())
    }

    pub(super) fn get(&self, number: RequestId) -> Option<&Pending> {
        self.all.get(self.position(number).ok()?)
    }

    pub(super) fn with_id(&self, id: &Id) -> Option<&Pending> {
        self.find(Key::Id(id))
    }

    /// The acquire that wants a lock. Admission allows only one.
    pub(super) fn acquire_of(&self, lock: &LockName) -> Option<&PendingAcquire> {
        self.find(Key::Acquire(lock))?.acquire.as_deref()
    }

    pub(super) fn asks_for_stamp(&self, lock: &LockName) -> bool {
        self.find(Key::Stamp(lock)).is_some()
    }

    /// How many requests wait.
    pub(super) fn waits(&self) -> usize {
        self.count(Count::Waits)
    }

    /// How many locks are being acquired.
    pub(super) fn acquiring(&self) -> usize {
        self.count(Count::Locks)
    }

    pub(super) fn any_of_v0(&self) -> bool {
        self.count(Count::OfV0) > 0
    }

    pub(super) fn any_reserved(&self) -> bool {
        self.count(Count::Reserving) > 0
    }

    /// The first wait after the one with this number and this request to the engine.
    pub(super) fn next_wait(&self, after: Option<(RequestId, RequestId)>) -> Option<&Pending> {
        let start = self.all.partition_point(|pending| Some((pending.number, pending.engine_request())) <= after);
        self.all.range(start..).find(|pending| pending.kind == RequestKind::Wait)
    }

    /// The earliest deadline, and whose it is.
    pub(super) fn deadline(&self) -> Option<(Instant, RequestId)> {
        match &self.index {
            Some(index) => index.deadlines.first().copied(),
            None => self.iter().filter_map(|pending| Some((pending.deadline?, pending.number))).min(),
        }
    }

    fn position(&self, number: RequestId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&number, |pending| pending.number)
    }

    fn find(&self, key: Key<'_>) -> Option<&Pending> {
        let has_key = |pending: &&Pending| pending.keys().any(|own| own == key);
        let Some(index) = &self.index else { return self.iter().find(has_key) };
        let hash = index.hasher.hash_one(key);
        let numbers = index.keys.range((hash, RequestId(0))..=(hash, RequestId(u64::MAX)));
        numbers.filter_map(|(_, number)| self.get(*number)).find(has_key)
    }

    fn count(&self, which: Count) -> usize {
        match &self.index {
            Some(index) => index.counts[which as usize],
            None => self.iter().map(|pending| pending.counts()[which as usize]).sum(),
        }
    }
}

/// Changes.
impl PendingRequests {
    pub(super) fn add(&mut self, pending: Pending) {
        let position = self.position(pending.number).expect_err("each request has its own number");
        self.index.iter_mut().for_each(|index| index.add(&pending));
        // Most sessions have one at a time.
        self.all.reserve_exact(self.all.is_empty().into());
        self.all.insert(position, pending);
        self.index_if_many();
    }

    pub(super) fn remove(&mut self, number: RequestId) -> Option<Pending> {
        let pending = self.all.remove(self.position(number).ok()?)?;
        if let Some(index) = &mut self.index {
            index.uncount(&pending);
            pending.keys().for_each(|key| _ = index.keys.remove(&(index.hasher.hash_one(key), number)));
        }
        if self.index.is_some() && !self.weighs_more_than(FEW_REQUESTS_MAX / 2) {
            self.index = None;
        }
        // The budgets count requests, so their memory has to go with them.
        if self.len() <= self.all.capacity() / 4 {
            self.all.shrink_to(2 * self.len());
        }
        Some(pending)
    }

    /// Takes an acquire out of its entry for one step, until [`Self::restore`].
    pub(super) fn lend(&mut self, number: RequestId) -> Option<Box<PendingAcquire>> {
        self.update(number, |pending| pending.acquire.take())?
    }

    /// Puts an acquire back, or removes its entry if it is done. `has_asked`: it has made a new
    /// request to the engine.
    pub(super) fn restore(&mut self, acquire: Box<PendingAcquire>, has_asked: bool) {
        let (number, is_done) = (acquire.number, acquire.machine.is_done());
        self.update(number, |pending| {
            if has_asked {
                (pending.name, pending.kind) = (acquire.machine.current().lock.clone(), acquire.kind());
                pending.deadline = acquire.deadline.filter(|_| pending.kind == RequestKind::Wait);
            }
            pending.acquire = Some(acquire);
        });
        if is_done {
            self.remove(number);
        }
        self.index_if_many();
    }

    /// The session no longer holds a lock, so a batch that wants it is charged for it.
    pub(super) fn no_longer_held(&mut self, lock: &LockName) {
        if let Some(batch) = self.acquire_of(lock).filter(|acquire| acquire.machine.is_batch) {
            self.update(batch.number, |pending| pending.acquire.iter_mut().for_each(|it| it.charged_locks += 1));
        }
    }

    /// Clears the earliest deadline if it has passed, and returns its request.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Option<&Pending> {
        let (_, number) = self.deadline().filter(|(deadline, _)| *deadline <= now)?;
        self.update(number, |pending| pending.deadline = None);
        self.get(number)
    }

    /// Changes a request. Its keys stay in the index.
    fn update<T>(&mut self, number: RequestId, change: impl FnOnce(&mut Pending) -> T) -> Option<T> {
        let pending = self.all.get_mut(self.position(number).ok()?)?;
        self.index.iter_mut().for_each(|index| index.uncount(pending));
        let result = change(pending);
        self.index.iter_mut().for_each(|index| index.count(pending));
        Some(result)
    }

    /// Whether a search would go through more than so many requests, or parts of acquires.
    fn weighs_more_than(&self, limit: usize) -> bool {
        self.len() > limit || self.acquires().map(|acquire| acquire.machine.parts.len()).sum::<usize>() > limit
    }

    fn index_if_many(&mut self) {
        // The keys of a lent acquire would be missed.
        if self.index.is_none() && self.weighs_more_than(FEW_REQUESTS_MAX) && !self.iter().any(Pending::is_lent) {
            let index = self.index.insert(Box::default());
            self.all.iter().for_each(|pending| index.add(pending));
        }
    }
}

impl Index {
    fn add(&mut self, pending: &Pending) {
        self.keys.extend(pending.keys().map(|key| (self.hasher.hash_one(key), pending.number)));
        self.count(pending);
    }

    fn count(&mut self, pending: &Pending) {
        self.counts.iter_mut().zip(pending.counts()).for_each(|(sum, own)| *sum += own);
        self.deadlines.extend(pending.deadline.map(|deadline| (deadline, pending.number)));
    }

    fn uncount(&mut self, pending: &Pending) {
        self.counts.iter_mut().zip(pending.counts()).for_each(|(sum, own)| *sum -= own);
        if let Some(deadline) = pending.deadline {
            self.deadlines.remove(&(deadline, pending.number));
        }
    }
}

#[cfg(test)]
impl PendingRequests {
    /// Checks that the entries agree with their acquires, and the index with the entries.
    pub(super) fn check(&self, held: impl Fn(&LockName) -> bool) {
        assert!(self.iter().is_sorted_by_key(|pending| pending.number) && !self.iter().any(Pending::is_lent));
        for acquire @ PendingAcquire { machine, .. } in self.acquires() {
            let pending = self.get(acquire.number).unwrap();
            assert_eq!((&pending.name, pending.kind), (&machine.current().lock, acquire.kind()));
            assert_eq!(acquire.charged_locks, machine.locks().filter(|lock| !machine.is_batch || !held(lock)).count());
        }
        let Some(index) = &self.index else { return assert!(!self.weighs_more_than(FEW_REQUESTS_MAX)) };
        let mut fresh = Index { hasher: index.hasher.clone(), ..Index::default() };
        self.iter().for_each(|pending| fresh.add(pending));
        assert_eq!((&index.keys, &index.deadlines, index.counts), (&fresh.keys, &fresh.deadlines, fresh.counts));
    }
}
