//! A waiter polls often unless it knows that its holder sends wake-ups. So it asks the daemons of a
//! local directory, `ask NAME`, and the one that holds the name answers `held NAME`. That daemon
//! remembers nothing: the queue says whom to wake. A wrong answer costs a second at most.
//!
//! The holder of a member of a large pool says `member QUEUE` when it has released that one.

use std::sync::Arc;

use crate::daemon::locks::{Locks, Source};
use crate::daemon::queue::peer_state::PeerState;
use distrilock_engine::Input;
use distrilock_protocol::name::LockName;

/// Acts on these lines, and ignores any other.
pub(super) fn hear(locks: &Arc<Locks>, state: &PeerState, line: &[u8]) {
    let name_after = |word: &[u8]| LockName::parse(line.strip_prefix(word)?).ok();
    if let Some(name) = name_after(b"ask ") {
        // Any other lock may have further holders, which send nothing.
        if state.queue.has_remote_waiter(&name) && locks.shards.holds_exclusively(&name) {
            state.connections.send(None, &format!("held {name}\n"));
        }
    } else if let Some(name) = name_after(b"held ").filter(|name| state.queue.awaits_holder(name)) {
        locks.submit(&name, Input::ExpectHint(name.clone()), Source::Daemon);
        tracing::trace!(LOCK = %name, "the holder of {name} is going to send a wake-up");
    } else if let Some(queue) = name_after(b"member ") {
        locks.submit(&queue, Input::Hint(queue.clone()), Source::Daemon);
    }
}
