//! Whose request is refused to break a cycle, and what it is told.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::{Access, Identity};
use crate::daemon::locks::jobs::Enclosing;
use crate::limits::{CYCLE_SHOWN_MAX, DEADLOCKS_PER_SWEEP_MAX};
use distrilock_engine::SessionId;
use distrilock_engine::deadlock::{Deadlock, Edge, Nesting, Queue, deadlocks};
use distrilock_engine::pool::Pools;
use distrilock_engine::time::Moment;
use distrilock_protocol::v1::JOB_WAITS_FOR_ITSELF;

/// The sessions that enclose each waiting session.
pub(super) type Enclosed = BTreeMap<SessionId, Vec<Enclosing>>;

/// Those of them that `counts` picks, as the search takes them.
pub(super) fn nesting(enclosed: &Enclosed, counts: impl Fn(&Enclosing) -> bool) -> Nesting {
    let sessions = |around: &[Enclosing]| around.iter().filter(|outer| counts(outer)).map(|it| it.session).collect();
    enclosed.iter().map(|(inner, around)| (*inner, sessions(around))).collect()
}

/// The requests to refuse. If a cycle rests on the word of a session that it is within one of
/// another identity, only such a session is refused.
pub(super) fn victims(
    mut queues: Vec<Queue>,
    pools: &Pools,
    enclosed: &Enclosed,
    moving: &BTreeSet<SessionId>,
) -> Vec<Deadlock> {
    let trusted = nesting(enclosed, |outer| outer.is_same_identity);
    let mut found = deadlocks(&queues, pools, &trusted, moving, DEADLOCKS_PER_SWEEP_MAX);
    let is_stranger = |session| enclosed.get(&session).is_some_and(|all| all.iter().any(|it| !it.is_same_identity));
    if found.is_empty() && enclosed.keys().copied().any(is_stranger) {
        let waiters = queues.iter_mut().flat_map(|queue| &mut queue.waiters);
        waiters.filter(|waiter| is_stranger(waiter.session)).for_each(|waiter| waiter.since = Moment::NEVER);
        found = deadlocks(&queues, pools, &nesting(enclosed, |_| true), moving, DEADLOCKS_PER_SWEEP_MAX);
        found.retain(|deadlock| is_stranger(deadlock.victim.session));
    }
    found
}

/// How a session is called in a message. `number` says where to find it.
pub(super) fn called(name: Option<&str>, number: &str) -> String {
    match name {
        Some(name) => format!("{name} (session {number})"),
        None => format!("session {number}"),
    }
}

/// Explains a cycle to one of its sessions. Of locks that it may not look at, it learns neither the
/// names nor who holds them.
pub(super) fn describe(
    cycle: &[Edge],
    access: &Access,
    reader: &Identity,
    called: impl Fn(SessionId) -> String,
) -> String {
    let allowed = access.allowed(reader, None);
    let describe = |edge: &Edge| {
        let is_seen = allowed.as_ref().is_none_or(|allowed| allowed.sees(&edge.name));
        let called = |session| if is_seen { called(session) } else { "another session".to_owned() };
        let lock = if is_seen { edge.name.as_str() } else { "another lock" };
        let how = match edge.inner {
            Some(inner) => format!("holds until {} ends", called(inner)),
            None if edge.holds => "holds".to_owned(),
            None => "waited for before".to_owned(),
        };
        format!("{} waits for {lock}, which {} {how}", called(edge.waits), called(edge.because_of))
    };
    let edges: Vec<String> = cycle.iter().take(CYCLE_SHOWN_MAX).map(describe).collect();
    let more = if cycle.len() > edges.len() { "; and so on" } else { "" };
    let is_of_job = cycle.last().is_some_and(|edge| edge.inner.is_some());
    let what = if is_of_job { JOB_WAITS_FOR_ITSELF } else { "it would wait for itself" };
    format!("{what}: {}{more}", edges.join("; "))
}
