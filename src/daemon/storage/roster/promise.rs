//! [`Promise`]: a holder has been told that it keeps its locks for longer than the usual lock
//! delay, as by `kick --after`. While that lasts, the daemon's record in the roster has the longer
//! time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use crate::base::clock::now_ms;
use crate::base::sync::locked;

/// Lasts until its time is over, or until its last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Promise {
    /// The moment at which it ends. [`Promises`] has only a weak reference to it.
    _until_ms: Arc<u64>,
}

/// The promises of this daemon. Moments are on the clock of [`crate::base::clock`].
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The moment at which each ends.
    all: Mutex<Vec<Weak<u64>>>,
    /// The moment at which the last of them ends, or 0. It changes only under the mutex, and
    /// grants read it without the mutex.
    last_until_ms: AtomicU64,
}

impl Promises {
    /// Makes a promise that lasts until the moment `until_ms`, unless it is dropped before.
    pub(super) fn add(&self, until_ms: u64) -> Promise {
        let promised = Arc::new(until_ms);
        let mut all = locked(&self.all);
        all.push(Arc::downgrade(&promised));
        self.last_until_ms.fetch_max(until_ms, Ordering::SeqCst);
        Promise { _until_ms: promised }
    }

    /// Forgets the promises that were dropped or whose time is over, and works out anew when the
    /// last of the others ends.
    pub(super) fn forget_ended(&self) {
        let now_ms = now_ms();
        let mut last_until_ms = 0;
        let mut all = locked(&self.all);
        all.retain(|promise| match promise.upgrade() {
            Some(until_ms) if *until_ms > now_ms => {
                last_until_ms = last_until_ms.max(*until_ms);
                true
            }
            _ => false,
        });
        // Still under the mutex, so that this cannot overwrite the end of a newer promise.
        self.last_until_ms.store(last_until_ms, Ordering::SeqCst);
    }

    /// The moment at which the last promise ends, or 0 if there is none.
    pub(super) fn until_ms(&self) -> u64 {
        self.last_until_ms.load(Ordering::SeqCst)
    }

    /// How many milliseconds are left of the longest promise. Without one, this reads no clock.
    pub(super) fn left_ms(&self) -> u64 {
        let until_ms = self.until_ms();
        if until_ms == 0 {
            return 0;
        }
        until_ms.saturating_sub(now_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest promise counts while it is kept, and one in the past never does.
    #[test]
    fn a_promise_ends_when_it_is_dropped() {
        let promises = Promises::default();
        let soon_ms = now_ms() + 600_000;
        let _past = promises.add(1);
        let short = promises.add(soon_ms);
        let long = promises.add(soon_ms + 600_000);
        assert_eq!(promises.until_ms(), soon_ms + 600_000);
        drop(long);
        promises.forget_ended();
        assert_eq!(promises.until_ms(), soon_ms);
        drop(short);
        promises.forget_ended();
        assert_eq!(promises.until_ms(), 0);
    }
}
