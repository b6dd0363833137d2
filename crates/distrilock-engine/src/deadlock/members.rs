//! [`MemberSearch`]: which waiters for the members of a pool can continue.
//!
//! A member is out of a waiter's reach if a stuck session holds it, or an earlier stuck waiter
//! could use it. A paused member is kept by no waiter, since it may be reserved for a later one.
//! Nobody passes a stuck waiter that wants the whole name.
//!
//! Equal requests form a group, and only the head of a group is examined: the others have all its
//! obstacles. A blocked head is examined again only when one of its members comes within reach.
//! Waiters and holders are called by their indexes in the [`Queue`].

use std::collections::{BTreeMap, BTreeSet};

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::want::Mode;

use super::queue::{Holder, Kept, Queue};
use super::selections::{Kinds, Selections, size};
use crate::pool::{Pool, assign};

/// Pairs of a place and an index.
type ByPlace = BTreeSet<(u32, usize)>;

/// The state of the search in the queue of a pool with members.
#[derive(Debug)]
pub(super) struct MemberSearch<'a> {
    queue: &'a Queue,
    selections: Selections<'a>,
    /// The places that stuck sessions hold.
    held: ByPlace,
    /// Whether some of these sessions do not say which members they have, so that they are counted.
    counts: bool,
    /// The places that blocked heads keep from the waiters behind them.
    awaited: ByPlace,
    /// The other places that blocked heads could use.
    watched: ByPlace,
    /// The heads that holders block whichever members they have, each after its room.
    crowded_out: BTreeSet<(u32, usize)>,
    groups: Vec<Group>,
    /// The group of each waiter, until that continues.
    group_of: Vec<Option<usize>>,
    /// The heads to examine.
    due: BTreeSet<usize>,
    /// The first stuck waiter that wants the whole name, or the end of the queue.
    barrier: usize,
}

/// Equal requests.
#[derive(Debug, Default)]
struct Group {
    /// Those that are stuck, but not behind the barrier.
    waiters: BTreeSet<usize>,
    /// The kinds of its head, once that is in `awaited` and `watched`.
    blocked: Option<Kinds>,
    /// The places with which the previous head could continue.
    last_choice: Option<Vec<u32>>,
}

/// Who keeps a waiter waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Blocker {
    Holder(usize),
    Waiter(usize),
}

impl Blocker {
    pub(super) fn session(self, queue: &Queue) -> SessionId {
        match self {
            Self::Holder(index) => queue.holders[index].session,
            Self::Waiter(index) => queue.waiters[index].session,
        }
    }
}

impl<'a> MemberSearch<'a> {
    pub(super) fn new(queue: &'a Queue, pool: &'a Pool, is_stuck: impl Fn(&Holder) -> bool) -> Self {
        let (mut held, mut counts) = (ByPlace::new(), false);
        for (index, holder) in queue.holders.iter().enumerate().filter(|(_, holder)| is_stuck(holder)) {
            let places = holder.places();
            counts |= places.is_empty();
            held.extend(places.into_iter().map(|place| (place, index)));
        }
        let (mut numbers, mut group_of) = (BTreeMap::new(), Vec::new());
        for waiter in &queue.waiters {
            let key = (waiter.is_parked(), waiter.take, waiter.room, waiter.labels());
            let next = numbers.len();
            group_of.push(Some(*numbers.entry(key).or_insert(next)));
        }
        let mut members = Self {
            queue,
            selections: Selections::new(pool),
            held,
            counts,
            awaited: ByPlace::new(),
            watched: ByPlace::new(),
            crowded_out: BTreeSet::new(),
            groups: numbers.values().map(|_| Group::default()).collect(),
            group_of,
            due: BTreeSet::new(),
            barrier: 0,
        };
        // Once the pool can serve these, they may be ahead of anybody.
        (0..queue.waiters.len()).filter(|at| queue.waiters[*at].is_parked()).for_each(|at| members.join(at));
        members
    }

    /// A waiter for members that can continue, if there is one. It has to [`leave`](Self::leave).
    pub(super) fn next_to_continue(&mut self, kept: Kept) -> Option<usize> {
        while let Some(waiter) = self.queue.waiters.get(self.barrier)
            && (waiter.mode == Mode::POOL || self.group_of[self.barrier].is_none())
        {
            self.join(self.barrier);
            self.barrier += 1;
        }
        while let Some(&(room, head)) = self.crowded_out.last()
            && !kept.excludes(Mode::POOL, 0, Some(room))
        {
            self.crowded_out.pop_last();
            self.due.insert(head);
        }
        // In order, so that all earlier heads are known to be blocked.
        while let Some(head) = self.due.pop_first() {
            if self.group_of[head].is_some_and(|group| !self.examine(head, group, kept)) {
                return Some(head);
            }
        }
        None
    }

    fn join(&mut self, waiter: usize) {
        let Some(group) = self.group_of[waiter] else { return };
        let waiters = &mut self.groups[group].waiters;
        if waiters.insert(waiter) && waiters.len() == 1 {
            self.due.insert(waiter);
        }
    }

    /// Returns whether a head is blocked, and if so, records what it waits for.
    fn examine(&mut self, head: usize, group: usize, kept: Kept) -> bool {
        let waiter = &self.queue.waiters[head];
        let kinds = waiter.labels().and_then(|labels| self.selections.kinds(waiter.take, labels));
        if kinds.is_none() && waiter.is_parked() {
            return false;
        }
        if kept.excludes(Mode::POOL, 0, Some(self.room(head))) {
            self.crowded_out.insert((self.room(head), head));
            if !self.selections.spend(kinds.as_ref().map_or(0, size)) {
                return true;
            }
        } else if kinds.as_ref().is_none_or(|kinds| self.may_be_served(head, group, kinds)) {
            return false;
        }
        if let Some(kinds) = kinds.filter(|_| self.groups[group].blocked.is_none()) {
            for place in places(&kinds) {
                let keeps = !waiter.is_parked() && !self.selections.is_paused(place);
                let set = if keeps { &mut self.awaited } else { &mut self.watched };
                set.insert((place, head));
            }
            self.groups[group].blocked = Some(kinds);
        }
        true
    }

    fn room(&self, waiter: usize) -> u32 {
        self.queue.waiters[waiter].room.filter(|_| self.counts).unwrap_or(u32::MAX)
    }

    fn may_be_served(&mut self, head: usize, group: usize, kinds: &Kinds) -> bool {
        if let Some(last) = &self.groups[group].last_choice
            && self.selections.spend(last.len())
            && last.iter().all(|place| self.blocker(*place, head).is_none())
        {
            return true;
        }
        if !self.selections.spend(size(kinds)) {
            return true;
        }
        self.groups[group].last_choice = assign(kinds, |place| self.blocker(place, head).is_none());
        self.groups[group].last_choice.is_some()
    }

    fn blocker(&self, place: u32, waiter: usize) -> Option<Blocker> {
        let is_ahead = |other: &usize| *other < waiter && !self.queue.waiters[waiter].is_parked();
        let ahead = || at(&self.awaited, place).next().filter(is_ahead).map(Blocker::Waiter);
        at(&self.held, place).next().map(Blocker::Holder).or_else(ahead)
    }

    /// A waiter is not stuck.
    pub(super) fn leave(&mut self, waiter: usize) {
        let Some(group) = self.group_of[waiter].take() else { return };
        let group = &mut self.groups[group];
        let is_head = group.waiters.first() == Some(&waiter);
        group.waiters.remove(&waiter);
        if is_head {
            self.due.extend(group.waiters.first());
            for place in group.blocked.take().iter().flat_map(places) {
                self.watched.remove(&(place, waiter));
                if self.awaited.remove(&(place, waiter)) && at(&self.held, place).next().is_none() {
                    self.due.extend(at(&self.awaited, place).next().filter(|next| *next > waiter));
                }
            }
        }
    }

    /// A holder is not stuck.
    pub(super) fn release(&mut self, holder: usize) {
        for place in self.queue.holders[holder].places() {
            self.held.remove(&(place, holder));
            self.due.extend(at(&self.awaited, place).take(1).chain(at(&self.watched, place)));
        }
    }

    /// The waiter whose blockers are those of this one.
    pub(super) fn head_of(&self, waiter: usize) -> usize {
        let group = self.group_of[waiter].map(|group| &self.groups[group].waiters);
        group.filter(|group| group.contains(&waiter)).and_then(|group| group.first().copied()).unwrap_or(waiter)
    }

    /// Enough sessions to keep a stuck waiter waiting; `None` if that is not a matter of members.
    pub(super) fn blockers(&self, waiter: usize, kept: Kept) -> Option<Vec<Blocker>> {
        if self.queue.waiters[waiter].mode != Mode::POOL || kept.excludes(Mode::POOL, 0, Some(self.room(waiter))) {
            return None;
        }
        let (group, head) = (&self.groups[self.group_of[waiter]?], self.head_of(waiter));
        if !group.waiters.contains(&waiter) {
            return Some(vec![Blocker::Waiter(self.barrier)]);
        }
        let mut all = Vec::new();
        for (take, places) in group.blocked.as_deref()? {
            let blockers: Vec<_> = places.iter().filter_map(|place| self.blocker(*place, head)).collect();
            if places.len() - blockers.len() < *take as usize {
                return Some(blockers);
            }
            all.extend(blockers);
        }
        Some(all)
    }
}

fn at(set: &ByPlace, place: u32) -> impl Iterator<Item = usize> {
    set.range((place, 0)..=(place, usize::MAX)).map(|(_, index)| *index)
}

fn places(kinds: &Kinds) -> impl Iterator<Item = u32> {
    kinds.iter().flat_map(|(_, places)| places).copied()
}
