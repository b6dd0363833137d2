//! [`Marks`]: notes about holds and waits, with facts that the history needs and the engine does
//! not know. The daemon sets a [`Mark`] when it learns such a fact. The recorder takes the mark
//! when the engine reports the end of that hold or wait, and corrects the event by it.
//!
//! - [`Marks::failed`] notes that the holder's job exited with a status other than 0. The hold is
//!   then recorded even if it was short.
//! - [`Marks::replaced`] notes that a newer request has replaced this one. The wait then ends as
//!   "replaced", and is recorded even if it was short.
//! - [`Marks::inherits`] notes that this request has taken the place in the queue of one that it
//!   replaced, or has passed to end a deadlock. The wait is then shortened.
//!
//! For example, A asks at 10:00. B replaces A at 10:05, and is granted the lock at 10:07. To give B
//! the place of A, the engine dates B's request back to 10:00, so it reports a wait of 7 minutes.
//! B's mark has 10:05, so 5 minutes are *inherited*, and the history shows a wait of 2.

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

/// The note about one session's [`Claim`] on one name: its hold, or its wait. The default says
/// nothing. Times are on this process's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    /// When it was last set.
    updated_ms: u64,
    /// When the request really came, if it has inherited an earlier place in the queue.
    arrived_ms: Option<u64>,
    /// A newer request has replaced it.
    pub(super) is_replaced: bool,
    /// Its job has reported a status other than 0.
    pub(super) has_failed: bool,
}

impl Mark {
    /// Takes the inherited part out of a claim's wait, and returns its length in milliseconds.
    pub(crate) fn remove_inherited_wait(&self, claim: &mut Claim, is_held: bool) -> u64 {
        let inherited_ms = match self.arrived_ms {
            Some(arrived_ms) => arrived_ms.saturating_sub(wait_began_ms(claim)),
            None => 0,
        };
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
fn wait_began_ms(claim: &Claim) -> u64 {
    (claim.since - claim.waited).0
}

/// The marks of all sessions.
///
/// A mark can be set just after its claim has ended. Nothing takes it then, and it stays behind as
/// a *stale* mark, under the key that the session's next claim on that name will have. `take`
/// recognises it by its time, which every `set` renews for all fields. So each caller of `set` has
/// to clear the stale fields that would falsify its own claim's event.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    marks: Mutex<BTreeMap<(SessionId, LockName), Mark>>,
    /// How many marks the names of each bucket have. Every grant and release asks for its mark, and
    /// nearly none has one. A count of 0 answers that without the mutex.
    bucket_counts: [AtomicU32; BUCKETS],
}

impl Marks {
    /// Records that a new request wants a name that its session does not hold. Any arrival in the
    /// mark is that of an earlier request, and `inherits` would keep it.
    pub(crate) fn arrives(&self, name: &LockName, session: SessionId) {
        if self.may_have(name)
            && let Some(mark) = locked(&self.marks).get_mut(&(session, name.clone()))
        {
            mark.arrived_ms = None;
        }
    }

    pub(crate) fn inherits(&self, name: &LockName, session: SessionId) {
        self.inherits_after(name, session, now_ms());
    }

    /// The same, for a request that has been waiting since `arrived_ms`.
    pub(crate) fn inherits_after(&self, name: &LockName, session: SessionId, arrived_ms: u64) {
        self.set(name, session, |mark| {
            // If the request inherits more than once, the first time is its arrival.
            mark.arrived_ms = mark.arrived_ms.or(Some(arrived_ms));
            // The new time would make the flags of a stale mark count again.
            mark.is_replaced = false;
            mark.has_failed = false;
        });
    }

    pub(crate) fn replaced(&self, name: &LockName, session: SessionId) {
        // A stale `has_failed` may stay: it only gets a short end recorded, as this flag does.
        self.set(name, session, |mark| mark.is_replaced = true);
    }

    /// Records that a session asks for a name, and so has not been replaced. The time of a stale
    /// mark does not show that if the session asks again within the same millisecond. A stale
    /// `has_failed` then counts too, but at worst gets a short hold or wait recorded.
    pub(crate) fn asks(&self, name: &LockName, session: SessionId) {
        if self.may_have(name)
            && let Some(mark) = locked(&self.marks).get_mut(&(session, name.clone()))
        {
            mark.is_replaced = false;
        }
    }

    pub(super) fn failed(&self, name: &LockName, session: SessionId) {
        self.set(name, session, |mark| {
            mark.has_failed = true;
            // A request whose job has run was not replaced, so this flag can only be stale.
            mark.is_replaced = false;
        });
    }

    fn set(&self, name: &LockName, session: SessionId, change: impl FnOnce(&mut Mark)) {
        let mut marks = locked(&self.marks);
        let mark = marks.entry((session, name.clone())).or_insert_with(|| {
            self.bucket_count(name).fetch_add(1, Ordering::Relaxed);
            Mark::default()
        });
        change(mark);
        mark.updated_ms = now_ms();
        // Stale marks must not pile up. The first key is that of the oldest session.
        if marks.len() > HISTORY_OPEN_MAX
            && let Some(((_, evicted_name), _)) = marks.pop_first()
        {
            self.bucket_count(&evicted_name).fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The hash is cheap, since every grant computes it.
    #[inline]
    fn bucket_count(&self, name: &LockName) -> &AtomicU32 {
        let bytes = name.as_str().as_bytes();
        &self.bucket_counts[(bytes.len() + bytes.last().copied().map_or(0, usize::from)) % BUCKETS]
    }

    #[inline]
    pub(super) fn may_have(&self, name: &LockName) -> bool {
        self.bucket_count(name).load(Ordering::Relaxed) > 0
    }

    /// Returns the mark of a claim that has not ended, and leaves it in place. It needs no test for
    /// a stale mark: the flags matter only at an end, and `arrives` has cleared a stale arrival.
    pub(crate) fn get(&self, name: &LockName, claim: &Claim) -> Mark {
        if !self.may_have(name) {
            return Mark::default();
        }
        locked(&self.marks).get(&(claim.session, name.clone())).copied().unwrap_or_default()
    }

    /// Removes and returns the mark of a claim that has ended. A mark that was last set before the
    /// claim's wait began is stale, and counts as none.
    pub(super) fn take(&self, name: &LockName, claim: &Claim) -> Mark {
        let removed = locked(&self.marks).remove(&(claim.session, name.clone()));
        let Some(mark) = removed else { return Mark::default() };
        self.bucket_count(name).fetch_sub(1, Ordering::Relaxed);
        let is_stale = mark.updated_ms < wait_began_ms(claim);
        if is_stale { Mark::default() } else { mark }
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

    /// The same, and the session asks again at once.
    #[test]
    fn a_new_request_is_not_taken_for_replaced() {
        let marks = Marks::default();
        let name = LockName::parse(b"a").unwrap();
        let session = SessionId(8);
        marks.replaced(&name, session);
        marks.asks(&name, session);
        assert!(!locked(&marks.marks)[&(session, name)].is_replaced);
    }

    /// A request inherited a place just after its wait had ended, and the next one inherits too.
    #[test]
    fn a_new_request_does_not_keep_an_earlier_arrival() {
        let marks = Marks::default();
        let name = LockName::parse(b"a").unwrap();
        let session = SessionId(8);
        marks.set(&name, session, |mark| mark.arrived_ms = Some(0));
        let arrived_ms = now_ms();
        marks.arrives(&name, session);
        marks.inherits(&name, session);
        assert!(locked(&marks.marks)[&(session, name)].arrived_ms >= Some(arrived_ms));
    }
}
