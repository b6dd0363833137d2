//! [`Members`]: the members of a pool, indexed so that a request costs what it selects.
//!
//! A request waits in the queue of each member that it can use. For one that can use thousands,
//! that would be too many queues. A large pool therefore also has *blocks*: members that agree in
//! their pauses and in all labels that many members have. A request that can use a whole block
//! waits in the block's queue, and a member goes to the first request of its two queues. Daemons
//! with the same settings derive the same blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::{Index, Range};

use distrilock_protocol::limits::MEMBERS_PER_REQUEST_MAX;
use distrilock_protocol::pool::{Member, Share};
use distrilock_protocol::selector::Selector;

use super::matching::assign;
use super::places::{MEMBERS, place_of};
use crate::limits::BLOCK_MEMBERS;

/// To whom a member may be granted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Service {
    /// To everybody.
    Open,
    /// Only to these identities, if there are any.
    Paused(Vec<String>),
}

impl Service {
    /// Whether the member may be granted to a session with this identity.
    #[must_use]
    pub fn admits(&self, identity: Option<&str>) -> bool {
        match self {
            Self::Open => true,
            Self::Paused(allowed) => allowed.iter().any(|it| Some(it.as_str()) == identity),
        }
    }
}

/// The members of a pool. Each is known by its index.
#[derive(Debug, PartialEq, Eq)]
pub struct Members {
    /// By their places.
    list: Vec<Placed>,
    /// The queue and the members of each block, by the former.
    blocks: Vec<(u32, Vec<usize>)>,
    by_label: BTreeMap<String, BTreeMap<String, Vec<usize>>>,
    has_paused: bool,
    pub(crate) is_fixed: bool,
}

/// A member with its place.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Placed {
    pub(crate) member: Member,
    pub(crate) service: Service,
    /// Its place in the lock file, which is also the number of its own queue.
    pub(crate) place: u32,
    /// The number of its block's queue; its place if it is alone there.
    pub(crate) block: u32,
    /// Where it stands in the pool's order.
    pub(crate) position: usize,
}

/// Members that share a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MemberSet {
    One(usize),
    Block(usize),
}

/// For each kind of a request: how many members it wants, and from which.
pub(crate) type Selection = Vec<(u32, Vec<MemberSet>)>;

impl Placed {
    pub(crate) fn queues(&self) -> [u32; 2] {
        [self.place, self.block]
    }
}

impl Members {
    pub(super) fn new(members: Vec<(Member, Service)>, is_fixed: bool) -> Self {
        let placed = |(position, (member, service)): (usize, (Member, Service))| {
            let place = place_of(&member.name);
            Placed { member, service, place, block: place, position }
        };
        let mut list: Vec<Placed> = members.into_iter().enumerate().map(placed).collect();
        list.sort_by_key(|placed| placed.place);
        let mut by_label = BTreeMap::<String, BTreeMap<String, Vec<usize>>>::new();
        for (index, placed) in list.iter().enumerate() {
            for (key, value) in &placed.member.labels {
                by_label.entry(key.clone()).or_default().entry(value.clone()).or_default().push(index);
            }
        }
        let has_paused = list.iter().any(|placed| placed.service != Service::Open);
        let mut members = Self { list, blocks: Vec::new(), by_label, has_paused, is_fixed };
        members.blocks = members.partition();
        for (queue, indexes) in &members.blocks {
            indexes.iter().for_each(|index| members.list[*index].block = *queue);
        }
        members
    }

    /// Makes the blocks. They are cut by the high bits of places, so that a new member changes one.
    fn partition(&self) -> Vec<(u32, Vec<usize>)> {
        if !self.is_large() {
            return self.list.iter().enumerate().map(|(index, placed)| (placed.place, vec![index])).collect();
        }
        let mut alike = BTreeMap::<_, Vec<usize>>::new();
        for (index, Placed { member, service, .. }) in self.list.iter().enumerate() {
            let common = member.labels.iter().filter(|(key, value)| self.with_label(key, value).len() > BLOCK_MEMBERS);
            alike.entry((common.collect::<Vec<_>>(), service)).or_default().push(index);
        }
        let mut blocks = Vec::new();
        for indexes in alike.values() {
            let width = (MEMBERS.end - MEMBERS.start) >> (indexes.len() / BLOCK_MEMBERS).max(1).ilog2();
            let part = |index: &usize| (self[*index].place - MEMBERS.start) / width;
            for block in indexes.chunk_by(|one, other| part(one) == part(other)) {
                // No place has the highest bit.
                let mix = |hash: u32, place: u32| (hash.wrapping_mul(0x0100_0193) ^ place) | 1 << 31;
                blocks.extend(block.iter().map(|it| self[*it].place).reduce(mix).map(|queue| (queue, block.to_vec())));
            }
        }
        blocks.sort_unstable();
        blocks
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn is_large(&self) -> bool {
        self.len() > BLOCK_MEMBERS
    }

    pub(super) fn has_paused(&self) -> bool {
        self.has_paused
    }

    /// The members at a place: more than one only if their names have the same hash.
    pub(crate) fn at(&self, place: u32) -> Range<usize> {
        let start = self.list.partition_point(|placed| placed.place < place);
        start..start + self.list[start..].iter().take_while(|placed| placed.place == place).count()
    }

    pub(crate) fn named(&self, name: &str) -> Option<usize> {
        self.at(place_of(name)).find(|index| self[*index].member.name == name)
    }

    /// Whether the pool has a member with just these labels, and may grant it to this identity.
    #[must_use]
    pub fn offers(&self, member: &Member, identity: Option<&str>) -> bool {
        self.named(&member.name).is_some_and(|it| self[it].member == *member && self[it].service.admits(identity))
    }

    /// The queues in which requests wait for the member at a place.
    pub fn queues_at(&self, place: u32) -> impl Iterator<Item = u32> {
        self.at(place).map(|index| self[index].block).filter(move |block| *block != place).chain([place])
    }

    /// The members that a queue is for.
    pub(crate) fn in_queue(&self, queue: u32) -> impl Iterator<Item = usize> {
        let blocks = self.blocks[self.blocks.partition_point(|block| block.0 < queue)..].iter();
        let blocks = blocks.take_while(move |block| block.0 == queue && !MEMBERS.contains(&queue));
        blocks.flat_map(|block| &block.1).copied().chain(self.at(queue))
    }

    pub(crate) fn queue_of(&self, set: MemberSet) -> u32 {
        match set {
            MemberSet::One(index) => self[index].place,
            MemberSet::Block(block) => self.blocks[block].0,
        }
    }

    pub(crate) fn expand<'a>(&'a self, sets: &'a [MemberSet]) -> impl Iterator<Item = usize> {
        let indexes = |set: &'a MemberSet| match set {
            MemberSet::One(index) => std::slice::from_ref(index),
            MemberSet::Block(block) => &self.blocks[*block].1[..],
        };
        sets.iter().flat_map(indexes).copied()
    }

    fn with_label(&self, key: &str, value: &str) -> &[usize] {
        self.by_label.get(key).and_then(|values| values.get(value)).map_or(&[], Vec::as_slice)
    }

    /// The members that a request can use, among those that `counts` picks.
    pub(crate) fn select(&self, wanted: &Share, counts: &dyn Fn(&Service) -> bool) -> Selection {
        match Selector::parse(wanted.take, &wanted.labels) {
            Ok(kinds) => kinds.iter().map(|kind| (kind.take, self.select_kind(kind, counts))).collect(),
            Err(_) => vec![(wanted.take, Vec::new())],
        }
    }

    fn select_kind(&self, kind: &Selector, counts: &dyn Fn(&Service) -> bool) -> Vec<MemberSet> {
        let named = |names: &[String]| names.iter().filter_map(|name| self.named(name)).collect::<BTreeSet<_>>();
        let fits = |index: usize| counts(&self[index].service) && self[index].member.matches(&kind.labels);
        let except = named(&kind.except);
        let one = |index: &usize| (fits(*index) && !except.contains(index)).then_some(MemberSet::One(*index));
        if !kind.members.is_empty() {
            return named(&kind.members).iter().filter_map(one).collect();
        }
        let mut labelled = kind.labels.iter().map(|(key, value)| self.with_label(key, value));
        if let Some(few) = labelled.find(|indexes| indexes.len() <= BLOCK_MEMBERS) {
            return few.iter().filter_map(one).collect();
        }
        let (mut sets, split) = (Vec::new(), BTreeSet::from_iter(except.iter().map(|index| self[*index].block)));
        for (block, (queue, indexes)) in self.blocks.iter().enumerate().filter(|(_, block)| fits(block.1[0])) {
            match split.contains(queue) {
                true => sets.extend(indexes.iter().filter_map(one)),
                false => sets.push(MemberSet::Block(block)),
            }
        }
        sets
    }

    /// A selection as [`assign`] takes it, with at most `count` places for each kind.
    pub(super) fn places(&self, selection: &Selection, count: usize) -> Vec<(u32, Vec<u32>)> {
        let places = |sets| self.expand(sets).take(count).map(|index| self[index].place).collect();
        selection.iter().map(|(take, sets)| (*take, places(sets))).collect()
    }

    /// Whether those that `counts` picks are enough for a request.
    pub(super) fn fit(&self, wanted: &Share, counts: &dyn Fn(&Service) -> bool) -> bool {
        // Twice as many as it takes are enough for any kind, even if some share a place.
        let places = || self.places(&self.select(wanted, counts), 2 * wanted.take as usize);
        wanted.take <= MEMBERS_PER_REQUEST_MAX && assign(&places(), |_| true).is_some()
    }

    /// What a request that matches no member could have asked for instead.
    pub(super) fn hint(&self, kind: &Selector) -> String {
        const SHOWN_MAX: usize = 8;
        let more = |count: usize| if count > SHOWN_MAX { ", ..." } else { "" };
        for (key, value) in &kind.labels {
            let Some(values) = self.by_label.get(key) else { return format!("; none has the label {key}") };
            if !values.contains_key(value) {
                let first: Vec<&str> = values.keys().take(SHOWN_MAX).map(String::as_str).collect();
                return format!("; {key} can be {}{}", first.join(", "), more(values.len()));
            }
        }
        if kind.members.iter().all(|name| self.named(name).is_some()) {
            return String::new();
        }
        let first = self.list.iter().filter(|placed| placed.position < SHOWN_MAX);
        let first: BTreeMap<_, _> = first.map(|placed| (placed.position, &*placed.member.name)).collect();
        format!("; it has {}{}", Vec::from_iter(first.into_values()).join(", "), more(self.len()))
    }
}

impl Index<usize> for Members {
    type Output = Placed;

    fn index(&self, index: usize) -> &Placed {
        &self.list[index]
    }
}

impl Hash for Members {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.list, self.is_fixed).hash(state);
    }
}
