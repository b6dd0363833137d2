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
//! - the environment was cleared, and is not restored ([`hidden_run_in_the_way`]);
//! - the outer run uses another daemon, which has no board or has not yet shown the run on it.
//!
//! Nor does a daemon refuse a wait for the part of a pool that a run with `-o` or `-F` has, since
//! it cannot see whether that run waits for the request ([`own_share_in_the_way`]).

use std::future::pending;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::cleared_environment::{HiddenRuns, hidden_runs};
use super::environment::{OuterRun, Verifier};
use super::holders::ASK_INTERVAL;
use super::needs::Needs;
use super::nesting::{closing_runs_wait, is_among, is_kept_by_run, is_of, may_reenter, outlasts_us};
use super::plan::LockPlan;
use distrilock_client::{AcquireError, Client, Held, LockName, SessionInfo, WithCause, job};
use distrilock_protocol::limits::PRIORITY_MAX;

/// Tries to take names that an outer run holds too, shared or as slots, ahead of their waiters.
/// Returns `None` if the caller has to queue as usual. `try_with` makes a try with the given
/// priority.
pub(crate) async fn pass_waiters(
    client: &Client,
    plan: &LockPlan<'_>,
    try_with: impl AsyncFn(i8) -> Result<Held, WithCause<AcquireError>>,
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
            Err(WithCause { error: AcquireError::Busy { .. }, .. }) => {}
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

/// Waits until it is certain that a lock of an outer run is in the way of the plan's request, and
/// returns its name. If none is, this never ends.
///
/// Nor does it end if the daemon and all outer runs have the op `job` (`knows_outer_runs`). The
/// refusal is then left to the daemon, even for an outer run at another daemon. If that one has no
/// board, neither our daemon nor a peek sees the run, and the request keeps waiting.
pub(crate) async fn own_lock_in_the_way(client: &Client, plan: &LockPlan<'_>) -> LockName {
    if !plan.waits() || client.knows_outer_runs() {
        return pending().await;
    }
    // A wait with a limit ignores runs that were found behind a cleared environment, and simply
    // expires (see `cleared_environment`).
    let runs = if plan.wait.is_some() { OuterRun::inherited() } else { OuterRun::all() };
    Needs::of_plan(plan).held_by(&runs).until_blocked(client, |holder, name| is_among(&runs, holder, name)).await
}

/// Like [`own_lock_in_the_way`], for a request that needs members or slots of a pool that a run
/// with `-o` or `-F` keeps until this process has ended. A wait with a limit simply expires.
pub(crate) async fn own_share_in_the_way(client: &Client, plan: &LockPlan<'_>) -> LockName {
    if !plan.waits() || plan.options.limits_its_wait() || plan.options.pool.is_empty() {
        return pending().await;
    }
    // Most requests are granted by then, and need not read /proc.
    sleep(ASK_INTERVAL).await;
    let runs = OuterRun::all();
    let is_no_fork = |run: &OuterRun| matches!(run.verifier, Verifier::Descriptor(_));
    if !runs.iter().any(is_no_fork) && !job::is_under_closing_run() {
        return pending().await;
    }
    Needs::of_plan(plan).held_by(&runs).until_blocked(client, is_kept_by_run).await
}

/// Like [`own_lock_in_the_way`], for a scheduled job behind a cleared environment. Its wait has a
/// limit that the user has not chosen, so the variables have not been restored, and the daemon
/// takes the outer run for a stranger.
pub(crate) async fn hidden_run_in_the_way(client: &Client, plan: &LockPlan<'_>) -> LockName {
    if !plan.waits() || plan.options.limits_its_wait() {
        return pending().await;
    }
    // Most requests are granted by then, and need not read /proc.
    sleep(ASK_INTERVAL).await;
    let HiddenRuns { runs, job_entries } = spawn_blocking(hidden_runs).await.unwrap_or_default();
    let waits_for_us = |holder: &SessionInfo, name: &str| {
        runs.iter().any(|run| is_of(run, holder, name) && outlasts_us(run)) && closing_runs_wait(&job_entries)
    };
    Needs::of_plan(plan).held_by(&runs).until_blocked(client, waits_for_us).await
}
