//! [`OwnHeads`]: the first waiters of this daemon, and where they stand among those of the others.
//! `exchange` paces its reads and heartbeats by the sum over all names, the [`Standing`]. The
//! parent module defines *head*, *rank*, *key* and *remote queue*. For a head with the rank 20:
//!
//! | the other daemons' heads | [`Position`] |
//! |---|---|
//! | none | `Alone` |
//! | 30 | `Leads` |
//! | 10, and both it and the head here want the lock shared | `Beside` |
//! | 10, 15 and 30, all exclusive | `Behind`, with 2 ahead |

use std::collections::{BTreeMap, BTreeSet, HashMap};

use distrilock_engine::{QueueHead, Ranks};

#[derive(Debug, Default)]
pub(super) struct OwnHeads {
    heads: HashMap<u64, QueueHead>,
    /// The rank and the key of each head.
    by_rank: BTreeSet<(i64, u64)>,
    /// What [`Self::update_position`] last found for each key.
    progress: HashMap<u64, Progress>,
    /// How many heads have each position, so that [`Self::standing`] need not visit every head.
    counts: BTreeMap<Position, usize>,
}

/// Where a head stands among those of the other daemons. `first_page` is the page of the daemon
/// that is first in the remote queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    /// It is the very first, and others wait behind it.
    Leads,
    /// No other daemon has a waiter.
    Alone,
    /// Another daemon is first, but nobody is in its way: it can share the lock with all ahead.
    Beside { first_page: usize },
    /// It has to wait for so many daemons `ahead`.
    Behind { ahead: usize, first_page: usize },
}

/// How far a head has come. The queue has moved for it whenever this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    position: Position,
    /// If it is behind others: the rank of the first of them, which changes when that is served.
    first_rank: Option<i64>,
}

impl Progress {
    /// Compares a head with the `queue` of the other daemons' pages and ranks. The head wins
    /// against an equal rank, because `Exchange::remote_queue_on_own_clock` has lowered those that
    /// win ties.
    fn new(head: &QueueHead, queue: &[(usize, Ranks)]) -> Self {
        let Some(&(first_page, first)) = queue.first() else {
            return Self { position: Position::Alone, first_rank: None };
        };
        let conflicting = queue.iter().filter_map(|(_, ranks)| ranks.in_the_way(head.sharing));
        let ahead = conflicting.filter(|rank| *rank < head.ranks.first).count();
        if ahead > 0 {
            return Self { position: Position::Behind { ahead, first_page }, first_rank: Some(first.first) };
        }
        let position = if head.ranks.first <= first.first { Position::Leads } else { Position::Beside { first_page } };
        Self { position, first_rank: None }
    }
}

/// Where this daemon stands, over all names for which its sessions wait.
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
    /// That includes a daemon with which this one can share the lock. While that daemon counts as
    /// first, this one sends no heartbeat, so if it hung unnoticed, others would take both for
    /// hung. Besides, all waiters for a pool count as sharing its name, even if they compete for a
    /// member.
    pub(super) fn first_pages(&self) -> BTreeSet<usize> {
        let mut pages = self.beside.clone();
        pages.extend(self.behind.iter().map(|(_, page)| *page));
        pages
    }
}

impl OwnHeads {
    /// Sets or removes the head of a key. Returns whether that is a change. The key's position
    /// stays as it was until `update_position` is called for it.
    pub(super) fn set(&mut self, key: u64, head: Option<QueueHead>) -> bool {
        let before = self.heads.remove(&key);
        if let Some(before) = before {
            self.by_rank.remove(&(before.ranks.first, key));
        }
        if let Some(head) = head {
            self.heads.insert(key, head);
            self.by_rank.insert((head.ranks.first, key));
        }
        before != head
    }

    pub(super) fn len(&self) -> usize {
        self.heads.len()
    }

    pub(super) fn ranks(&self, key: u64) -> Option<Ranks> {
        self.heads.get(&key).map(|head| head.ranks)
    }

    /// The keys, that of the head with the lowest rank first.
    pub(super) fn keys(&self) -> impl Iterator<Item = u64> {
        self.by_rank.iter().map(|(_, key)| *key)
    }

    pub(super) fn by_rank(&self) -> impl Iterator<Item = (i64, u64)> {
        self.by_rank.iter().copied()
    }

    /// Works out where the head of a key stands in the `queue` of the other daemons' pages and
    /// ranks. Returns whether the queue has moved for it.
    pub(super) fn update_position(&mut self, key: u64, queue: &[(usize, Ranks)]) -> bool {
        let now = self.heads.get(&key).map(|head| Progress::new(head, queue));
        let before = self.progress.remove(&key);
        if let Some(before) = before {
            let count = self.counts.remove(&before.position).unwrap_or_default();
            if count > 1 {
                self.counts.insert(before.position, count - 1);
            }
        }
        if let Some(now) = now {
            self.progress.insert(key, now);
            *self.counts.entry(now.position).or_default() += 1;
        }
        before != now
    }

    pub(super) fn standing(&self) -> Standing {
        let mut standing = Standing::default();
        for position in self.counts.keys() {
            match *position {
                Position::Leads => {
                    standing.is_next = true;
                    standing.leads = true;
                }
                Position::Alone => standing.is_next = true,
                Position::Beside { first_page } => {
                    standing.is_next = true;
                    standing.beside.insert(first_page);
                }
                Position::Behind { ahead, first_page } => {
                    standing.behind.insert((ahead, first_page));
                }
            }
        }
        standing
    }
}
