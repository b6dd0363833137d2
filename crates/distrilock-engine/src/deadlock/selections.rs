//! [`Selections`]: which members of one pool each request can use, within a budget of work.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use distrilock_protocol::pool::{Labels, Share};

use super::queue::Holder;
use crate::pool::{Pool, Service, assign};

/// How many places of one pool a search visits: a few tenths of a second. Only a crowd of different
/// selections that each match thousands of members needs more. Those that are left count as able
/// to continue, which can hide a deadlock but cannot make one up.
const VISITS_MAX: usize = 1 << 21;

/// For each kind in a request: how many members it takes, and the places of those that match.
pub(super) type Kinds = Rc<[(u32, Vec<u32>)]>;

/// What a request asks of the pool. Requests that agree in this can use the same members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Wanted<'a> {
    take: u32,
    labels: &'a Labels,
}

/// A cache of the members of one pool that each request can use, with the budget for that work.
#[derive(Debug)]
pub struct Selections<'a> {
    pool: &'a Pool,
    /// The kinds of each request that was looked up; `None` if the pool cannot serve it.
    known: BTreeMap<Wanted<'a>, Option<Kinds>>,
    /// How many places have been visited, out of [`VISITS_MAX`].
    visits: usize,
}

impl<'a> Selections<'a> {
    /// Creates an empty cache with the whole budget, for one search.
    #[must_use]
    pub fn new(pool: &'a Pool) -> Self {
        Self { pool, known: BTreeMap::new(), visits: 0 }
    }

    /// Returns whether the shares of these holders alone block a request that the pool could serve
    /// without them. Callers pass the holds of the outer jobs that wait for the request's job to
    /// finish, and refuse it as a deadlock if so. If the budget of work does not cover the
    /// question, the answer is no, so that nothing is refused wrongly.
    pub fn leave_no_room(&mut self, holders: &[Holder], take: u32, labels: &'a Labels) -> bool {
        if self.pool.members().is_none() {
            let held_slots: u64 = holders.iter().map(|holder| u64::from(holder.slots)).sum();
            let room = self.pool.room_beside(&Share::wanted(take, labels.clone()));
            return room.is_some_and(|room| held_slots > u64::from(room));
        }

        let held: BTreeSet<u32> = holders.iter().flat_map(Holder::places).collect();
        let Some(kinds) = self.kinds(take, labels) else { return false };
        // No matching is needed if each kind has enough members whichever ones are held.
        let each_kind_has_plenty = kinds.iter().all(|(_, places)| places.len() >= held.len() + take as usize);
        if each_kind_has_plenty {
            return false;
        }
        if !self.spend(place_count(&kinds)) {
            return false;
        }
        assign(&kinds, |place| !held.contains(&place)).is_none()
    }

    /// A lookup can visit thousands of members, so equal requests share one. Returns `None` if the
    /// pool cannot serve the request, or the budget is spent.
    pub(super) fn kinds(&mut self, take: u32, labels: &'a Labels) -> Option<Kinds> {
        let wanted = Wanted { take, labels };
        if let Some(known) = self.known.get(&wanted) {
            return known.clone();
        }
        if take > self.pool.size() || !self.is_within_budget() {
            return None;
        }
        let kinds = Kinds::from(self.pool.places_for(&Share::wanted(take, labels.clone())));
        self.visits += place_count(&kinds);
        let can_be_served = assign(&kinds, |_| true).is_some();
        let kinds = if can_be_served { Some(kinds) } else { None };
        self.known.insert(wanted, kinds.clone());
        kinds
    }

    /// Returns whether the member at `place` is paused or reserved. Such a member may go to a later
    /// waiter, so the search for deadlocks must not assume that an earlier one blocks it.
    pub(super) fn is_paused(&self, place: u32) -> bool {
        let Some(members) = self.pool.members() else { return false };
        members.at(place).any(|index| members[index].service != Service::Open)
    }

    /// Returns whether the budget covers these visits.
    pub(super) fn spend(&mut self, visits: usize) -> bool {
        self.visits = self.visits.saturating_add(visits);
        self.is_within_budget()
    }

    fn is_within_budget(&self) -> bool {
        self.visits <= VISITS_MAX
    }
}

/// This is the cost of examining a request. A member counts once for each kind that it matches.
pub(super) fn place_count(kinds: &Kinds) -> usize {
    kinds.iter().map(|(_, places)| places.len()).sum()
}

#[cfg(test)]
mod tests {
    use distrilock_protocol::ids::SessionId;
    use distrilock_protocol::want::Mode;

    use super::*;
    use crate::time::Moment;

    /// An outer job has two of three slots, so a request for the last one is no deadlock.
    #[test]
    fn a_request_may_take_all_that_is_left() {
        let pool = Pool::Size(3);
        let labels = Labels::new();
        let outer = [Holder { session: SessionId(1), mode: Mode::POOL, slots: 2, members: None, since: Moment(0) }];
        let mut selections = Selections::new(&pool);
        assert!(!selections.leave_no_room(&outer, 1, &labels));
        assert!(selections.leave_no_room(&outer, 2, &labels));
    }
}
