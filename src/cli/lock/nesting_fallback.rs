//! Keeps an inner `distrilock run` from waiting for ever for the outer run that has started it,
//! where the daemon cannot do that (see `nesting`). There are two such deadlocks, each with a
//! function that `acquire` calls:
//!
//! - In `run -s a -- run -s a CMD`, the inner run queues behind an exclusive waiter, which waits
//!   for the outer run. [`pass_waiters`] takes the lock ahead of the queue.
//! - In `run a -- run a CMD`, the inner run waits for the outer one's own lock.
//!   [`own_lock_in_the_way`] ends the wait with an error.
//!
//! A daemon normally knows which runs are around a request, and solves both cases itself. It does
//! not know them if:
//!
//! - it or an outer run is of a release without the op `job`;
//! - /proc does not show the outer run;
//! - the outer run uses another daemon, which has no board or has not yet shown the run on it.

use std::future::pending;

use tokio::time::{Instant, sleep};

use super::environment::OuterRun;
use super::holders::{ASK_INTERVAL, SHOWN_WITHIN};
use super::nesting::{is_of, may_reenter};
use super::plan::LockPlan;
use crate::cli::options::AcquireOptions;
use distrilock_client::{AcquireError, Client, Held, LockName, ModeWord, Peeked, SessionInfo, job};
use distrilock_protocol::limits::PRIORITY_MAX;

/// Tries to take names that an outer run holds too, shared or as slots, ahead of their waiters.
/// Returns `None` if the caller has to queue as usual. `try_with` makes a try with the given
/// priority.
pub(crate) async fn pass_waiters(
    client: &Client,
    plan: &LockPlan<'_>,
    try_with: impl AsyncFn(i8) -> Result<Held, AcquireError>,
) -> Option<Held> {
    if !needs_to_pass_waiters(client, plan) {
        return None;
    }
    // Any try passes the waiters at other daemons. One with the highest priority also passes those
    // at this daemon, but the access rules may deny it (`priority_max`), so the plain try comes
    // first. Errors are dropped: the caller then makes its usual request, and reports how that
    // ends.
    for priority in [0, PRIORITY_MAX] {
        match try_with(priority).await {
            Err(AcquireError::Busy { .. }) => {}
            tried => return tried.ok(),
        }
    }
    None
}

/// Whether the request could hold its locks beside an outer run, but might be stuck in the queue.
fn needs_to_pass_waiters(client: &Client, plan: &LockPlan<'_>) -> bool {
    let options = plan.options;
    let can_hold_beside_others = options.shared || options.slots.is_some();
    // A try is sent without `--replace` (`request::with_flags`), so it cannot stand in for that.
    if !can_hold_beside_others || !plan.waits() || options.replace.is_some() {
        return false;
    }
    // This asks whether one outer run holds all the names, with or without `--reenter`.
    if !may_reenter(options) {
        return false;
    }
    // The daemon has the op `job`, and can recognize every run that the environment names.
    let daemon_knows_all_runs = client.knows_outer_runs() && job::runs_known_everywhere() >= OuterRun::all().len();
    if !daemon_knows_all_runs {
        return true;
    }
    // This daemon lets the request pass by itself. But it needs seconds to learn of an outer run at
    // another daemon, and `-w` may expire first. So a try still helps, if a run waits for us. With
    // resources it would be unfair: it would pass their waiters too, who do not wait for this job.
    job::is_enclosed() && options.resources().next().is_none()
}

/// A requested lock that an outer run holds, according to the environment.
struct OwnLock<'a> {
    requested: &'a LockName,
    /// The same name or, for a run of release 0.2, its former name (see `options::names`).
    held_as: &'a LockName,
}

/// Waits until it is certain that a lock of an outer run is in the way of the plan's request, and
/// returns its name. If none is, this never ends.
///
/// Nor does it end if the daemon and all outer runs have the op `job` (`knows_outer_runs`). The
/// refusal is then left to the daemon, even for an outer run at another daemon. If that one has no
/// board, neither our daemon nor a peek sees the run, and the request keeps waiting.
pub(crate) async fn own_lock_in_the_way(client: &Client, plan: &LockPlan<'_>) -> LockName {
    // A wait with a limit ignores runs that were found behind a cleared environment, and simply
    // expires (see `cleared_environment`).
    let runs = if plan.wait.is_some() { OuterRun::inherited() } else { OuterRun::all() };
    let own_locks = locks_held_by(&runs, plan.options);
    let began = Instant::now();
    if own_locks.is_empty() || !plan.waits() || client.knows_outer_runs() {
        return pending().await;
    }
    let mut found_before = None;
    // Other daemons show their holders within `SHOWN_WITHIN`, so asking for ever would add nothing.
    while began.elapsed() < 2 * SHOWN_WITHIN {
        let found = blocking_lock(client, &own_locks, &runs, plan.options).await;
        // It has to be found twice in a row: with -o, the outer run may be about to release it.
        if let Some(name) = found
            && found_before == found
        {
            return name.clone();
        }
        found_before = found;
        sleep(ASK_INTERVAL).await;
    }
    pending().await
}

/// The NAMEs that one of these runs holds.
fn locks_held_by<'a>(runs: &[OuterRun], options: &'a AcquireOptions) -> Vec<OwnLock<'a>> {
    let mut locks = Vec::new();
    for requested in &options.names.0 {
        let held_as = options.names.both(requested).find(|name| runs.iter().any(|run| run.holds(name.as_str())));
        if let Some(held_as) = held_as {
            locks.push(OwnLock { requested, held_as });
        }
    }
    locks
}

/// Peeks at each of the locks once. If the outer runs block the request, returns the first lock by
/// which they do.
async fn blocking_lock<'a>(
    client: &Client,
    own_locks: &[OwnLock<'a>],
    runs: &[OuterRun],
    options: &AcquireOptions,
) -> Option<&'a LockName> {
    let mut in_the_way = Vec::new();
    for lock in own_locks {
        let Ok(peeked) = client.peek_everywhere(lock.held_as.as_str()).await else { continue };
        if is_in_the_way(&peeked, runs, options) {
            in_the_way.push(lock.requested);
        }
    }
    // With --any, one name that the outer runs leave us is enough.
    if options.any && in_the_way.len() != options.names.0.len() {
        return None;
    }
    in_the_way.first().copied()
}

/// Whether the outer runs alone hold so much of a lock that the request cannot be granted.
fn is_in_the_way(peeked: &Peeked, runs: &[OuterRun], options: &AcquireOptions) -> bool {
    let is_outer_run = |holder: &&SessionInfo| runs.iter().any(|run| is_of(run, holder, &peeked.lock));
    let mut outer_holders = peeked.holders.iter().filter(is_outer_run);
    // Of a pool, only a lock on the whole of it is certainly in the way. If the outer run has a
    // part, only the daemon knows whether the rest is enough.
    if options.pool.names().any(|pool| pool.as_str() == peeked.lock) {
        return outer_holders.any(|holder| holder.mode != ModeWord::POOL);
    }
    if let Some(slots) = options.slots {
        let taken: usize = outer_holders.map(|holder| holder.taken.len()).sum();
        return taken >= usize::from(slots);
    }
    if options.shared {
        return outer_holders.any(|holder| holder.mode != ModeWord::Shared);
    }
    // Any holder is in the way of an exclusive request.
    outer_holders.next().is_some()
}
