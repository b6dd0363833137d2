//! `kick` and `drain`: an administrator ends sessions, or has nothing new granted.

use super::Session;
use super::question::Question;
use super::work::Work;
use crate::access::{Demand, Right};
use crate::base::clock::now_ms;
use crate::daemon::locks::CountFrom;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::daemon::views::conditions::DRAINING;
use distrilock_engine::{Mode, SessionId, View, Withdrawal};
use distrilock_protocol::limits::{KICK_AFTER_MS, LIST_SESSIONS_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{DelayWord, ErrorWord, Id, Kick, KickReply, Kicked, Reply, Whom};

impl Session {
    /// Ends a session, or those that hold a lock or a member of a pool.
    pub(super) fn kick(&mut self, id: Option<&Id>, kick: Kick, out: &mut Vec<u8>) {
        let Kick { whom, reason, after_ms } = kick;
        let lock = match &whom {
            Whom::Session(_) => None,
            Whom::Holders(lock) | Whom::Member(lock, _) => Some(lock),
        };
        if let Some(denial) = self.denial(Demand { right: Right::Kick, lock, want: None }) {
            return self.refuse(id, ErrorWord::Denied, &denial, out);
        }
        let ends_delay =
            after_ms == Some(0) && matches!(&whom, Whom::Holders(lock) if self.end_crash_delay(lock, &reason));
        let sessions = match &whom {
            // Those who share the lock with the dead daemon's holders are not meant.
            _ if ends_delay => Vec::new(),
            Whom::Session(session) if !self.shared.locks.mailboxes.is_open(*session) => Vec::new(),
            Whom::Session(session) => vec![*session],
            Whom::Holders(lock) => self.shared.locks.shards.holders(lock),
            Whom::Member(pool, member) => self.shared.locks.shards.holders_of_member(pool, member),
        };
        if sessions.is_empty() && !ends_delay {
            let (word, message) = self.nobody_to_kick(&whom);
            return self.refuse(id, word, &message, out);
        }
        let cause = if after_ms.is_some() { Cause::NamedTime } else { Cause::Order };
        let revocation =
            Revocation::new(cause, self.describe_itself(), reason, after_ms.unwrap_or(KICK_AFTER_MS).into());
        self.codec.send_v1(&Reply::yes(id, self.kick_reply(&sessions, &revocation)), out);
        self.shared.locks.revoke(sessions, revocation.overruling());
    }

    /// Ends a lock's delay after the death of a daemon. Returns false if it has none.
    fn end_crash_delay(&self, lock: &LockName, reason: &str) -> bool {
        let (files, shown) = (&self.shared.locks.storage.files, self.shared.boards.elsewhere().delay(lock));
        let is_delayed =
            files.withheld_ms(lock).is_some() || shown.is_some_and(|delay| delay.cause == DelayWord::Crash);
        let is_exclusive = |view: View| view.holders.iter().any(|holder| holder.mode() == Mode::Exclusive);
        let is_delayed = is_delayed && !self.shared.locks.shards.view(lock).is_some_and(is_exclusive);
        if is_delayed {
            tracing::warn!("{:?} ends the lock delay of {lock} after a crash: {reason:?}", self.describe_itself());
            files.end_crash_delay(lock);
        }
        is_delayed
    }

    /// Says how long the slowest of the sessions has, and whether that may be too short for it.
    fn kick_reply(&self, sessions: &[SessionId], revocation: &Revocation) -> KickReply {
        let (mut after_ms, mut end_ms, mut may_overlap) = (revocation.stop_ms(), 0, false);
        let blank = Revocation::new(revocation.cause, String::new(), String::new(), after_ms);
        for timing in sessions.iter().filter_map(|session| self.shared.locks.mailboxes.timing(*session)) {
            let fitted = blank.fitted(Some(timing), self.shared.settings.lock_delay_ms());
            (after_ms, end_ms) = (after_ms.max(fitted.stop_ms()), end_ms.max(fitted.end_ms()));
            may_overlap |= fitted.end_ms() < timing.stopped_at_ms(timing.stop_ms.into());
        }
        let after_ms_max = Some(end_ms.saturating_sub(now_ms())).filter(|max| *max > after_ms);
        let sessions_total = (sessions.len() > LIST_SESSIONS_MAX).then_some(sessions.len());
        let sessions = sessions.iter().take(LIST_SESSIONS_MAX).map(SessionId::to_string).collect();
        KickReply::new(Kicked { sessions, sessions_total, after_ms }, after_ms_max, may_overlap)
    }

    fn nobody_to_kick(&self, whom: &Whom) -> (ErrorWord, String) {
        match whom {
            Whom::Session(session) => {
                let message = format!("this daemon has no session {session}; list shows the sessions that hold locks");
                (ErrorWord::NoSession, message)
            }
            Whom::Holders(lock) => {
                let elsewhere = self.shared.boards.elsewhere().holder(lock).and_then(|holder| holder.info.node);
                let message = match elsewhere {
                    Some(node) => {
                        format!("the lock {lock} is held through the daemon at {node}: kick its holder there")
                    }
                    None => format!("nobody holds the lock {lock} through this daemon"),
                };
                (ErrorWord::NotHeld, message)
            }
            Whom::Member(pool, member) => {
                let elsewhere = self.shared.boards.elsewhere().lock(pool);
                let message = match elsewhere.and_then(|pool| pool.holder_of(member)?.node.clone()) {
                    Some(node) => format!(
                        "the member {member} of {pool} is held through the daemon at {node}: kick its holder there"
                    ),
                    None => format!("nobody holds the member {member} of {pool} through this daemon"),
                };
                (ErrorWord::NotHeld, message)
            }
        }
    }

    /// Who it is, and where it connected from, for those whom it kicks, and for the log.
    fn describe_itself(&self) -> String {
        let description = self.mailbox.description();
        let (identity, peer) = (self.mailbox.identity(), description.peer.as_deref().unwrap_or("unknown"));
        match description.name() {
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
        self.shared.locks.is_draining().then(|| DRAINING.into())
    }

    /// The requests that wait are refused from now on, piece by piece.
    pub(super) fn refuse_waits(&mut self) {
        self.begin(Work::Withdraw { after: None, why: Withdrawal::Closing });
    }
}
