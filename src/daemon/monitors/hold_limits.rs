//! The administrator can limit for how long an identity may hold a lock (`hold_max` in the access
//! rules). A session that exceeds it is told to stop, and ended after a while.

use std::collections::HashSet;
use std::sync::Arc;

use distrilock_engine::time::{Millis, Moment};
use distrilock_engine::{Hold, SessionId};
use tokio::time::sleep;

use crate::access::Access;
use crate::base::clock::{self, until_next_second};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::Locks;
use crate::daemon::stop_time::{Cause, Revocation};
use distrilock_protocol::limits::KICK_AFTER_MS;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::BY_ACCESS_RULES;

/// What the check of one hold has shown about its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    /// This hold is within the limit, but another one of the session may not be.
    WithinLimit,
    /// The session has no limit, or has been revoked. Its other holds need no check.
    SessionDone,
}

/// Revokes the sessions that have held a lock for longer than their `hold_max`. It checks once a
/// second, for as long as the daemon lives.
pub(crate) async fn watch(locks: Arc<Locks>, access: Arc<Access>) {
    loop {
        sleep(until_next_second()).await;
        let Some(shortest_limit) = access.hold_max_least() else { continue };
        // A session may hold many locks. The first one that is found over the limit revokes it.
        let mut done_sessions = HashSet::new();
        // A hold that is younger than the shortest limit of all cannot exceed any.
        let granted_before = clock::now() - clock::span(shortest_limit);
        for holds in locks.shards.held_before(granted_before) {
            let mut slice = TimeSlice::begin();
            for Hold { name, session, since } in holds {
                if !done_sessions.contains(&session) {
                    let finding = enforce_limit(&locks, &access, &name, session, since);
                    if finding == Finding::SessionDone {
                        done_sessions.insert(session);
                    }
                }
                if slice.is_over() {
                    tokio::task::yield_now().await;
                    slice = TimeSlice::begin();
                }
            }
        }
    }
}

/// `since` is when the hold began. A revoked holder keeps its locks until it has had time to stop.
fn enforce_limit(locks: &Arc<Locks>, access: &Access, name: &LockName, session: SessionId, since: Moment) -> Finding {
    let description = locks.mailboxes.description(session);
    // A session that has ended meanwhile has no identity, and counts as an anonymous one.
    let identity = description.identity.unwrap_or_default();
    let Some(hold_max) = access.hold_max(&identity) else { return Finding::SessionDone };
    if description.revocation.is_some() {
        return Finding::SessionDone;
    }
    let held = clock::duration(clock::now().since(since));
    if held <= hold_max {
        return Finding::WithinLimit;
    }
    let reason = format!("it has held {name} for longer than {} s", hold_max.as_secs_f64());
    let revocation =
        Revocation::new(Cause::Order, format!("{BY_ACCESS_RULES} (hold_max)"), reason, Millis(KICK_AFTER_MS.into()));
    locks.revoke(vec![session], revocation);
    Finding::SessionDone
}
