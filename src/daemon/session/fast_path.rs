//! The fast path of most requests (decision 30): a session that has nothing else under way acquires
//! a free lock, or releases it. There is no limit to reach, no rule to ask and no notice to wait
//! for.

use super::Session;
use crate::limits::LOCKS_ALWAYS;
use distrilock_engine::{Locked, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Op, Request};

impl Session {
    /// Whether nothing is under way: only its client's next message, or a notice, changes that.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_attentive()
            && self.requests.is_empty()
            && self.work.is_empty()
            && self.watching.is_none()
            && self.revoked.is_none()
    }

    /// Answers a request if it can take the fast path. Returns false if nothing has happened.
    pub(super) fn answer_at_once(&mut self, request: &Request, out: &mut Vec<u8>) -> bool {
        let (lock, fence) = match &request.op {
            Op::Acquire { lock, want, replacing: None, sequence: None, .. } => {
                let Some(Locked { fence }) = self.acquire_at_once(lock, *want) else { return false };
                (lock, fence)
            }
            Op::Release(lock) if self.release_at_once(lock, false) => (lock, None),
            _ => return false,
        };
        self.codec.send_yes(request.id.as_ref(), lock, fence, out);
        true
    }

    /// Acquires a lock if nothing has to be considered. Returns `None` if nothing has happened.
    pub(super) fn acquire_at_once(&mut self, lock: &LockName, want: Want) -> Option<Locked> {
        let is_plain =
            Want { fence: false, ..want } == Want::PLAIN && self.has_fast_paths() && !self.shared.locks.is_draining();
        let is_within_limits = self.held.len() < LOCKS_ALWAYS.min(self.shared.settings.locks_per_session);
        if !is_plain || !is_within_limits || self.held.contains(lock) {
            return None;
        }
        let locked = self.shared.locks.grant_at_once(lock, want.fence, self.id, &self.mailbox)?;
        self.held.insert(lock.clone());
        self.mailbox.facts.holds(self.held.len());
        Some(locked)
    }

    /// Releases a lock if nothing has to be considered. `looks`: the client wants to know whether
    /// somebody has deleted the file. Returns false if nothing has happened.
    pub(super) fn release_at_once(&mut self, lock: &LockName, looks: bool) -> bool {
        let is_plain = self.has_fast_paths() && self.held.len() <= LOCKS_ALWAYS;
        if !is_plain || !self.shared.locks.release_at_once(lock, self.id, looks) {
            return false;
        }
        self.forget(lock);
        self.mailbox.facts.holds(self.held.len());
        true
    }

    fn has_fast_paths(&self) -> bool {
        self.is_quiet() && self.may_lock_everything()
    }
}
