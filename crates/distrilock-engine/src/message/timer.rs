//! [`Timer`]: the timers that the engine can arm.

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;

/// A timer of the engine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Contended names are due for another try.
    Retry,
    /// Contended names that have not moved for long are due for another try.
    Recheck,
    /// Try the names for which a wake-up is expected.
    Fallback,
    /// Idle files grow older.
    Linger,
    /// The holders that lost their locks to a silent storage have had their time to stop.
    Stopped,
    /// The news of a [`RemoteWaiter`](crate::RemoteWaiter) for this name may have expired.
    RemoteWaiter(LockName),
    /// A pool has work left: waiters to check against new settings, or news for other daemons.
    Pool(LockName),
    /// Waiters that a pool cannot serve may have reached the end of their grace time.
    Misfit(LockName),
    /// This try for a pool has waited long enough for a waiter at another daemon.
    DeferredTry(LockName, SessionId, RequestId),
    /// The daemon's turn with this name ends, or it has left the name alone for long enough.
    Quantum(LockName),
    /// Another process was in the way of a fence for this name: it is time to try again.
    Fence(LockName),
    /// A file of this name that was left behind is due to be deleted. Several daemons may have left
    /// it at the same moment, so whoever sends [`Input::Elapsed`] adds a random time to this one.
    ///
    /// [`Input::Elapsed`]: crate::Input::Elapsed
    Delete(LockName),
}
