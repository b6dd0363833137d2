//! [`Backlog`]: what has ended, and is still to be written to the history in the lock directory
//! (decision 42). What was short costs a comparison.

use std::collections::HashMap;
use std::sync::Mutex;

use super::description::Description;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::{HISTORY_BACKLOG_MAX, HISTORY_FROM_MS, HISTORY_SKIP_EVERY_MS, HISTORY_SKIPS_MAX};
use distrilock_engine::{Claim, HoldEnd, Past, SessionId, Want};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::Introduction;

/// Something that has ended.
#[derive(Debug)]
pub(crate) enum Ending {
    /// A hold, or a wait without a grant.
    Claim { name: LockName, claim: Claim, past: Past, who: Description },
    /// A request from a host that the lock's settings do not list.
    Skipped { name: LockName, claim: Claim, who: Description },
    /// The job of a holder, with this exit status.
    Job { name: LockName, session: SessionId, status: u8, at_ms: u64 },
    /// A hold of another process, which could not record that.
    Orphaned(LockName, Box<OrphanedHold>),
}

/// A hold that ended with its daemon's process, and that another process records.
#[derive(Clone, Debug)]
pub(crate) struct OrphanedHold {
    /// Its times are on that process's clock.
    pub(crate) claim: Claim,
    /// That process's host, if it may be another one.
    pub(crate) node: Option<String>,
    /// Whether it is known to be the second name of another hold.
    pub(crate) is_alias: bool,
    pub(crate) introduction: Introduction,
    pub(crate) identity: Option<String>,
    pub(crate) held_ms: u64,
    /// `None`: that is not known.
    pub(crate) waited_ms: Option<u64>,
    /// How long ago it ended.
    pub(crate) ago_ms: u64,
    /// How it ended.
    pub(crate) ended: &'static str,
}

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    endings: Mutex<Endings>,
    /// When a skip was last recorded, by lock and host.
    skips: Mutex<HashMap<(LockName, Option<String>), u64>>,
}

/// What has ended, in that order.
#[derive(Debug, Default)]
pub(crate) struct Endings {
    pub(crate) list: Vec<Ending>,
    /// For how many more there was no room.
    pub(crate) missed: u64,
}

impl Backlog {
    /// Whether it belongs in the history. A loss does, however short the hold was.
    #[inline]
    pub(crate) fn wants(past: &Past) -> bool {
        match *past {
            Past::Granted { .. } => false,
            Past::Ended { end: HoldEnd::Lost(_), .. } => true,
            Past::Ended { held_ms, waited_ms, .. } => held_ms.max(waited_ms) >= HISTORY_FROM_MS,
            Past::GaveUp { waited_ms, .. } => waited_ms >= HISTORY_FROM_MS,
        }
    }

    /// Adds what `ending` returns, if there is room for it.
    pub(crate) fn add(&self, ending: impl FnOnce() -> Ending) {
        let mut endings = locked(&self.endings);
        if endings.list.len() < HISTORY_BACKLOG_MAX {
            endings.list.push(ending());
        } else {
            endings.missed += 1;
        }
    }

    /// A holder has recorded how its job ended. Most of a flood of these are about short holds, so
    /// they leave room for the rest.
    pub(crate) fn add_status(&self, name: &LockName, session: SessionId, status: u8) {
        let mut endings = locked(&self.endings);
        if endings.list.len() < HISTORY_BACKLOG_MAX / 2 {
            endings.list.push(Ending::Job { name: name.clone(), session, status, at_ms: now_ms() });
        }
    }

    /// A request was refused for its host. Jobs that start every minute on every host must not push
    /// the holds out of the history, so repetitions are left out.
    pub(crate) fn add_skip(&self, name: &LockName, session: SessionId, who: Description) {
        let key = (name.clone(), who.introduction.as_ref().and_then(|said| said.host.clone()));
        let (now_ms, mut skips) = (now_ms(), locked(&self.skips));
        let is_recent = |at_ms: &u64| now_ms.saturating_sub(*at_ms) < HISTORY_SKIP_EVERY_MS;
        if skips.get(&key).is_some_and(is_recent) {
            return;
        }
        skips.retain(|_, at_ms| is_recent(at_ms));
        if skips.len() < HISTORY_SKIPS_MAX {
            skips.insert(key, now_ms);
            self.add(|| Ending::Skipped { name: name.clone(), claim: Claim::new(session, Want::PLAIN, now_ms), who });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        locked(&self.endings).list.is_empty()
    }

    pub(crate) fn take(&self) -> Endings {
        std::mem::take(&mut *locked(&self.endings))
    }
}
