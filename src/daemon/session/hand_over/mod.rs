//! The state of a session that goes to the next process of the daemon, and how the session
//! continues there.

mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tungstenite::protocol::frame::coding::CloseCode;

use super::agreement::Agreement;
use super::held::Held;
use super::work::Needs;
use super::{End, Pending, RequestKind, Session};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::jobs::Member;
use crate::daemon::locks::mailbox::{Mailbox, Notice};
use crate::daemon::locks::replacements::Consenting;
use crate::daemon::shared::Shared;
use crate::daemon::stop_time::{ClientTiming, Revocation};
use crate::daemon::telemetry::description::Aliases;
use distrilock_engine::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Introduction, Refusal, Reply};
use distrilock_protocol::{Dialect, HandedCodec};
use requests::{HandedBatch, HandedPrecedence, HandedRequest};

/// A [`Session`] on its way to the next process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HandedSession {
    id: SessionId,
    codec: HandedCodec,
    held: Vec<LockName>,
    pending: Vec<HandedRequest>,
    several: Vec<HandedBatch>,
    next_request: u64,
    introduction: Option<Box<Introduction>>,
    /// Whether it watches the locks, and also those of other daemons.
    #[serde(default)]
    watches: Option<bool>,
    #[serde(default)]
    revocation: Option<Revocation>,
    /// When it connected; older daemons do not say.
    #[serde(default)]
    since_ms: Option<u64>,
    /// When it connected, if it has never asked anything.
    #[serde(default)]
    silent_since_ms: Option<u64>,
    /// Older daemons ignore it, and then replace nobody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaceable: Option<HandedPrecedence>,
    /// Older daemons ignore the rest, and then delay no lock and restrict no session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    timing: Option<ClientTiming>,
    /// It is over, and keeps its locks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_keeping: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_restricted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job: Option<Member>,
    #[serde(default, skip_serializing_if = "Aliases::is_empty")]
    aliases: Aliases,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host_names: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_agreed: bool,
}

impl HandedSession {
    /// Its identity.
    #[must_use]
    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    /// How it introduced itself.
    pub(crate) fn introduction(&mut self) -> Option<Box<Introduction>> {
        self.introduction.take()
    }

    /// The names that it has given its host.
    pub(crate) fn host_names(&mut self) -> Option<Vec<String>> {
        self.host_names.take()
    }
}

impl Session {
    /// Whether it goes to the next process of the daemon: its connection must not be served any
    /// more.
    #[must_use]
    pub(crate) fn hands_over(&self) -> bool {
        self.hands_over && self.is_left()
    }

    /// Whether there is something to hand over: it goes on, or at least still keeps its locks.
    pub(super) fn is_left(&self) -> bool {
        self.end.is_none() || self.keeps_locks_until().is_some()
    }

    /// Ends it, and tells the client so with everything it waits for: its connection cannot go on.
    pub(crate) fn close(&mut self, reason: &str, out: &mut Vec<u8>) {
        self.announce_end(reason, out);
        self.finish(End::Stop, CloseCode::Away, reason, out);
    }

    /// Ends it like [`Self::close`], since its connection cannot go on in the daemon's next
    /// process. As at a stop, it keeps its locks until its work has stopped.
    pub(crate) fn end_at_restart(&mut self, reason: &str, out: &mut Vec<u8>) {
        // A client that has sent `timing` gets its delay when the connection ends. One that has
        // said goodbye needs none.
        if self.mailbox.facts.timing().is_some() || self.bye.is_some() {
            self.close(reason, out);
        } else if self.revoked.is_some() {
            // It keeps the time that it was given.
            self.close(reason, out);
            self.keep_locks();
        } else {
            self.announce_end(reason, out);
            self.end_keeping(reason, &BTreeSet::new(), out);
        }
    }

    /// Refuses everything that it waits for, and says why.
    fn announce_end(&mut self, reason: &str, out: &mut Vec<u8>) {
        // Nothing else is told to it. A goodbye would be answered before everything is released.
        self.work.clear();
        self.bye = None;
        self.refuse_waits();
        self.go_on(&mut TimeSlice::endless(), out);
        if self.codec.dialect() == Dialect::JsonV1 {
            self.codec.send_v1(&Reply::no(None, Refusal::new(ErrorWord::Closing, reason)), out);
        }
    }

    /// Whether it has unfinished work for which nobody has to read.
    #[must_use]
    pub(crate) fn has_work(&self) -> bool {
        self.work_needs() == Some(Needs::TimeSlice)
    }

    /// Whether it can be handed over: nothing that it asks is under way, except waits.
    #[must_use]
    pub(crate) fn is_at_rest(&self) -> bool {
        let waits = |pending: &Pending| match &pending.acquire {
            Some(acquire) => acquire.machine.is_at_rest(),
            None => pending.kind == RequestKind::Abandoned,
        };
        self.is_left() && self.bye.is_none() && self.requests.iter().all(waits)
    }

    /// Whether it holds, wants or asks about one of these names.
    #[must_use]
    pub(crate) fn touches(&self, names: &BTreeSet<LockName>) -> bool {
        let asked = self.requests.iter().map(|pending| &pending.name);
        self.held.iter().chain(asked).any(|name| names.contains(name))
            || names.iter().any(|name| self.requests.acquire_of(name).is_some())
    }

    /// Its state for the next process.
    #[must_use]
    pub(crate) fn hand_over(self) -> HandedSession {
        let introduction = self.mailbox.introduction().as_deref().cloned().map(Box::new);
        let since_ms = self.mailbox.facts.since_ms();
        let host_names = self.mailbox.description().host_names.map(|names| names.to_vec());
        let silent_since_ms = self.mailbox.silent_since_ms();
        let (watches, job, aliases) = (self.watches(), self.member(), self.mailbox.aliases());
        let revocation = self.revoked.as_ref().map(|revoked| Revocation::clone(&revoked.why));
        let (timing, is_keeping) = (self.mailbox.facts.timing(), self.end.is_some());
        let Self { id, codec, held, requests, next_request, consents, is_restricted, agreement, .. } = self;
        let (pending, several, replaceable) = requests::pack(&requests, consents);
        HandedSession {
            id,
            codec: HandedCodec::from(&codec),
            held: held.into_names(),
            pending,
            several,
            next_request,
            introduction,
            watches,
            revocation,
            since_ms: Some(since_ms),
            silent_since_ms,
            replaceable,
            timing,
            is_keeping,
            is_restricted,
            job,
            aliases,
            host_names,
            is_agreed: agreement == Agreement::Agreed,
        }
    }

    /// Continues a session that the previous process has handed over.
    #[must_use]
    pub(crate) fn taken_over(handed: HandedSession, shared: Arc<Shared>, mailbox: Arc<Mailbox>) -> Self {
        let HandedSession { id, codec, held, pending, several, next_request, watches, revocation, .. } = handed;
        let session = Self::new(id, shared, mailbox, codec.into());
        let held = Held::from(held);
        let (pending, consents) = requests::unpack(pending, several, handed.replaceable, &held);
        let mut session = Self { held, consents, next_request, is_restricted: handed.is_restricted, ..session };
        if handed.is_agreed {
            session.agreement = Agreement::Agreed;
        }
        session.rights.has_place = handed.silent_since_ms.is_none();
        session.resume_requests(pending);
        session.charge();
        session.set_member(handed.job);
        session.mailbox.set_aliases(handed.aliases);
        session.mailbox.facts.holds(session.held.len());
        session.mailbox.facts.set_has_deadline(session.requests.deadline().is_some());
        session.mailbox.facts.speaks(session.codec.dialect());
        session.mailbox.is_silent_since(handed.silent_since_ms);
        if let Some(since_ms) = handed.since_ms {
            session.mailbox.facts.connected_at(since_ms);
        }
        if let Some(all) = watches {
            session.watch_again(all);
        }
        if let Some(timing) = handed.timing {
            session.inherit_timing(timing);
        }
        if let Some(revocation) = revocation {
            // The previous process has told the client, but perhaps not of each lock that it is
            // lost. Telling that twice does no harm.
            session.revoke_as(revocation, &mut Vec::new());
            session.has_new_losses();
        }
        if handed.is_keeping {
            session.keep_locks();
        }
        session
    }

    /// Registers the acquires and consents of the previous process with this one.
    fn resume_requests(&mut self, requests: Vec<Pending>) {
        for mut pending in requests {
            if let Some(acquire) = &mut pending.acquire {
                if acquire.machine.is_batch && acquire.machine.waits {
                    acquire.publish(self.id, &self.shared.locks.gatherings);
                    // No process was there to notice a change between the two.
                    self.mailbox.leave(Notice::SettingsChanged(acquire.number));
                }
                if let Some(check) = &acquire.machine.check {
                    self.shared.newest.watch((self.id, acquire.number), &check.candidate);
                }
            }
            self.requests.add(pending);
        }
        for (lock, consent) in &self.consents {
            let inherited = |pending: &Pending| pending.acquire.as_ref()?.machine.check.as_ref()?.place_ms;
            let place_ms = self.requests.get(consent.request).map(|it| inherited(it).unwrap_or(consent.newer.since_ms));
            let consenting = Consenting { lock: lock.clone(), request: consent.request, place_ms };
            self.shared.locks.keep_replaceable(self.id, consenting, &consent.newer);
        }
    }
}
