//! [`Jobs`]: which sessions enclose which (decision 35). A job is a tree of sessions, as when one
//! `distrilock run` starts another: the outer session has a key, and the inner one names that key.
//!
//! What is kept here can move a request up in its queue, let it in during a drain, or have it
//! refused. It never grants anything.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::mailbox::Mailboxes;
use crate::access::{Access, Demand, Identity, Right};
use crate::base::sync::locked;
use distrilock_engine::{Extent, SessionId, Want};
use distrilock_protocol::limits::PRIORITY_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Encloses, JobKey};

/// A hash of a job's key or of an identity. It is the same on every host, and does not reveal the
/// text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) fn from_text(text: &str) -> Self {
        let hash = Sha256::digest(text);
        Self(u64::from_be_bytes(std::array::from_fn(|index| hash[index])))
    }
}

/// A session's position in its job. Boards and the hand-over contain it in serialized form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) identity: Fingerprint,
    /// Its own key, if it encloses others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<(Fingerprint, Encloses)>,
    /// The keys of the sessions that enclose it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) within: BTreeSet<Fingerprint>,
    /// Those of them whose run has this session's process as its command.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) command_of: BTreeSet<Fingerprint>,
}

/// A session that encloses another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Enclosing {
    pub(crate) session: SessionId,
    /// Whether it is certain to keep its locks until the inner session has ended.
    pub(crate) is_certain: bool,
    /// Whether the inner session's process is the command of this session's run. Even a run with
    /// `--close` or `--no-fork` waits for that.
    pub(crate) is_around_command: bool,
    /// Whether the inner session has the same identity. The key alone proves little, because keys
    /// get into logs along with the environment.
    pub(crate) is_same_identity: bool,
}

impl Member {
    /// Takes the keys of a `job`. One that is given twice says that the session's process is the
    /// command of that run.
    pub(crate) fn set_within(&mut self, keys: &[JobKey]) {
        self.within.clear();
        self.command_of.clear();
        for key in keys {
            let fingerprint = Fingerprint::from_text(key.secret());
            let is_first = self.within.insert(fingerprint);
            if !is_first {
                self.command_of.insert(fingerprint);
            }
        }
    }

    /// Describes how `session`, to which `self` belongs, encloses `inner`. The caller has checked
    /// that `inner` names this session's key.
    pub(crate) fn around(&self, session: SessionId, inner: &Self) -> Enclosing {
        let is_certain = matches!(self.key, Some((_, Encloses::All)));
        let is_around_command = self.key.is_some_and(|(key, _)| inner.command_of.contains(&key));
        Enclosing { session, is_certain, is_around_command, is_same_identity: self.identity == inner.identity }
    }
}

impl Enclosing {
    /// Returns whether a request of the inner session, whose identity is `who`, may go before all
    /// waiters for `lock`. The inner session runs within the job of this one, which holds the lock.
    /// The waiters wait for that job, and the job for the request, so queueing behind them would be
    /// a deadlock.
    pub(crate) fn lets_pass(self, access: &Access, who: &Identity, lock: &LockName, extent: Extent) -> bool {
        if self.is_same_identity {
            return true;
        }
        // Another identity may only have come across the key. It must gain nothing that it could
        // not get by asking for the highest priority.
        let want = Want { priority: PRIORITY_MAX, extent, ..Want::from(extent.mode()) };
        let demand = Demand { right: Right::Lock, lock: Some(lock), want: Some(want) };
        access.check(who, None, demand).is_ok()
    }
}

/// The sessions that have sent `job`.
#[derive(Debug)]
pub(crate) struct Jobs {
    /// Distinguishes this process from the other daemons of the directory.
    pub(crate) daemon: u64,
    known: Mutex<Known>,
    changes: AtomicU64,
}

#[derive(Debug, Default)]
struct Known {
    members: BTreeMap<SessionId, Arc<Member>>,
    by_key: BTreeMap<Fingerprint, SessionId>,
}

impl Default for Jobs {
    fn default() -> Self {
        Self { daemon: rand::random(), known: Mutex::default(), changes: AtomicU64::new(0) }
    }
}

impl Jobs {
    pub(crate) fn member(&self, session: SessionId) -> Option<Arc<Member>> {
        locked(&self.known).members.get(&session).cloned()
    }

    /// `None` removes a session that has ended.
    pub(crate) fn set(&self, session: SessionId, member: Option<Member>) {
        let mut known = locked(&self.known);
        if let Some(old_member) = known.members.remove(&session)
            && let Some((old_key, _)) = old_member.key
        {
            known.by_key.remove(&old_key);
        }
        if let Some(member) = member {
            if let Some((key, _)) = member.key {
                known.by_key.insert(key, session);
            }
            known.members.insert(session, Arc::new(member));
        }
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the sessions that have a key. Such a session may wait for an inner one without being
    /// in any queue, so the search for deadlocks across daemons has to know its locks too.
    pub(crate) fn enclosing_any(&self) -> Vec<SessionId> {
        locked(&self.known).by_key.values().copied().collect()
    }

    /// Returns a counter that increases with every `set`.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Returns the sessions of this daemon that enclose `session`. They may keep their locks until
    /// it has ended.
    pub(crate) fn enclosing(&self, session: SessionId, mailboxes: &Mailboxes) -> Vec<Enclosing> {
        let known = locked(&self.known);
        let Some(inner) = known.members.get(&session) else { return Vec::new() };
        let mut enclosing = Vec::new();
        for key in &inner.within {
            if let Some(&outer_session) = known.by_key.get(key)
                && outer_session != session
                && let Some(outer) = known.members.get(&outer_session)
            {
                enclosing.push(outer.around(outer_session, inner));
            }
        }
        drop(known);
        // A session that has been told to stop does not wait for the sessions within it.
        enclosing.retain(|outer| mailboxes.delay(outer.session).is_none());
        enclosing
    }
}
