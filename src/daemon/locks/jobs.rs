//! [`Jobs`]: which sessions enclose which (docs/internals/decisions/0035). What is kept here can
//! move a request up in its queue or have it refused, and never grants anything.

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
use distrilock_protocol::v1::Encloses;

/// Stands for a key or an identity on every host, and does not give it away.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    pub(crate) fn of(text: &str) -> Self {
        let hash = Sha256::digest(text);
        Self(u64::from_be_bytes(std::array::from_fn(|place| hash[place])))
    }
}

/// A session's place in its job. Boards and the hand-over contain this text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) identity: Fingerprint,
    /// Its own key, if it encloses others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<(Fingerprint, Encloses)>,
    /// The keys of the sessions that enclose it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) within: BTreeSet<Fingerprint>,
}

/// A session that encloses another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Enclosing {
    pub(crate) session: SessionId,
    /// Whether it keeps its locks until the other one has ended.
    pub(crate) is_certain: bool,
    /// Whether the other one has its identity. Keys get into logs, along with the environment.
    pub(crate) is_same_identity: bool,
}

impl Member {
    /// How its session encloses that of `inner`, which names its key.
    pub(crate) fn around(&self, session: SessionId, inner: &Self) -> Enclosing {
        let is_certain = matches!(self.key, Some((_, Encloses::All)));
        Enclosing { session, is_certain, is_same_identity: self.identity == inner.identity }
    }
}

impl Enclosing {
    /// Whether a request of the session within it may go before all waiters. Another identity gains
    /// nothing that a priority would not give it.
    pub(crate) fn lets_pass(self, access: &Access, who: &Identity, lock: &LockName, extent: Extent) -> bool {
        let want = Some(Want { priority: PRIORITY_MAX, extent, ..Want::from(extent.mode()) });
        self.is_same_identity || access.check(who, None, Demand { right: Right::Lock, lock: Some(lock), want }).is_ok()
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

    /// Records a session's place; `None`: it has ended.
    pub(crate) fn set(&self, session: SessionId, member: Option<Member>) {
        let mut known = locked(&self.known);
        if let Some((key, _)) = known.members.remove(&session).and_then(|old| old.key) {
            known.by_key.remove(&key);
        }
        if let Some(member) = member {
            known.by_key.extend(member.key.map(|(key, _)| (key, session)));
            known.members.insert(session, Arc::new(member));
        }
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// The sessions that have a key.
    pub(crate) fn enclosing_any(&self) -> Vec<SessionId> {
        locked(&self.known).by_key.values().copied().collect()
    }

    /// How often all this has changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// The sessions of this daemon that enclose this one. One that was told to stop waits for
    /// nobody.
    pub(crate) fn enclosing(&self, session: SessionId, mailboxes: &Mailboxes) -> Vec<Enclosing> {
        let known = locked(&self.known);
        let Some(inner) = known.members.get(&session) else { return Vec::new() };
        let sessions = inner.within.iter().filter_map(|key| known.by_key.get(key)).filter(|outer| **outer != session);
        let mut enclosing: Vec<Enclosing> =
            sessions.filter_map(|outer| Some(known.members.get(outer)?.around(*outer, inner))).collect();
        drop(known);
        enclosing.retain(|outer| mailboxes.delay(outer.session).is_none());
        enclosing
    }
}
