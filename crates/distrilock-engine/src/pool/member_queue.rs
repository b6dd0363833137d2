//! [`MemberQueue`]: the requests for a pool with members, indexed so that an event costs what it
//! changes.
//!
//! A request that waits keeps every member that it could use from the requests behind it. A large
//! request therefore gets its turn, and one for a busy kind of member delays no other kind.
//!
//! Equal requests form a *group*. Only its first one, the *leader*, stands in the queues of the
//! members. A leader is *ready* once something has happened that may let it in, and a plan looks at
//! the ready ones alone.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::pool::{Member, Share};

use super::member_order::MemberOrder;
use super::member_states::{MemberStates, Status};
use crate::admission::Admission;
use crate::asker::Asker;
use crate::context::Context;
use crate::limits::{BATCH_MAX, BLOCK_MEMBERS};
use crate::pool::{Candidate, MEMBERS, MemberSet, Members, Plan, SLOTS, Selection, Supply};
use crate::spans::Spans;
use crate::wait_list::Entry;
use crate::waiter::{Demand, Waiter};

/// The rank and the ticket of a request.
type Position = (i64, u64);

/// Whether the requests of a group wait, and what they want.
type GroupKey = (bool, Arc<Demand>);

/// What keeps requests out, whichever members they want.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gate {
    pub(crate) admission: Admission,
    pub(crate) fence_is_busy: bool,
    /// Waiters leave the pool to other daemons for a moment.
    pub(crate) yields: bool,
    /// Waiters of higher ranks are behind one for the whole name at another daemon.
    pub(crate) rank_max: i64,
}

impl Gate {
    pub(crate) fn stops(self, waiter: &Waiter) -> bool {
        self.admission.stops(waiter.priority, waiter.passes)
            || waiter.waits && (self.yields || waiter.rank() > self.rank_max || waiter.fence && self.fence_is_busy)
    }
}

#[derive(Clone, Debug, Default)]
struct Group {
    waiters: BTreeMap<Position, Waiter>,
    selection: Selection,
    /// The `version` for which the selection was made.
    version: u64,
    /// The leader and its queues, as `queues` has them.
    queued: Option<(Position, Vec<u32>)>,
}

/// Apart from `states` and `has_slots_elsewhere`, all of it follows from the waiters.
#[derive(Clone, Debug)]
pub(crate) struct MemberQueue {
    pub(crate) states: MemberStates,
    /// Counts the changes of the members.
    version: u64,
    /// Where each request is: in a group, or else in `whole`.
    requests: BTreeMap<SessionId, (Position, Option<GroupKey>)>,
    /// The waiters that want the name in another mode. Nobody passes them.
    whole: BTreeSet<Position>,
    groups: BTreeMap<GroupKey, Group>,
    /// The groups whose leader or selection has changed since `queues` was brought up to date.
    changed: BTreeSet<GroupKey>,
    leaders: BTreeMap<Position, Waiter>,
    queues: BTreeSet<(u32, Position)>,
    ready: BTreeSet<Position>,
    /// The queues whose first request may have changed since other daemons were told.
    untold: BTreeSet<u32>,
    /// Whether other daemons were seen to hold slots from the time when the pool had a size.
    has_slots_elsewhere: bool,
}

/// Requests come and go.
impl MemberQueue {
    pub(crate) fn new(states: MemberStates) -> Self {
        let (requests, whole, groups, changed, leaders, queues, ready, untold) = Default::default();
        Self {
            states,
            version: 1,
            requests,
            whole,
            groups,
            changed,
            leaders,
            queues,
            ready,
            untold,
            has_slots_elsewhere: false,
        }
    }

    /// The pool has other members. Each request has to be inserted again before the next plan.
    pub(crate) fn with_members(mut self, members: &Arc<Members>, held: &Spans) -> Self {
        self.sync();
        Self { states: MemberStates::new(members, held, Some(self.states)), version: self.version + 1, ..self }
    }

    /// Adds a request, in the place of any other of its session.
    pub(crate) fn insert(&mut self, ticket: u64, waiter: &Waiter) {
        self.remove(waiter.session);
        let (position, key) = ((waiter.rank(), ticket), waiter.wanted.clone().map(|wanted| (waiter.waits, wanted)));
        match &key {
            _ if waiter.is_parked => return,
            None if waiter.waits => _ = self.whole.insert(position),
            None => return,
            Some(key) => self.join(key, position, waiter),
        }
        self.requests.insert(waiter.session, (position, key));
    }

    fn join(&mut self, key: &GroupKey, position: Position, waiter: &Waiter) {
        let (group, members) = (self.groups.entry(key.clone()).or_default(), Arc::clone(self.states.members()));
        let is_leader = group.waiters.keys().next().is_none_or(|first| position < *first);
        group.waiters.insert(position, waiter.clone());
        if is_leader || group.version != self.version {
            self.changed.insert(key.clone());
        }
        if std::mem::replace(&mut group.version, self.version) == self.version {
            return;
        }
        group.selection = members.select(&key.1.share, &|service| service.admits(key.1.identity.as_deref()));
        // No wake-ups have come for the queues in which nobody waited.
        for queue in queues_of(&members, &group.selection) {
            if waiter.waits && self.states.has(Status::Elsewhere) && self.first_in(queue).is_none() {
                self.hint(queue);
            }
        }
    }

    pub(crate) fn remove(&mut self, session: SessionId) {
        let Some((position, key)) = self.requests.remove(&session) else { return };
        let Some(key) = key else {
            self.whole.remove(&position);
            return;
        };
        let group = self.groups.get_mut(&key).expect("a request is in its group");
        if group.waiters.keys().next() == Some(&position) {
            self.changed.insert(key);
        }
        group.waiters.remove(&position);
    }

    /// Brings the queues up to date with the groups.
    fn sync(&mut self) {
        let (changed, mut left) = (std::mem::take(&mut self.changed), BTreeSet::new());
        for (position, queues) in changed.iter().filter_map(|key| self.groups.get_mut(key)?.queued.take()) {
            self.leaders.remove(&position);
            self.ready.remove(&position);
            left.extend(queues.into_iter().filter(|queue| self.queues.remove(&(*queue, position))));
        }
        changed.iter().for_each(|key| self.enqueue_leader(key));
        if self.groups.keys().any(|key| !changed.contains(key)) {
            left.iter().for_each(|queue| self.wake_queue(*queue));
        }
        self.untold.extend(left);
    }

    fn enqueue_leader(&mut self, key: &GroupKey) {
        let (group, members) = (self.groups.get_mut(key).expect("it goes only here"), self.states.members());
        let Some((&position, leader)) = group.waiters.first_key_value() else {
            self.groups.remove(key);
            return;
        };
        if group.version != self.version {
            return;
        }
        let mut selected = group.selection.iter().flat_map(|(_, sets)| members.expand(sets));
        if !leader.waits
            || self.states.has(Status::MaybeFree) && selected.any(|it| self.states.is(it, Status::MaybeFree))
        {
            self.ready.insert(position);
        }
        let queues = if leader.waits { queues_of(members, &group.selection) } else { Vec::new() };
        self.queues.extend(queues.iter().map(|queue| (*queue, position)));
        self.untold.extend(&queues);
        self.leaders.insert(position, leader.clone());
        group.queued = Some((position, queues));
    }

    fn first_in(&self, queue: u32) -> Option<Position> {
        self.queues.range((queue, (i64::MIN, 0))..).next().filter(|it| it.0 == queue).map(|it| it.1)
    }

    fn first_for(&self, index: usize) -> Option<Position> {
        self.states.members()[index].queues().into_iter().filter_map(|queue| self.first_in(queue)).min()
    }

    /// How many changes other daemons have yet to be told of.
    pub(crate) fn untold(&self) -> usize {
        self.changed.len() + self.untold.len()
    }

    pub(crate) fn tell<F>(&mut self, cx: &mut Context<'_, F>, order: &mut MemberOrder) {
        self.sync();
        for queue in std::mem::take(&mut self.untold) {
            order.tell(cx, queue, self.first_in(queue).map(|position| &self.leaders[&position]));
        }
    }
}

/// Members become busy and free.
impl MemberQueue {
    fn wake(&mut self, index: usize) {
        if self.states.is(index, Status::MaybeFree) {
            self.ready.extend(self.first_for(index));
        }
    }

    /// Whoever is first for a member of this queue may be able to get it now.
    pub(crate) fn wake_queue(&mut self, queue: u32) {
        if self.states.has(Status::MaybeFree) && self.ready.len() < self.leaders.len() {
            Arc::clone(self.states.members()).in_queue(queue).for_each(|index| self.wake(index));
        }
    }

    pub(crate) fn wake_all(&mut self) {
        self.ready.extend(self.leaders.keys());
    }

    /// Sessions of this daemon hold these places from now on, or do not.
    pub(crate) fn set_held(&mut self, places: &Spans, is_held: bool) {
        for place in places.iter().flat_map(|span| span.start.max(MEMBERS.start)..span.end) {
            for index in self.states.members().at(place) {
                self.states.set(index, if is_held { Status::Held } else { Status::MaybeFree });
                self.wake(index);
            }
        }
        if places.count_within(&SLOTS) > 0 {
            self.wake_all();
        }
    }

    /// The take in flight has found that another process holds this place.
    pub(crate) fn held_elsewhere(&mut self, place: u32) {
        self.has_slots_elsewhere |= SLOTS.contains(&place);
        for index in self.states.members().at(place) {
            let is_outdated = self.states.members()[index].queues().iter().any(|it| self.states.hinted.contains(it));
            if !is_outdated && !self.states.is(index, Status::Held) {
                self.states.set(index, Status::Elsewhere);
            }
        }
    }

    /// The members of this queue that were held elsewhere may be free.
    pub(crate) fn hint(&mut self, queue: u32) {
        self.states.hinted.insert(queue);
        for index in Arc::clone(self.states.members()).in_queue(queue) {
            if self.states.is(index, Status::Elsewhere) {
                self.states.set(index, Status::MaybeFree);
                self.wake(index);
            }
        }
    }

    /// Puts members in doubt that were held elsewhere: the next `count` that somebody waits for.
    pub(crate) fn poll(&mut self, count: usize) {
        self.sync();
        let mut awaited = 0;
        while awaited < count
            && let Some(index) = self.states.next_to_poll()
        {
            self.states.set(index, Status::MaybeFree);
            self.ready.extend(self.first_for(index).inspect(|_| awaited += 1));
        }
    }

    /// Whether requests may be waiting for members that other processes hold.
    pub(crate) fn needs_poll(&self) -> bool {
        self.states.has(Status::Elsewhere) && self.groups.keys().next_back().is_some_and(|(waits, _)| *waits)
    }
}

/// Takes.
impl MemberQueue {
    /// What a take may grant now, if anything.
    pub(crate) fn plan(&mut self, gate: Gate, order: &MemberOrder, held: &Spans) -> Option<Plan> {
        if !self.states.has(Status::MaybeFree) && self.groups.keys().next().is_none_or(|(waits, _)| *waits) {
            return None;
        }
        self.sync();
        let own_slots = held.count_within(&SLOTS);
        let supply = Supply::Members { members: Arc::clone(self.states.members()), own_slots };
        let has_tries = self.groups.keys().next().is_some_and(|(waits, _)| !waits);
        let (mut candidates, mut offered, mut unready) = (Vec::<Candidate>::new(), 0, Vec::new());
        for &position in self.ready.iter().take_while(|position| self.is_before_whole(**position)) {
            let leader = &self.leaders[&position];
            if offered >= BLOCK_MEMBERS || candidates.last().is_some_and(|last| !last.waits) {
                break;
            }
            if gate.stops(leader) {
                if has_tries { continue } else { break }
            }
            let candidate = self.candidate(position, leader, order, own_slots);
            if candidate.fits(&supply) {
                offered += candidate.offered().count();
                candidates.push(Candidate { batch: self.batch(&candidate, gate, order), ..candidate });
            } else if leader.waits {
                unready.push(position);
            }
        }
        unready.iter().for_each(|position| _ = self.ready.remove(position));
        (!candidates.is_empty()).then_some(Plan { supply, candidates })
    }

    /// A waiter is offered a few members more than it needs, and others in the next take. A try is
    /// offered all, so that one take can tell that none is free.
    fn candidate(&self, position: Position, leader: &Waiter, order: &MemberOrder, own_slots: u32) -> Candidate {
        let key = (leader.waits, leader.wanted.clone().expect("a group has requests for the pool"));
        let most = if leader.waits && !self.has_slots_elsewhere {
            (key.1.share.take + own_slots) as usize + BLOCK_MEMBERS
        } else {
            usize::MAX
        };
        let is_worth_a_try = |index: &usize| {
            self.states.is(*index, Status::MaybeFree) || !leader.waits && self.states.is(*index, Status::Elsewhere)
        };
        let offer = |sets: &[MemberSet]| {
            let leads = |set: &MemberSet| self.leads(self.states.members().queue_of(*set), position, leader, order);
            let (sets, mut free) = (Vec::from_iter(sets.iter().copied().filter(leads)), Vec::new());
            let worth_a_try = self.states.members().expand(&sets).filter(is_worth_a_try);
            worth_a_try.for_each(|index| free.push((self.states.preference(index), index)));
            // The best few usually suffice, so the others are sorted only when they are reached.
            if most < free.len() {
                free.select_nth_unstable(most);
            }
            let few = most.min(free.len());
            let sorted = <[_; 2]>::from(free.split_at_mut(few)).into_iter().flat_map(|part| {
                part.sort_unstable();
                part.iter().map(|(_, index)| *index)
            });
            sorted.filter(|index| self.is_first(*index, position, leader, order)).take(most).collect()
        };
        let offers = self.groups[&key].selection.iter().map(|(take, sets)| (*take, offer(sets))).collect();
        Candidate {
            asker: leader.asker(),
            waits: leader.waits,
            wanted: Arc::clone(&key.1.share),
            offers,
            batch: Vec::new(),
        }
    }

    /// The first requests of a candidate's group that can share a take. No other request, here or
    /// at another daemon, is known to stand between them.
    fn batch(&self, candidate: &Candidate, gate: Gate, order: &MemberOrder) -> Vec<Asker> {
        let (Some((first, Some(key))), true, 1) =
            (self.requests.get(&candidate.asker.session), candidate.waits, candidate.wanted.take)
        else {
            return Vec::new();
        };
        let next_leader = self.leaders.range(first..).nth(1).map(|(position, _)| position);
        let queues = || candidate.offered().flat_map(|index| self.states.members()[index].queues());
        let follows = |position: &Position, waiter: &Waiter| {
            next_leader.is_none_or(|next| position < next)
                && self.is_before_whole(*position)
                && !gate.stops(waiter)
                && queues().all(|queue| order.is_first(queue, waiter))
        };
        let waiters = self.groups[key].waiters.iter().take(candidate.offered().count().min(BATCH_MAX));
        let batch = waiters.take_while(|(at, waiter)| !waiter.fence && (*at == first || follows(at, waiter)));
        batch.map(|(_, waiter)| waiter.asker()).collect()
    }

    /// Whether a request may still have the members that were taken for it: the settings and the
    /// queues may have changed during the take.
    pub(crate) fn may_have(&mut self, waiter: &Waiter, share: &Share, order: &MemberOrder) -> bool {
        self.sync();
        let Some((position, Some((_, wanted)))) = self.requests.get(&waiter.session) else { return false };
        let members = self.states.members();
        let may_have = |member: &Member| {
            members.offers(member, wanted.identity.as_deref())
                && members.named(&member.name).is_some_and(|index| self.is_first(index, *position, waiter, order))
        };
        self.is_before_whole(*position) && share.members.iter().all(may_have)
    }

    fn is_before_whole(&self, position: Position) -> bool {
        self.whole.first().is_none_or(|whole| position < *whole)
    }

    /// Whether a request is the first of all daemons for a member.
    fn is_first(&self, index: usize, position: Position, waiter: &Waiter, order: &MemberOrder) -> bool {
        self.states.members()[index].queues().into_iter().all(|queue| self.leads(queue, position, waiter, order))
    }

    /// Whether a request is the first of all daemons in one queue.
    fn leads(&self, queue: u32, position: Position, waiter: &Waiter, order: &MemberOrder) -> bool {
        order.is_first(queue, waiter) && self.first_in(queue).is_none_or(|first| position <= first)
    }
}

fn queues_of(members: &Members, selection: &Selection) -> Vec<u32> {
    selection.iter().flat_map(|(_, sets)| sets).map(|set| members.queue_of(*set)).collect()
}

impl PartialEq for MemberQueue {
    fn eq(&self, other: &Self) -> bool {
        self.states == other.states
    }
}

impl Eq for MemberQueue {}

impl Hash for MemberQueue {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.states.hash(state);
    }
}
