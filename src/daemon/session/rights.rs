//! Keeps a session's [`Rights`] up to date: when it first speaks, when it presents a token, and
//! when the access rules are reloaded. A session that may no longer hold one of its locks is
//! revoked.

use distrilock_engine::time::Millis;
use tungstenite::protocol::frame::coding::CloseCode;

use super::caller::{Caller, Rights};
use super::{End, Reading, Session};
use crate::access::{Allowed, Demand, Right};
use crate::daemon::locks::mailbox::Notice;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::limits::CHECKED_AT_ONCE;
use distrilock_engine::Want;
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{BY_ACCESS_RULES, Done, ErrorWord, Id, OnceStep, Op, Reply, Token};

/// Whether an access token looks like the value of `$DISTRILOCK_FENCE`: numbers separated by
/// commas. Clients of release 0.3 can send that by mistake, so it is ignored rather than denied. No
/// token that `distrilock token` makes is a number.
fn is_fence(token: &Token) -> bool {
    token.secret().split(',').all(|fence| fence.parse::<u64>().is_ok())
}

/// Whether an op only concerns what the session already has, so that it is allowed after
/// `restrict`.
pub(super) fn is_about_held(op: &Op) -> bool {
    if let Op::Once(request) = op {
        return !matches!(request.step, OnceStep::Look { .. });
    }
    matches!(
        op,
        Op::Release(_)
            | Op::ReleaseAll(_)
            | Op::Verify(_)
            | Op::Stamp { .. }
            | Op::StampOfJob { .. }
            | Op::Report { .. }
            | Op::Background(_)
            | Op::Cancel(_)
            | Op::Stopping
            | Op::Restrict
            | Op::Ping
            | Op::Bye
    )
}

impl Session {
    /// Handles `restrict`: from here on, the session can only keep and release what it holds. A
    /// client sends this before it shares its connection with programs that it does not trust.
    pub(super) fn restrict(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        self.is_restricted = true;
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    pub(super) fn refuse_restricted(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        let message = "this session is restricted to the locks that it holds; open a connection of your own";
        self.refuse(id, ErrorWord::Denied, message, out);
    }

    /// Looks up what the access rules allow the session's identity, and counts the session against
    /// that identity's quota. Requests call this first, so that reloaded rules apply to open
    /// sessions too; it does nothing while the rules are unchanged. Fails with a message if the
    /// identity already has as many sessions as it may, and the caller then ends the session.
    pub(super) fn refresh_rights(&mut self) -> Result<(), String> {
        let generation = self.shared.access.generation();
        if self.rights.generation == generation {
            return Ok(());
        }
        self.mailbox.record_first_request();
        let identity = self.mailbox.identity();
        let description = self.mailbox.description();
        let peer = description.peer.as_deref().unwrap_or_default();
        let has_place = self.rights.has_place;
        // Give back the share of the old quota first, so that the session is not counted twice.
        self.rights = Rights::default();

        let allowed = self.shared.access.allowed(&identity, None);
        let picked = allowed.as_ref().map(Allowed::picked);
        let share = self.shared.access.share(&identity, picked, peer, has_place)?;
        let is_free = allowed.as_ref().is_none_or(Allowed::allows_every_acquire);
        let picked = if is_free { None } else { picked.cloned() };
        self.rights = Rights { generation, is_free, picked, has_place: true, share };
        self.charge();
        Ok(())
    }

    pub(super) fn turn_away(&mut self, id: Option<&Id>, limit: &str, out: &mut Vec<u8>) {
        self.refuse(id, ErrorWord::Limit, limit, out);
        self.finish(End::Refused, CloseCode::Policy, limit, out);
    }

    /// Authenticates the session with the token in its `hello`: it takes on the identity that the
    /// token proves, or fails with the reason for denying it. Rights and quotas belong to an
    /// identity, so the previous ones are dropped, and the caller has to look them up again. A
    /// session that presents the same token again stays admitted under its limit on sessions.
    pub(super) fn present(&mut self, token: &Token) -> Result<(), String> {
        let before = self.mailbox.identity();
        let identity = match self.shared.access.identify(&before, token) {
            Ok(identity) => identity,
            // `distrilock run --fence` sets a variable for the sake of release 0.2, which a client
            // of release 0.3 mistakes for a token.
            Err(_) if is_fence(token) => return Ok(()),
            Err(denial) => return Err(denial),
        };
        let has_place = self.rights.has_place && identity.token == before.token;
        self.mailbox.set_identity(identity);
        self.rights = Rights { has_place, ..Rights::default() };
        Ok(())
    }

    pub(super) fn caller(&self) -> Caller<'_> {
        Caller { id: self.id, mailbox: &self.mailbox, rights: &self.rights }
    }

    pub(super) fn denial_of_lock(&self, lock: &LockName, want: Want) -> Option<String> {
        self.caller().denial(&self.shared, Demand { right: Right::Lock, lock: Some(lock), want: Some(want) })
    }

    /// After a reload of the rules, this is false until the session has looked up its rights again.
    pub(super) fn may_lock_everything(&self) -> bool {
        let Rights { generation, is_free, share, .. } = &self.rights;
        *is_free && share.is_none() && *generation == self.shared.access.generation()
    }

    pub(super) fn sees(&self, lock: &LockName) -> bool {
        self.caller().sees(&self.shared, lock)
    }

    /// Counts a request against the identity's `requests_per_second`. Returns true if the request
    /// exceeds that rate and has to be refused.
    pub(super) fn asks_too_often(&self) -> bool {
        self.rights.share.as_ref().is_some_and(|share| !share.admits_request())
    }

    /// Revokes the session if the reloaded access rules no longer allow one of its locks, so that a
    /// withdrawn right also ends the holds that it has allowed.
    ///
    /// One call checks at most [`CHECKED_AT_ONCE`] locks, starting after the name `after`, because
    /// other sessions share the thread. The session posts itself a notice to continue with the
    /// rest.
    pub(super) fn recheck_held_locks(&mut self, after: Option<LockName>, out: &mut Vec<u8>) {
        let identity = self.mailbox.identity();
        let Some(allowed) = self.shared.access.allowed(&identity, None) else { return };
        if allowed.allows_every_acquire() {
            return;
        }
        let mut last_checked = after;
        for _ in 0..CHECKED_AT_ONCE {
            let Some(lock) = self.held.next(last_checked.as_ref()) else { return };
            if !self.may_keep(&allowed, lock) {
                let reason = format!("{} may not lock {lock} any more", identity.in_refusal());
                let revocation =
                    Revocation::new(Cause::Order, BY_ACCESS_RULES.into(), reason, Millis(KICK_AFTER_MS.into()));
                return self.revoke(&revocation, out);
            }
            last_checked = Some(lock.clone());
        }
        self.mailbox.push_without_waking(Notice::RulesChanged(last_checked));
        self.reading = Reading::More;
    }

    /// A rule can depend on the mode or the slots, so the engine is asked for those, unless the
    /// rules allow this lock in every way.
    fn may_keep(&self, allowed: &Allowed, lock: &LockName) -> bool {
        if allowed.allows_every_acquire_of(lock) {
            return true;
        }
        allowed.allows(Demand { right: Right::Lock, lock: Some(lock), want: self.how_it_holds(lock) })
    }

    fn how_it_holds(&self, lock: &LockName) -> Option<Want> {
        let holders = self.shared.locks.shards.view(lock)?.holders;
        if let Some(own) = holders.iter().find(|holder| holder.session == self.id) {
            return Some(Want { extent: own.extent, ..Want::PLAIN });
        }
        // Of many holders, the engine shows only the first ones. All have the same mode (I1).
        Some(holders.first()?.mode().into())
    }
}
