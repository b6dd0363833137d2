//! [`Suspicions`]: apparent deadlocks that count only once they have lasted. The detector calls
//! [`Suspicions::review`] periodically with what all daemons show, and carries out the returned
//! [`Remedy`]s. This file does no I/O and reads no clock.
//!
//! There are three kinds of suspicion:
//!
//! - A request waits for a lock that its own job holds at this daemon. This needs no confirmation
//!   if the job is certain to keep the lock. Otherwise it must last for [`RELEASE_GRACE_MS`].
//! - A request waits for a lock that its own job holds at another daemon. That daemon may not have
//!   written the release yet, so a reading must still show this after [`RELEASE_SHOWN_MS`]. Unless
//!   the job is certain to keep the lock, that time is [`DEADLOCK_CONFIRM_MS`].
//! - Waiting sessions form a cycle. This must last for [`DEADLOCK_CONFIRM_MS`]. If other daemons
//!   are involved, two further readings must confirm it as well.
//!
//! Boards are late, so each other daemon with an [entangled](Party::is_entangled) session in the
//! suspicion must also write its board twice more. It keeps rewriting it while it has such a
//! session. The first write after a suspicion began may still have older data, but the second was
//! collected after the first. So if all sessions are unchanged until then, there was a moment at
//! which all of them were stuck. A daemon that hangs writes nothing, so its board gets nobody
//! refused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::cycles::{describe, session_label};
use super::graph::{Graph, Node};
use crate::access::{Access, Identity};
use crate::daemon::locks::jobs::Enclosing;
use crate::daemon::views::waits::{Party, RemoteWaits, Wait, Waits};
use crate::limits::{BOARD_FRESH_MS, DEADLOCK_CONFIRM_MS, RELEASE_GRACE_MS, RELEASE_SHOWN_MS};
use distrilock_engine::deadlock::{Deadlock, Holder, Selections, can_join, leave_no_room};
use distrilock_engine::pool::Pools;
use distrilock_engine::{Asked, DeadlockKind, SessionId, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::held_around;
use distrilock_protocol::want::is_nested_rank;

/// How often a board has to be written, and the boards to be read, after a suspicion began.
const CONFIRMATIONS: usize = 2;

/// What is to be done with a waiting request of this daemon.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Move it ahead of all waiters, so that it can join the hold of a session that encloses it.
    Promote(Asked),
    /// It is refused for this reason.
    Refuse(Asked, Withdrawal),
}

/// Who holds and who waits at all daemons, at one moment.
pub(super) struct Evidence<'a> {
    pub(super) own: &'a Waits,
    pub(super) boards: &'a [RemoteWaits],
    /// The pools that sessions wait for, as this daemon knows them.
    pub(super) pools: &'a Pools,
    /// Whether a whole lock is paused or reserved.
    pub(super) is_paused: &'a dyn Fn(&LockName) -> bool,
    /// When the boards were read, which tells one reading from another. `None` if they were not.
    pub(super) read: Option<Instant>,
    /// How long before `now_ms` that was. Boards are read only on demand, so it can be days.
    pub(super) read_age_ms: u64,
    pub(super) now_ms: u64,
    pub(super) access: &'a Access,
    pub(super) identity: &'a dyn Fn(SessionId) -> Identity,
}

/// Sessions that seem to keep a request waiting for good.
#[derive(Debug)]
struct Suspicion {
    /// Those sessions, each with the id of its daemon. Any change in them restarts the suspicion.
    parties: Vec<(u64, Party)>,
    since_ms: u64,
    /// The times of the first few readings of the boards that have shown it.
    readings: BTreeSet<Option<Instant>>,
    /// For each other daemon at which one of the sessions may be part of a cycle: the times of the
    /// first few writes of its board that have shown it.
    writings: BTreeMap<u64, BTreeSet<u64>>,
}

impl Suspicion {
    /// Notes that the boards which were `read` at this time show it, with these sessions. Each set
    /// keeps the first sighting and up to [`CONFIRMATIONS`] further ones.
    fn add_sighting(&mut self, read: Option<Instant>, nodes: &[Node<'_>]) {
        if self.readings.len() <= CONFIRMATIONS {
            self.readings.insert(read);
        }
        for node in nodes.iter().filter(|node| node.party.is_entangled()) {
            let Some(board) = node.board else { continue };
            let writings = self.writings.entry(node.daemon).or_default();
            if writings.len() <= CONFIRMATIONS {
                writings.insert(board.written_ms);
            }
        }
    }

    fn is_confirmed(&self, proof: Proof, evidence: &Evidence<'_>) -> bool {
        // Boards show only that it has lasted until they were read.
        let age_ms = if proof.further_readings > 0 { evidence.read_age_ms } else { 0 };
        let has_lasted = evidence.now_ms >= self.since_ms + proof.lasts_ms + age_ms;
        // The first sighting is no confirmation, hence `>`.
        let was_read_again = self.readings.len() > proof.further_readings;
        let was_written_again = self.writings.values().all(|writings| writings.len() > CONFIRMATIONS);
        has_lasted && was_read_again && was_written_again
    }
}

/// What a suspicion is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// This request waits for a lock that its own job holds.
    OwnJob { session: SessionId, request: u64 },
    /// This session is the victim of a cycle.
    Cycle(SessionId),
}

/// What it takes to confirm a suspicion, besides the writes of the other daemons.
#[derive(Clone, Copy, Debug)]
struct Proof {
    /// How long it has to last.
    lasts_ms: u64,
    /// How many readings of the boards have to show it after the first.
    further_readings: usize,
}

#[derive(Debug, Default)]
pub(super) struct Suspicions {
    by_subject: BTreeMap<Subject, Suspicion>,
}

/// One pass over the evidence. The suspicions that it shows again move from `before` to `after`.
struct Review<'a> {
    evidence: &'a Evidence<'a>,
    before: BTreeMap<Subject, Suspicion>,
    after: &'a mut BTreeMap<Subject, Suspicion>,
    /// For each pool, a cache of the members that each request can use.
    selections: BTreeMap<&'a LockName, Selections<'a>>,
    remedies: Vec<Remedy>,
}

impl Suspicions {
    pub(super) fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    /// Returns the remedies for what this evidence confirms. A suspicion that it does not show is
    /// forgotten.
    pub(super) fn review(&mut self, evidence: &Evidence<'_>) -> Vec<Remedy> {
        let before = std::mem::take(&mut self.by_subject);
        let selections = evidence.pools.iter().map(|(name, pool)| (name, Selections::new(pool))).collect();
        let mut review = Review { evidence, before, after: &mut self.by_subject, selections, remedies: Vec::new() };
        let graph = Graph::new(evidence.own, evidence.boards);
        // A node without a board is a session of this daemon.
        for (at, node) in graph.nodes().filter(|(_, node)| node.board.is_none()) {
            let enclosing = graph.enclosing(at);
            for wait in &node.party.waits {
                review.check_wait_within_job(&graph, node, &enclosing, wait);
            }
        }
        // A remedy changes the queues, so cycles have to wait for the next review.
        if review.remedies.is_empty() {
            // All daemons have to find the same victim, so this one uses only what it shows them.
            let shown = evidence.own.shown(evidence.now_ms);
            let graph = Graph::new(&shown, evidence.boards);
            for deadlock in &graph.deadlocks(evidence.pools, evidence.is_paused) {
                review.check_cycle(&graph, deadlock);
            }
        }
        review.remedies
    }
}

impl<'a> Review<'a> {
    /// Checks a wait of the session `inner` for a lock that its `enclosing` sessions may hold. The
    /// request is refused if they leave no room for it, and promoted if it can join one of them.
    /// Unlike in a cycle, a time limit of the wait makes no difference.
    fn check_wait_within_job(&mut self, graph: &Graph<'_>, inner: Node<'_>, enclosing: &[Enclosing], wait: &'a Wait) {
        let mut holds = Vec::new();
        for outer in enclosing {
            if let Some(holder) = graph.holder(outer.session, &wait.lock) {
                holds.push((*outer, holder));
            }
        }
        let session = inner.party.session;
        let is_certain = holds.iter().all(|(outer, _)| outer.is_certain);
        if self.is_shut_out(inner.party, wait, &holds) {
            let outers: Vec<Node<'_>> = holds.iter().map(|(outer, _)| graph.node(outer.session)).collect();
            let is_remote = outers.iter().any(|outer| outer.board.is_some());
            // An enclosing session that is not certain to keep its locks gets time to release them.
            let lasts_ms = match (is_certain, is_remote) {
                (true, false) => 0,
                (true, true) => RELEASE_SHOWN_MS,
                (false, false) => RELEASE_GRACE_MS,
                (false, true) => DEADLOCK_CONFIRM_MS,
            };
            let proof = Proof { lasts_ms, further_readings: usize::from(is_remote) };
            let is_confirmed = self.record(Subject::OwnJob { session, request: wait.request.0 }, &outers, proof);
            if is_confirmed {
                let why = Withdrawal::Deadlock(held_around(&wait.lock).into(), DeadlockKind::HeldAround);
                self.remedies.push(Remedy::Refuse(asked(session, wait), why));
            }
        } else if !is_nested_rank(wait.rank, wait.since_ms) && self.may_join(graph, session, wait, &holds) {
            // A request that has the rank of a nested one already needs no promotion.
            self.remedies.push(Remedy::Promote(asked(session, wait)));
        }
    }

    /// Whether a wait cannot be granted as long as these enclosing sessions keep their holds.
    fn is_shut_out(&mut self, inner: &Party, wait: &'a Wait, holds: &[(Enclosing, Holder)]) -> bool {
        let holders: Vec<Holder> = holds.iter().map(|(_, holder)| holder.clone()).collect();
        if leave_no_room(&holders, wait.extent()) {
            return true;
        }
        // Slots and members of a pool count only if all these holders will keep them. Otherwise the
        // request goes on waiting, even beyond the time that `check_wait_within_job` gives the
        // holders of other locks. A command that waits with a limit is left to time out.
        let will_keep = |outer: &Enclosing| outer.is_certain || (outer.is_around_command && !inner.has_deadline);
        if holds.is_empty() || !holds.iter().all(|(outer, _)| will_keep(outer)) {
            return false;
        }
        let Some(pool) = self.selections.get_mut(&wait.lock) else { return false };
        let Some(labels) = wait.labels() else { return false };
        pool.leave_no_room(&holders, wait.take, labels)
    }

    /// Whether a waiting session could hold the lock beside an enclosing one that lets it pass the
    /// other waiters.
    ///
    /// A promotion needs no confirmation, and passes pauses too. So a hold at another daemon does
    /// not count if the reading was already out of date when the request came: it may have ended
    /// long ago.
    fn may_join(&self, graph: &Graph<'_>, session: SessionId, wait: &Wait, holds: &[(Enclosing, Holder)]) -> bool {
        let extent = wait.extent();
        let evidence = self.evidence;
        let waited_ms = evidence.now_ms.saturating_sub(wait.since_ms);
        let is_reading_current = evidence.read_age_ms <= waited_ms + BOARD_FRESH_MS;
        holds.iter().any(|(outer, holder)| {
            let is_own = graph.node(outer.session).board.is_none();
            (is_own || is_reading_current)
                && can_join(holder, extent)
                && outer.lets_pass(evidence.access, &(evidence.identity)(session), &wait.lock, extent)
        })
    }

    /// Checks a cycle. Only the daemon of its victim breaks it.
    fn check_cycle(&mut self, graph: &Graph<'_>, Deadlock { victim, cycle, stuck }: &Deadlock) {
        let Node { party, board: None, .. } = graph.node(victim.session) else { return };
        let nodes: Vec<Node<'_>> = stuck.iter().map(|at| graph.node(*at)).collect();
        let is_remote = nodes.iter().any(|node| node.board.is_some());
        let further_readings = if is_remote { CONFIRMATIONS } else { 0 };
        let proof = Proof { lasts_ms: DEADLOCK_CONFIRM_MS, further_readings };
        let is_confirmed = self.record(Subject::Cycle(party.session), &nodes, proof);
        if !is_confirmed {
            return;
        }
        let label_of = |at| {
            let Node { party, board, .. } = graph.node(at);
            let at_host = board.map(|board| format!(" at {}", board.node)).unwrap_or_default();
            session_label(party.name.as_deref(), &format!("{}{at_host}", party.session))
        };
        let why = describe(cycle, self.evidence.access, &(self.evidence.identity)(party.session), label_of);
        // All of the victim's waits are stuck, and each would take as long again to confirm.
        for wait in &party.waits {
            self.remedies.push(Remedy::Refuse(asked(party.session, wait), why.clone()));
        }
    }

    /// Records that the evidence shows a suspicion that rests on these sessions. Returns whether it
    /// is confirmed: they have stayed the same for the whole `proof`, and each of their daemons has
    /// written its board often enough.
    fn record(&mut self, subject: Subject, nodes: &[Node<'_>], proof: Proof) -> bool {
        let now_ms = self.evidence.now_ms;
        let parties: Vec<(u64, Party)> = nodes.iter().map(|node| (node.daemon, node.party.clone())).collect();
        let mut suspicion = match self.before.remove(&subject) {
            Some(known) if known.parties == parties => known,
            _ => Suspicion { parties, since_ms: now_ms, readings: BTreeSet::new(), writings: BTreeMap::new() },
        };
        suspicion.add_sighting(self.evidence.read, nodes);
        let is_confirmed = suspicion.is_confirmed(proof, self.evidence);
        self.after.insert(subject, suspicion);
        is_confirmed
    }
}

fn asked(session: SessionId, wait: &Wait) -> Asked {
    Asked { name: wait.lock.clone(), session, request: wait.request }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;

    /// A session that holds one lock and waits for another.
    fn party(holds: &str, waits: &str, request: u64) -> Value {
        json!({"session": 1, "holds": [{"lock": holds, "mode": "Exclusive", "slots": 0, "since_ms": 0}],
            "waits": [{"lock": waits, "mode": "Exclusive", "take": 0, "since_ms": 0, "request": request, "rank": 0}]})
    }

    fn waits(daemon: u64, party: &Value) -> Waits {
        serde_json::from_value(json!({"daemon": daemon, "sessions": [party]})).unwrap()
    }

    /// The second at which daemon `own` refuses its session, if it reads the board of daemon 5 each
    /// second for a minute. `board` says when that was written, and its request's number.
    fn refused_at(own: u64, board: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let (mut suspicions, begun, access) = (Suspicions::default(), Instant::now(), Access::without_rules());
        let own = waits(own, &party("a", "b", 0));
        (0..60).find(|second| {
            let (written_ms, request) = board(*second);
            let waits = waits(5, &party("b", "a", request));
            let boards = &[RemoteWaits { node: "db2".into(), written_ms, behind_ms: 0, waits }];
            let (read, now_ms) = (Some(begun + Duration::from_secs(*second)), 10_000 + second * 1000);
            let (pools, identity) = (&Pools::new(), &|_| Identity::default());
            let evidence = Evidence {
                own: &own,
                boards,
                pools,
                is_paused: &|_| false,
                read,
                read_age_ms: 0,
                now_ms,
                access: &access,
                identity,
            };
            !suspicions.review(&evidence).is_empty()
        })
    }

    /// Only one of two daemons refuses, and only after the other has confirmed its part twice.
    #[test]
    fn a_cycle_needs_confirmation() {
        assert_eq!(refused_at(9, |second| (second, 0)), Some(DEADLOCK_CONFIRM_MS / 1000));
        assert_eq!(refused_at(9, |second| (second / 10, 0)), Some(20));
        assert_eq!(refused_at(1, |second| (second, 0)), None, "the other daemon refuses");
    }

    /// A job holds `a`, and a session within it waits for `b`, whose holder waits for `a`. That is
    /// no deadlock if the job may release `a` first, or if a wait has a limit.
    #[test]
    fn a_cycle_that_may_end_by_itself_is_no_deadlock() {
        for (encloses, has_deadline, count) in [("all", false, 1), ("some", false, 0), ("all", true, 0)] {
            let (job, mut other) = (party("a", "b", 0), party("b", "a", 0));
            other["has_deadline"] = json!(has_deadline);
            let outer = json!({"session": 2, "holds": job["holds"], "job": {"identity": 0, "key": [7, encloses]}});
            let inner = json!({"session": 3, "waits": job["waits"], "job": {"identity": 0, "within": [7]}});
            let own = serde_json::from_value(json!({"daemon": 1, "sessions": [other, outer, inner]})).unwrap();
            assert_eq!(
                Graph::new(&own, &[]).deadlocks(&Pools::new(), &|_| false).len(),
                count,
                "{encloses} {has_deadline}"
            );
        }
    }

    /// A reading that was fresh when the request came stays good enough, however long that waits.
    #[test]
    fn an_old_reading_promotes_nobody() {
        let hold = json!({"lock": "a", "mode": "Shared", "slots": 0, "since_ms": 0});
        let wait = json!({"lock": "a", "mode": "Shared", "take": 0, "since_ms": 60_000, "request": 0, "rank": 60_000});
        let outer = json!({"session": 1, "holds": [hold], "job": {"identity": 0, "key": [7, "all"]}});
        let inner = json!({"session": 2, "waits": [wait], "job": {"identity": 0, "within": [7]}});
        let own = waits(1, &inner);
        let boards = [RemoteWaits { node: "db2".into(), written_ms: 0, behind_ms: 0, waits: waits(5, &outer) }];
        let is_promoted = |read_age_ms| {
            let evidence = Evidence {
                own: &own,
                boards: &boards,
                pools: &Pools::new(),
                is_paused: &|_| false,
                read: Some(Instant::now()),
                read_age_ms,
                now_ms: 65_000,
                access: &Access::without_rules(),
                identity: &|_| Identity::default(),
            };
            matches!(Suspicions::default().review(&evidence)[..], [Remedy::Promote(_)])
        };
        assert!(is_promoted(0));
        assert!(is_promoted(5000 + BOARD_FRESH_MS));
        assert!(!is_promoted(5001 + BOARD_FRESH_MS));
    }

    /// The board of a daemon that hangs refuses nobody, nor does a session that keeps asking again.
    #[test]
    fn stale_or_changing_boards_refuse_nobody() {
        assert_eq!(refused_at(9, |second| (second.min(1), 0)), None);
        assert_eq!(refused_at(9, |second| (second, second / 2)), None);
    }

    /// When a wait for a lock of its own job is refused, if it is reviewed every 100 ms. The job is
    /// at this daemon or another, whose board is read again every `read_every_ms`.
    fn refused_within_job_at_ms(encloses: &str, is_remote: bool, read_every_ms: u64) -> Option<u64> {
        let job = party("a", "a", 0);
        let outer = json!({"session": 2, "holds": job["holds"], "job": {"identity": 0, "key": [7, encloses]}});
        let inner = json!({"session": 3, "waits": job["waits"], "job": {"identity": 0, "within": [7]}});
        let sessions = if is_remote { json!([inner]) } else { json!([outer, inner]) };
        let own = serde_json::from_value(json!({"daemon": 1, "sessions": sessions})).unwrap();
        let (mut suspicions, begun, access) = (Suspicions::default(), Instant::now(), Access::without_rules());
        (0..600).map(|round| round * 100).find(|ms| {
            let board = RemoteWaits { node: "db2".into(), written_ms: *ms, behind_ms: 0, waits: waits(5, &outer) };
            let evidence = Evidence {
                own: &own,
                boards: &if is_remote { vec![board] } else { Vec::new() },
                pools: &Pools::new(),
                is_paused: &|_| false,
                read: Some(begun + Duration::from_millis(ms - ms % read_every_ms)),
                read_age_ms: ms % read_every_ms,
                now_ms: 10_000 + ms,
                access: &access,
                identity: &|_| Identity::default(),
            };
            !suspicions.review(&evidence).is_empty()
        })
    }

    /// A job that may release its lock first gets time for that, and a board may be out of date.
    #[test]
    fn a_wait_for_the_own_job_is_refused_only_when_that_is_certain() {
        assert_eq!(refused_within_job_at_ms("all", false, 100), Some(0));
        assert_eq!(refused_within_job_at_ms("some", false, 100), Some(RELEASE_GRACE_MS));
        assert_eq!(refused_within_job_at_ms("some", true, 100), Some(DEADLOCK_CONFIRM_MS));
        assert_eq!(refused_within_job_at_ms("all", true, 100), Some(RELEASE_SHOWN_MS));
        assert_eq!(refused_within_job_at_ms("all", true, RELEASE_SHOWN_MS - 100), Some(2 * RELEASE_SHOWN_MS - 200));
        assert_eq!(refused_within_job_at_ms("all", true, 9000), Some(9000));
    }
}
