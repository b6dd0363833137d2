//! Handles three messages between the daemons of a local directory, which spare a waiter its
//! polling. Each is one line of text.
//!
//! A waiter polls often unless it knows that the holder will send a wake-up. So its daemon sends
//! `ask NAME` to all others, and the one that holds the name answers `held NAME`. That daemon
//! remembers nothing, since the queue says whom to wake. A wrong answer costs a second at most,
//! because the waiter still polls every `FALLBACK_MS` (in the engine's `limits`).
//!
//! A daemon that has released a member of a large pool sends `member QUEUE`, where `QUEUE` is the
//! generated name of that member's queue, so that the others try just that member.

use std::sync::Arc;

use crate::daemon::locks::{Locks, Source};
use crate::daemon::queue::peer_state::PeerState;
use distrilock_engine::Input;
use distrilock_protocol::name::LockName;

/// Acts on a line `ask`, `held` or `member`, and ignores any other.
pub(super) fn hear(locks: &Arc<Locks>, state: &PeerState, line: &[u8]) {
    let name_after = |word: &[u8]| LockName::parse(line.strip_prefix(word)?).ok();
    if let Some(name) = name_after(b"ask ") {
        // A release wakes only the waiters that the queue knows of. And a lock that is not
        // exclusive may have further holders, which send no wake-up. The question does not name its
        // sender, so the answer goes to all daemons, and those that await no holder ignore it.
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
