//! What the session may do. The access rules are asked once for each session, and again when they
//! were read anew: most sessions may lock everything, and then a request costs one comparison.

use std::sync::Arc;

use tungstenite::protocol::frame::coding::CloseCode;

use super::{End, Reading, Session};
use crate::access::{Allowed, Demand, Picked, Right, Share};
use crate::daemon::locks::mailbox::Notice;
use crate::daemon::stop_time::{Cause, Revocation};
use crate::limits::CHECKED_AT_ONCE;
use distrilock_engine::Want;
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Done, ErrorWord, Id, Op, Reply, Token};

/// What is known of the session's rights.
#[derive(Debug, Default)]
pub(super) struct Rights {
    /// Of which rules; 0: of none yet.
    generation: u32,
    /// It may acquire every lock, in every way.
    is_free: bool,
    /// Its rules, if it is not free.
    picked: Option<Arc<Picked>>,
    /// It has a place among the sessions of its identity, which it keeps when the rules are read
    /// anew, and in the next process of the daemon.
    pub(super) has_place: bool,
    /// Its part of what its identity may have.
    pub(super) share: Option<Box<Share>>,
}

/// Whether a token can be the value of `$DISTRILOCK_FENCE`. No token that `distrilock token` makes
/// is a number.
fn is_fence(token: &Token) -> bool {
    token.secret().split(',').all(|fence| fence.parse::<u64>().is_ok())
}

/// Whether a session may ask this after `restrict`.
pub(super) fn is_about_held(op: &Op) -> bool {
    let is_of_lock =
        matches!(op, Op::Release(_) | Op::ReleaseAll(_) | Op::Verify(_) | Op::Stamp { .. } | Op::StampOfJob { .. });
    is_of_lock || matches!(op, Op::Report { .. } | Op::Cancel(_) | Op::Stopping | Op::Restrict | Op::Ping | Op::Bye)
}

impl Session {
    /// The client is about to share its connection with programs that it does not trust.
    pub(super) fn restrict(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        self.is_restricted = true;
        self.codec.send_v1(&Reply::yes(id, Done {}), out);
    }

    pub(super) fn refuse_restricted(&mut self, id: Option<&Id>, out: &mut Vec<u8>) {
        let message = "this session is restricted to the locks that it holds; open a connection of your own";
        self.refuse(id, ErrorWord::Denied, message, out);
    }

    /// Finds out what the session may do, if that is not known. Returns why it may do nothing at
    /// all, if so.
    pub(super) fn refusal_of_session(&mut self) -> Option<String> {
        let generation = self.shared.access.generation();
        if self.rights.generation == generation {
            return None;
        }
        self.mailbox.has_spoken();
        let identity = self.mailbox.identity();
        let description = self.mailbox.description();
        let peer = description.peer.as_deref().unwrap_or_default();
        let has_place = self.rights.has_place;
        // The place in the old quota is given back first.
        self.rights = Rights::default();
        let allowed = self.shared.access.allowed(&identity, None);
        let picked = allowed.as_ref().map(Allowed::picked);
        match self.shared.access.share(&identity, picked, peer, has_place) {
            Ok(share) => {
                let is_free = allowed.as_ref().is_none_or(Allowed::frees);
                let picked = picked.filter(|_| !is_free).cloned();
                self.rights = Rights { generation, is_free, picked, has_place: true, share };
                self.charge();
                None
            }
            Err(limit) => Some(limit),
        }
    }

    /// Ends a session that may do nothing.
    pub(super) fn turn_away(&mut self, id: Option<&Id>, limit: &str, out: &mut Vec<u8>) {
        self.refuse(id, ErrorWord::Limit, limit, out);
        self.finish(End::Refused, CloseCode::Policy, limit, out);
    }

    /// The session presents a token. What it may do has to be found out again.
    pub(super) fn present(&mut self, token: &Token) -> Result<(), String> {
        let before = self.mailbox.identity();
        let identity = match self.shared.access.identify(&before, token) {
            // A client of release 0.3 takes for a token what `distrilock run --fence` sets for the
            // sake of release 0.2.
            Err(_) if is_fence(token) => return Ok(()),
            identified => identified?,
        };
        let has_place = self.rights.has_place && identity.token == before.token;
        self.mailbox.identify(identity);
        self.rights = Rights { has_place, ..Rights::default() };
        Ok(())
    }

    /// Why the session may not do something, if it may not.
    pub(super) fn denial(&self, demand: Demand<'_>) -> Option<String> {
        if self.is_free() && matches!(demand.right, Right::Lock | Right::Look) {
            return None;
        }
        self.shared.access.check(&self.mailbox.identity(), self.rights.picked.as_ref(), demand).err()
    }

    /// Whether it may acquire every lock, in every way. A session that only watches asks nothing
    /// after the rules were read anew.
    fn is_free(&self) -> bool {
        self.rights.is_free && self.rights.generation == self.shared.access.generation()
    }

    /// What the session may see, for many locks; `None`: everything.
    pub(super) fn sight(&self) -> Option<Allowed> {
        if self.is_free() {
            return None;
        }
        self.shared.access.allowed(&self.mailbox.identity(), self.rights.picked.as_ref())
    }

    /// Why the session may not acquire a lock, if it may not.
    pub(super) fn denial_of_lock(&self, lock: &LockName, want: Want) -> Option<String> {
        self.denial(Demand { right: Right::Lock, lock: Some(lock), want: Some(want) })
    }

    /// Whether the session is known to have no limits of its own, and to be allowed every lock.
    pub(super) fn may_lock_everything(&self) -> bool {
        let Rights { generation, is_free, share, .. } = &self.rights;
        *is_free && share.is_none() && *generation == self.shared.access.generation()
    }

    /// Whether the session may see who holds a lock.
    pub(super) fn sees(&self, lock: &LockName) -> bool {
        self.denial(Demand { right: Right::Look, lock: Some(lock), want: None }).is_none()
    }

    /// Whether a request that acquires or looks has to wait: the identity has sent more than it
    /// may.
    pub(super) fn asks_too_often(&self) -> bool {
        self.rights.share.as_ref().is_some_and(|share| !share.admits_request())
    }

    /// The access rules were read anew, and sessions are to lose what they may not have any more.
    /// Looks at some of the locks after a name, and leaves itself a notice about the others.
    pub(super) fn check_what_it_holds(&mut self, after: Option<LockName>, out: &mut Vec<u8>) {
        let identity = self.mailbox.identity();
        let allowed = self.shared.access.allowed(&identity, None);
        let Some(allowed) = allowed.filter(|allowed| !allowed.frees()) else { return };
        let may = |lock: &LockName| {
            let demand = || Demand { right: Right::Lock, lock: Some(lock), want: self.how_it_holds(lock) };
            allowed.frees_lock(lock) || allowed.allows(demand())
        };
        let (mut last, mut lost) = (after, None);
        for _ in 0..CHECKED_AT_ONCE {
            let Some(lock) = self.held.next(last.as_ref()) else { return };
            last = Some(lock.clone());
            if !may(lock) {
                lost = last.clone();
                break;
            }
        }
        let Some(lock) = lost else {
            self.mailbox.leave(Notice::RulesChanged(last));
            self.reading = Reading::More;
            return;
        };
        let reason = format!("{identity} may not lock {lock} any more");
        let revocation = Revocation::new(Cause::Order, "the access rules".into(), reason, KICK_AFTER_MS.into());
        self.revoked(&revocation, out);
    }

    /// How the session holds a lock. Of many holders, the engine shows only the first ones; all of
    /// them have the same mode.
    fn how_it_holds(&self, lock: &LockName) -> Option<Want> {
        let holders = self.shared.locks.shards.view(lock)?.holders;
        let own = holders.iter().find(|holder| holder.session == self.id);
        let want = own.map(|holder| Want { extent: holder.extent, ..Want::PLAIN });
        want.or_else(|| Some(holders.first()?.mode().into()))
    }
}
