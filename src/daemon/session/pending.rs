//! [`PendingRequests`]: the one table of a session's unanswered requests. A small table is
//! searched. A large one keeps an index, so that no lookup has to go through all requests.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use super::acquire::machine::{Acquire, Waiting};
use super::held::Held;
use crate::daemon::locks::multi_acquire::{MultiAcquire, MultiAcquires};
use crate::daemon::scheduled::records::once::OnceCall;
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

/// What an unanswered request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// An acquire whose current part does not queue.
    Try,
    /// An acquire whose current part queues if the lock is busy.
    Wait,
    /// A part of an acquire that was refused before the engine had answered.
    Abandoned,
    Release,
    Verify,
    Peek,
    PeekAll,
    Stamp,
    /// The op `sequence`, which goes to the lock directory and not to the engine.
    Sequence,
}

/// Where the answer goes, and how it is written.
#[derive(Clone, Debug)]
pub(super) enum ReplyTo {
    /// A client of version 0.1: the encoding of its request, and the command.
    V0(Form, u8),
    /// A client of version 1, with the id that it gave the request.
    V1(Option<Id>),
    /// The same for a step of the op `once`, which gets its result from the call.
    Once(Option<Id>, Arc<OnceCall>),
    /// The session asks for its own sake.
    Nobody,
    /// A release of these locks. The part that is answered last sends the reply.
    ReleaseAll(Arc<ReleaseAll>),
}

/// What the one reply to a release of several locks needs.
#[derive(Debug)]
pub(super) struct ReleaseAll {
    pub(super) id: Option<Id>,
    pub(super) locks: Vec<LockName>,
}

/// When a wait expires. Earlier deadlines sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    pub(super) at: Instant,
    request: RequestId,
}

/// How far a walk over the waits has come. It includes the request to the engine, so that a batch
/// which has moved on to another part is visited again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaitCursor {
    number: RequestId,
    engine_request: RequestId,
}

/// Whether a step of an acquire has sent the engine a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EngineRequest {
    New,
    Unchanged,
}

/// An acquire's state machine, and what its driver keeps for it.
#[derive(Debug)]
pub(super) struct PendingAcquire {
    pub(super) machine: Acquire,
    pub(super) number: RequestId,
    /// The engine's number for the current part. A batch takes a new one for each.
    pub(super) engine_request: RequestId,
    pub(super) deadline: Option<Instant>,
    pub(super) multi_acquire: Option<Box<MultiAcquire>>,
    /// How many locks it counts against the limits. A batch omits those that the session holds.
    charged_locks: usize,
}

impl PendingAcquire {
    /// Prepares an acquire for the session's table of unanswered requests, and works out how many
    /// locks it counts against the limits. A request for a list (a *batch*) leaves out those in
    /// `held`, which are counted already.
    pub(super) fn new(number: RequestId, machine: Acquire, deadline: Option<Instant>, held: &Held) -> Box<Self> {
        let charged_locks = machine.locks().filter(|lock| !machine.is_batch || !held.contains(lock)).count();
        Box::new(Self { machine, number, engine_request: number, deadline, multi_acquire: None, charged_locks })
    }

    /// Returns the name, session and number that identify this acquire's current request to the
    /// engine, for sending, moving or withdrawing it. An acquire of several locks makes one such
    /// request for each.
    pub(super) fn asked(&self, session: SessionId) -> Asked {
        Asked { name: self.machine.current().lock.clone(), session, request: self.engine_request }
    }

    /// Registers this request for several locks in `all`, the daemon's table of such requests, with
    /// how many locks it has so far. Listings then show which lock it waits for, and a change of
    /// the settings can find it.
    pub(super) fn publish(&mut self, session: SessionId, all: &MultiAcquires) {
        // Drop the old entry first: dropping it removes whatever is published under this number.
        self.multi_acquire = None;
        let locks = self.machine.locks().cloned().collect();
        self.multi_acquire = Some(all.add((session, self.number), locks, self.machine.granted).into());
    }

    /// Returns whether the request queues for the lock that it asks for now, or only tries it. Only
    /// a request that queues gets a deadline, can be cancelled, and counts against the limit on
    /// waits.
    fn kind(&self) -> RequestKind {
        match self.machine.waiting_for(self.machine.current()) {
            Waiting::Yes => RequestKind::Wait,
            Waiting::No => RequestKind::Try,
        }
    }
}

/// What a request can be found by.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Key<'a> {
    Id(&'a Id),
    Acquire(&'a LockName),
    Stamp(&'a LockName),
}

/// What is summed over all requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// Requests that wait.
    waits: usize,
    /// Requests of version 0.1.
    of_v0: usize,
    /// Locks that are being acquired, and count against the limits.
    locks: usize,
    /// Acquires that have reserved a part.
    reserving: usize,
}

impl Pending {
    /// Creates the entry by which a session remembers a request until it is answered: what it asks
    /// for (`kind`), and where the reply goes (`to`). An acquire needs `of_acquire` instead.
    pub(super) fn new(number: RequestId, name: &LockName, kind: RequestKind, to: ReplyTo) -> Self {
        Self { number, name: name.clone(), kind, to, deadline: None, acquire: None }
    }

    /// Creates the entry that keeps an acquire's state machine until the client has its reply. The
    /// entry names the lock that is being acquired now, and says whether the request queues for it.
    pub(super) fn of_acquire(to: ReplyTo, acquire: Box<PendingAcquire>) -> Self {
        let pending = Self::new(acquire.number, &acquire.machine.current().lock, acquire.kind(), to);
        Self { acquire: Some(acquire), ..pending }
    }

    /// Returns the number under which the engine knows this request. It differs from the session's
    /// own number for an acquire of a list of locks, which takes a new one for each lock.
    pub(super) fn engine_request(&self) -> RequestId {
        self.acquire.as_ref().map_or(self.number, |acquire| acquire.engine_request)
    }

    /// Returns the name, session and number by which the engine identifies this request, so that
    /// the session can withdraw it from the lock's queue.
    pub(super) fn asked(&self, session: SessionId) -> Asked {
        Asked { name: self.name.clone(), session, request: self.engine_request() }
    }

    /// Returns a bookmark for this request. A session withdraws its waits one at a time, and
    /// continues after the bookmark even if the table has changed meanwhile.
    pub(super) fn cursor(&self) -> WaitCursor {
        WaitCursor { number: self.number, engine_request: self.engine_request() }
    }

    /// Returns when this wait has to be withdrawn, if it has a time limit. The result sorts by time
    /// and names the request, so that the session can find the wait that expires next.
    fn as_deadline(&self) -> Option<Deadline> {
        Some(Deadline { at: self.deadline?, request: self.number })
    }

    /// Returns all keys under which the table finds this request. The client's id serves `cancel`,
    /// and reveals an id that is used twice. The lock names let the session refuse a second acquire
    /// of a lock, or a second request for its stamp.
    fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        let id = match &self.to {
            ReplyTo::V1(Some(id)) | ReplyTo::Once(Some(id), _) => Some(Key::Id(id)),
            _ => None,
        };
        let stamp = match self.kind {
            RequestKind::Stamp => Some(Key::Stamp(&self.name)),
            _ => None,
        };
        let parts = match &self.acquire {
            Some(acquire) => &acquire.machine.parts[..],
            None => &[],
        };
        let locks = parts.iter().map(|part| Key::Acquire(&part.lock));
        [id, stamp].into_iter().flatten().chain(locks)
    }

    /// Whether this request matches a lookup: by the id that the client gave it, by a lock that it
    /// acquires, or by the lock whose stamp it asks for.
    fn has_key(&self, key: Key<'_>) -> bool {
        self.keys().any(|own| own == key)
    }

    /// Returns what this request adds to the session's totals. `waits` and `locks` count against
    /// its limits. `of_v0` holds back further input, since version 0.1 is answered in order.
    /// `reserving` shows that an unfinished acquire already has a lock, so the session can be part
    /// of a deadlock.
    fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        if self.kind == RequestKind::Wait {
            counts.waits = 1;
        }
        if matches!(self.to, ReplyTo::V0(..)) {
            counts.of_v0 = 1;
        }
        if let Some(acquire) = &self.acquire {
            counts.locks = acquire.charged_locks;
            if acquire.machine.reserved().next().is_some() {
                counts.reserving = 1;
            }
        }
        counts
    }

    /// Whether this is the entry of an acquire that [`PendingRequests::lend`] has taken out. That
    /// lasts for one step of its state machine. The entry lacks the acquire's list of locks
    /// meanwhile, so it cannot be indexed.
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

/// Speeds up the lookups in a table with many requests.
#[derive(Debug, Default)]
struct Index {
    /// The hash of each [`Key`].
    keys: BTreeSet<(u64, RequestId)>,
    hasher: RandomState,
    deadlines: BTreeSet<Deadline>,
    counts: Counts,
}

/// Lookups.
impl PendingRequests {
    /// Whether every request of the session has been answered, as it must be before the reply to
    /// `bye`.
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns how many requests of the session are unanswered, including those that wait for a
    /// lock. The daemon limits them to bound its memory.
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the session's unanswered requests, in the order of their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Pending> {
        self.all.iter()
    }

    /// Returns the session's unfinished acquires, for example to release what they have taken when
    /// it ends. One that `lend` has taken out for a step of its state machine is missing.
    pub(super) fn acquires(&self) -> impl Iterator<Item = &PendingAcquire> {
        self.iter().filter_map(|pending| pending.acquire.as_deref())
    }

    /// Finds a request by the number that the session gave it, or returns `None` if it has been
    /// answered. Messages from other tasks name a request by that number, and may come after its
    /// reply.
    pub(super) fn get(&self, number: RequestId) -> Option<&Pending> {
        self.all.get(self.position(number).ok()?)
    }

    /// Finds an unanswered request by the id that the client gave it, in order to cancel it, or to
    /// refuse a second request with that id.
    pub(super) fn with_id(&self, id: &Id) -> Option<&Pending> {
        self.find(Key::Id(id))
    }

    /// Finds the session's unfinished acquire that includes a lock. There is at most one: the
    /// engine allows a session only one wait for a name (I8), so the session uses this to refuse a
    /// second.
    pub(super) fn acquire_of(&self, lock: &LockName) -> Option<&PendingAcquire> {
        self.find(Key::Acquire(lock))?.acquire.as_deref()
    }

    /// Whether a request to read or write a lock's stamp is unanswered. The session refuses a
    /// second one meanwhile.
    pub(super) fn asks_for_stamp(&self, lock: &LockName) -> bool {
        self.find(Key::Stamp(lock)).is_some()
    }

    /// Returns how many of the session's requests queue for a lock, and so count against the limits
    /// on waits.
    pub(super) fn waits(&self) -> usize {
        self.sum(|counts| counts.waits)
    }

    /// Returns how many locks the session's unfinished acquires count against its limits. They
    /// count before they are granted, so that many requests at once cannot exceed a limit.
    pub(super) fn acquiring(&self) -> usize {
        self.sum(|counts| counts.locks)
    }

    /// Whether a request of protocol version 0.1 is unanswered. That version is answered in order,
    /// so the session handles no further message meanwhile.
    pub(super) fn any_of_v0(&self) -> bool {
        self.sum(|counts| counts.of_v0) > 0
    }

    /// Whether an unfinished acquire has already taken a lock that the session did not hold before.
    /// Others may wait for that lock, so the session can be part of a deadlock although its client
    /// has no grant yet.
    pub(super) fn any_reserved(&self) -> bool {
        self.sum(|counts| counts.reserving) > 0
    }

    /// Returns the first waiting request after the cursor, or the first of all. A session that has
    /// to withdraw all its waits does so one at a time, and the cursor lets it continue after other
    /// sessions have run.
    pub(super) fn next_wait(&self, after: Option<WaitCursor>) -> Option<&Pending> {
        let start = match after {
            Some(after) => self.all.partition_point(|pending| pending.cursor() <= after),
            None => 0,
        };
        self.all.range(start..).find(|pending| pending.kind == RequestKind::Wait)
    }

    /// Returns the earliest deadline of all waits. The session wakes at that time to withdraw the
    /// request as timed out.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        match &self.index {
            Some(index) => index.deadlines.first().copied(),
            None => self.iter().filter_map(Pending::as_deadline).min(),
        }
    }

    /// Returns the index of the request with this number, or as the error the index at which
    /// inserting it keeps the table sorted.
    fn position(&self, number: RequestId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&number, |pending| pending.number)
    }

    /// Finds the oldest unanswered request with this client id or lock name, for `cancel` and for
    /// the checks that refuse a duplicate request. A large table has an index, so that these checks
    /// need not go through all requests.
    fn find(&self, key: Key<'_>) -> Option<&Pending> {
        let Some(index) = &self.index else {
            return self.iter().find(|pending| pending.has_key(key));
        };
        let hash = index.hasher.hash_one(key);
        for (_, number) in index.keys.range((hash, RequestId(0))..=(hash, RequestId(u64::MAX))) {
            // The index has only hashes, which can collide, and keeps those of a lent acquire.
            if let Some(pending) = self.get(*number)
                && pending.has_key(key)
            {
                return Some(pending);
            }
        }
        None
    }

    /// Sums one field of [`Counts`] over all requests, such as the waits that count against the
    /// session's limit. The session asks often, so a large table keeps running totals in its index.
    fn sum(&self, field: impl Fn(Counts) -> usize) -> usize {
        match &self.index {
            Some(index) => field(index.counts),
            None => self.iter().map(|pending| field(pending.counts())).sum(),
        }
    }
}

/// Changes.
impl PendingRequests {
    /// Records a request until it is answered, so that the answer can be matched to it by its
    /// number. That number must not be in the table yet.
    pub(super) fn add(&mut self, pending: Pending) {
        let position = self.position(pending.number).expect_err("each request has its own number");
        if let Some(index) = &mut self.index {
            index.add(&pending);
        }
        // Most sessions have one request at a time, and a `VecDeque` would make room for four.
        if self.all.is_empty() {
            self.all.reserve_exact(1);
        }
        self.all.insert(position, pending);
        self.index_if_many();
    }

    /// Removes a request and returns it, so that the caller knows where its reply goes. A table
    /// that has become small drops its index and its spare memory.
    pub(super) fn remove(&mut self, number: RequestId) -> Option<Pending> {
        let position = self.position(number).ok()?;
        let pending = self.all.remove(position)?;
        if let Some(index) = &mut self.index {
            index.remove(&pending);
        }
        // Half the limit, so that a table near the limit does not rebuild its index all the time.
        if self.index.is_some() && !self.weighs_more_than(FEW_REQUESTS_MAX / 2) {
            self.index = None;
        }
        // The budgets count requests, so their memory has to go with them.
        if self.len() <= self.all.capacity() / 4 {
            self.all.shrink_to(2 * self.len());
        }
        Some(pending)
    }

    /// Takes an acquire out of its entry until [`Self::restore`], so that its driver can change it
    /// and the session at the same time. Returns `None` if there is no such acquire.
    pub(super) fn lend(&mut self, number: RequestId) -> Option<Box<PendingAcquire>> {
        self.update(number, |pending| pending.acquire.take())?
    }

    /// Puts back an acquire that `lend` took out for a step of its state machine, or removes its
    /// entry if it is done. An acquire of several locks asks the engine for one at a time. After a
    /// new request to the engine, the entry therefore takes that lock's name, kind and deadline, so
    /// that a timeout withdraws the right wait.
    pub(super) fn restore(&mut self, acquire: Box<PendingAcquire>, request: EngineRequest) {
        let number = acquire.number;
        let is_done = acquire.machine.is_done();
        // Even a finished acquire goes back first: `remove` needs it to find its keys in the index.
        self.update(number, |pending| {
            if request == EngineRequest::New {
                pending.name = acquire.machine.current().lock.clone();
                pending.kind = acquire.kind();
                pending.deadline = if pending.kind == RequestKind::Wait { acquire.deadline } else { None };
            }
            pending.acquire = Some(acquire);
        });
        if is_done {
            self.remove(number);
        }
        self.index_if_many();
    }

    /// Charges a *batch* (a request for several locks) against the limits for a lock that it wants
    /// and that the session has ceased to hold. Until then, that lock was counted among the held
    /// ones.
    pub(super) fn no_longer_held(&mut self, lock: &LockName) {
        let Some(acquire) = self.acquire_of(lock) else { return };
        if !acquire.machine.is_batch {
            return;
        }
        self.update(acquire.number, |pending| {
            if let Some(batch) = &mut pending.acquire {
                batch.charged_locks += 1;
            }
        });
    }

    /// Returns the request with the earliest deadline if that has passed, so that the caller can
    /// withdraw it as timed out. The request stays in the table until the engine answers, so its
    /// deadline is cleared to return it only once.
    pub(super) fn take_overdue(&mut self, now: Instant) -> Option<&Pending> {
        let deadline = self.deadline()?;
        if deadline.at > now {
            return None;
        }
        self.update(deadline.request, |pending| pending.deadline = None);
        self.get(deadline.request)
    }

    /// Changes a request, and keeps the index's counts and deadlines in step. Its keys stay in the
    /// index as they are. Returns `None` if there is no such request.
    fn update<T>(&mut self, number: RequestId, change: impl FnOnce(&mut Pending) -> T) -> Option<T> {
        let position = self.position(number).ok()?;
        let pending = self.all.get_mut(position)?;
        if let Some(index) = &mut self.index {
            index.uncount(pending);
        }
        let result = change(pending);
        if let Some(index) = &mut self.index {
            index.count(pending);
        }
        Some(result)
    }

    /// Whether a linear search would go through more than `limit` requests, or more than `limit`
    /// locks of acquires. This decides when the table builds its index, and when it drops it.
    fn weighs_more_than(&self, limit: usize) -> bool {
        self.len() > limit || self.acquires().map(|acquire| acquire.machine.parts.len()).sum::<usize>() > limit
    }

    /// Builds the index once the table has become large, so that a session with many requests does
    /// not search them all for each new one. A small table is searched as quickly without it.
    fn index_if_many(&mut self) {
        if self.index.is_some() || !self.weighs_more_than(FEW_REQUESTS_MAX) {
            return;
        }
        // The keys of a lent acquire would be missed. `restore` tries again.
        if self.iter().any(Pending::is_lent) {
            return;
        }
        let index = self.index.insert(Box::default());
        for pending in &self.all {
            index.add(pending);
        }
    }
}

impl Index {
    /// Indexes a request, so that a large table can find it by the client's id or by lock name, and
    /// knows its totals and its next deadline without a scan.
    fn add(&mut self, pending: &Pending) {
        for key in pending.keys() {
            self.keys.insert((self.hasher.hash_one(key), pending.number));
        }
        self.count(pending);
    }

    /// Takes a request out of the index when it leaves the table. Otherwise it would still count
    /// against the session's limits, and its deadline would still wake the session.
    fn remove(&mut self, pending: &Pending) {
        self.uncount(pending);
        for key in pending.keys() {
            self.keys.remove(&(self.hasher.hash_one(key), pending.number));
        }
    }

    /// Adds a request to the running totals and the sorted deadlines, from which the session checks
    /// its limits and sets its timer without a scan. Unlike its keys, these change during a
    /// request's life, so `update` calls `uncount` before each change and this after it.
    fn count(&mut self, pending: &Pending) {
        let own = pending.counts();
        self.counts.waits += own.waits;
        self.counts.of_v0 += own.of_v0;
        self.counts.locks += own.locks;
        self.counts.reserving += own.reserving;
        if let Some(deadline) = pending.as_deadline() {
            self.deadlines.insert(deadline);
        }
    }

    /// Takes a request out of the running totals and the sorted deadlines, before it changes or
    /// leaves the table. It must not have changed since [`Self::count`], or the totals against
    /// which the session's limits are checked would drift.
    fn uncount(&mut self, pending: &Pending) {
        let own = pending.counts();
        self.counts.waits -= own.waits;
        self.counts.of_v0 -= own.of_v0;
        self.counts.locks -= own.locks;
        self.counts.reserving -= own.reserving;
        if let Some(deadline) = pending.as_deadline() {
            self.deadlines.remove(&deadline);
        }
    }
}

#[cfg(test)]
impl PendingRequests {
    /// Asserts, for tests, that nothing that the table stores twice has drifted apart: the entries
    /// agree with their acquires, and the index with the entries. `held` says whether the session
    /// holds a lock.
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
