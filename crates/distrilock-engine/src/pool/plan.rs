//! [`Plan`]: which requests one take is for, and what each of them may get. The engine knows only
//! what its own sessions hold; the take finds out what other daemons hold, and then chooses.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use distrilock_protocol::pool::{Member, Share, Taken};

use super::matching::assign;
use super::members::Members;
use super::places::{PLACES, SLOTS, count, places_of};
use crate::asker::Asker;
use crate::limits::{BATCH_MAX, BLOCK_MEMBERS};
use crate::spans::Spans;

/// What a take may grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    pub(crate) supply: Supply,
    /// In their order. Only the last one can be a request that does not wait.
    pub(crate) candidates: Vec<Candidate>,
}

/// The pool, and what sessions of this daemon hold: the kernel does not report a file's own locks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Supply {
    Slots { size: u32, own: Spans },
    Members { members: Arc<Members>, own_slots: u32 },
}

/// A request that can be granted unless other daemons are in its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    pub(crate) asker: Asker,
    pub(crate) waits: bool,
    pub(crate) wanted: Arc<Share>,
    /// For each kind: how many members, and those that it may get, the best first. No session here
    /// holds them, and no other candidate may get them.
    pub(crate) offers: Vec<(u32, Vec<usize>)>,
    /// If it waits for one member and needs no fence: itself, and the equal requests right behind
    /// it. One take can serve them all.
    pub(crate) batch: Vec<Asker>,
}

impl Plan {
    /// The places of which [`choose`](Self::choose) has to know all that other daemons hold.
    #[must_use]
    pub fn counted(&self) -> Range<u32> {
        if matches!(self.supply, Supply::Slots { .. }) { PLACES } else { SLOTS }
    }

    /// What a batch gets, or else the first request that can be granted. Other daemons hold
    /// `elsewhere` of the [counted](Self::counted) places, and `is_free` says whether they leave a
    /// member's place.
    pub fn choose(&self, elsewhere: &Spans, is_free: &mut dyn FnMut(u32) -> bool) -> Option<Taken> {
        let share = match &self.supply {
            Supply::Members { members, .. } if self.is_batch() && elsewhere.count_within(&SLOTS) == 0 => {
                self.batch_share(members, is_free)
            }
            _ => self.first_share(elsewhere, is_free),
        };
        Some(Taken::Pool(share?.into()))
    }

    /// From how many members its first request may choose.
    #[must_use]
    pub fn first_offers(&self) -> usize {
        self.candidates.iter().take(1).flat_map(Candidate::offered).count()
    }

    /// Whether all of its requests wait, and none would find its members free.
    pub fn only_waits(&self, is_free: &mut dyn FnMut(u32) -> bool) -> bool {
        self.attempt().is_none() && self.first_share(&Spans::default(), is_free).is_none()
    }

    /// Whether it is for waiters that want one member each. If no slots are held elsewhere,
    /// [`choose`](Self::choose) then picks every member that it finds free.
    #[must_use]
    pub fn is_batch(&self) -> bool {
        matches!(self.supply, Supply::Members { own_slots: 0, .. })
            && self.candidates.iter().all(|candidate| !candidate.batch.is_empty())
    }

    fn first_share(&self, elsewhere: &Spans, is_free: &mut dyn FnMut(u32) -> bool) -> Option<Share> {
        self.candidates.iter().find_map(|candidate| candidate.share(&self.supply, elsewhere, is_free))
    }

    /// One member for each request that finds one.
    fn batch_share(&self, members: &Members, is_free: &mut dyn FnMut(u32) -> bool) -> Option<Share> {
        let (mut share, mut asked) = (Share::default(), BTreeSet::new());
        for candidate in &self.candidates {
            let wanted = candidate.batch.len().min(BATCH_MAX - share.members.len());
            // Two members can have the same place, and then only one of them may be held.
            let offered = candidate.offered().map(|index| &members[index]);
            let free = offered.filter(|it| asked.insert(it.place) && is_free(it.place));
            share.members.extend(free.take(wanted).map(|it| it.member.clone()));
        }
        share.take = count(share.members.len());
        (share.take > 0).then_some(share)
    }

    /// The queues between daemons that decide whether what was taken may be granted.
    #[must_use]
    pub fn queues_of(&self, taken: &Taken) -> BTreeSet<u32> {
        match &self.supply {
            Supply::Slots { .. } => BTreeSet::new(),
            Supply::Members { members, .. } => {
                places_of(taken).iter().flatten().flat_map(|it| members.queues_at(it)).collect()
            }
        }
    }

    /// The queues of the members that it would try first.
    #[must_use]
    pub fn first_queues(&self) -> BTreeSet<u32> {
        let Supply::Members { members, .. } = &self.supply else { return BTreeSet::new() };
        self.candidates
            .iter()
            .flat_map(Candidate::offered)
            .take(BLOCK_MEMBERS)
            .flat_map(|it| members[it].queues())
            .collect()
    }

    /// Its requests.
    pub(crate) fn askers(&self) -> impl Iterator<Item = Asker> {
        self.candidates.iter().map(|candidate| candidate.asker)
    }

    /// Its request that does not wait, if it has one.
    pub(crate) fn attempt(&self) -> Option<Asker> {
        self.candidates.last().filter(|last| !last.waits).map(|last| last.asker)
    }

    /// Divides what this plan has chosen among the requests that it is for, in their order.
    pub(crate) fn divide(&self, chosen: &Share) -> Vec<(Asker, Share)> {
        let Supply::Members { members, .. } = &self.supply else {
            return vec![(self.candidates[0].asker, chosen.clone())];
        };
        let mut left: Vec<usize> = chosen.members.iter().filter_map(|member| members.named(&member.name)).collect();
        let mut parts = Vec::new();
        for candidate in &self.candidates {
            let mut own = left.extract_if(.., |index| candidate.offered().any(|offered| offered == *index));
            if !self.is_batch() && own.next().is_some() {
                return vec![(candidate.asker, chosen.clone())];
            }
            for (asker, index) in candidate.batch.iter().zip(own) {
                let mut share = Share::clone(&candidate.wanted);
                share.members = vec![members[index].member.clone()];
                parts.push((*asker, share));
            }
        }
        parts
    }
}

impl Candidate {
    pub(crate) fn offered(&self) -> impl Iterator<Item = usize> {
        self.offers.iter().flat_map(|(_, offer)| offer).copied()
    }

    /// Whether it is granted if other daemons hold nothing.
    pub(crate) fn fits(&self, supply: &Supply) -> bool {
        match supply {
            Supply::Slots { size, own } => own.count_within(&PLACES).saturating_add(self.wanted.take) <= *size,
            Supply::Members { members, own_slots } => self.pick(members, *own_slots, &mut |_| true).is_some(),
        }
    }

    fn share(&self, supply: &Supply, elsewhere: &Spans, is_free: &mut dyn FnMut(u32) -> bool) -> Option<Share> {
        let mut share = Share::clone(&self.wanted);
        match supply {
            Supply::Slots { size, own } => {
                // Slots beyond the size count as well: the pool has shrunk.
                let used = Some(own.with(elsewhere))
                    .filter(|it| it.count_within(&PLACES).saturating_add(share.take) <= *size)?;
                share.ranges = ranges(&used, *size, share.take);
            }
            Supply::Members { members, own_slots } => {
                let places = self.pick(members, own_slots + elsewhere.count_within(&SLOTS), is_free)?;
                share.members = self.members_at(members, &places);
            }
        }
        Some(share)
    }

    /// The places that it gets, kind by kind. Whoever holds `slots` from the time when the pool had
    /// a size uses some member, so that many more have to be free.
    fn pick(&self, members: &Members, slots: u32, is_free: &mut dyn FnMut(u32) -> bool) -> Option<Vec<u32>> {
        let place = |index: usize| members[index].place;
        let kinds = self.offers.iter().map(|(take, offer)| (*take, offer.iter().copied().map(place).collect()));
        let spare = (slots > 0).then(|| (slots, self.offered().map(place).collect()));
        assign(&Vec::from_iter(kinds.chain(spare)), is_free)
    }

    /// The members at the picked places; those of each kind in the pool's order.
    fn members_at(&self, members: &Members, places: &[u32]) -> Vec<Member> {
        let (mut places, mut found) = (places.iter(), Vec::new());
        for (take, offer) in &self.offers {
            let offered = |place: &u32| members.at(*place).find(|index| offer.contains(index));
            let kind = places.by_ref().take(*take as usize).filter_map(offered).map(|index| &members[index]);
            found.extend(BTreeMap::from_iter(kind.map(|it| (it.position, it.member.clone()))).into_values());
        }
        found
    }
}

/// Free slots in as few ranges as possible: the first gap that has room, or else the largest gaps.
/// Scattered slots thus cost calls, and never keep a request waiting.
fn ranges(used: &Spans, size: u32, take: u32) -> Vec<(u32, u32)> {
    let gaps = used.gaps(SLOTS.start..SLOTS.start + size).map(|gap| (gap.start - SLOTS.start, gap.end - gap.start));
    let mut gaps: Vec<(u32, u32)> = gaps.collect();
    gaps.sort_by_key(|(_, length)| Reverse(take.min(*length)));
    let (mut ranges, mut left) = (Vec::new(), take);
    for (first, length) in gaps {
        if left > 0 {
            ranges.push((first, length.min(left)));
        }
        left = left.saturating_sub(length);
    }
    ranges.sort_unstable();
    ranges
}
