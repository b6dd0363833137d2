//! [`OwnHeads`]: the first waiters of this daemon, and where they stand among those of the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use distrilock_engine::{QueueHead, Ranks};

/// The first waiter for each key.
#[derive(Debug, Default)]
pub(super) struct OwnHeads {
    heads: HashMap<u64, QueueHead>,
    by_rank: BTreeSet<(i64, u64)>,
    /// Where each stands, and the rank of the first one elsewhere.
    positions: HashMap<u64, (Position, Option<i64>)>,
    /// How many stand where.
    counts: BTreeMap<Position, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    /// It is the very first, and others wait behind it.
    Leads,
    /// No other daemon has a waiter.
    Alone,
    /// The daemon with this page is first, but nobody is in its way: all ahead share the name.
    Beside(usize),
    /// So many daemons are ahead, and the first has this page.
    Behind(usize, usize),
}

/// Where the waiters of this daemon stand.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    /// For one of the names nobody is in its way.
    pub(super) is_next: bool,
    /// For one of them it is the very first, and others wait behind it.
    pub(super) leads: bool,
    /// For the names that it has to leave to others: how many daemons are ahead, and the page of
    /// the first.
    pub(super) behind: BTreeSet<(usize, usize)>,
    /// For the names that it can share with those ahead: the page of the first.
    beside: BTreeSet<usize>,
}

impl Standing {
    /// Returns the pages of the daemons that are first for a name that is also waited for here.
    /// Those have to keep writing, or they are passed over.
    ///
    /// That includes a daemon that is in nobody's way. While it counts as first, this daemon does
    /// not write regularly, and others would take it for hung too. Besides, all waiters for a pool
    /// share its name, even if they compete for a member.
    pub(super) fn first_pages(&self) -> BTreeSet<usize> {
        let mut pages = self.beside.clone();
        pages.extend(self.behind.iter().map(|(_, page)| *page));
        pages
    }
}

impl OwnHeads {
    /// Returns whether that is a change.
    pub(super) fn set(&mut self, key: u64, head: Option<QueueHead>) -> bool {
        let before = self.heads.remove(&key);
        if let Some(before) = before {
            self.by_rank.remove(&(before.ranks.first, key));
        }
        self.heads.extend(head.map(|head| (key, head)));
        self.by_rank.extend(head.map(|head| (head.ranks.first, key)));
        before != head
    }

    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    pub(super) fn ranks(&self, key: u64) -> Option<Ranks> {
        self.heads.get(&key).map(|head| head.ranks)
    }

    /// The keys, that of the oldest waiter first.
    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        self.by_rank.iter().map(|(_, key)| *key)
    }

    /// Places the head of a key among those of other daemons, which come with their pages and the
    /// next one first. Returns whether the queue has moved for it.
    pub(super) fn place(&mut self, key: u64, line: &[(usize, Ranks)]) -> bool {
        let position = self.heads.get(&key).map(|head| {
            let [(next, ranks), ..] = line else { return (Position::Alone, None) };
            let in_the_way = line.iter().filter_map(|(_, ranks)| ranks.in_the_way(head.sharing));
            match in_the_way.filter(|rank| *rank < head.ranks.first).count() {
                0 if head.ranks.first <= ranks.first => (Position::Leads, None),
                0 => (Position::Beside(*next), None),
                ahead => (Position::Behind(ahead, *next), Some(ranks.first)),
            }
        });
        let before = self.positions.remove(&key);
        if let Some((before, _)) = before {
            let count = self.counts.remove(&before).unwrap_or_default();
            self.counts.extend((count > 1).then(|| (before, count - 1)));
        }
        if let Some(position) = position {
            self.positions.insert(key, position);
            *self.counts.entry(position.0).or_default() += 1;
        }
        before != position
    }

    pub(super) fn standing(&self) -> Standing {
        let mut standing = Standing::default();
        for position in self.counts.keys() {
            match *position {
                Position::Leads => (standing.is_next, standing.leads) = (true, true),
                Position::Alone => standing.is_next = true,
                Position::Beside(first) => {
                    standing.is_next = true;
                    standing.beside.insert(first);
                }
                Position::Behind(ahead, next) => _ = standing.behind.insert((ahead, next)),
            }
        }
        standing
    }
}
