//! [`Graph`]: who waits for whom at all daemons, as far as their boards show it. `suspicions`
//! builds one for each review, and asks it for the deadlocks.
//!
//! The engine's search for deadlocks takes the queues of one daemon. So this file numbers the
//! sessions of all daemons, and merges their holds and waits into one queue for each lock:
//!
//! | daemon | session | holds | waits for | its number here |
//! |---|---|---|---|---|
//! | 17 | 5 | `a` | `b` | 0 |
//! | 42 | 5 | `b` | `a` | 1 |
//!
//! The queue of `a` then has the holder 0 and the waiter 1, and that of `b` the reverse, which is a
//! cycle. Every daemon that has read the same boards gets the same numbers, and so the same request
//! to refuse, the *victim*. Only the victim's daemon acts, so a cycle costs one request.

use std::collections::{BTreeMap, BTreeSet};

use super::cycles::{Enclosed, nesting, victims};
use super::ties::{Lane, may_continue};
use crate::daemon::locks::jobs::{Enclosing, Fingerprint};
use crate::daemon::views::waits::{Party, RemoteWaits, Wait, Waits};
use crate::limits::ORDER_DOUBT_MS;
use distrilock_engine::deadlock::{Deadlock, Holder, Queue, Waiting};
use distrilock_engine::pool::Pools;
use distrilock_engine::time::Moment;
use distrilock_engine::{Mode, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::Share;

/// A session of any daemon. `board` is where it was found, or `None` for one of this daemon.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node<'a> {
    pub(super) daemon: u64,
    /// What it holds and waits for.
    pub(super) party: &'a Party,
    pub(super) board: Option<&'a RemoteWaits>,
}

impl Node<'_> {
    fn waiter(&self, session: SessionId, wait: &Wait) -> Waiting {
        // The search refuses the youngest request of a cycle, but daemons would not agree on real
        // times. So `since` is 1 for a session that others may wait for, and 0 for the rest. The
        // victim is then one of the former, whose daemon is sure to be searching too: it repeats
        // `Deadlocks::review` for as long as it has such a session.
        let since = Moment(u64::from(self.party.is_entangled()));
        // Convert the rank to this daemon's clock.
        let rank = wait.rank.saturating_add(self.board.map_or(0, |board| board.behind_ms));
        Waiting {
            session,
            request: wait.request,
            mode: wait.mode,
            take: wait.take,
            room: wait.room,
            wanted: wait.labels().map(|labels| Share::wanted(wait.take, labels.clone()).into()),
            since,
            rank,
        }
    }
}

/// The sessions of all daemons. Their own ids are unique only within a daemon, so in this type's
/// methods a [`SessionId`] is an index into `nodes`.
#[derive(Debug)]
pub(super) struct Graph<'a> {
    nodes: Vec<Node<'a>>,
    /// The session that has each *job key*. A session that runs within the job of another, as when
    /// one `distrilock run` starts another, names that outer session by its key.
    by_key: BTreeMap<Fingerprint, SessionId>,
}

impl<'a> Graph<'a> {
    /// Joins this daemon's `own` sessions with those on the `boards` of the others.
    pub(super) fn new(own: &'a Waits, boards: &'a [RemoteWaits]) -> Self {
        let others = boards.iter().filter(|board| board.waits.daemon != own.daemon);
        let mut nodes = Vec::new();
        for (waits, board) in others.map(|board| (&board.waits, Some(board))).chain([(own, None)]) {
            nodes.extend(waits.sessions.iter().map(|party| Node { daemon: waits.daemon, party, board }));
        }
        // This gives the sessions the same order at every daemon, and each only one number, even if
        // the boards repeat it.
        nodes.sort_by_key(|node| (node.daemon, node.party.session));
        nodes.dedup_by_key(|node| (node.daemon, node.party.session));
        let mut by_key = BTreeMap::new();
        for (index, node) in (0..).zip(&nodes) {
            if let Some(job) = &node.party.job
                && let Some((key, _)) = job.key
            {
                by_key.insert(key, SessionId(index));
            }
        }
        Self { nodes, by_key }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = (SessionId, Node<'a>)> {
        (0..).map(SessionId).zip(self.nodes.iter().copied())
    }

    pub(super) fn node(&self, at: SessionId) -> Node<'a> {
        self.nodes[usize::try_from(at.0).expect("it is an index of the list")]
    }

    /// The sessions within whose jobs this one runs, at any daemon.
    pub(super) fn enclosing(&self, at: SessionId) -> Vec<Enclosing> {
        let Some(inner) = &self.node(at).party.job else { return Vec::new() };
        let mut enclosing = Vec::new();
        for key in &inner.within {
            if let Some(&outer) = self.by_key.get(key)
                && outer != at
                && let Some(job) = &self.node(outer).party.job
            {
                enclosing.push(job.around(outer, inner));
            }
        }
        enclosing
    }

    pub(super) fn holder(&self, session: SessionId, lock: &LockName) -> Option<Holder> {
        let hold = self.node(session).party.holds.iter().find(|hold| hold.lock == *lock)?;
        Some(hold.holder(session))
    }

    /// Finds the deadlocks. A cycle is not one if it may end by itself: through a wait with a time
    /// limit, or a session that may release its locks before those within it have ended.
    ///
    /// This is more cautious than `choose_victims`, which breaks a cycle of plain holds and waits
    /// within one daemon in spite of time limits.
    pub(super) fn deadlocks(&self, pools: &Pools, is_paused: &dyn Fn(&LockName) -> bool) -> Vec<Deadlock> {
        let enclosed = self.certainly_enclosed();
        let with_time_limit: BTreeSet<_> =
            self.nodes().filter(|(_, node)| node.party.has_deadline).map(|(at, _)| at).collect();
        let queues = self.queues(is_paused);
        let all_nesting = nesting(&enclosed, |_| true);
        // A session is not stuck either if an unknown order of equal ranks may let it go first.
        let not_stuck = may_continue(&queues, pools, &all_nesting, &with_time_limit, |waiter| self.lane(waiter));
        victims(queues, pools, &enclosed, &not_stuck)
    }

    /// For each session that waits: the enclosing sessions that are certain to keep their locks
    /// until it has ended.
    fn certainly_enclosed(&self) -> Enclosed {
        let mut enclosed = Enclosed::new();
        for (at, node) in self.nodes() {
            if !node.party.waits.is_empty() {
                let mut enclosing = self.enclosing(at);
                enclosing.retain(|outer| outer.is_certain);
                enclosed.insert(at, enclosing);
            }
        }
        enclosed
    }

    /// Returns what orders a waiter among those of the same rank, if its board says so: the number
    /// of its daemon's page in the queue of all daemons, and its order of arrival at that daemon.
    fn tie_break(&self, waiter: &Waiting) -> Option<(usize, u32)> {
        let waits = &self.node(waiter.session).party.waits;
        waits.iter().find(|wait| wait.request == waiter.request)?.tie_break
    }

    /// Whether a waiter's order among those of the same rank is known.
    fn lane(&self, waiter: &Waiting) -> Lane {
        match self.tie_break(waiter) {
            Some(_) => Lane::Ordered,
            None => Lane::Alone(waiter.session),
        }
    }

    /// Merges the waiters and holders of all daemons into one queue for each lock that is waited
    /// for.
    fn queues(&self, is_paused: &dyn Fn(&LockName) -> bool) -> Vec<Queue> {
        let mut queues: BTreeMap<&LockName, Queue> = BTreeMap::new();
        for (session, node) in self.nodes() {
            for wait in &node.party.waits {
                let new = || Queue { name: wait.lock.clone(), holders: Vec::new(), waiters: Vec::new() };
                queues.entry(&wait.lock).or_insert_with(new).waiters.push(node.waiter(session, wait));
            }
        }
        for (session, node) in self.nodes() {
            for hold in &node.party.holds {
                if let Some(queue) = queues.get_mut(&hold.lock) {
                    queue.holders.push(hold.holder(session));
                }
            }
        }
        for queue in queues.values_mut() {
            self.sort_waiters(queue, is_paused);
        }
        queues.into_values().collect()
    }

    /// Puts the waiters of a queue in the order in which they are served, the lowest rank first.
    fn sort_waiters(&self, queue: &mut Queue, is_paused: &dyn Fn(&LockName) -> bool) {
        queue.waiters.sort_by_cached_key(|waiter| (waiter.rank, self.lane(waiter), self.tie_break(waiter)));
        // In a pause, a reader waits even if it is first, so its waiting says nothing of the order.
        if queue.holders.iter().any(|holder| holder.mode == Mode::Shared) && !is_paused(&queue.name) {
            self.move_readers_behind_first_writer(&mut queue.waiters);
        }
    }

    /// Corrects the order of the `waiters` for a lock that is held shared. Ranks from boards may be
    /// off by [`ORDER_DOUBT_MS`], so a reader may seem to be just ahead of the writer that it waits
    /// behind. A reader that is really ahead of all writers has usually been granted. The order at
    /// one daemon is exact, so only a writer at another daemon than the reader's is in doubt.
    ///
    /// The move can split the requests of one rank and lane, which `may_continue` expects together.
    /// It then takes each part for a tie or a lane of its own. That adds no deadlock, since it only
    /// clears sessions of being stuck.
    fn move_readers_behind_first_writer(&self, waiters: &mut [Waiting]) {
        let is_writer = |waiter: &Waiting| waiter.mode != Mode::Shared;
        let Some(first_writer) = waiters.iter().position(is_writer) else { return };
        let writer_rank = waiters[first_writer].rank;
        // The readers may wait only for another writer of about that rank. If that one has a time
        // limit, they may be granted when it leaves. A later review shows whether they are.
        for waiter in &waiters[first_writer..] {
            let is_near = waiter.rank < writer_rank.saturating_add(ORDER_DOUBT_MS);
            if is_near && is_writer(waiter) && self.node(waiter.session).party.has_deadline {
                return;
            }
        }
        // A reader that is known to be first may wait for something that the graph lacks, such as
        // a writer at a daemon without a board, and is granted when that has gone.
        let daemon_of = |waiter: &Waiting| self.node(waiter.session).daemon;
        let writer_daemon = daemon_of(&waiters[first_writer]);
        let writer_elsewhere = waiters.iter().find(|waiter| is_writer(waiter) && daemon_of(waiter) != writer_daemon);
        let may_be_behind = |reader: &Waiting| {
            let doubt_ends = reader.rank.saturating_add(ORDER_DOUBT_MS);
            if daemon_of(reader) == writer_daemon {
                return writer_elsewhere.is_some_and(|writer| writer.rank < doubt_ends);
            }
            writer_rank < doubt_ends
        };
        let Some(first_moved) = waiters[..first_writer].iter().position(may_be_behind) else { return };
        waiters[first_moved..=first_writer].rotate_right(1);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn party(session: u64, lock: &str, mode: &str, rank: i64) -> Value {
        let wait = json!({"lock": lock, "mode": mode, "take": 0, "since_ms": 0, "request": 0, "rank": rank});
        json!({"session": session, "waits": [wait]})
    }

    fn holding(mut party: Value, lock: &str, mode: &str) -> Value {
        party["holds"] = json!([{"lock": lock, "mode": mode, "slots": 0, "since_ms": 0}]);
        party
    }

    /// A reader with the rank 5000 holds `x` and waits for `db`, whose shared holder waits for `x`.
    /// So it is stuck if it stands behind a writer that stays. Writers have these ranks.
    fn is_deadlock(staying: i64, with_time_limit: Option<i64>) -> bool {
        is_deadlock_with_pauses(staying, with_time_limit, &[])
    }

    fn is_deadlock_with_pauses(staying: i64, with_time_limit: Option<i64>, paused: &[&str]) -> bool {
        let reader = holding(party(1, "db", "Shared", 5000), "x", "Exclusive");
        let holder = holding(party(1, "x", "Exclusive", 0), "db", "Shared");
        let mut elsewhere = vec![holder, party(2, "db", "Exclusive", staying)];
        if let Some(rank) = with_time_limit {
            elsewhere.push(party(3, "db", "Exclusive", rank));
        }
        let own: Waits = serde_json::from_value(json!({"daemon": 2, "sessions": [reader]})).unwrap();
        let mut waits: Waits = serde_json::from_value(json!({"daemon": 1, "sessions": elsewhere})).unwrap();
        if let Some(writer) = waits.sessions.get_mut(2) {
            writer.has_deadline = true;
        }
        let boards = [RemoteWaits { node: "db2".into(), written_ms: 0, behind_ms: 0, waits }];
        !Graph::new(&own, &boards).deadlocks(&Pools::new(), &|lock| paused.contains(&lock.as_str())).is_empty()
    }

    /// The only writer seems to have come just after the reader, or long after it.
    #[test]
    fn a_waiting_reader_is_behind_a_writer_of_about_its_rank() {
        assert!(is_deadlock(4900, None));
        assert!(is_deadlock(5100, None));
        assert!(!is_deadlock(6100, None));
    }

    /// The reader may wait only for a writer that will give up, and is then granted.
    #[test]
    fn a_reader_is_not_refused_for_a_writer_that_came_after_it() {
        for rank in [1000, 4900, 5050, 5200] {
            assert!(!is_deadlock(5100, Some(rank)), "{rank}");
        }
        assert!(is_deadlock(4900, Some(4800)));
    }

    /// The reader may wait only for the end of the pause, unless a writer has come before it.
    #[test]
    fn a_reader_is_not_refused_for_waiting_in_a_pause() {
        assert!(!is_deadlock_with_pauses(5100, None, &["db"]));
        assert!(is_deadlock_with_pauses(4900, None, &["db"]));
        assert!(is_deadlock_with_pauses(5100, None, &["x"]));
    }

    /// The same cycle, with one writer at the reader's own daemon, and perhaps one at another.
    fn is_deadlock_beside_writer(own_writer: i64, writer_elsewhere: Option<i64>) -> bool {
        let reader = holding(party(1, "db", "Shared", 5000), "x", "Exclusive");
        let own = [reader, party(2, "db", "Exclusive", own_writer)];
        let mut elsewhere = vec![holding(party(1, "x", "Exclusive", 0), "db", "Shared")];
        if let Some(rank) = writer_elsewhere {
            elsewhere.push(party(2, "db", "Exclusive", rank));
        }
        let own: Waits = serde_json::from_value(json!({"daemon": 2, "sessions": own})).unwrap();
        let waits: Waits = serde_json::from_value(json!({"daemon": 1, "sessions": elsewhere})).unwrap();
        let boards = [RemoteWaits { node: "db2".into(), written_ms: 0, behind_ms: 0, waits }];
        !Graph::new(&own, &boards).deadlocks(&Pools::new(), &|_| false).is_empty()
    }

    /// The reader waits for a writer that no board shows. Its own daemon knows that it goes before
    /// the writer that came next.
    #[test]
    fn a_reader_stays_ahead_of_a_later_writer_at_its_own_daemon() {
        assert!(!is_deadlock_beside_writer(5100, None));
        assert!(!is_deadlock_beside_writer(5100, Some(6100)));
    }

    #[test]
    fn a_later_writer_at_the_readers_daemon_hides_no_deadlock() {
        assert!(is_deadlock_beside_writer(4900, None));
        assert!(is_deadlock_beside_writer(5100, Some(4900)));
        assert!(is_deadlock_beside_writer(5100, Some(5200)));
    }
}
