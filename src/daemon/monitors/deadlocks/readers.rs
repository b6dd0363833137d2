//! [`InnerReaders`]: the requests that can end a cycle by passing a writer.
//!
//! A reader waits behind a writer even while the lock is held shared, so that readers cannot keep
//! the writer out. If that wait is part of a cycle, the writer's turn never comes. A refusal would
//! end the cycle, but it would cost a job its run: a command cannot release the locks of the run
//! around it and try again. So a reader within a job gets the place just before that writer
//! instead. It passes no earlier waiter, no higher priority and no pause.

use std::collections::BTreeMap;

use super::cycles::{Enclosed, is_stranger};
use distrilock_engine::deadlock::{Edge, Queue, Waiting};
use distrilock_engine::time::Moment;
use distrilock_engine::{Asked, Mode, SessionId};
use distrilock_protocol::name::LockName;

/// A reader's move to an earlier place in its queue.
pub(super) struct Move {
    pub(super) asked: Asked,
    /// When it counts as having arrived, before and after the move.
    pub(super) from: Moment,
    pub(super) to: Moment,
}

/// The waiters for the locks that are held shared, where a reader waits only for its turn.
pub(super) struct InnerReaders<'a> {
    waiters: BTreeMap<&'a LockName, BTreeMap<SessionId, &'a Waiting>>,
    enclosed: &'a Enclosed,
}

impl<'a> InnerReaders<'a> {
    pub(super) fn new(queues: &'a [Queue], enclosed: &'a Enclosed) -> Self {
        let mut waiters = BTreeMap::new();
        for queue in queues {
            if queue.holders.iter().any(|holder| holder.mode == Mode::Shared) {
                waiters.insert(&queue.name, queue.waiters.iter().map(|waiter| (waiter.session, waiter)).collect());
            }
        }
        Self { waiters, enclosed }
    }

    /// Returns a move that ends this cycle, if there is one.
    pub(super) fn move_that_ends(&self, cycle: &[Edge]) -> Option<Move> {
        // Otherwise a leaked key would be enough to make up a cycle, and to pass a writer.
        if cycle.iter().any(|edge| is_stranger(self.enclosed, edge.waits)) {
            return None;
        }
        for (before, edge) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
            // A session that is waited for because of its own locks can release them and try
            // again. It is refused, as docs/reference/protocol.md promises.
            let is_reached_through_job = before.inner == Some(edge.waits);
            if is_reached_through_job && let Some(found) = self.move_past_blocker(edge) {
                return Some(found);
            }
        }
        None
    }

    /// Returns the move by which the edge's waiter passes the one that keeps it waiting, if it is a
    /// reader and may do that.
    fn move_past_blocker(&self, edge: &Edge) -> Option<Move> {
        let waiters = self.waiters.get(&edge.name)?;
        let reader = waiters.get(&edge.waits)?;
        let writer = waiters.get(&edge.because_of)?;
        // Only readers move, and they do not pass each other, so the moves come to an end.
        if edge.holds || reader.mode != Mode::Shared || writer.mode == Mode::Shared {
            return None;
        }
        // A rank is an arrival in milliseconds, less the head start that a priority gives.
        let to = Moment(reader.since.0.checked_sub(reader.rank.abs_diff(writer.rank) + 1)?);
        let has_lower_priority = to.0 + 1 < writer.since.0;
        if has_lower_priority {
            return None;
        }
        let asked = Asked { name: edge.name.clone(), session: reader.session, request: reader.request };
        Some(Move { asked, from: reader.since, to })
    }
}
