//! Builds the requests that `acquire` sends for a [`LockPlan`]. A request lists its locks in this
//! order:
//!
//! | locks | come from | CMD is told of them |
//! |---|---|---|
//! | the NAMEs | the command line | yes |
//! | the job's resources | each `--lease`, and each `--pool` that is no NAME | yes |
//! | markers | `--skip-if-busy`; see [`LockPlan::markers`] | no |
//! | former names | each path with a link in it | no |
//!
//! Release 0.2 named such paths differently; see `options::names`.

use super::nesting;
use super::plan::LockPlan;
use super::time_limit::TimeLimit;
use crate::cli::options::lease::SlotLease;
use distrilock_client::{Acquire, AcquireError, Builder, Client, FirstAcquire, Held, LockName, Wanted, WithCause};
use distrilock_protocol::limits::LOCKS_PER_REQUEST_MAX;

/// Whether a request tells the daemon which of its locks are only resources of the job.
/// `--replace` and `--sequence` do not apply to those.
#[derive(Clone, Copy)]
pub(super) enum Resources {
    Marked,
    /// For an old daemon, which refuses the mark.
    Unmarked,
}

impl Resources {
    fn mark(self, resource: Wanted) -> Wanted {
        match self {
            Self::Marked => resource.resource(),
            Self::Unmarked => resource,
        }
    }
}

/// A request for locks under both their present and their former names.
pub(crate) struct UnderAllNames {
    with_former: Acquire,
    /// The fallback, if the daemon does not allow the former names. A lock that is held without its
    /// former name does not exclude commands of release 0.2.
    without_former: Acquire,
    /// CMD is told of this many locks, from the beginning of the list.
    shown_count: usize,
}

impl UnderAllNames {
    /// `configure` sets the options of a request, such as how long it waits.
    pub(crate) fn new(
        client: &Client,
        present: impl Iterator<Item = Wanted>,
        former: impl Iterator<Item = Wanted>,
        configure: impl Fn(Acquire) -> Acquire,
    ) -> Self {
        let present: Vec<Wanted> = present.collect();
        let shown_count = present.len();
        // Former names are left out as far as they do not fit into one request.
        let room = LOCKS_PER_REQUEST_MAX.saturating_sub(present.len());
        let with_former = configure(client.locks(present.iter().cloned().chain(former.take(room))));
        let without_former = configure(client.locks(present));
        Self { with_former, without_former, shown_count }
    }

    pub(crate) async fn acquire(self) -> Result<Held, WithCause<AcquireError>> {
        let acquired = match self.with_former.acquire_with_cause().await {
            // Access rules and limits may allow only the present names. If they allow none, the
            // second request is refused in the same way.
            Err(WithCause { error: AcquireError::Denied { .. } | AcquireError::Limit { .. }, .. }) => {
                self.without_former.acquire_with_cause().await
            }
            acquired => acquired,
        };
        let mut held = acquired?;
        held.show_first(self.shown_count);
        Ok(held)
    }
}

/// The request for one of the NAMEs of `--any`. It is a try unless it has a `limit` to wait within.
/// The exceptions of `former_locks` are not needed: `--any` excludes `--pool` and `--sequence`.
pub(super) fn for_one(
    client: &Client,
    plan: &LockPlan<'_>,
    name: &LockName,
    limit: Option<&TimeLimit>,
) -> UnderAllNames {
    let present = std::iter::once(plan.wanted(name));
    let former = plan.options.names.former(name).map(|former| plan.wanted(former));
    UnderAllNames::new(client, present, former.into_iter(), |acquire| with_flags(acquire, plan, limit))
}

/// A try for all the plan's locks, with this priority in place of the user's.
pub(super) fn try_for_all(client: &Client, plan: &LockPlan<'_>, priority: i8) -> UnderAllNames {
    for_all(client, plan, Resources::Marked, |acquire| with_flags(acquire, plan, None).priority(priority))
}

/// The request for all the plan's locks that waits as long as the plan allows.
pub(super) fn wait_for_all(
    client: &Client,
    plan: &LockPlan<'_>,
    resources: Resources,
    limit: &TimeLimit,
) -> UnderAllNames {
    for_all(client, plan, resources, |acquire| with_flags(acquire, plan, Some(limit)))
}

fn for_all(
    client: &Client,
    plan: &LockPlan<'_>,
    resources: Resources,
    configure: impl Fn(Acquire) -> Acquire,
) -> UnderAllNames {
    let mut request = UnderAllNames::new(client, present_locks(plan, resources), former_locks(plan), configure);
    // The markers are the last of the present locks, and CMD is not told of them.
    request.shown_count -= plan.markers.len();
    request
}

/// The NAMEs, the resources and the markers. Unlike a former name, none of them may be left out:
/// without its marker, a job would run more than once.
fn present_locks(plan: &LockPlan<'_>, resources: Resources) -> impl Iterator<Item = Wanted> {
    let options = plan.options;
    let names = options.names.0.iter().map(|name| plan.wanted(name));
    let leases = options.leases.iter().map(SlotLease::wanted);
    let pools = options.pools_as_resources().map(|name| options.pool.wanted(name));
    let markers = plan.markers.iter().map(|name| plan.wanted(name));
    names.chain(leases.chain(pools).chain(markers).map(move |wanted| resources.mark(wanted)))
}

fn former_locks(plan: &LockPlan<'_>) -> impl Iterator<Item = Wanted> {
    let options = plan.options;
    // A pool needs no former name, since release 0.2 had no pools.
    let names = options.names.all_former().filter(|name| !options.pool.is(options.names.present(name)));
    // A path has one sequence number, however it is written. So its former name is marked as a
    // resource, to which the number does not apply. `Resources::Unmarked` is never used with
    // `--sequence`: the client then reports a refused mark as `TooOld` for `sequence`.
    let locks = names.map(|name| plan.wanted(name));
    locks.map(|wanted| if options.sequence.is_some() { wanted.resource() } else { wanted })
}

/// Applies the command line's flags to a request, which is a try unless it has a `limit` to wait
/// within.
fn with_flags(acquire: Acquire, plan: &LockPlan<'_>, limit: Option<&TimeLimit>) -> Acquire {
    let options = plan.options;
    let mut acquire = acquire.priority(options.priority.unwrap_or_default());
    if let Some(sequence) = options.sequence {
        acquire = acquire.sequence(sequence);
    }
    if options.fence {
        acquire = acquire.fence();
    }
    // The protocol allows `replace` only in a request that waits.
    let Some(limit) = limit else { return acquire };
    // An inner run must not replace the run that it belongs to.
    if let Some(replace) = options.replace
        && !nesting::is_held_by_own_job(options)
    {
        acquire = acquire.replace(replace);
    }
    acquire.wait_at_most(plan.wait_left(limit))
}

/// The builder for a connection. Where it can, it sends the request of [`wait_for_all`] along with
/// the hello, which saves a round trip.
pub(super) fn pipelining(plan: &LockPlan<'_>, limit: &TimeLimit) -> Builder {
    let builder = plan.builder.clone();
    let options = plan.options;
    // With `--any`, former names, or an outer run that holds the names, another request may have to
    // come first.
    let is_first = !options.any && options.names.all_former().next().is_none() && !nesting::may_reenter(options);
    if !plan.pipelines || !is_first {
        return builder;
    }
    // A server that we have given up on could still end other runs, or record the number.
    if options.replace.is_some() || options.sequence.is_some() {
        return builder;
    }
    let first = FirstAcquire::new(present_locks(plan, Resources::Marked))
        .priority(options.priority.unwrap_or_default())
        .wait_at_most(plan.wait_left(limit));
    builder.pipelining(&if options.fence { first.fence() } else { first })
}
