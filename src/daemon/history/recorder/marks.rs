//! [`Marks`]: what a session knows of a hold or a wait and the engine does not. The history takes
//! the mark when the engine reports the end.
//!
//! A mark says that a job has failed, that a newer request has replaced this one, or that this one
//! has *inherited* the place in the queue of a request that it replaced. In the last case the
//! engine dates the wait from the older request, so the history has to shorten it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::HISTORY_OPEN_MAX;
use distrilock_engine::time::Millis;
use distrilock_engine::{Claim, SessionId};
use distrilock_protocol::name::LockName;

/// Into how many buckets the names are hashed, for [`Marks::may_have`].
const BUCKETS: usize = 32;

/// What a session has noted about its hold of one name, or its wait for it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    /// When it was last set.
    at_ms: u64,
    /// When the request came, if it has inherited an earlier place in the queue.
    asked_ms: Option<u64>,
    /// A newer request has replaced it.
    pub(super) is_replaced: bool,
    /// Its job has reported a status other than 0.
    pub(super) has_failed: bool,
}

impl Mark {
    /// Takes the inherited part out of a claim's wait, and returns its length in milliseconds.
    pub(crate) fn remove_inherited_wait(&self, claim: &mut Claim, is_held: bool) -> u64 {
        // Without `asked_ms`, nothing was inherited, and this is 0.
        let inherited_ms = self.asked_ms.unwrap_or(0).saturating_sub(began_ms(claim));
        // A holder's `since` is its grant, and a waiter's is the beginning of its wait.
        if is_held {
            claim.waited = claim.waited.saturating_sub(Millis(inherited_ms));
        } else {
            claim.since += Millis(inherited_ms);
        }
        inherited_ms
    }
}

/// Returns when a claim's wait began, including any part that it has inherited.
fn began_ms(claim: &Claim) -> u64 {
    (claim.since - claim.waited).0
}

/// The marks of all sessions.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    marks: Mutex<BTreeMap<(SessionId, LockName), Mark>>,
    /// How many marks the names of each bucket have, so that other locks do not need the mutex.
    counts: [AtomicU32; BUCKETS],
}

impl Marks {
    /// Records that a request, which has just come, takes the place of one that it replaces.
    pub(crate) fn inherits(&self, name: &LockName, session: SessionId) {
        self.set(name, session, |mark| {
            *mark = Mark { asked_ms: mark.asked_ms.or(Some(now_ms())), ..Mark::default() };
        });
    }

    pub(crate) fn replaced(&self, name: &LockName, session: SessionId) {
        self.set(name, session, |mark| mark.is_replaced = true);
    }

    pub(super) fn failed(&self, name: &LockName, session: SessionId) {
        self.set(name, session, |mark| {
            mark.has_failed = true;
            // A request whose job has run was not replaced. That mark is left over from an earlier
            // request, and would pass for this one's now that its time is renewed.
            mark.is_replaced = false;
        });
    }

    fn set(&self, name: &LockName, session: SessionId, change: impl FnOnce(&mut Mark)) {
        let mut marks = locked(&self.marks);
        let mark = marks.entry((session, name.clone())).or_insert_with(|| {
            self.count(name).fetch_add(1, Ordering::Relaxed);
            Mark::default()
        });
        change(mark);
        mark.at_ms = now_ms();
        // A mark that is set just after its claim's end is never taken, so their number needs a
        // limit. The mark of the oldest session goes.
        if marks.len() > HISTORY_OPEN_MAX
            && let Some(((_, name), _)) = marks.pop_first()
        {
            self.count(&name).fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the counter of a name's bucket. The hash is cheap, since every grant computes it.
    #[inline]
    fn count(&self, name: &LockName) -> &AtomicU32 {
        let bytes = name.as_str().as_bytes();
        &self.counts[(bytes.len() + bytes.last().copied().map_or(0, usize::from)) % BUCKETS]
    }

    /// Whether any claim on a name may have a mark.
    #[inline]
    pub(super) fn may_have(&self, name: &LockName) -> bool {
        self.count(name).load(Ordering::Relaxed) > 0
    }

    /// Returns the mark of a claim that goes on.
    pub(crate) fn of(&self, name: &LockName, claim: &Claim) -> Mark {
        if !self.may_have(name) {
            return Mark::default();
        }
        locked(&self.marks).get(&(claim.session, name.clone())).copied().unwrap_or_default()
    }

    /// Removes and returns the mark of a claim that has ended.
    pub(super) fn take(&self, name: &LockName, claim: &Claim) -> Mark {
        let mark = locked(&self.marks).remove(&(claim.session, name.clone()));
        self.count(name).fetch_sub(mark.is_some().into(), Ordering::Relaxed);
        // An older mark is left over from an earlier claim of the same session.
        mark.filter(|mark| mark.at_ms >= began_ms(claim)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A request was marked as replaced just after its wait had ended, so nothing took the mark.
    #[test]
    fn a_failure_does_not_revive_an_earlier_replacement() {
        let marks = Marks::default();
        let name = LockName::parse(b"a").unwrap();
        let session = SessionId(8);
        marks.replaced(&name, session);
        marks.failed(&name, session);
        let mark = locked(&marks.marks)[&(session, name)];
        assert!(mark.has_failed && !mark.is_replaced);
    }
}
