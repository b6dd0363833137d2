//! What the settings of a name mean for a session's requests: pauses and hosts (decision 40). The
//! engine keeps waiters out of a paused name; this refuses early, and says why.

use super::Session;
use super::refusal::describe_pause;
use crate::account::LockView;
use crate::views::conditions::Conditions;
use crate::views::listing::hide_unseen;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{CauseWord, ErrorWord, Id, Obstacle, Pause, Reply};

impl Session {
    /// Why the settings refuse a new request, if they do. One that `waits` queues for a paused
    /// lock. What the session holds is not new, and a pause does not stop what its job holds.
    pub(super) fn refusal_by_settings(&self, lock: &LockName, waits: bool) -> Option<(ErrorWord, String)> {
        let settings = &self.shared.locks.name_settings;
        if !settings.any() || self.held.contains(lock) {
            return None;
        }
        if let Some(refusal) = self.wrong_host(lock) {
            self.record_skip(lock);
            return Some(refusal);
        }
        let table = settings.current();
        let refusal = match table.fault() {
            Some(fault) => Some((ErrorWord::Storage, fault.to_owned())),
            None if waits => None,
            None => table.pause(lock).map(|pause| (ErrorWord::Busy, describe_pause(&pause))),
        };
        refusal.filter(|_| !self.is_held_around(lock))
    }

    /// Why the session's host may not hold a lock, if it may not.
    pub(super) fn wrong_host(&self, lock: &LockName) -> Option<(ErrorWord, String)> {
        let locks = &self.shared.locks;
        let message =
            locks.name_settings.any().then(|| locks.wrong_host(&locks.name_settings.current(), lock, self.id))??;
        Some((ErrorWord::WRONG_HOST.into(), message))
    }

    /// Answers `check_host`. Of a lock that the session may not see, it reveals nothing.
    pub(super) fn check_host(&mut self, id: Option<&Id>, lock: &LockName, out: &mut Vec<u8>) {
        let mut view = LockView::default();
        if self.sees(lock) {
            if let Some((error, message)) = self.wrong_host(lock) {
                self.record_skip(lock);
                return self.refuse(id, error, &message, out);
            }
            Conditions::now(&self.shared.locks).apply(&mut view, lock);
            hide_unseen(&mut view, |pool| self.sees(pool));
        }
        self.codec.send_v1(&Reply::yes(id, view.settings), out);
    }

    /// Leaves a trace in the history: the client usually says nothing of a job that is not for its
    /// host.
    fn record_skip(&self, lock: &LockName) {
        self.shared.telemetry.history.backlog.add_skip(lock, self.id, self.mailbox.description());
    }

    /// The pause of a lock.
    pub(super) fn pause_of(&self, lock: &LockName) -> Option<Pause> {
        let settings = &self.shared.locks.name_settings;
        settings.any().then(|| settings.current().pause(lock))?
    }

    /// Why the settings cannot be read, if they cannot.
    pub(super) fn settings_fault(&self) -> Option<String> {
        let settings = &self.shared.locks.name_settings;
        settings.any().then(|| settings.current().fault().map(str::to_owned))?
    }

    /// The conditions that a request of this session for a lock would meet.
    pub(super) fn conditions_for(&self, lock: &LockName) -> Conditions {
        let mut conditions = Conditions::now(&self.shared.locks);
        if let Some((_, why)) = self.wrong_host(lock).filter(|_| !self.shared.locks.is_draining()) {
            conditions.refusal = Some(Obstacle::new(CauseWord::WrongHost, why));
        }
        conditions
    }
}
