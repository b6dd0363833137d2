//! The state of a session that goes to the next process of the daemon, and how the session
//! continues there.

mod requests;

use std::collections::BTreeSet;
use std::sync::Arc;

use distrilock_engine::time::Moment;
use serde::{Deserialize, Serialize};
use tungstenite::protocol::frame::coding::CloseCode;

use super::agreement::Agreement;
use super::held::Held;
use super::queries::peek::Scope;
use super::work::Needs;
use super::{End, Pending, RequestKind, Session};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::jobs::Member;
use crate::daemon::locks::mailbox::{Mailbox, Notice};
use crate::daemon::locks::replacements::PreemptibleRequest;
use crate::daemon::shared::Shared;
use crate::daemon::stop_time::{ClientTiming, Revocation};
use crate::daemon::telemetry::description::Aliases;
use distrilock_engine::SessionId;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Introduction, Refusal, Reply};
use distrilock_protocol::{Dialect, HandedCodec};
use requests::{HandedBatch, HandedPrecedence, HandedRequest, Packed, Unpacked};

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
    /// Present if it watches the locks, and true if that includes those of other daemons.
    #[serde(default)]
    watches: Option<bool>,
    #[serde(default)]
    revocation: Option<Revocation>,
    /// The moment at which it connected. Older daemons do not say.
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
    /// It is revoked, and its client has sent `stopping`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_stopping: bool,
    /// The held locks for which its client has sent `report`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reported: Vec<LockName>,
}

impl HandedSession {
    /// The number stays the same across a restart, because the locks that are handed over name
    /// their holders and waiters by it.
    #[must_use]
    pub(crate) fn id(&self) -> SessionId {
        self.id
    }

    /// Takes out what the client said in `hello`, which it does not repeat after a restart.
    pub(crate) fn introduction(&mut self) -> Option<Box<Introduction>> {
        self.introduction.take()
    }

    pub(crate) fn host_names(&mut self) -> Option<Vec<String>> {
        self.host_names.take()
    }
}

/// The inherited place is registered again after a restart, so that a still newer request can
/// inherit it in turn.
fn inherited_place(pending: &Pending) -> Option<Moment> {
    let acquire = pending.acquire.as_ref()?;
    let check = acquire.machine.check.as_ref()?;
    check.place
}

impl Session {
    /// Whether the session goes to the next process of the daemon, so that this process must stop
    /// serving its connection.
    #[must_use]
    pub(crate) fn hands_over(&self) -> bool {
        self.hands_over && self.is_open_or_keeping()
    }

    /// A restart has to pass on a session that has ended but keeps its locks, or they would be
    /// freed too early.
    pub(super) fn is_open_or_keeping(&self) -> bool {
        self.end.is_none() || self.keeps_locks_until().is_some()
    }

    /// Ends a session whose connection cannot go on. The client is told why, and its waiting
    /// requests are refused.
    pub(crate) fn close(&mut self, reason: &str, out: &mut Vec<u8>) {
        self.announce_end(reason, out);
        self.finish(End::Stop, CloseCode::Away, reason, out);
    }

    /// Ends a session whose connection cannot go on in the daemon's next process, like
    /// [`Self::close`]. Its client may still be working, so as at a stop, it keeps its locks until
    /// that work has stopped.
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
            self.end_keeping(reason, out);
        }
    }

    /// Refuses all waiting requests, and tells a client of version 1 why its session is about to
    /// end. The refusals are written in one go, because an ended session drops its unfinished work,
    /// and those requests would stay unanswered.
    fn announce_end(&mut self, reason: &str, out: &mut Vec<u8>) {
        // The client is told nothing else. Without its work, a goodbye would be answered before
        // everything is released, so it is dropped too.
        self.work.clear();
        self.bye = None;
        self.refuse_waits();
        self.run_work(&mut TimeSlice::endless(), out);
        if self.codec.dialect() == Dialect::JsonV1 {
            self.codec.send_v1(&Reply::no(None, Refusal::new(ErrorWord::Closing, reason)), out);
        }
    }

    /// Whether the session still has locks to release or waits to withdraw, which can go on even if
    /// its client does not read. A connection that has ended, or is stopped for a restart, keeps
    /// running the session for that.
    #[must_use]
    pub(crate) fn has_work(&self) -> bool {
        self.work_needs() == Some(Needs::TimeSlice)
    }

    /// Whether the session can be handed over. The format has a form only for acquires that wait
    /// for the engine, and for abandoned ones.
    #[must_use]
    pub(crate) fn is_at_rest(&self) -> bool {
        if !self.is_open_or_keeping() || self.bye.is_some() {
            return false;
        }
        self.requests.iter().all(|pending| match &pending.acquire {
            Some(acquire) => acquire.machine.is_at_rest(),
            None => pending.kind == RequestKind::Abandoned,
        })
    }

    /// Whether the session holds, wants or asks about one of these names.
    #[must_use]
    pub(crate) fn touches(&self, names: &BTreeSet<LockName>) -> bool {
        let holds_one = self.held.iter().any(|name| names.contains(name));
        let asks_about_one = self.requests.iter().any(|pending| names.contains(&pending.name));
        // An entry names only the current part of a batch, so look for its other parts too.
        holds_one || asks_about_one || names.iter().any(|name| self.requests.acquire_of(name).is_some())
    }

    /// The session must be at rest. Its locks and waits stay in the engine, which is handed over
    /// separately.
    #[must_use]
    pub(crate) fn hand_over(self) -> HandedSession {
        let introduction = self.mailbox.introduction().as_deref().cloned().map(Box::new);
        let since = self.mailbox.facts.connected_at();
        let host_names = self.mailbox.description().host_names.map(|names| names.to_vec());
        let silent_since = self.mailbox.silent_since();
        let watches = self.watches().map(|scope| scope == Scope::AllDaemons);
        let reported = self.held.reported();
        let job = self.member();
        let aliases = self.mailbox.aliases();
        let revocation = self.revoked.as_ref().map(|revoked| Revocation::clone(&revoked.why));
        let is_stopping = self.revoked.as_ref().is_some_and(|revoked| revoked.is_stopping);
        let timing = self.mailbox.facts.timing();
        // A session that is over is handed over only because it keeps locks.
        let is_keeping = self.end.is_some();
        let Self { id, codec, held, requests, next_request, preemptibles, is_restricted, agreement, .. } = self;
        let Packed { requests: pending, batches: several, precedence: replaceable } =
            requests::pack(&requests, preemptibles);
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
            since_ms: Some(since.0),
            silent_since_ms: silent_since.map(|since| since.0),
            replaceable,
            timing,
            is_keeping,
            is_restricted,
            job,
            aliases,
            host_names,
            is_agreed: agreement == Agreement::Agreed,
            is_stopping,
            reported,
        }
    }

    /// The daemon-wide tables start empty, so this registers the session's requests, job, watch and
    /// lock delay again.
    #[must_use]
    pub(crate) fn taken_over(handed: HandedSession, shared: Arc<Shared>, mailbox: Arc<Mailbox>) -> Self {
        let HandedSession { id, codec, held, pending, several, next_request, watches, revocation, .. } = handed;
        let session = Self::new(id, shared, mailbox, codec.into());
        let mut held = Held::from(held);
        for name in &handed.reported {
            held.report(name);
        }
        let packed = Packed { requests: pending, batches: several, precedence: handed.replaceable };
        let Unpacked { pending, preemptibles } = requests::unpack(packed, &held);
        let mut session = Self { held, preemptibles, next_request, is_restricted: handed.is_restricted, ..session };
        if handed.is_agreed {
            session.agreement = Agreement::Agreed;
        }
        session.rights.has_place = handed.silent_since_ms.is_none();
        session.resume_requests(pending);
        session.charge();
        session.set_member(handed.job);
        session.mailbox.set_aliases(handed.aliases);
        session.mailbox.facts.set_lock_count(session.held.len());
        session.mailbox.facts.set_has_deadline(session.requests.deadline().is_some());
        session.mailbox.facts.set_dialect(session.codec.dialect());
        session.mailbox.set_silent_since(handed.silent_since_ms.map(Moment));
        if let Some(since_ms) = handed.since_ms {
            session.mailbox.facts.set_connected_at(Moment(since_ms));
        }
        if let Some(all) = watches {
            session.watch_again(Scope::of_flag(all));
        }
        // The timing comes before the revocation, whose promise depends on it.
        if let Some(timing) = handed.timing {
            session.inherit_timing(timing);
        }
        if let Some(revocation) = revocation {
            // The previous process has told the client, so the event is discarded. It may not have
            // reported every lock as lost, and reporting one twice does no harm.
            session.revoke_as(revocation, &mut Vec::new());
            session.queue_losses_if_revoked();
        }
        // A repeated `stopping` gives a replaced holder more time, but a first one can shorten it.
        if let Some(revoked) = &mut session.revoked {
            revoked.is_stopping = handed.is_stopping;
        }
        if handed.is_keeping {
            session.keep_locks();
        }
        session
    }

    /// Registers the requests daemon-wide. Without this, listings would miss a waiting batch, and
    /// newer requests could not outdate or replace these.
    fn resume_requests(&mut self, requests: Vec<Pending>) {
        for mut pending in requests {
            if let Some(acquire) = &mut pending.acquire {
                if acquire.machine.is_waiting_batch() {
                    acquire.publish(self.id, &self.shared.locks.multi_acquires);
                    // The settings may have changed while neither process was watching them.
                    self.mailbox.push_without_waking(Notice::SettingsChanged(acquire.number));
                }
                if let Some(check) = &acquire.machine.check {
                    self.shared.newest.watch((self.id, acquire.number), &check.candidate);
                }
            }
            self.requests.add(pending);
        }
        for (lock, preemptible) in &self.preemptibles {
            // Only a request that still waits has a place in the queue; a holder has none.
            let waiting = self.requests.get(preemptible.request);
            let place = waiting.map(|pending| inherited_place(pending).unwrap_or(preemptible.newer.since));
            let request = PreemptibleRequest { lock: lock.clone(), request: preemptible.request, place };
            self.shared.locks.keep_replaceable(self.id, request, &preemptible.newer);
        }
    }
}
