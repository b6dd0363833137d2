//! Deadlocks: sessions that keep each other waiting for good.
//!
//! [`deadlocks`] looks at all queues of a daemon at once and finds the requests whose refusal lets
//! everybody else continue. Its time is linear in the holders and waiters that it is given, however
//! they are entangled, so one sweep in the background replaces a search for every wait.
//!
//! A session is **stuck** only if that is certain: none of its waits can end even if every session
//! that is not stuck releases what it holds. A session with two waits continues when one of them
//! ends. A wait for slots ends when sessions that are not stuck have enough of them, here or in
//! other daemons. So no request is refused that could have been granted, unless a session would
//! have released or cancelled something while it waits.
//!
//! Waiters for the members of a pool can pass each other; `members` has their rules.
//!
//! A session that encloses others ([`Nesting`]) keeps what it holds while any of them is stuck.
//!
//! Queues are read one after the other while sessions continue, so a snapshot may show a state that
//! never existed. But a deadlock does not change: [`changed`] compares two snapshots,
//! and a session that differs between them is not stuck. Whether sessions are stuck depends on
//! nothing but what these sessions hold and wait for. The second snapshot therefore needs [`only`]
//! the sessions that the first one shows as [`stuck`]: between the two, there was a moment at which
//! all that is the same in both was true.

mod members;
mod queue;
mod selections;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::want::{Extent, Mode};

use crate::message::Asked;
use crate::pool::Pools;
use members::{Blocker, MemberSearch};
use queue::Kept;
pub use queue::{HeldMembers, Holder, Queue, Waiting};
pub use selections::Selections;

/// For sessions that wait: all sessions that keep their locks until it has ended.
pub type Nesting = BTreeMap<SessionId, Vec<SessionId>>;

/// A request whose wait never ends by itself, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock {
    /// The youngest request of the cycle, which is to be refused.
    pub victim: Asked,
    /// The cycle, from the victim on.
    pub cycle: Vec<Edge>,
    /// Sessions that would be stuck even if all others went on, with those that enclose them and
    /// are in their way. With slots or several waits, they are more than those of the cycle.
    pub stuck: BTreeSet<SessionId>,
}

/// A session waits for a name because of another session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The session that waits.
    pub waits: SessionId,
    /// What it waits for.
    pub name: LockName,
    /// The session that keeps it waiting.
    pub because_of: SessionId,
    /// Whether that session holds the name; otherwise it is ahead in the queue.
    pub holds: bool,
    /// The stuck session for which that one holds the name, unless it is stuck itself.
    pub inner: Option<SessionId>,
}

/// Whether these holders alone keep a request waiting. One that disagrees with them about the mode
/// does not wait: it is refused, unless it wants a pool. For shares of a pool, see [`Selections`].
#[must_use]
pub fn leave_no_room(holders: &[Holder], extent: Extent) -> bool {
    let mut kept = Kept::default();
    let is_awaited = |holder: &&Holder| extent.mode() == Mode::POOL || !holder.mode.disagrees_with(extent.mode());
    holders.iter().filter(is_awaited).for_each(|it| kept.add(it));
    kept.excludes(extent.mode(), extent.slots(), None)
}

/// Whether a request can hold a name together with this holder.
#[must_use]
pub fn can_join(holder: &Holder, extent: Extent) -> bool {
    holder.mode == extent.mode() && !leave_no_room(std::slice::from_ref(holder), extent)
}

/// What a session holds and waits for, as far as a snapshot shows it, in order.
type Part<'a> = Vec<(&'a LockName, Option<&'a Holder>, Option<&'a Waiting>)>;

/// The sessions that are not the same in two snapshots: they did something in between.
#[must_use]
pub fn changed(before: &[Queue], after: &[Queue]) -> BTreeSet<SessionId> {
    let (before, after) = (parts(before), parts(after));
    let sessions: BTreeSet<SessionId> = before.keys().chain(after.keys()).copied().collect();
    sessions.into_iter().filter(|session| before.get(session) != after.get(session)).collect()
}

fn parts(queues: &[Queue]) -> BTreeMap<SessionId, Part<'_>> {
    let mut parts: BTreeMap<SessionId, Part<'_>> = BTreeMap::new();
    for queue in queues {
        for holder in &queue.holders {
            parts.entry(holder.session).or_default().push((&queue.name, Some(holder), None));
        }
        for waiter in &queue.waiters {
            parts.entry(waiter.session).or_default().push((&queue.name, None, Some(waiter)));
        }
    }
    parts.values_mut().for_each(|part| part.sort_by_key(|(name, ..)| *name));
    parts
}

/// The sessions that are stuck, and those that enclose them.
#[must_use]
pub fn stuck(queues: &[Queue], pools: &Pools, nesting: &Nesting) -> BTreeSet<SessionId> {
    let mut search = Search::new(queues, pools, nesting);
    search.settle([]);
    search.keeps.into_keys().collect()
}

/// Leaves only the parts of these sessions in the queues.
pub fn only(queues: &mut Vec<Queue>, sessions: &BTreeSet<SessionId>) {
    for queue in &mut *queues {
        queue.holders.retain(|holder| sessions.contains(&holder.session));
        queue.waiters.retain(|waiter| sessions.contains(&waiter.session));
        queue.holders.shrink_to_fit();
        queue.waiters.shrink_to_fit();
    }
    queues.retain(|queue| !queue.holders.is_empty() || !queue.waiters.is_empty());
}

/// Finds the requests to refuse so that nobody is stuck, at most `count_max` of them. Sessions in
/// `moving` are not stuck, whatever they wait for.
#[must_use]
pub fn deadlocks(
    queues: &[Queue],
    pools: &Pools,
    nesting: &Nesting,
    moving: &BTreeSet<SessionId>,
    count_max: usize,
) -> Vec<Deadlock> {
    let mut search = Search::new(queues, pools, nesting);
    search.settle(moving.iter().copied());
    let mut found = Vec::new();
    while found.len() < count_max
        && let Some(deadlock) = search.cycle()
    {
        // Its session gets an answer and continues.
        search.settle([deadlock.victim.session]);
        found.push(deadlock);
    }
    found
}

/// A place in a queue: the queue's index, and the waiter's or the holder's.
type QueueIndex = (usize, usize);

/// Which sessions are stuck, as far as is known: all that wait, until they are shown to go on.
#[derive(Debug)]
struct Search<'a> {
    queues: &'a [Queue],
    nesting: &'a Nesting,
    /// The sessions that keep what they hold, each with the stuck ones that make it: itself, or
    /// those within it.
    keeps: BTreeMap<SessionId, BTreeSet<SessionId>>,
    /// Where each stuck session waits.
    stuck: BTreeMap<SessionId, Vec<QueueIndex>>,
    /// Where each session holds a name: the queue's index, and the holder's.
    holds: BTreeMap<SessionId, Vec<QueueIndex>>,
    /// What stuck sessions keep of each queue's name.
    kept: Vec<Kept>,
    /// How many waiters at the front of each queue belong to sessions that go on.
    front: Vec<usize>,
    /// The queues of pools with members, by their indexes.
    by_member: BTreeMap<usize, MemberSearch<'a>>,
}

impl<'a> Search<'a> {
    fn new(queues: &'a [Queue], pools: &'a Pools, nesting: &'a Nesting) -> Self {
        let mut stuck: BTreeMap<SessionId, Vec<QueueIndex>> = BTreeMap::new();
        let mut holds: BTreeMap<SessionId, Vec<QueueIndex>> = BTreeMap::new();
        for (at, queue) in queues.iter().enumerate() {
            for (place, waiter) in queue.waiters.iter().enumerate() {
                stuck.entry(waiter.session).or_default().push((at, place));
            }
            for (place, holder) in queue.holders.iter().enumerate() {
                holds.entry(holder.session).or_default().push((at, place));
            }
        }
        let mut keeps: BTreeMap<SessionId, BTreeSet<SessionId>> = BTreeMap::new();
        for session in stuck.keys() {
            for keeper in nesting.get(session).into_iter().flatten().chain([session]) {
                keeps.entry(*keeper).or_default().insert(*session);
            }
        }
        let mut kept = vec![Kept::default(); queues.len()];
        for (queue, kept) in queues.iter().zip(&mut kept) {
            queue.holders.iter().filter(|holder| keeps.contains_key(&holder.session)).for_each(|it| kept.add(it));
        }
        let (mut by_member, mut unserved) = (BTreeMap::new(), Vec::new());
        // Without stuck holders, everybody continues in any order.
        for (at, queue) in queues.iter().enumerate().filter(|(at, _)| kept[*at].holders > 0) {
            if let Some(pool) = pools.get(&queue.name).filter(|pool| pool.members().is_some()) {
                by_member.insert(at, MemberSearch::new(queue, pool, |holder| keeps.contains_key(&holder.session)));
            } else {
                unserved.extend(queue.waiters.iter().filter(|waiter| waiter.is_parked()));
            }
        }
        let mut search = Self { queues, nesting, keeps, stuck, holds, kept, front: vec![0; queues.len()], by_member };
        // These end with a mismatch, unless their pool changes.
        unserved.into_iter().for_each(|waiter| search.go_on(waiter.session, &mut Vec::new()));
        search
    }

    /// Takes out the sessions that can continue, given that `moving` can. A queue is looked at
    /// again only when less of it is kept than before, or its first stuck waiter can continue.
    fn settle(&mut self, moving: impl IntoIterator<Item = SessionId>) {
        let mut again: Vec<usize> = (0..self.queues.len()).collect();
        for session in moving {
            self.go_on(session, &mut again);
            self.let_go(session, &mut again);
        }
        while let Some(at) = again.pop() {
            while let Some(waiter) = self.queues[at].waiters.get(self.front[at]) {
                let stuck = self.stuck.contains_key(&waiter.session);
                let wants_members = waiter.mode == Mode::POOL && self.by_member.contains_key(&at);
                if stuck && (wants_members || self.kept[at].from(waiter)) {
                    break;
                }
                self.front[at] += 1;
                if stuck {
                    self.go_on(waiter.session, &mut again);
                }
            }
            if let Some(next) = self.by_member.get_mut(&at).and_then(|it| it.next_to_continue(self.kept[at])) {
                self.go_on(self.queues[at].waiters[next].session, &mut again);
            }
        }
    }

    /// A session is not stuck: its places in queues and what it holds keep nobody for good.
    fn go_on(&mut self, session: SessionId, again: &mut Vec<usize>) {
        let Some(places) = self.stuck.remove(&session) else { return };
        for (at, place) in places {
            self.by_member.get_mut(&at).into_iter().for_each(|members| members.leave(place));
            again.push(at);
        }
        for keeper in self.nesting.get(&session).into_iter().flatten().chain([&session]) {
            if self.keeps.get_mut(keeper).is_some_and(|stuck| stuck.remove(&session) && stuck.is_empty()) {
                self.let_go(*keeper, again);
            }
        }
    }

    /// What a session holds keeps nobody for good.
    fn let_go(&mut self, session: SessionId, again: &mut Vec<usize>) {
        if self.keeps.remove(&session).is_none() {
            return;
        }
        for (at, place) in self.holds.get(&session).into_iter().flatten() {
            self.kept[*at].remove(&self.queues[*at].holders[*place]);
            self.by_member.get_mut(at).into_iter().for_each(|members| members.release(*place));
            again.push(*at);
        }
    }

    /// Follows stuck sessions from one to the next, until one comes again.
    fn cycle(&self) -> Option<Deadlock> {
        let mut at = *self.stuck.keys().next()?;
        let mut way: Vec<(QueueIndex, Edge)> = Vec::new();
        let mut seen: BTreeMap<SessionId, usize> = BTreeMap::new();
        while seen.insert(at, way.len()).is_none() {
            let place = self.stuck[&at][0];
            let edge = self.edge(place);
            at = edge.inner.unwrap_or(edge.because_of);
            way.push((place, edge));
        }
        // The last insertion has replaced the place where the cycle begins.
        let start = way.iter().position(|(_, edge)| edge.waits == at).expect("the way has come here before");
        let mut cycle = way.split_off(start);
        let waiter = |(queue, place): QueueIndex| &self.queues[queue].waiters[place];
        let youngest = (0..cycle.len()).max_by_key(|n| {
            let waiter = waiter(cycle[*n].0);
            (waiter.since_ms, waiter.session)
        })?;
        cycle.rotate_left(youngest);
        let place = cycle[0].0;
        let (name, waiter) = (self.queues[place.0].name.clone(), waiter(place));
        let victim = Asked { name, session: waiter.session, request: waiter.request };
        let stuck = self.reasons(victim.session);
        Some(Deadlock { victim, cycle: cycle.into_iter().map(|(_, edge)| edge).collect(), stuck })
    }

    /// A stuck session and all that make it so.
    fn reasons(&self, victim: SessionId) -> BTreeSet<SessionId> {
        let (mut reasons, mut queues, mut heads) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let mut next = vec![victim];
        while let Some(session) = next.pop() {
            if !reasons.insert(session) {
                continue;
            }
            next.extend(self.keeps.get(&session).and_then(|_| self.inner(session)));
            for &(at, place) in self.stuck.get(&session).into_iter().flatten() {
                let (queue, members) = (&self.queues[at], self.by_member.get(&at));
                if members.is_some_and(|members| !heads.insert((at, members.head_of(place)))) {
                    continue;
                }
                if let Some(blockers) = members.and_then(|members| members.blockers(place, self.kept[at])) {
                    next.extend(blockers.into_iter().map(|blocker| blocker.session(queue)));
                } else if queues.insert(at) {
                    next.extend(queue.holders.iter().map(|it| it.session).filter(|it| self.keeps.contains_key(it)));
                    next.push(queue.waiters[self.front[at]].session);
                }
            }
        }
        reasons
    }

    /// The stuck session for which one keeps what it holds, unless it is stuck itself.
    fn inner(&self, keeper: SessionId) -> Option<SessionId> {
        self.keeps[&keeper].first().copied().filter(|_| !self.stuck.contains_key(&keeper))
    }

    /// One of the stuck sessions that keep a stuck waiter waiting: a holder in its way, or a
    /// session ahead of it.
    fn edge(&self, (at, place): QueueIndex) -> Edge {
        let (queue, waiter) = (&self.queues[at], &self.queues[at].waiters[place]);
        let keeps = |session: SessionId| self.keeps.contains_key(&session);
        let in_the_way =
            |holder: &Holder| keeps(holder.session) && (waiter.mode, holder.mode) != (Mode::Shared, Mode::Shared);
        let of_members = self.by_member.get(&at).and_then(|it| it.blockers(place, self.kept[at])?.into_iter().min());
        let holder = || queue.holders.iter().position(in_the_way).filter(|_| self.kept[at].from(waiter));
        // The first one at the front that does not go on is stuck, and everybody behind it is.
        let blocker = of_members.unwrap_or_else(|| holder().map_or(Blocker::Waiter(self.front[at]), Blocker::Holder));
        let (because_of, holds) = (blocker.session(queue), matches!(blocker, Blocker::Holder(_)));
        let inner = holds.then(|| self.inner(because_of)).flatten();
        Edge { waits: waiter.session, name: queue.name.clone(), because_of, holds, inner }
    }
}
