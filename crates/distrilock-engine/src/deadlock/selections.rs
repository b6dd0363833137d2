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

/// Looks each selection up once.
#[derive(Debug)]
pub struct Selections<'a> {
    pool: &'a Pool,
    known: BTreeMap<(u32, &'a Labels), Option<Kinds>>,
    visits: usize,
}

impl<'a> Selections<'a> {
    /// Starts with the whole budget.
    #[must_use]
    pub fn new(pool: &'a Pool) -> Self {
        Self { pool, known: BTreeMap::new(), visits: 0 }
    }

    /// Whether these holders' shares keep a request waiting that the pool could serve without them.
    pub fn leave_no_room(&mut self, holders: &[Holder], take: u32, labels: &'a Labels) -> bool {
        if self.pool.members().is_none() {
            let held: u64 = holders.iter().map(|holder| u64::from(holder.slots)).sum();
            return self.pool.room_beside(&Share::wanted(take, labels.clone())).is_some_and(|room| held > room.into());
        }
        let held: BTreeSet<u32> = holders.iter().flat_map(Holder::places).collect();
        let Some(kinds) = self.kinds(take, labels) else { return false };
        kinds.iter().any(|(_, places)| places.len() < held.len() + take as usize)
            && self.spend(size(&kinds))
            && assign(&kinds, |place| !held.contains(&place)).is_none()
    }

    /// The kinds of a request; `None` if the pool cannot serve it, or the budget is spent.
    pub(super) fn kinds(&mut self, take: u32, labels: &'a Labels) -> Option<Kinds> {
        if !self.known.contains_key(&(take, labels)) && take <= self.pool.size() && self.spend(0) {
            let kinds = Kinds::from(self.pool.places_for(&Share::wanted(take, labels.clone())));
            self.visits += size(&kinds);
            self.known.insert((take, labels), assign(&kinds, |_| true).map(|_| kinds));
        }
        self.known.get(&(take, labels))?.clone()
    }

    /// Whether the member at a place is paused or reserved.
    pub(super) fn is_paused(&self, place: u32) -> bool {
        self.pool.members().is_some_and(|members| members.at(place).any(|it| members[it].service != Service::Open))
    }

    /// Counts visits of places. Returns whether the budget covers them.
    pub(super) fn spend(&mut self, visits: usize) -> bool {
        self.visits = self.visits.saturating_add(visits);
        self.visits <= VISITS_MAX
    }
}

/// How many places these kinds list.
pub(super) fn size(kinds: &Kinds) -> usize {
    kinds.iter().map(|(_, places)| places.len()).sum()
}
