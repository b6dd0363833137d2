//! [`Peers`]: all that `locks` knows of the other daemons of its directory.

use std::fmt::Debug;

use distrilock_engine::{QueueHead, RemoteWaiter};
use distrilock_protocol::name::LockName;

/// The other daemons. Their answers are advisory: a wrong one makes a request wait longer or go
/// first, and the lock on the file still decides who holds a name.
///
/// Only [`await_reading`](Self::await_reading) may block, since the others can be called while a
/// shard's mutex is held.
pub(crate) trait Peers: Debug + Send + Sync {
    /// Whether a request is known to wait for a name at another daemon.
    fn has_remote_waiter(&self, name: &LockName) -> bool;

    /// The first such request, which the engine has to know before it grants the name. `is_wanted`
    /// returns whether any request waits here.
    fn remote_waiter(&self, name: &LockName, is_wanted: &dyn Fn() -> bool) -> Option<RemoteWaiter>;

    /// Waits, for a bounded time, until the knowledge of remote waiters is recent.
    fn await_reading(&self);

    /// Another request is first for a name at this daemon, or none is.
    fn head_changed(&self, name: LockName, head: Option<QueueHead>);

    /// Sessions wait for a name that another process holds.
    fn contended(&self, name: LockName);

    /// This daemon has released a name, wholly or in part. A member of a pool goes by the name of
    /// its queue, and may also be wanted in the queues of `blocks`.
    fn freed(&self, name: &LockName, blocks: &[LockName]);

    /// This daemon has a new request that replaces older ones, or may be replaced.
    fn replacements_changed(&self);
}
