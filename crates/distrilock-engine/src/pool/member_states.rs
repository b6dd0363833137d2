//! [`MemberStates`]: which members of a pool are worth a try, and which has rested longest. It is
//! what this daemon has seen, and only says where a take looks first.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::pool::{Members, Service};
use crate::spans::Spans;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Status {
    MaybeFree,
    /// A session of this daemon holds it.
    Held,
    /// Another process held it at the last look. A wake-up or a poll puts that in doubt.
    Elsewhere,
}

/// By the indexes of the members.
#[derive(Clone, Debug)]
pub(crate) struct MemberStates {
    members: Arc<Members>,
    statuses: Vec<Status>,
    /// How many members have each status.
    counts: [usize; 3],
    /// When each was last known to be in use, by `clock`; 0 if never.
    used: Vec<u64>,
    /// See [`Self::preference`]. A plan reads thousands of these, so they lie side by side.
    preferences: Vec<u64>,
    clock: u64,
    /// Where the next poll begins.
    cursor: usize,
    /// The queues that have had a wake-up since the last take began, and so outdate what it finds.
    pub(crate) hinted: BTreeSet<u32>,
}

impl MemberStates {
    /// The states of these members, with what was known under earlier settings.
    pub(crate) fn new(members: &Arc<Members>, held: &Spans, mut before: Option<Self>) -> Self {
        if let Some(same) = before.take_if(|it| Arc::ptr_eq(&it.members, members) && held.is_empty()) {
            return same;
        }
        let state = |index: usize| {
            let place = members[index].place;
            let known =
                before.as_ref().and_then(|it| it.members.at(place).next().map(|at| (it.statuses[at], it.used[at])));
            let (status, used) = known.unwrap_or((Status::MaybeFree, 0));
            (if held.contains(place) { Status::Held } else { status }, used)
        };
        let (statuses, used): (Vec<_>, Vec<_>) = (0..members.len()).map(state).unzip();
        let mut counts = [0; 3];
        statuses.iter().for_each(|status| counts[*status as usize] += 1);
        let (clock, cursor, hinted) = before.map(|it| (it.clock, it.cursor, it.hinted)).unwrap_or_default();
        let preferences = used.iter().enumerate().map(|(index, used)| preference(members, index, *used)).collect();
        Self { members: Arc::clone(members), statuses, counts, used, preferences, clock, cursor, hinted }
    }

    pub(crate) fn members(&self) -> &Arc<Members> {
        &self.members
    }

    pub(crate) fn is(&self, index: usize, status: Status) -> bool {
        self.statuses[index] == status
    }

    pub(crate) fn has(&self, status: Status) -> bool {
        self.counts[status as usize] > 0
    }

    pub(crate) fn set(&mut self, index: usize, status: Status) {
        let before = std::mem::replace(&mut self.statuses[index], status);
        self.counts[before as usize] -= 1;
        self.counts[status as usize] += 1;
        if (before == Status::Held || status == Status::Elsewhere) && !self.members.is_fixed {
            self.clock += 1;
            self.used[index] = self.clock;
            self.preferences[index] = preference(&self.members, index, self.clock);
        }
    }

    /// Members are granted in ascending order of this.
    pub(crate) fn preference(&self, index: usize) -> u64 {
        self.preferences[index]
    }

    /// The next member that was held elsewhere, going round.
    pub(crate) fn next_to_poll(&mut self) -> Option<usize> {
        let mut round = (0..self.statuses.len()).map(|step| (self.cursor + step) % self.statuses.len());
        let index = round.find(|index| self.is(*index, Status::Elsewhere))?;
        self.cursor = index + 1;
        Some(index)
    }

    /// What decides the next grants. The clock is left out, so that a model has finite states.
    fn essence(&self) -> (&[Status], Vec<usize>) {
        let mut order: Vec<usize> = (0..self.statuses.len()).collect();
        order.sort_by_key(|index| self.preference(*index));
        (&self.statuses, order)
    }
}

/// Reserved members come first, since others cannot use them; then those that were never used.
fn preference(members: &Members, index: usize, used: u64) -> u64 {
    let placed = &members[index];
    let turn = if used == 0 || members.is_fixed { placed.position as u64 } else { members.len() as u64 + used };
    u64::from(placed.service == Service::Open) << 63 | turn
}

impl PartialEq for MemberStates {
    fn eq(&self, other: &Self) -> bool {
        self.members == other.members && self.essence() == other.essence()
    }
}

impl Eq for MemberStates {}

impl Hash for MemberStates {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.essence().hash(state);
    }
}
