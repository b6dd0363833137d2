//! Decides whether a session may have more locks, waits or unanswered requests, and keeps its part
//! of the daemon's budgets up to date.
//!
//! A lock or a wait takes up to 1 KiB of memory, if its name and its request's id are as long as
//! possible.

use super::Session;
use super::acquire::machine::Waiting;
use super::refused::Refused;
use crate::daemon::views::conditions::DRAINING;
use crate::limits::{LOCKS_ALWAYS, UNANSWERED_ALWAYS, WAITS_ALWAYS};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::ErrorWord;

/// How much of each of the daemon's budgets a session uses. Every session has a guaranteed minimum
/// of each, and only what exceeds that is charged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Charged {
    locks: u32,
    waits: u32,
    unanswered: u32,
}

/// Which limit of locks is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockLimit {
    /// That of the session.
    Session,
    /// That of all sessions together.
    Daemon,
}

fn excess(count: usize, guaranteed: usize) -> u32 {
    u32::try_from(count.saturating_sub(guaranteed)).unwrap_or(u32::MAX)
}

impl Session {
    fn locks(&self) -> usize {
        self.held.len() + self.requests.acquiring()
    }

    /// Brings the session's part of its identity's quota and of the daemon's budgets up to date.
    pub(super) fn charge(&mut self) {
        let locks = self.locks();
        let waits = self.requests.waits();
        let unanswered = self.requests.len() - waits;
        if let Some(share) = &mut self.rights.share {
            share.charge(locks, waits);
        }
        self.charge_as(Charged {
            locks: excess(locks, LOCKS_ALWAYS),
            waits: excess(waits, WAITS_ALWAYS),
            unanswered: excess(unanswered, UNANSWERED_ALWAYS),
        });
    }

    pub(super) fn discharge(&mut self) {
        self.rights.share = None;
        self.charge_as(Charged::default());
    }

    fn charge_as(&mut self, new: Charged) {
        let old = std::mem::replace(&mut self.charged, new);
        if new == old {
            return;
        }
        let budgets = &self.shared.budgets;
        budgets.locks.change(old.locks as usize, new.locks as usize);
        budgets.waits.change(old.waits as usize, new.waits as usize);
        budgets.unanswered.change(old.unanswered as usize, new.unanswered as usize);
    }

    pub(super) fn is_stopped_by_drain(&self) -> bool {
        self.shared.locks.is_drained_for(self.id, self.held.len())
    }

    pub(super) fn is_granted_nothing_new(&self) -> bool {
        self.revoked.is_some() || self.is_stopped_by_drain()
    }

    pub(super) fn refusal_of_anything_new(&self) -> Option<String> {
        if let Some(revoked) = &self.revoked {
            return Some(revoked.why.to_string());
        }
        if self.is_stopped_by_drain() {
            return Some(DRAINING.into());
        }
        None
    }

    /// Whether so many requests are unanswered that the session must stop receiving. The pause ends
    /// by itself: those requests wait for the storage, which answers or fails in time, and not for
    /// other sessions.
    pub(super) fn asks_too_much(&self) -> bool {
        self.charged.unanswered > 0 && !self.shared.budgets.unanswered.admits(self.charged.unanswered as usize, 0)
    }

    /// The first `LOCKS_ALWAYS` locks of a session do not count against the daemon's limit, so that
    /// other sessions cannot starve it.
    pub(super) fn exceeded_lock_limit(&self, new_locks: usize) -> Option<LockLimit> {
        if new_locks == 0 {
            return None;
        }
        let locks = self.locks() + new_locks;
        if locks > self.shared.settings.locks_per_session {
            return Some(LockLimit::Session);
        }
        let charged = self.charged.locks as usize;
        let to_charge = locks.saturating_sub(LOCKS_ALWAYS).saturating_sub(charged);
        if to_charge > 0 && !self.shared.budgets.locks.admits(charged, to_charge) {
            return Some(LockLimit::Daemon);
        }
        None
    }

    /// The quota is the limit that the access rules set on the locks and waits of all sessions of
    /// an identity together.
    pub(super) fn refusal_by_quota(&self, new_locks: usize, waiting: Waiting) -> Option<String> {
        let share = self.rights.share.as_ref()?;
        let limit = share.refusal(new_locks, waiting == Waiting::Yes)?;
        Some(format!("the sessions of {} have {limit}", self.mailbox.identity()))
    }

    fn refusal_of_wait(&self) -> Option<String> {
        let waits = self.requests.waits();
        if waits >= self.shared.settings.waits_per_session {
            Some(format!("{waits} requests of this session are waiting, which is the limit (--waits-per-session)"))
        } else if waits >= WAITS_ALWAYS && !self.shared.budgets.waits.admits(self.charged.waits as usize, 1) {
            Some(format!(
                "{waits} requests of this session are waiting, and those of all sessions together are too many for one \
                 more; cancel some, try again later, or raise --waits"
            ))
        } else {
            None
        }
    }

    /// The `locks` must differ from each other. This runs before the engine is asked, so that a
    /// client cannot make the daemon's memory grow without bound.
    pub(super) fn refusal_by_limits<'a>(
        &self,
        locks: impl IntoIterator<Item = &'a LockName> + Clone,
        waiting: Waiting,
    ) -> Option<Refused> {
        if let Some(message) = self.refusal_of_anything_new() {
            return Some(Refused::new(ErrorWord::Closing, message));
        }
        let new = locks.clone().into_iter().filter(|lock| !self.held.contains(lock)).count();
        if let Some(message) = self.refusal_by_quota(new, waiting) {
            return Some(Refused::new(ErrorWord::Limit, message));
        }
        if let Some(limit) = self.exceeded_lock_limit(new) {
            let locks_per_session = self.shared.settings.locks_per_session;
            let message = match limit {
                LockLimit::Session => format!(
                    "this session cannot hold or acquire more than {locks_per_session} locks at once \
                     (--locks-per-session)"
                ),
                LockLimit::Daemon => format!(
                    "this session holds or is acquiring {} locks, and all sessions together too many for {new} more; \
                     release some, try again later, or raise --locks",
                    self.locks()
                ),
            };
            return Some(Refused::new(ErrorWord::Limit, message));
        }
        if let Some(message) = self.refusal_of_wait()
            && waiting == Waiting::Yes
        {
            return Some(Refused::new(ErrorWord::Limit, message));
        }
        // The engine relies on a session having at most one waiting request for a name (I8).
        for lock in locks {
            if self.requests.acquire_of(lock).is_some() {
                let message = format!("a request of this session already waits for the lock {lock}");
                return Some(Refused::new(ErrorWord::BadRequest, message));
            }
        }
        None
    }
}
