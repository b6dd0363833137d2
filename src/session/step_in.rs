//! `kick` and `drain`, and what they mean for a session: it is told that it ends, and when; or that
//! nothing new is granted.

use std::sync::Arc;
use std::time::Instant;

use tungstenite::protocol::frame::coding::CloseCode;

use super::boards::Question;
use super::work::Work;
use super::{End, Session};
use crate::access::{Demand, Right};
use crate::basics::slice::TimeSlice;
use crate::locks::CountFrom;
use crate::told::description::Revocation;
use distrilock_engine::{SessionId, Withdrawal};
use distrilock_protocol::Dialect;
use distrilock_protocol::limits::LIST_SESSIONS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{ErrorWord, Event, Id, Kick, Kicked, Reply, Whom};

/// The end of a session that somebody has ordered.
#[derive(Clone, Debug)]
pub(super) struct Revoked {
    pub(super) why: Arc<Revocation>,
    pub(super) until: Instant,
}

impl From<Arc<Revocation>> for Revoked {
    fn from(why: Arc<Revocation>) -> Self {
        Self { until: why.deadline(), why }
    }
}

impl Session {
    /// Ends a session, or those that hold a lock.
    pub(super) fn kick(&mut self, id: Option<&Id>, kick: Kick, out: &mut Vec<u8>) {
        let Kick { whom, reason, after_ms } = kick;
        let lock = match &whom {
            Whom::Session(_) => None,
            Whom::Holders(lock) => Some(lock),
        };
        if let Some(denial) = self.denial(Demand { right: Right::Kick, lock, want: None }) {
            return self.refuse(id, ErrorWord::Denied, &denial, out);
        }
        let sessions = match &whom {
            Whom::Session(session) if !self.shared.locks.mailboxes.is_open(*session) => Vec::new(),
            Whom::Session(session) => vec![*session],
            Whom::Holders(lock) => self.shared.locks.shards.holders(lock),
        };
        if sessions.is_empty() {
            let (word, message) = self.nobody_to_kick(&whom);
            return self.refuse(id, word, &message, out);
        }
        let sessions_total = (sessions.len() > LIST_SESSIONS_MAX).then_some(sessions.len());
        let first = sessions.iter().take(LIST_SESSIONS_MAX).map(SessionId::to_string).collect();
        self.shared.locks.revoke(sessions, Revocation::new(self.describe_itself(), reason, after_ms.into()));
        let kicked = Kicked { sessions: first, sessions_total, after_ms: after_ms.into() };
        self.codec.send_v1(&Reply::yes(id, kicked), out);
    }

    fn nobody_to_kick(&self, whom: &Whom) -> (ErrorWord, String) {
        match whom {
            Whom::Session(session) => {
                let message = format!("this daemon has no session {session}; list shows the sessions that hold locks");
                (ErrorWord::NoSession, message)
            }
            Whom::Holders(lock) => {
                let elsewhere = self.shared.boards.elsewhere().holder(lock).and_then(|holder| holder.node);
                let message = match elsewhere {
                    Some(node) => {
                        format!("the lock {lock} is held through the daemon at {node}: kick its holder there")
                    }
                    None => format!("nobody holds the lock {lock} through this daemon"),
                };
                (ErrorWord::NotHeld, message)
            }
        }
    }

    /// Who it is, and where it connected from, for those whom it kicks, and for the log.
    fn describe_itself(&self) -> String {
        let description = self.mailbox.description();
        let (identity, peer) = (self.mailbox.identity(), description.peer.as_deref().unwrap_or("unknown"));
        match description.introduction.and_then(|introduction| introduction.name) {
            Some(name) => format!("{identity} ({name}, {peer})"),
            None => format!("{identity} ({peer})"),
        }
    }

    /// Grants nothing new any more, or grants again.
    pub(super) fn drain(&mut self, id: Option<&Id>, end: bool, out: &mut Vec<u8>) {
        if let Some(denial) = self.denial(Demand { right: Right::Admin, lock: None, want: None }) {
            return self.refuse(id, ErrorWord::Denied, &denial, out);
        }
        self.shared.locks.set_draining(!end);
        let from = CountFrom::default();
        self.answer_now(Question::Drained { id: id.cloned(), draining: !end, locks: 0, from }, out);
    }

    pub(super) fn is_granted_nothing_new(&self) -> bool {
        self.revoked.is_some() || self.shared.locks.is_draining()
    }

    /// Why it is granted nothing new, if it is not.
    pub(super) fn refusal_of_anything_new(&self) -> Option<String> {
        if let Some(revoked) = &self.revoked {
            return Some(revoked.why.to_string());
        }
        let message = "this daemon grants nothing new, since somebody wants to stop it without harm (distrilock drain); \
                       use another daemon of the lock directory, or try again later";
        self.shared.locks.is_draining().then(|| message.into())
    }

    /// Somebody ends the session. It is told, and keeps what it holds until its time is over. The
    /// protocol of version 0.1 has no message for that: the daemon closes its side of the
    /// connection at once, and the locks stay held as long.
    pub(super) fn revoked(&mut self, revocation: &Arc<Revocation>, out: &mut Vec<u8>) {
        let new = Revoked::from(Arc::clone(revocation));
        if self.end.is_some() || self.revoked.as_ref().is_some_and(|old| old.until <= new.until) {
            return;
        }
        self.mailbox.revoke(Arc::clone(revocation));
        self.revoked = Some(new.into());
        if self.codec.dialect() == Dialect::JsonV1 {
            let event = Event::Revoke {
                after_ms: revocation.left_ms(),
                reason: Some(revocation.reason.as_str().into()),
                by: Some(revocation.by.as_str().into()),
                replaced: revocation.replaced,
            };
            self.codec.send_v1(&event, out);
            self.has_new_losses();
            self.go_on(&mut TimeSlice::begin(), out);
            self.refuse_waits();
        } else {
            self.finish(End::Revoked, CloseCode::Policy, &revocation.to_string(), out);
        }
    }

    /// If the session was revoked, its client has to be told of all its locks that they are lost,
    /// before anything else: even of those that it was granted since, as their requests were under
    /// way.
    pub(super) fn has_new_losses(&mut self) {
        if self.revoked.is_some() && self.end.is_none() {
            self.work.retain(|work| !matches!(work, Work::TellLosses { .. }));
            self.work.push_front(Work::TellLosses { after: None });
        }
    }

    /// Tells the client of a session that was revoked that a lock is lost. Clients of release 0.2
    /// do not know `revoke`, and would go on with their work while the locks pass on. All the same,
    /// the locks stay held for as long as the session has time to stop.
    pub(super) fn tell_loss(&mut self, lock: &LockName, out: &mut Vec<u8>) {
        let Some(revoked) = &self.revoked else { return };
        let reason = revoked.why.to_string();
        self.codec.send_v1(&Event::Lost { lock: lock.as_str().into(), reason: Some(reason.into()) }, out);
    }

    /// Ends the session if its time is over.
    pub(super) fn end_if_revoked(&mut self, now: Instant, out: &mut Vec<u8>) {
        if let Some(revoked) = self.revoked.as_ref().filter(|revoked| revoked.until <= now) {
            let reason = revoked.why.to_string();
            self.finish(End::Revoked, CloseCode::Policy, &reason, out);
        }
    }

    /// Until when a session that is over keeps its locks, since its client was not told before.
    #[must_use]
    pub fn keeps_locks_until(&self) -> Option<Instant> {
        let revoked = self.revoked.as_ref().filter(|_| self.end == Some(End::Revoked))?;
        (revoked.until > Instant::now()).then_some(revoked.until)
    }

    /// The requests that wait are refused from now on, piece by piece.
    pub(super) fn refuse_waits(&mut self) {
        self.begin(Work::Withdraw { after: None, why: Withdrawal::Closing });
    }
}
