//! [`Gatherings`]: the lock that each request for several locks waits for. Listings show it, and a
//! change of the settings finds the requests to notify. Nothing is decided here.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use crate::base::sync::locked;
use distrilock_engine::{RequestId, SessionId};
use distrilock_protocol::name::LockName;

/// The requests for several locks that may wait.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gatherings(Arc<Mutex<BTreeMap<Key, Arc<Progress>>>>);

type Key = (SessionId, RequestId);

/// How far a request has come.
#[derive(Debug)]
pub(super) struct Progress {
    /// In the order in which they are acquired.
    pub(super) locks: Box<[LockName]>,
    granted: AtomicUsize,
}

impl Progress {
    /// The lock that the request waits for, if it has some of the others.
    pub(super) fn awaited(&self) -> Option<&LockName> {
        match self.granted.load(Ordering::Relaxed) {
            0 => None,
            granted => self.locks.get(granted),
        }
    }
}

/// Keeps a request among the [`Gatherings`] until it is dropped.
#[derive(Debug)]
pub(crate) struct Gathering {
    all: Gatherings,
    key: Key,
    progress: Arc<Progress>,
}

impl Gatherings {
    /// Adds a request that has the first `granted` of its locks.
    pub(crate) fn add(&self, key: Key, locks: Box<[LockName]>, granted: usize) -> Gathering {
        let progress = Arc::new(Progress { locks, granted: granted.into() });
        locked(&self.0).insert(key, Arc::clone(&progress));
        Gathering { all: self.clone(), key, progress }
    }

    /// All requests, each with its progress.
    pub(super) fn all(&self) -> Vec<(Key, Arc<Progress>)> {
        locked(&self.0).iter().map(|(key, progress)| (*key, Arc::clone(progress))).collect()
    }

    /// What the request waits for that has reserved this name for a session.
    pub(crate) fn waits_for(&self, session: SessionId, name: &LockName) -> Option<LockName> {
        let all = locked(&self.0);
        let mut of_session = all.range((session, RequestId(0))..=(session, RequestId(u64::MAX)));
        let (_, progress) = of_session.find(|(_, progress)| progress.locks.contains(name))?;
        progress.locks.get(progress.granted.load(Ordering::Relaxed)).cloned()
    }
}

impl Gathering {
    /// The request has so many of its locks now.
    pub(crate) fn set_granted(&self, granted: usize) {
        self.progress.granted.store(granted, Ordering::Relaxed);
    }
}

impl Drop for Gathering {
    fn drop(&mut self) {
        locked(&self.all.0).remove(&self.key);
    }
}
