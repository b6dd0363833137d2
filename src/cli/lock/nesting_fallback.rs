//! Nested runs where the daemon cannot tell that they are one job: it or an outer run is of a
//! release without the op `job`, an outer run's daemon has no board, or /proc does not show the
//! outer run. A daemon also needs seconds to learn of an outer run at another one.
//!
//! [`pass_waiters`] lets an inner run share a lock with its outer run, and [`own_lock_in_the_way`]
//! ends a wait that the outer run would block for ever.

use tokio::time::{Instant, sleep};

use super::environment::OuterRun;
use super::holders::{ASK_INTERVAL, SHOWN_WITHIN};
use super::nesting::{is_of, may_reenter};
use super::plan::LockPlan;
use crate::cli::options::AcquireOptions;
use distrilock_client::{AcquireError, Client, Held, LockName, ModeWord, Peeked, SessionInfo, job};
use distrilock_protocol::limits::PRIORITY_MAX;

/// Tries to take names that an outer run holds too, shared or as slots, ahead of their waiters.
/// Queueing behind them could deadlock: they wait for the outer run, which waits for us. Returns
/// `None` if the caller has to queue as usual.
///
/// `try_with` makes a try with the given priority. Any try passes the waiters at other daemons, and
/// one with the highest priority also passes those at this one.
pub(crate) async fn pass_waiters(
    client: &Client,
    plan @ LockPlan { options, .. }: &LockPlan<'_>,
    try_with: impl AsyncFn(i8) -> Result<Held, AcquireError>,
) -> Option<Held> {
    let can_join = (options.shared || options.slots.is_some()) && plan.waits() && options.replace.is_none();
    // Whether our daemon can know every outer run that the environment names.
    let daemon_knows_outer_runs = || client.knows_outer_runs() && job::runs_known_everywhere() >= OuterRun::all().len();
    // A try helps even at such a daemon: the outer run may be at another one, and `-w` may expire
    // before ours learns that. But with resources, a try would unfairly pass their waiters too, who
    // do not wait for this job.
    let is_worth_a_try = || job::is_enclosed() && options.resources().next().is_none();
    if !can_join || !may_reenter(options) {
        return None;
    }
    // A daemon that knows all outer runs lets the request pass by itself.
    if daemon_knows_outer_runs() && !is_worth_a_try() {
        return None;
    }
    for priority in [0, PRIORITY_MAX] {
        match try_with(priority).await {
            Err(AcquireError::Busy { .. }) => {}
            tried => return tried.ok(),
        }
    }
    None
}

/// Waits until it is certain that a lock of an outer run is in the way of these options, and
/// returns its name. If none is, this never ends.
pub(crate) async fn own_lock_in_the_way(client: &Client, plan @ LockPlan { options, .. }: &LockPlan<'_>) -> LockName {
    // A wait with a limit ignores runs that were found behind a cleared environment, and simply
    // expires (see `cleared_environment`).
    let runs = if plan.wait.is_some() { OuterRun::inherited() } else { OuterRun::all() };
    // Pair each requested name with the name under which an outer run holds it: runs of release 0.2
    // hold former names.
    let held_by_runs = |name: &&LockName| runs.iter().any(|run| run.holds(name.as_str()));
    let names: Vec<(&LockName, &LockName)> =
        options.names.0.iter().filter_map(|name| Some((name, options.names.both(name).find(held_by_runs)?))).collect();
    let began = Instant::now();
    let mut suspect = None;
    let has_to_ask = !names.is_empty() && plan.waits() && !client.knows_outer_runs();
    // Other daemons show their holders within `SHOWN_WITHIN`, so asking for ever would add nothing.
    while has_to_ask && began.elapsed() < 2 * SHOWN_WITHIN {
        let mut in_the_way = Vec::new();
        for (name, held) in &names {
            let Ok(peeked) = client.peek_everywhere(held.as_str()).await else { continue };
            if is_in_the_way(&peeked, &runs, options) {
                in_the_way.push(*name);
            }
        }
        // With --any, we are stuck only if outer runs hold all the names.
        let stuck = if options.any { in_the_way.len() == options.names.0.len() } else { !in_the_way.is_empty() };
        let found = if stuck { in_the_way.first().copied() } else { None };
        // It has to be found twice in a row: with -o, the outer run may be about to release it.
        if let Some(name) = found
            && suspect == found
        {
            return name.clone();
        }
        suspect = found;
        sleep(ASK_INTERVAL).await;
    }
    std::future::pending().await
}

/// Whether the outer runs alone hold so much of a lock that the request cannot be granted.
fn is_in_the_way(peeked: &Peeked, runs: &[OuterRun], options: &AcquireOptions) -> bool {
    let is_own = |holder: &&SessionInfo| runs.iter().any(|run| is_of(run, holder, &peeked.lock));
    let mut own = peeked.holders.iter().filter(is_own);
    match options.slots {
        // Of a pool, only a lock on the whole of it is certainly in the way. If the outer run has a
        // part, only the daemon knows whether the rest is enough.
        _ if options.pool.names().any(|pool| pool.as_str() == peeked.lock) => {
            own.any(|holder| holder.mode != ModeWord::POOL)
        }
        Some(slots) => own.map(|holder| holder.taken.len()).sum::<usize>() >= usize::from(slots),
        None if options.shared => own.any(|holder| holder.mode != ModeWord::Shared),
        None => own.next().is_some(),
    }
}
