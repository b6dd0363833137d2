//! Locks that cannot be handed over, because a call that does not return has their open file.
//!
//! Their holders have been told to stop, but may still be working when this process ends. So the
//! keeper keeps these locks, as after a crash, while the next process serves everybody else.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::base::clock;
use crate::daemon::history::recorder::recorded_event::{Orphan, RecordedEvent};
use crate::daemon::shared::Shared;
use crate::daemon::storage::keeper_tag::{Kept, keep};
use distrilock_engine::SessionId;
use distrilock_engine::time::Millis;

/// Returns the holders of the locks that are still in the engine when all others have been taken
/// out. It also records the end of those holds in the history, which no process could do later.
pub(super) fn record_holders(shared: &Shared) -> BTreeSet<SessionId> {
    let mut holders = BTreeSet::new();
    for (name, claim) in shared.locks.stranded_holds() {
        holders.insert(claim.session);
        let client = shared.locks.mailboxes.description(claim.session);
        shared.telemetry.history.record_orphan(RecordedEvent {
            held_ms: Some(clock::now().since(claim.since).0),
            ended: Some("the restart of its daemon failed".to_owned()),
            orphan: Some(Orphan { node: None, ago_ms: 0 }),
            ..RecordedEvent::ongoing(name, claim, true, client)
        });
    }
    holders
}

/// Has the keeper wait for the holder at this socket for `delay` after the end of this process.
///
/// The keeper must not take the end of the connection for the end of the work. The next process
/// reads from the same socket, and only one of the two would learn that the end was a reset.
pub(super) fn leave_to_keeper(socket: OwnedFd, delay: Millis) {
    let delay_ms = u32::try_from(delay.0).unwrap_or(u32::MAX);
    keep(socket.as_raw_fd(), Some(Kept::Holder { delay_ms, is_direct: false }));
    std::mem::forget(socket);
}

/// Closes a descriptor that the next process gets, so that the keeper leaves it alone.
pub(super) fn close_handed(descriptor: OwnedFd) {
    keep(descriptor.as_raw_fd(), None);
    drop(descriptor);
}
