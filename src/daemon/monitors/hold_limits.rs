//! The administrator can limit for how long an identity may hold a lock (`hold_max` in the access
//! rules). A session that exceeds it is told to stop, and ended after a while.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::access::Access;
use crate::base::clock::{millis, now_ms, until_next_second};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::Locks;
use crate::daemon::stop_time::{Cause, Revocation};
use distrilock_engine::SessionId;
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;

/// Looks once a second, for as long as the daemon lives.
pub(crate) async fn watch(locks: Arc<Locks>, access: Arc<Access>) {
    loop {
        sleep(until_next_second()).await;
        let Some(least) = access.hold_max_least() else { continue };
        // A session may hold many locks, and is looked at once.
        let mut known = HashSet::new();
        for held in locks.shards.held_before(now_ms().saturating_sub(millis(least))) {
            let mut slice = TimeSlice::begin();
            for (name, session, since_ms) in held {
                // Of its locks, the first that was held for too long decides.
                if !known.contains(&session) && judge(&locks, &access, &name, session, since_ms) {
                    known.insert(session);
                }
                if slice.is_over() {
                    tokio::task::yield_now().await;
                    slice = TimeSlice::begin();
                }
            }
        }
    }
}

/// Ends the session if it has held the lock for too long. Returns whether its other locks need no
/// look any more.
fn judge(locks: &Arc<Locks>, access: &Access, name: &LockName, session: SessionId, since_ms: u64) -> bool {
    let description = locks.mailboxes.description(session);
    let identity = description.identity.unwrap_or_default();
    let Some(hold_max) = access.hold_max(&identity).filter(|_| description.revocation.is_none()) else { return true };
    let held = Duration::from_millis(now_ms().saturating_sub(since_ms));
    if held <= hold_max {
        return false;
    }
    let reason = format!("it has held {name} for longer than {} s", hold_max.as_secs_f64());
    let revocation = Revocation::new(Cause::Order, "the access rules (hold_max)".into(), reason, KICK_AFTER_MS.into());
    locks.revoke(vec![session], revocation);
    true
}
