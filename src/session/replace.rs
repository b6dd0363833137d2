//! `replace`: a request replaces older ones, and consents to be replaced itself. The consent is for
//! one lock, and ends when the request is refused or the lock is released or lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::newest::Checks;
use super::{Pending, RequestKind, Session};
use crate::locks::mailbox::Replacement;
use crate::locks::replacements::{Consenting, Supersede};
use crate::telemetry::description::{Cause, Revocation};
use distrilock_engine::RequestId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Replace, Replacing};

/// What a session knows that has used `replace` or `sequence`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Replaceable {
    consents: BTreeMap<LockName, Consent>,
    /// Always empty. Older daemons refuse a hand-over without it.
    withdrawn: BTreeMap<RequestId, (LockName, String)>,
    /// Older daemons ignore it, and then check nothing.
    #[serde(default)]
    pub(super) checks: Checks,
}

#[derive(Debug, Serialize, Deserialize)]
struct Consent {
    /// The acquire, of one lock or of several.
    request: RequestId,
    newer: Supersede,
    stop_ms: u32,
}

impl Session {
    /// A request consents to be replaced, except for locks that the session holds already. Returns
    /// the other locks, with their keys.
    pub(super) fn consent_to(
        &mut self,
        request: RequestId,
        mut locks: Vec<LockName>,
        Replacing { whom, stop_ms }: Replacing,
        (sequence, since_ms): (Option<u64>, u64),
        by: &str,
    ) -> Vec<(LockName, u64)> {
        let releases =
            |lock: &LockName| self.requests.iter().any(|it| it.kind == RequestKind::Release && it.name == *lock);
        locks.retain(|lock| !self.held.contains(lock) || releases(lock));
        locks.retain(|lock| !self.is_held_around(lock));
        let identity = self.shared.access.name_on_all_hosts(&self.mailbox.identity());
        let consent = |lock: LockName| {
            self.end_consent_of_holder(&lock);
            let newer = Supersede::new(&lock, &identity, sequence, since_ms, whom == Replace::All, by);
            let key = newer.key;
            self.replaceable.get_or_insert_default().consents.insert(lock.clone(), Consent { request, newer, stop_ms });
            (lock, key)
        };
        locks.into_iter().map(consent).collect()
    }

    /// The consents that a request has given for any of these locks.
    fn consents<'a>(
        &'a self,
        request: RequestId,
        locks: &'a [LockName],
    ) -> impl Iterator<Item = (&'a LockName, &'a Supersede)> + Clone {
        locks.iter().filter_map(move |lock| Some((lock, &self.consent(lock).filter(|it| it.request == request)?.newer)))
    }

    /// A request replaces the older ones for these locks. Returns the place that it inherits.
    pub(super) fn replace_by(&self, request: RequestId, locks: &[LockName]) -> Option<u64> {
        let waiting = self.unanswered(request).map(|pending| self.asked(pending));
        self.shared.locks.replace_by((self.id, request), waiting, self.consents(request, locks))
    }

    /// A request is granted, so it has no place to leave to a newer one.
    pub(super) fn leave_queue(&self, request: RequestId, locks: &[LockName]) {
        self.consents(request, locks).for_each(|(_, newer)| self.shared.locks.replacements.granted(self.id, newer));
    }

    /// Who the session is, for people on any host. They know its identity, which is their own.
    pub(super) fn describe_to_replaced(&self) -> String {
        let said = self.mailbox.introduction().unwrap_or_default();
        let name = said.name.unwrap_or_else(|| format!("session {} at {}", self.id, self.shared.node));
        let parts = [Some(name), said.pid.map(|pid| format!("pid {pid}")), said.note.filter(|note| !note.is_empty())];
        parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }

    fn consent(&self, lock: &LockName) -> Option<&Consent> {
        self.replaceable.as_ref()?.consents.get(lock)
    }

    /// What an acquire of one lock or of several asks of the engine, if it has no answer yet.
    pub(super) fn unanswered(&self, request: RequestId) -> Option<&Pending> {
        self.requests.get(self.requests.acquire(request).and_then(|acquire| acquire.asked).unwrap_or(request))
    }

    /// Ends the consent that this request has given, if it has, and its check.
    pub(super) fn end_consent(&mut self, lock: &LockName, request: RequestId) {
        self.end_check(request);
        if self.consent(lock).is_some_and(|consent| consent.request == request)
            && let Some(consent) = self.replaceable.as_mut().and_then(|it| it.consents.remove(lock))
        {
            self.shared.locks.replacements.remove(self.id, &consent.newer);
        }
    }

    /// The session gives up a lock, or has lost it. A request that waits for it is not concerned.
    pub(super) fn end_consent_of_holder(&mut self, lock: &LockName) {
        if let Some(&Consent { request, .. }) = self.consent(lock)
            && self.unanswered(request).is_none()
        {
            self.end_consent(lock, request);
        }
    }

    /// The session is over.
    pub(super) fn end_all_consents(&mut self) {
        let Some(replaceable) = self.replaceable.take() else { return };
        self.watch_numbers(&replaceable.checks, false);
        for consent in replaceable.consents.values() {
            self.shared.locks.replacements.remove(self.id, &consent.newer);
        }
    }

    /// The consents that were given to the previous process still count.
    pub(super) fn take_over_consents(&mut self, replaceable: Option<Box<Replaceable>>) {
        let Some(replaceable) = replaceable else { return };
        for (lock, &Consent { request, ref newer, .. }) in &replaceable.consents {
            let place_ms =
                self.unanswered(request).map(|_| replaceable.checks.place_ms(request).unwrap_or(newer.since_ms));
            self.shared.locks.keep_replaceable(self.id, Consenting { lock: lock.clone(), request, place_ms }, newer);
        }
        self.watch_numbers(&replaceable.checks, true);
        self.replaceable = Some(replaceable);
    }

    /// A newer request replaces one of this session, unless its consent has ended meanwhile.
    pub(super) fn replaced(&mut self, Replacement { lock, request, all, by }: Replacement, out: &mut Vec<u8>) {
        let Some(&Consent { stop_ms, .. }) = self.consent(&lock).filter(|it| it.request == request) else { return };
        if self.unanswered(request).is_some() {
            let message = format!("replaced by a newer request of {by}");
            self.refuse_unanswered(request, lock, ErrorWord::REPLACED.into(), message, out);
        } else if self.pause_of(&lock).is_some() {
            // The newer request could not take its place, and the work would be left half done.
        } else if all && self.revoked.is_none() && self.bye.is_none() && self.end.is_none() {
            let reason = format!("replaced by a newer request for the lock {lock}");
            let revocation = Revocation::new(Cause::Replacement, by.to_string(), reason, stop_ms.into());
            self.shared.telemetry.history.revoked(self.id, &self.mailbox.description(), &revocation);
            self.revoked(&revocation, out);
        }
    }
}
