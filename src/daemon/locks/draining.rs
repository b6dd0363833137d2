//! Stops granting: either for a while, so that an operator can stop the daemon without harm, or for
//! good, because the daemon is stopping.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Locks;
use super::mailbox::Notice;
use distrilock_engine::limits::SHARDS;
use distrilock_engine::{Input, SessionId};

/// Whether the op `drain` stops new grants or allows them again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drain {
    Start,
    End,
}

impl Locks {
    #[must_use]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    /// Whether a drain keeps a session from getting locks. It does not stop a job that is running,
    /// which may need further locks to finish: a session that holds `own_locks` here, or that is
    /// within a session that holds some.
    #[must_use]
    pub(crate) fn is_drained_for(&self, session: SessionId, own_locks: usize) -> bool {
        if !self.is_draining() || own_locks > 0 {
            return false;
        }
        let holds = |session| self.mailboxes.find(session).is_some_and(|mailbox| mailbox.facts.locks() > 0);
        !self.jobs.enclosing(session, &self.mailboxes).iter().any(|outer| holds(outer.session))
    }

    /// When draining starts, every session gets a notice, and refuses its waiting requests unless
    /// its job is running. The main thread posts the notices one shard of mailboxes at a time, so
    /// that its other tasks run in between.
    pub(crate) fn set_draining(self: &Arc<Self>, drain: Drain) {
        let draining = drain == Drain::Start;
        let was_draining = self.draining.swap(draining, Ordering::SeqCst);
        let starts_draining = draining && !was_draining;
        if !starts_draining {
            return;
        }
        let mut shards = 0..SHARDS;
        self.on_main_thread(move |locks| {
            let Some(shard) = shards.next() else { return false };
            // Draining may have been called off since the previous shard.
            if !locks.is_draining() {
                return false;
            }
            locks.mailboxes.post_to_shard(shard, || Notice::Draining);
            true
        });
    }

    /// Tells the engine that the daemon is stopping. It refuses the waiting requests, grants
    /// nothing any more, and deletes each lock file as soon as it is released. Unlike
    /// [`Locks::set_draining`], this cannot be undone.
    pub(crate) fn drain(self: &Arc<Self>) {
        // The flag comes first, since the refusals are worded by it.
        self.stopping.store(true, Ordering::SeqCst);
        self.submit_to_all(|| Input::Drain);
    }

    /// Returns whether this process is about to end, for a stop or a restart. A refusal tells the
    /// client that the daemon stops only if this is true.
    #[must_use]
    pub(crate) fn is_ending(&self) -> bool {
        self.stopping.load(Ordering::SeqCst) || self.mailboxes.is_handing_over()
    }

    /// Waits until no file operation is in flight, and this daemon has no lock file left to delete.
    /// A stopping daemon does this so that it leaves no unused files in the lock directory.
    pub(crate) async fn await_deletions(&self) {
        while self.shards.each().any(|shard| shard.owes_deletions() || shard.in_flight().next().is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
