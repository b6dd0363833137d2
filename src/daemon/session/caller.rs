//! [`Caller`]: who sends a request, and what the access rules and the settings allow them.
//!
//! A session looks its rights up once, and again after the rules were reloaded. Most sessions may
//! lock everything, and then a request costs one comparison.

use std::sync::Arc;

use super::refused::Refused;
use crate::access::{Allowed, Demand, Picked, Right, Share};
use crate::daemon::locks::mailbox::Mailbox;
use crate::daemon::shared::Shared;
use distrilock_engine::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::ErrorWord;

/// What a session has found out about its rights.
#[derive(Debug, Default)]
pub(super) struct Rights {
    /// The generation of the access rules that this was derived from, or 0 before the first lookup.
    pub(super) generation: u32,
    /// Whether the session may acquire every lock, in every way.
    pub(super) is_free: bool,
    /// The rules that apply to the session, unless it is free.
    pub(super) picked: Option<Arc<Picked>>,
    /// Whether the session has been admitted as one of its identity's sessions. It keeps that place
    /// when the rules are reloaded, and across a hand-over.
    pub(super) has_place: bool,
    /// The session's part of its identity's quota.
    pub(super) share: Option<Box<Share>>,
}

/// The session that sends a request, without its locks, its waits and its connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller<'a> {
    pub(super) id: SessionId,
    /// Has the session's identity, and what its client has said about itself.
    pub(super) mailbox: &'a Mailbox,
    pub(super) rights: &'a Rights,
}

impl Caller<'_> {
    /// Returns the message for a refusal if the access rules deny the caller a right.
    pub(super) fn denial(self, shared: &Shared, demand: Demand<'_>) -> Option<String> {
        if self.is_free(shared) && matches!(demand.right, Right::Lock | Right::Look) {
            return None;
        }
        shared.access.check(&self.mailbox.identity(), self.rights.picked.as_ref(), demand).err()
    }

    /// `lock` is `None` for all names.
    pub(super) fn require(self, shared: &Shared, right: Right, lock: Option<&LockName>) -> Result<(), Refused> {
        match self.denial(shared, Demand { right, lock, want: None }) {
            Some(denial) => Err(Refused::new(ErrorWord::Denied, denial)),
            None => Ok(()),
        }
    }

    pub(super) fn sees(self, shared: &Shared, lock: &LockName) -> bool {
        self.require(shared, Right::Look, Some(lock)).is_ok()
    }

    /// Returns the caller's rules in a form that is cheap to ask about many locks, or `None` if the
    /// caller may see everything.
    pub(super) fn sight(self, shared: &Shared) -> Option<Allowed> {
        if self.is_free(shared) {
            return None;
        }
        shared.access.allowed(&self.mailbox.identity(), self.rights.picked.as_ref())
    }

    /// Whether the rules in force let the caller acquire every lock, in every way.
    ///
    /// The cached answer may be outdated: a session refreshes it only when it sends a request, and
    /// one that only watches sends none.
    fn is_free(self, shared: &Shared) -> bool {
        self.rights.is_free && self.rights.generation == shared.access.generation()
    }

    /// An acquire asks this on arrival and again at its grant, since the lock's hosts can change
    /// while it waits.
    pub(super) fn wrong_host(self, shared: &Shared, lock: &LockName) -> Option<Refused> {
        let locks = &shared.locks;
        if !locks.name_settings.any() {
            return None;
        }
        let wrong = locks.wrong_host(&locks.name_settings.current(), lock, self.id)?;
        let mut refused = Refused::new(ErrorWord::WRONG_HOST.into(), wrong.message);
        refused.flags.other_domain = Some(wrong.is_other_domain);
        Some(refused)
    }

    /// Records in the history that a job was skipped because it is not for the caller's host. The
    /// client usually says nothing about that, so there would be no other trace.
    pub(super) fn record_skip(self, shared: &Shared, lock: &LockName) {
        shared.telemetry.history.backlog.add_skip(lock, self.id, self.mailbox.description());
    }
}
