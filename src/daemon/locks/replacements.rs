//! Which requests have agreed to be replaced by newer ones (`replace`), and which are the newest.
//! Their sessions only get a notice from here. Each decides for itself whether its request still
//! waits or holds, and no lock passes on before its holder has released it or was ended.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::mailbox::{Notice, Replacement};
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::{NEWER_BY_BYTES_MAX, NEWER_KEPT_MAX, NEWER_KEPT_MS, PLACE_PASSED_ON_MS};
use distrilock_engine::{RequestId, SessionId};
use distrilock_protocol::name::LockName;

/// A request that replaces older ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Supersede {
    /// Stands for its lock and its identity, on every host and in every release.
    pub(crate) key: u64,
    /// When it came, by [`now_ms`].
    pub(crate) since_ms: u64,
    /// Whether it replaces holders as well.
    pub(crate) all: bool,
    /// Who has sent it, in at most [`NEWER_BY_BYTES_MAX`] bytes.
    pub(crate) by: String,
    /// Its sequence number. Requests that have one have other keys than those that have none, so
    /// that "older" is one order, and no requests replace each other in a circle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
}

impl Supersede {
    /// A request for one lock.
    pub(crate) fn new(
        lock: &LockName,
        identity: &str,
        sequence: Option<u64>,
        since_ms: u64,
        all: bool,
        by: &str,
    ) -> Self {
        // No lock name contains a space or a `#`.
        let hash = Sha256::digest(format!("{lock}{} {identity}", if sequence.is_some() { "#" } else { "" }));
        let key = u64::from_be_bytes(std::array::from_fn(|place| hash[place]));
        Self { key, since_ms, all, by: one_line(by), sequence }
    }

    fn order(&self, session: SessionId) -> Order {
        Order { key: self.key, sequence: self.sequence, since_ms: self.since_ms, session }
    }

    /// Whether it replaces everything that the other one does.
    fn covers(&self, other: &Self) -> bool {
        let is_as_new = other.since_ms <= self.since_ms && other.sequence <= self.sequence;
        other.key == self.key && is_as_new && (self.all || !other.all)
    }
}

/// The beginning of a text, without control characters.
pub(crate) fn one_line(text: &str) -> String {
    let beginning = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= NEWER_BY_BYTES_MAX);
    beginning.map(|(_, c)| if c.is_control() { ' ' } else { c }).collect()
}

/// The place of a waiting request that one at another daemon has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vacated {
    /// The key of both.
    pub(crate) key: u64,
    /// When the newer one came. The place is for it, or for a later one that replaces it in turn.
    pub(crate) heir_ms: u64,
    /// When the older one counted as having come.
    pub(crate) place_ms: u64,
}

/// A session's request that newer ones may replace.
#[derive(Clone, Debug)]
pub(crate) struct Consenting {
    pub(crate) lock: LockName,
    pub(crate) request: RequestId,
    /// When it counts as having come, for as long as it waits.
    pub(crate) place_ms: Option<u64>,
}

/// The requests of a key, the oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    key: u64,
    sequence: Option<u64>,
    since_ms: u64,
    session: SessionId,
}

impl Order {
    /// All of a key up to this number and, with that number, up to this time.
    fn up_to(key: u64, sequence: Option<u64>, since_ms: u64) -> RangeInclusive<Self> {
        Self { key, sequence: None, since_ms: 0, session: SessionId(0) }..=Self {
            key,
            sequence,
            since_ms,
            session: SessionId(u64::MAX),
        }
    }

    fn all_of(key: u64) -> RangeInclusive<Self> {
        Self::up_to(key, Some(u64::MAX), u64::MAX)
    }
}

type Requests = BTreeMap<Order, (Consenting, Supersede)>;

type Notices = Vec<(SessionId, Notice)>;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Replacements(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Requests that have no notice yet.
    untold: Requests,
    /// Those that were told to stop waiting: only `all` still concerns them. They are kept apart so
    /// that a request costs the same however many share the lock.
    holding: Requests,
    /// The newest first.
    recent: VecDeque<Supersede>,
    /// The last one first.
    vacated: VecDeque<Vacated>,
}

fn notice(Consenting { lock, request, .. }: Consenting, newer: &Supersede) -> Notice {
    Notice::Replaced(Replacement { lock, request, all: newer.all, by: one_line(&newer.by).into() }.into())
}

impl Known {
    /// Lets other daemons know of a request.
    fn announce(&mut self, newer: &Supersede) {
        if self.recent.iter().any(|known| known.covers(newer)) {
            return;
        }
        self.recent.retain(|old| !newer.covers(old));
        let place = self.recent.partition_point(|other| other.since_ms > newer.since_ms);
        self.recent.insert(place, newer.clone());
        self.recent.truncate(NEWER_KEPT_MAX);
    }

    /// The newest request here that waits or holds, if it is newer than this one.
    fn newer_than(&self, older: &Supersede) -> Option<&Supersede> {
        let newest = [&self.untold, &self.holding].map(|requests| requests.range(Order::all_of(older.key)).next_back());
        let (_, (_, newest)) = newest.into_iter().flatten().max_by_key(|(order, _)| *order)?;
        ((newest.sequence, newest.since_ms) > (older.sequence, older.since_ms)).then_some(newest)
    }

    /// The notices for the older requests that `which` picks, and the first of their places. The
    /// youngest come first, so that waiters have theirs before a holder can release the lock to
    /// them.
    fn replace(&mut self, newer: &Supersede, which: impl Fn(&Order) -> bool) -> (Notices, Option<u64>) {
        let take = |requests: &mut Requests| -> Requests {
            let older = requests.range(Order::up_to(newer.key, newer.sequence, newer.since_ms));
            let orders: Vec<Order> = older.map(|(order, _)| *order).filter(&which).collect();
            orders.iter().filter_map(|order| requests.remove_entry(order)).collect()
        };
        let mut older = take(&mut self.untold);
        let place_ms = older.values().filter_map(|(consenting, _)| consenting.place_ms).min();
        if newer.all {
            older.extend(take(&mut self.holding));
        } else {
            self.holding.extend(older.clone());
        }
        (older.into_iter().rev().map(|(order, (older, _))| (order.session, notice(older, newer))).collect(), place_ms)
    }
}

impl Replacements {
    /// This daemon's replacing requests of the last [`NEWER_KEPT_MS`], even those that have ended,
    /// the newest first. One is left out if a later one replaces everything that it does.
    pub(crate) fn recent(&self) -> Vec<Supersede> {
        let from_ms = now_ms().saturating_sub(NEWER_KEPT_MS);
        locked(&self.0).recent.iter().take_while(|newer| newer.since_ms >= from_ms).cloned().collect()
    }

    /// The places that waiters here have left to requests of that time at other daemons.
    pub(crate) fn vacated(&self) -> Vec<Vacated> {
        let from_ms = now_ms().saturating_sub(NEWER_KEPT_MS);
        locked(&self.0).vacated.iter().filter(|vacated| vacated.heir_ms >= from_ms).copied().collect()
    }

    /// Whether no session of this daemon can be replaced.
    pub(crate) fn is_empty(&self) -> bool {
        let known = locked(&self.0);
        known.untold.is_empty() && known.holding.is_empty()
    }

    /// Whether a request of this key, number and time can be replaced here.
    pub(crate) fn has(&self, key: u64, sequence: Option<u64>, since_ms: u64) -> bool {
        let (known, order) =
            (locked(&self.0), |session| Order { key, sequence, since_ms, session: SessionId(session) });
        [&known.untold, &known.holding]
            .iter()
            .any(|requests| requests.range(order(0)..=order(u64::MAX)).next().is_some())
    }

    /// A request that came to the previous process can still be replaced.
    pub(crate) fn take_over(&self, session: SessionId, consenting: Consenting, newer: &Supersede) {
        let mut known = locked(&self.0);
        known.untold.insert(newer.order(session), (consenting, newer.clone()));
        known.announce(newer);
    }

    /// A request has been granted, and has no place in the queue any more.
    pub(crate) fn granted(&self, session: SessionId, newer: &Supersede) {
        if let Some((consenting, _)) = locked(&self.0).untold.get_mut(&newer.order(session)) {
            consenting.place_ms = None;
        }
    }

    /// A request cannot be replaced any more.
    pub(crate) fn remove(&self, session: SessionId, newer: &Supersede) {
        let (mut known, order) = (locked(&self.0), newer.order(session));
        known.untold.remove(&order);
        known.holding.remove(&order);
    }

    /// A request for these locks replaces the older ones, unless a newer one replaces it, and can
    /// be replaced from now on. That is one step, so that two simultaneous requests never replace
    /// each other. Returns the place that it inherits as well.
    pub(super) fn replace_by<'a>(
        &self,
        session: SessionId,
        request: RequestId,
        waits: bool,
        locks: impl Iterator<Item = (&'a LockName, &'a Supersede)> + Clone,
    ) -> (Notices, Option<u64>) {
        let consenting = |lock: &LockName, place_ms| Consenting { lock: lock.clone(), request, place_ms };
        let mut known = locked(&self.0);
        let outdated = |(lock, own)| Some((session, notice(consenting(lock, None), known.newer_than(own)?)));
        let (mut notices, mut inherited): (Notices, _) = (locks.clone().filter_map(outdated).collect(), None);
        let is_newest = notices.is_empty();
        for (_, own) in locks.clone().filter(|_| is_newest) {
            let (more, place_ms) = known.replace(own, |_| true);
            notices.extend(more);
            inherited = inherited.into_iter().chain(place_ms).min();
            known.announce(own);
        }
        for (lock, own) in locks {
            let place_ms = waits.then(|| own.since_ms.min(inherited.unwrap_or(u64::MAX)));
            known.untold.insert(own.order(session), (consenting(lock, place_ms), own.clone()));
        }
        (notices, inherited)
    }

    /// The notices for the requests that one at another daemon replaces: those that came before it,
    /// and have no higher number. If one here has a higher number, that daemon gets an answer which
    /// replaces the lower numbers that have come so far.
    pub(super) fn replace_older(&self, newer: &Supersede) -> Notices {
        let mut known = locked(&self.0);
        let higher = known.newer_than(newer).filter(|higher| higher.sequence > newer.sequence);
        if let Some(higher) = higher.cloned() {
            let sequence = higher.sequence.and_then(|number| number.checked_sub(1));
            known.announce(&Supersede { sequence, since_ms: newer.since_ms + 1, ..higher });
        }
        let (notices, place_ms) = known.replace(newer, |order| order.since_ms < newer.since_ms);
        if let Some(place_ms) = place_ms {
            known.vacated.push_front(Vacated { key: newer.key, heir_ms: newer.since_ms, place_ms });
            known.vacated.truncate(NEWER_KEPT_MAX);
        }
        notices
    }

    /// The notice for the request here that inherits a place, if there is one.
    pub(super) fn inherit(&self, Vacated { key, heir_ms, place_ms }: Vacated) -> Notices {
        let mut known = locked(&self.0);
        let heirs_came_ms = heir_ms..=heir_ms.saturating_add(PLACE_PASSED_ON_MS);
        match known.untold.range_mut(Order::all_of(key)).next_back() {
            Some((order, (heir, _))) if heirs_came_ms.contains(&order.since_ms) && heir.place_ms > Some(place_ms) => {
                heir.place_ms = Some(place_ms);
                vec![(order.session, Notice::Inherited(heir.request, place_ms))]
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::locks::Locks;

    fn lock() -> LockName {
        LockName::parse(b"deploy").unwrap()
    }

    /// Daemons of other releases compute the same key.
    #[test]
    fn the_key_is_stable() {
        assert_eq!(Supersede::new(&lock(), "anyone", None, 0, false, "").key, 0xb8e8_171b_ffb9_f780);
    }

    /// A place is for the request that has replaced its waiter, and not for one that comes much
    /// later.
    #[test]
    fn a_vacated_place_is_passed_on_only_briefly() {
        for (since_ms, inherits) in [(999, false), (1000, true), (1500, true), (1001 + PLACE_PASSED_ON_MS, false)] {
            let daemon = Replacements::default();
            let own = Supersede::new(&lock(), "anyone", None, since_ms, false, "");
            daemon.replace_by(SessionId(1), RequestId(0), true, [(&lock(), &own)].into_iter());
            let notices = daemon.inherit(Vacated { key: own.key, heir_ms: 1000, place_ms: 10 });
            assert_eq!(!notices.is_empty(), inherits, "{since_ms}");
        }
    }

    /// Another daemon's request concerns only older ones with its key, once for each kind, and its
    /// text is made fit to be shown.
    #[tokio::test]
    async fn requests_of_other_daemons() {
        let directory = tempfile::tempdir().unwrap();
        let locks = Locks::of_directory(directory.path(), &tokio::runtime::Handle::current());
        let (session, own) = (locks.mailboxes.open().unwrap(), Supersede::new(&lock(), "anyone", None, 50, true, "me"));
        locks.replace_by((session.id, RequestId(0)), None, [(&lock(), &own)].into_iter());
        let by = format!("\n{}", "\u{e4}".repeat(100));
        for (key, since_ms, all, count) in [
            (own.key, 0, true, 0),
            (own.key, 50, true, 0),
            (own.key + 1, 51, true, 0),
            (own.key, 51, false, 1),
            (own.key, 51, false, 0),
            (own.key, 51, true, 1),
        ] {
            assert!(!locks.replacements.is_empty());
            locks.replace_older(&Supersede { key, since_ms, all, by: by.clone(), sequence: None });
            let mut notices = Vec::new();
            session.mailbox.drain_into(&mut notices, 9);
            assert_eq!(notices.len(), count, "{since_ms} {all}");
            let shown = format!(" {}", "\u{e4}".repeat(47));
            assert!(notices.iter().all(|it| matches!(it, Notice::Replaced(it) if *it.by == shown && it.all == all)));
        }
        assert!(locks.replacements.is_empty());
    }

    /// Requests come to two daemons in every order of their numbers, and the daemons exchange what
    /// they announce. Only the last one with the highest number is left, and it has the place of
    /// the first one.
    #[test]
    fn the_highest_number_is_left() {
        let start_ms = now_ms();
        for case in 0..27 * 8_u64 {
            let (daemons, mut left) = ([(); 2].map(|()| Replacements::default()), BTreeMap::new());
            let numbers = [case % 3, case / 3 % 3, case / 9 % 3];
            for (session, number) in (0..).zip(numbers) {
                let own = Supersede::new(&lock(), "anyone", Some(number), start_ms + 10 * session, false, "");
                let daemon = &daemons[usize::from((case / 27) >> session & 1 == 1)];
                let mut notices =
                    daemon.replace_by(SessionId(session), RequestId(0), true, [(&lock(), &own)].into_iter()).0;
                left.insert(SessionId(session), (daemon, own));
                for (from, to) in
                    [(0, 1), (1, 0)].repeat(2).into_iter().map(|(from, to)| (&daemons[from], &daemons[to]))
                {
                    notices.extend(from.recent().iter().flat_map(|newer| to.replace_older(newer)));
                    from.vacated().into_iter().for_each(|vacated| drop(to.inherit(vacated)));
                    for (session, _) in std::mem::take(&mut notices) {
                        left.remove(&session).into_iter().for_each(|(daemon, own)| daemon.remove(session, &own));
                    }
                }
            }
            let newest = (0..).zip(numbers).max_by_key(|(_, number)| *number).unwrap().0;
            assert_eq!(left.keys().collect::<Vec<_>>(), [&SessionId(newest)], "{case}");
            let known = locked(&left[&SessionId(newest)].0.0);
            assert_eq!(known.untold.values().next().unwrap().0.place_ms, Some(start_ms), "{case}");
        }
    }

    /// Recent requests outlive their sessions, but not their time, and their number is bounded.
    #[test]
    fn recent_requests() {
        let (replacements, later_ms) = (Replacements::default(), now_ms() + 3_600_000);
        let add = |key, since_ms, all| {
            let newer = Supersede { key, since_ms, all, by: String::new(), sequence: None };
            replacements.take_over(
                SessionId(1),
                Consenting { lock: lock(), request: RequestId(0), place_ms: None },
                &newer,
            );
            replacements.remove(SessionId(1), &newer);
            newer
        };
        let (all, _covered, last) = (add(1, later_ms, true), add(1, later_ms + 1, false), add(1, later_ms + 2, false));
        add(2, now_ms() - NEWER_KEPT_MS - 1, true);
        assert_eq!(replacements.recent(), [last, all]);
        (0..=NEWER_KEPT_MAX as u64).for_each(|key| drop(add(key, later_ms, true)));
        assert!(replacements.recent().len() == NEWER_KEPT_MAX && replacements.is_empty());
    }
}
