//! The fast path of most requests (decision 30): a session that has nothing else under way acquires
//! a free lock, or releases it. There is no limit to reach, no rule to ask and no notice to wait
//! for.

use super::Session;
use crate::daemon::locks::Fencing;
use crate::daemon::storage::DeletionCheck;
use crate::limits::LOCKS_ALWAYS;
use distrilock_engine::{Locked, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Op, Request};

impl Session {
    /// Only the client's next message or a notice can give a quiet session something to do. It thus
    /// needs no timer, and can use the fast path without its reply overtaking an earlier one.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_attentive()
            && self.requests.is_empty()
            && self.work.is_empty()
            && self.postponed.is_none()
            && self.watching.is_none()
            && self.revoked.is_none()
    }

    /// Returns false, having changed nothing, if the request needs the slow path.
    pub(super) fn try_fast_answer(&mut self, request: &Request, out: &mut Vec<u8>) -> bool {
        match &request.op {
            Op::Acquire { lock, want, replacing: None, sequence: None, .. } => {
                let Some(Locked { fence }) = self.try_fast_acquire(lock, *want) else { return false };
                self.codec.send_yes(request.id.as_ref(), lock, fence, out);
                true
            }
            Op::Release(lock) => {
                if !self.try_fast_release(lock, DeletionCheck::AfterLongHold) {
                    return false;
                }
                self.codec.send_yes(request.id.as_ref(), lock, None, out);
                true
            }
            _ => false,
        }
    }

    /// Returns `None`, having changed nothing, if the request needs the slow path. This skips the
    /// state machine and all its checks, so it takes only requests that would pass them.
    pub(super) fn try_fast_acquire(&mut self, lock: &LockName, want: Want) -> Option<Locked> {
        let is_plain = Want { fence: false, ..want } == Want::PLAIN;
        if !is_plain || !self.has_fast_paths() || self.shared.locks.is_draining() {
            return None;
        }
        // Within the guaranteed minimum, nothing has to be charged to the daemon's budget.
        let is_within_limits = self.held.len() < LOCKS_ALWAYS.min(self.shared.settings.locks_per_session);
        if !is_within_limits || self.held.contains(lock) {
            return None;
        }
        let fencing = if want.fence { Fencing::Fenced } else { Fencing::Unfenced };
        let locked = self.shared.locks.try_fast_grant(lock, fencing, self.id, &self.mailbox)?;
        self.held.insert(lock.clone());
        self.mailbox.facts.set_lock_count(self.held.len());
        Some(locked)
    }

    /// Releases an exclusive lock that nobody waits for. Returns false, having changed nothing, if
    /// the request needs the slow path.
    pub(super) fn try_fast_release(&mut self, lock: &LockName, check: DeletionCheck) -> bool {
        // Beyond the guaranteed minimum, a release has to give budget back.
        if !self.has_fast_paths() || self.held.len() > LOCKS_ALWAYS {
            return false;
        }
        if !self.shared.locks.try_fast_release(lock, self.id, check) {
            return false;
        }
        self.forget(lock);
        self.mailbox.facts.set_lock_count(self.held.len());
        true
    }

    fn has_fast_paths(&self) -> bool {
        self.is_quiet() && self.may_lock_everything()
    }
}
