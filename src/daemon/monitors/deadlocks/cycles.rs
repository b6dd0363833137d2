//! Chooses the request that is refused to break a cycle of waiting sessions, and words the refusal.

use std::collections::{BTreeMap, BTreeSet};

use crate::access::{Access, Identity};
use crate::daemon::locks::jobs::Enclosing;
use crate::limits::{CYCLE_SHOWN_MAX, DEADLOCKS_PER_SWEEP_MAX};
use distrilock_engine::deadlock::{Deadlock, Edge, Nesting, Queue, deadlocks};
use distrilock_engine::pool::Pools;
use distrilock_engine::time::Moment;
use distrilock_engine::{DeadlockKind, SessionId, Withdrawal};
use distrilock_protocol::v1::JOB_WAITS_FOR_ITSELF;

/// For each waiting session, the sessions that enclose it.
pub(super) type Enclosed = BTreeMap<SessionId, Vec<Enclosing>>;

pub(super) fn nesting(enclosed: &Enclosed, counts: impl Fn(&Enclosing) -> bool) -> Nesting {
    let mut nesting = Nesting::new();
    for (inner, around) in enclosed {
        let outers = around.iter().filter(|outer| counts(outer)).map(|outer| outer.session);
        nesting.insert(*inner, outers.collect());
    }
    nesting
}

/// A *stranger* is a session that claims to be within one of another identity.
pub(super) fn is_stranger(enclosed: &Enclosed, session: SessionId) -> bool {
    enclosed.get(&session).is_some_and(|around| around.iter().any(|outer| !outer.is_same_identity))
}

/// Finds the deadlocks, each with the request to refuse. Sessions in `moving` are not stuck.
///
/// If a cycle rests on the claim of a [stranger](is_stranger), only a stranger is refused, so that
/// a false claim harms nobody else.
pub(super) fn victims(
    mut queues: Vec<Queue>,
    pools: &Pools,
    enclosed: &Enclosed,
    moving: &BTreeSet<SessionId>,
) -> Vec<Deadlock> {
    // First search without the claims of strangers. Only if that finds nothing, search with them.
    let trusted = nesting(enclosed, |outer| outer.is_same_identity);
    let found = deadlocks(&queues, pools, &trusted, moving, DEADLOCKS_PER_SWEEP_MAX);
    if !found.is_empty() || !enclosed.keys().any(|session| is_stranger(enclosed, *session)) {
        return found;
    }
    // The search picks the youngest request of a cycle, so strangers are made the youngest.
    for waiter in queues.iter_mut().flat_map(|queue| &mut queue.waiters) {
        if is_stranger(enclosed, waiter.session) {
            waiter.since = Moment::NEVER;
        }
    }
    let mut found = deadlocks(&queues, pools, &nesting(enclosed, |_| true), moving, DEADLOCKS_PER_SWEEP_MAX);
    found.retain(|deadlock| is_stranger(enclosed, deadlock.victim.session));
    found
}

/// Names a session in a message. `number` says where to find it.
pub(super) fn session_label(name: Option<&str>, number: &str) -> String {
    match name {
        Some(name) => format!("{name} (session {number})"),
        None => format!("session {number}"),
    }
}

/// Explains a cycle to one of its sessions, whose identity is `reader`. Of locks that the access
/// rules hide from it, it learns neither the names nor who holds them.
pub(super) fn describe(
    cycle: &[Edge],
    access: &Access,
    reader: &Identity,
    label_of: impl Fn(SessionId) -> String,
) -> Withdrawal {
    let allowed = access.allowed(reader, None);
    let describe_edge = |edge: &Edge| {
        let is_seen = allowed.as_ref().is_none_or(|allowed| allowed.sees(&edge.name));
        let label = |session| if is_seen { label_of(session) } else { "another session".to_owned() };
        let lock = if is_seen { edge.name.as_str() } else { "another lock" };
        let how = match edge.inner {
            Some(inner) => format!("holds until {} ends", label(inner)),
            None if edge.holds => "holds".to_owned(),
            None => "waited for before".to_owned(),
        };
        format!("{} waits for {lock}, which {} {how}", label(edge.waits), label(edge.because_of))
    };
    let edges: Vec<String> = cycle.iter().take(CYCLE_SHOWN_MAX).map(describe_edge).collect();
    let more = if cycle.len() > edges.len() { "; and so on" } else { "" };
    // The last edge leads back to the victim. With an `inner` session, it does so through a session
    // that encloses the victim.
    let is_of_job = cycle.last().is_some_and(|edge| edge.inner.is_some());
    let (what, kind) = if is_of_job {
        (JOB_WAITS_FOR_ITSELF, DeadlockKind::ThroughJob)
    } else {
        ("it would wait for itself", DeadlockKind::Cycle)
    };
    Withdrawal::Deadlock(format!("{what}: {}{more}", edges.join("; ")).into(), kind)
}
