//! The first half of a hand-over: connections stop between two messages, and sessions and engine
//! come to rest, so that their state can be written down.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::base::timeout_scale::stretched;
use crate::daemon::server::{Frozen, SessionThreads};
use crate::daemon::shared::Shared;
use distrilock_protocol::name::LockName;

/// How long a hand-over waits for connections that are not a session yet, or no longer.
const SESSIONLESS_WAIT: Duration = Duration::from_millis(200);

/// How long a hand-over waits for the sessions' tasks to stop, each between two messages.
const TASKS_WAIT: Duration = Duration::from_secs(5);

/// Waits until the task of every session has frozen its connection. After [`TASKS_WAIT`], it
/// returns those that are frozen by then, so that one stuck thread cannot hold up the restart for
/// ever.
pub(super) async fn await_frozen(shared: &Shared, threads: &SessionThreads) -> Vec<Frozen> {
    let started = Instant::now();
    loop {
        let all_sessions_frozen = threads.frozen() >= shared.locks.mailboxes.count();
        let waited = started.elapsed();
        // A connection that is still in its handshake gets a moment to become a session.
        let is_complete = all_sessions_frozen && (threads.connections() == 0 || waited > SESSIONLESS_WAIT);
        if is_complete || waited > stretched(TASKS_WAIT) {
            return threads.take_frozen();
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// How long [`settle`] waits.
#[derive(Clone, Copy)]
pub(super) struct Waits {
    /// For sessions and engine to come to rest.
    pub(super) rest: Duration,
    /// After that, for the releases of the sessions that had to end.
    pub(super) ended: Duration,
}

pub(super) struct Settled {
    /// The sessions that can be handed over.
    pub(super) sessions: Vec<Frozen>,
    /// How many sessions had to end.
    pub(super) ended: usize,
}

/// Lets sessions and engine come to *rest*, with no file operation in flight and no notice unread,
/// because only such a state can be written down for the next process.
///
/// It ends the sessions that do not come to rest, or that hold or want a name whose file call
/// hangs. An ended session that holds locks is still handed over, only to keep them until its
/// client has stopped working.
pub(super) async fn settle(shared: &Shared, mut frozen: Vec<Frozen>, waits: Waits) -> Settled {
    let mut ended = BTreeSet::new();
    let mut deadline = Instant::now() + waits.rest;
    let final_deadline = deadline + waits.ended;
    loop {
        let hung = come_to_rest(shared, &mut frozen, deadline).await;
        let can_go = |connection: &Frozen| {
            let session = &connection.session;
            session.is_at_rest() && (ended.contains(&session.id()) || !session.touches(&hung))
        };
        let (mut going, ending): (Vec<Frozen>, Vec<Frozen>) = frozen.into_iter().partition(can_go);
        if ending.is_empty() {
            return Settled { sessions: going, ended: ended.len() };
        }
        for connection in ending {
            ended.insert(connection.session.id());
            let reason = "the daemon is restarted while the storage of a lock does not answer";
            if let Some(keeping_locks) = connection.end(reason) {
                going.push(keeping_locks);
            }
        }
        // What the ended sessions have released may be granted to others. Those have to come to
        // rest again, or end as well.
        frozen = going;
        deadline = final_deadline;
    }
}

/// Lets the sessions handle their notices until all is at rest. After `deadline`, it no longer
/// waits for file operations, and returns the names on which they hang.
async fn come_to_rest(shared: &Shared, frozen: &mut [Frozen], deadline: Instant) -> BTreeSet<LockName> {
    loop {
        // This is read before the notices. An operation that is complete by now has posted its
        // notices, so the loop below cannot miss them.
        let in_flight = shared.locks.shards.in_flight();
        let checks_requests = shared.newest.is_busy() || shared.recounts.is_busy();
        let mut had_notices = false;
        for connection in &mut *frozen {
            had_notices |= connection.read_notices();
        }
        if had_notices {
            // Handling them may have started new operations.
            continue;
        }
        let is_at_rest = in_flight.is_empty() && !checks_requests;
        if is_at_rest || Instant::now() > deadline {
            return in_flight;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
