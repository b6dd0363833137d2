//! `replace`: a request replaces older ones, and consents to be replaced itself. The consent is for
//! one lock, and ends when the request is refused or the lock is released or lost.

use super::machine::{Acquire, Input, NewestCheck, Rules};
use crate::base::clock::now_ms;
use crate::daemon::locks::mailbox::Replacement;
use crate::daemon::locks::replacements::{Supersede, one_line};
use crate::daemon::sequence::{Age, Candidate};
use crate::daemon::session::Session;
use crate::daemon::session::pending::RequestKind;
use crate::daemon::stop_time::{Cause, Revocation};
use distrilock_engine::{Mode, RequestId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Replace, Replacing};

/// What an acquire says about older and newer ones.
#[derive(Debug)]
pub(super) struct Precedence {
    pub(super) replacing: Option<Replacing>,
    pub(super) sequence: Option<u64>,
    /// The locks to which neither applies.
    pub(super) resources: Vec<LockName>,
}

impl Precedence {
    /// Whether it says anything.
    pub(super) fn matters(&self) -> bool {
        self.replacing.is_some() || self.sequence.is_some()
    }
}

/// An acquire's consent to be replaced for one of its locks.
#[derive(Debug)]
pub(crate) struct Consent {
    pub(crate) request: RequestId,
    pub(crate) newer: Supersede,
    /// How long its holder needs to stop.
    pub(crate) stop_ms: u32,
}

impl Session {
    /// Records the consents of a new acquire, and returns its check if it needs one.
    pub(super) fn newest_check(
        &mut self,
        request: RequestId,
        acquire: &Acquire,
        precedence: &Precedence,
    ) -> Option<Box<NewestCheck>> {
        let Precedence { replacing, sequence, resources } = precedence.matters().then_some(precedence)?;
        let mut own: Vec<LockName> = acquire.locks().filter(|lock| !resources.contains(lock)).cloned().collect();
        own.sort_unstable();
        let (since_ms, by) = (now_ms(), one_line(&self.describe_to_replaced()));
        let (mut replaced, mut keys) = (Vec::new(), Vec::new());
        if let Some(Replacing { whom, stop_ms }) = *replacing {
            // A request that cannot start during a pause must not end the work that is under way.
            let all = whom == Replace::All
                && !acquire.parts.iter().any(|part| self.is_paused(&part.lock) || self.needs_paused_member(part));
            let identity = self.shared.access.name_on_all_hosts(&self.mailbox.identity());
            replaced.extend(own.iter().filter(|lock| self.is_new_to_job(lock)).cloned());
            for lock in &replaced {
                self.end_consent_of_holder(lock);
                let newer = Supersede::new(lock, &identity, *sequence, since_ms, all, &by);
                keys.push(newer.key);
                self.consents.insert(lock.clone(), Consent { request, newer, stop_ms });
            }
        }
        let is_due_to_replace = !replaced.is_empty();
        let (own, age) = match sequence {
            Some(sequence) => (own, Age::Number(*sequence)),
            None => (replaced, Age::Arrival { since_ms, keys, ignored: Vec::new() }),
        };
        // A waiter for a pool outlasts holders in other modes.
        let parts = acquire.parts.iter().filter(|part| part.want.mode() != Mode::POOL || !acquire.waits_for(part));
        let modes = parts.map(|part| (part.lock.clone(), part.want.mode()));
        let modes = modes.filter(|(_, mode)| is_due_to_replace && *mode != Mode::Exclusive).collect();
        let candidate = (!own.is_empty()).then_some(Candidate { own, age, by, modes })?;
        Some(Box::new(NewestCheck { candidate, is_arriving: true, is_due_to_replace, place_ms: None }))
    }

    /// Whether an acquire of a lock would start a hold, rather than repeat or join one.
    fn is_new_to_job(&self, lock: &LockName) -> bool {
        let is_released = || self.requests.iter().any(|it| it.kind == RequestKind::Release && it.name == *lock);
        (!self.held.contains(lock) || is_released()) && !self.is_held_around(lock)
    }

    /// Who the session is, for people on any host. They know its identity, which is their own.
    fn describe_to_replaced(&self) -> String {
        let said = self.mailbox.introduction().as_deref().cloned().unwrap_or_default();
        let name = said.name.unwrap_or_else(|| format!("session {} at {}", self.id, self.shared.node));
        let parts = [Some(name), said.pid.map(|pid| format!("pid {pid}")), said.note.filter(|note| !note.is_empty())];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn consent(&self, lock: &LockName, request: RequestId) -> Option<&Consent> {
        self.consents.get(lock).filter(|consent| consent.request == request)
    }

    /// The consents that a request has given for any of these locks.
    pub(super) fn consents_of<'a>(
        &'a self,
        request: RequestId,
        locks: &'a [LockName],
    ) -> impl Iterator<Item = (&'a LockName, &'a Supersede)> + Clone {
        locks.iter().filter_map(move |lock| Some((lock, &self.consent(lock, request)?.newer)))
    }

    /// Ends the consent that a request has given for a lock, if it has.
    pub(super) fn end_consent(&mut self, lock: &LockName, request: RequestId) {
        if let Some(consent) = self.consent(lock, request) {
            self.shared.locks.replacements.remove(self.id, &consent.newer);
            self.consents.remove(lock);
        }
    }

    /// The session gives up a lock, or has lost it. An unfinished acquire keeps its consent.
    pub(in crate::daemon::session) fn end_consent_of_holder(&mut self, lock: &LockName) {
        if let Some(consent) = self.consents.get(lock).filter(|it| self.requests.get(it.request).is_none()) {
            self.end_consent(lock, consent.request);
        }
    }

    /// The session is over.
    pub(in crate::daemon::session) fn end_all_consents(&mut self) {
        for consent in std::mem::take(&mut self.consents).values() {
            self.shared.locks.replacements.remove(self.id, &consent.newer);
        }
    }

    /// A newer request replaces one of this session, unless its consent has ended meanwhile.
    pub(in crate::daemon::session) fn replaced(
        &mut self,
        Replacement { lock, request, all, by }: Replacement,
        out: &mut Vec<u8>,
    ) {
        let Some(&Consent { stop_ms, .. }) = self.consent(&lock, request) else { return };
        if self.requests.get(request).is_some() {
            let message = format!("replaced by a newer request of {by}");
            self.drive(request, Input::Replaced(lock, message), out);
        } else if self.is_paused(&lock) {
            // The newer request could not take its place, and the work would be left half done.
        } else if all && self.revoked.is_none() && self.bye.is_none() && self.end.is_none() {
            let reason = format!("replaced by a newer request for the lock {lock}");
            let revocation = Revocation::new(Cause::Replacement, by.to_string(), reason, stop_ms.into());
            self.shared.telemetry.history.revoked(self.id, &self.mailbox.description(), &revocation);
            self.revoked(&revocation, out);
        }
    }
}
