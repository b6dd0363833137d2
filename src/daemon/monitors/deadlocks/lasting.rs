//! [`Lasting`]: what is uncertain at first sight, and is decided once it has lasted. That is all
//! that involves other daemons, whose boards are late, and all that rests on a session which may
//! release its locks before those within it have ended. No I/O and no clock: it is given both.
//!
//! A daemon writes its board again and again while one of its sessions may be part of a cycle. Of
//! two writings after a suspicion began, the second one was collected after that, too. So if all
//! sessions are the same until then, there was a moment at which all of them were stuck. A daemon
//! that hangs confirms nothing, and nobody is refused on its word.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use super::cycles::{called, describe};
use super::graph::{Graph, Node};
use crate::access::{Access, Identity};
use crate::daemon::locks::jobs::Enclosing;
use crate::daemon::views::waits::{Party, RemoteWaits, Wait, Waits};
use crate::limits::{DEADLOCK_CONFIRM_MS, RELEASE_GRACE_MS};
use distrilock_engine::deadlock::{Deadlock, Holder, Selections, can_join, leave_no_room};
use distrilock_engine::pool::Pools;
use distrilock_engine::{Asked, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::held_around;
use distrilock_protocol::want::is_nested_rank;

/// How often a board has to be written, and the boards to be read, after a suspicion began.
const CONFIRMATIONS: usize = 2;

/// What is to be done with a waiting request of this daemon.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It goes before all waiters.
    Promote(Asked),
    /// It is refused with this message.
    Refuse(Asked, String),
}

/// What is known at one moment.
pub(super) struct Evidence<'a> {
    pub(super) own: &'a Waits,
    pub(super) boards: &'a [RemoteWaits],
    /// The pools that sessions wait for, as this daemon knows them.
    pub(super) pools: &'a Pools,
    /// When the boards were read.
    pub(super) read: Option<Instant>,
    pub(super) now_ms: u64,
    pub(super) access: &'a Access,
    pub(super) identity: &'a dyn Fn(SessionId) -> Identity,
}

/// Sessions that seem to keep a request waiting for good.
#[derive(Debug)]
struct Suspicion {
    /// They, with their daemons, as they have been all the time.
    parties: Vec<(u64, Party)>,
    since_ms: u64,
    /// The readings that have shown it.
    readings: BTreeSet<Option<Instant>>,
    /// The writings that have, for each other daemon at which one of them is entangled.
    writings: BTreeMap<u64, BTreeSet<u64>>,
}

/// What a suspicion is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    OwnJob(SessionId, u64),
    Cycle(SessionId),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Lasting {
    suspicions: BTreeMap<Subject, Suspicion>,
}

/// One look at the evidence.
struct Round<'a> {
    evidence: &'a Evidence<'a>,
    before: BTreeMap<Subject, Suspicion>,
    after: &'a mut BTreeMap<Subject, Suspicion>,
    selections: BTreeMap<&'a LockName, Selections<'a>>,
    verdicts: Vec<Verdict>,
}

impl Lasting {
    /// Whether something waits for confirmation.
    pub(super) fn suspects(&self) -> bool {
        !self.suspicions.is_empty()
    }

    /// Decides what can be decided. A suspicion that this evidence does not show is forgotten.
    pub(super) fn judge(&mut self, evidence: &Evidence<'_>) -> Vec<Verdict> {
        let before = std::mem::take(&mut self.suspicions);
        let selections = evidence.pools.iter().map(|(name, pool)| (name, Selections::new(pool))).collect();
        let mut round = Round { evidence, before, after: &mut self.suspicions, selections, verdicts: Vec::new() };
        let graph = Graph::new(evidence.own, evidence.boards);
        for (at, node) in graph.nodes().filter(|(_, node)| node.board.is_none()) {
            let enclosing = graph.enclosing(at);
            node.party.waits.iter().for_each(|wait| round.within_job(&graph, node, &enclosing, wait));
        }
        if round.verdicts.is_empty() {
            // Of this daemon, only what the others see.
            let shown = evidence.own.shown(evidence.now_ms);
            let graph = Graph::new(&shown, evidence.boards);
            graph.deadlocks(evidence.pools).iter().for_each(|deadlock| round.cycle(&graph, deadlock));
        }
        round.verdicts
    }
}

impl<'a> Round<'a> {
    /// A wait for a lock that enclosing sessions may hold.
    fn within_job(&mut self, graph: &Graph<'_>, inner: Node<'_>, enclosing: &[Enclosing], wait: &'a Wait) {
        let hold = |outer: &Enclosing| Some((*outer, graph.holder(outer.session, &wait.lock)?));
        let holds: Vec<(Enclosing, Holder)> = enclosing.iter().filter_map(hold).collect();
        let (session, extent, evidence) = (inner.party.session, wait.extent(), self.evidence);
        let passes = |(outer, holder): &(Enclosing, Holder)| {
            can_join(holder, extent)
                && outer.lets_pass(evidence.access, &(evidence.identity)(session), &wait.lock, extent)
        };
        let holders: Vec<Holder> = holds.iter().map(|(_, holder)| holder.clone()).collect();
        let is_certain = holds.iter().all(|(outer, _)| outer.is_certain);
        let pool = self.selections.get_mut(&wait.lock).zip(wait.labels()).filter(|_| is_certain && !holds.is_empty());
        if leave_no_room(&holders, extent)
            || pool.is_some_and(|(pool, labels)| pool.leave_no_room(&holders, wait.take, labels))
        {
            let outers = || holds.iter().map(|(outer, _)| graph.node(outer.session));
            let is_remote = outers().any(|outer| outer.board.is_some());
            let lasts_ms = match (is_certain, is_remote) {
                (true, _) => 0,
                (false, false) => RELEASE_GRACE_MS,
                (false, true) => DEADLOCK_CONFIRM_MS,
            };
            if self.has_lasted(Subject::OwnJob(session, wait.request.0), outers(), lasts_ms, usize::from(is_remote)) {
                self.verdicts.push(Verdict::Refuse(asked(session, wait), held_around(&wait.lock)));
            }
        } else if !is_nested_rank(wait.rank, wait.since_ms) && holds.iter().any(passes) {
            self.verdicts.push(Verdict::Promote(asked(session, wait)));
        }
    }

    /// A cycle, which the daemon of its victim breaks.
    fn cycle(&mut self, graph: &Graph<'_>, Deadlock { victim, cycle, stuck }: &Deadlock) {
        let Node { party, board: None, .. } = graph.node(victim.session) else { return };
        let nodes = || stuck.iter().map(|at| graph.node(*at));
        let readings = if nodes().any(|node| node.board.is_some()) { CONFIRMATIONS } else { 0 };
        if !self.has_lasted(Subject::Cycle(party.session), nodes(), DEADLOCK_CONFIRM_MS, readings) {
            return;
        }
        let called = |at| {
            let Node { party, board, .. } = graph.node(at);
            let place = board.map(|board| format!(" at {}", board.node)).unwrap_or_default();
            called(party.name.as_deref(), &format!("{}{place}", party.session))
        };
        let message = describe(cycle, self.evidence.access, &(self.evidence.identity)(party.session), called);
        // All of them are stuck, and each would take as long again.
        self.verdicts
            .extend(party.waits.iter().map(|wait| Verdict::Refuse(asked(party.session, wait), message.clone())));
    }

    /// Notes a suspicion that rests on these sessions. Returns whether they have been the same for
    /// this long, in so many further readings, and as their daemons have confirmed.
    fn has_lasted<'n>(
        &mut self,
        subject: Subject,
        nodes: impl Iterator<Item = Node<'n>>,
        lasts_ms: u64,
        readings: usize,
    ) -> bool {
        let (nodes, now_ms) = (nodes.collect::<Vec<_>>(), self.evidence.now_ms);
        let parties: Vec<(u64, Party)> = nodes.iter().map(|node| (node.daemon, node.party.clone())).collect();
        let known = self.before.remove(&subject).filter(|known| known.parties == parties);
        let new = || Suspicion { parties, since_ms: now_ms, readings: BTreeSet::new(), writings: BTreeMap::new() };
        let mut suspicion = known.unwrap_or_else(new);
        if suspicion.readings.len() <= CONFIRMATIONS {
            suspicion.readings.insert(self.evidence.read);
        }
        for node in nodes.iter().filter(|node| node.party.is_entangled()) {
            let Some(board) = node.board else { continue };
            let writings = suspicion.writings.entry(node.daemon).or_default();
            if writings.len() <= CONFIRMATIONS {
                writings.insert(board.written_ms);
            }
        }
        let has_lasted = now_ms >= suspicion.since_ms + lasts_ms
            && suspicion.readings.len() > readings
            && suspicion.writings.values().all(|writings| writings.len() > CONFIRMATIONS);
        self.after.insert(subject, suspicion);
        has_lasted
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
        let (mut lasting, begun, access) = (Lasting::default(), Instant::now(), Access::without_rules());
        let own = waits(own, &party("a", "b", 0));
        (0..60).find(|second| {
            let (written_ms, request) = board(*second);
            let waits = waits(5, &party("b", "a", request));
            let boards = &[RemoteWaits { node: "db2".into(), written_ms, behind_ms: 0, waits }];
            let (read, now_ms) = (Some(begun + Duration::from_secs(*second)), 10_000 + second * 1000);
            let (pools, identity) = (&Pools::new(), &|_| Identity::default());
            !lasting.judge(&Evidence { own: &own, boards, pools, read, now_ms, access: &access, identity }).is_empty()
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
    fn a_cycle_that_may_end_by_itself() {
        for (encloses, has_deadline, count) in [("all", false, 1), ("some", false, 0), ("all", true, 0)] {
            let (job, mut other) = (party("a", "b", 0), party("b", "a", 0));
            other["has_deadline"] = json!(has_deadline);
            let outer = json!({"session": 2, "holds": job["holds"], "job": {"identity": 0, "key": [7, encloses]}});
            let inner = json!({"session": 3, "waits": job["waits"], "job": {"identity": 0, "within": [7]}});
            let own = serde_json::from_value(json!({"daemon": 1, "sessions": [other, outer, inner]})).unwrap();
            assert_eq!(Graph::new(&own, &[]).deadlocks(&Pools::new()).len(), count, "{encloses} {has_deadline}");
        }
    }

    /// The board of a daemon that hangs refuses nobody, nor does a session that keeps asking anew.
    #[test]
    fn stale_or_changing_boards_refuse_nobody() {
        assert_eq!(refused_at(9, |second| (second.min(1), 0)), None);
        assert_eq!(refused_at(9, |second| (second, second / 2)), None);
    }
}
