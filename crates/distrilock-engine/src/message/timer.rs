//! [`Timer`]: the timers that the engine can arm.

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;

/// A timer that the engine has its caller run. Timers are never cancelled, so one may expire when
/// it no longer matters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Names that another process held at their last try are due for another one.
    Retry,
    /// The same for backed-off names, whose first waiter has been next in line for a long time.
    Recheck,
    /// The same for names whose holder will send a wake-up, in case that was lost.
    Fallback,
    /// Released files that are kept open grow older, and those that are too old are deleted.
    Linger,
    /// The holders that lost their locks to a silent storage have had their time to stop.
    Stopped,
    /// The news of a [`RemoteWaiter`](crate::RemoteWaiter) for this name may have expired.
    RemoteWaiter(LockName),
    /// A pool has work left: waiters to check against new settings, or news for other daemons.
    Pool(LockName),
    /// Waiters that a pool cannot serve may have reached the end of their grace time.
    Misfit(LockName),
    /// This non-waiting request for a pool has been held back long enough by a waiter at another
    /// daemon.
    DeferredTry(LockName, SessionId, RequestId),
    /// The daemon has passed this name on among its own sessions for long enough, or has then left
    /// it to other daemons for long enough.
    Quantum(LockName),
    /// Another process was in the way of a fence for this name: it is time to try again.
    Fence(LockName),
    /// A file of this name that was left behind is due to be deleted. Several daemons may have left
    /// it at the same moment, so whoever sends [`Input::Elapsed`] adds a random time to this one.
    ///
    /// [`Input::Elapsed`]: crate::Input::Elapsed
    Delete(LockName),
    /// Released slots or members of this name could not be unlocked: it is time to try again.
    Give(LockName),
}
