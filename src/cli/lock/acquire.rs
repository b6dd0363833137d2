//! Acquiring: from a plan to the request, and what a terminal shows meanwhile.
//!
//! After a broken connection, `run`, `elect`, `hold`, `lock --fd` and `lock --until-exit` end the
//! lock delay themselves once nothing of their work is left. They try for up to 2 s to reach the
//! same daemon again. The delay stays if that fails, if the daemon has restarted since they
//! connected, or if `--min-hold` is not over. Other forms of `lock` cannot tell when their script
//! has stopped, so they never end a delay.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::any::{RequestKind, one_of};
use super::connect::connect;
use super::plan::LockPlan;
use super::suspension::JobState;
use super::time_limit::TimeLimit;
use super::{holders, misuse, nesting, nesting_fallback, refusal, reservation, silence, stop_monitor, waiting};
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::AcquireOptions;
use crate::cli::options::lease::SlotLease;
use crate::cli::options::names::shown;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::sessions;
use distrilock_client::{Acquire, AcquireError, Builder, Client, FirstAcquire, Held, LockName, Wanted};
use distrilock_protocol::limits::LOCKS_PER_REQUEST_MAX;

/// The pause before a daemon is tried again is this, doubled for each failed attempt.
const RETRY_PAUSE_BASE: Duration = Duration::from_millis(50);

/// The longest such pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The last attempt starts this long before a limited wait ends.
const LAST_ATTEMPT: Duration = Duration::from_millis(100);

/// If a connection has lasted this long, its failure begins a new outage: the time of `--retry`
/// starts over.
const STEADY_FROM: Duration = Duration::from_secs(10);

/// How long a refused request may take to find out who holds the lock: longer than other daemons
/// need to show it.
const HOLDERS_WITHIN: Duration = Duration::from_secs(6);

/// How long to wait for the answer to a release. After that, closing the connection releases the
/// lock.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(2);

/// What is held, and the connection that it lives by.
pub(crate) struct AcquiredLock {
    pub(crate) client: Client,
    pub(crate) held: Held,
}

impl AcquiredLock {
    /// Waits until the lock is lost, and returns the error for that.
    pub(crate) async fn lost(&self) -> CommandError {
        CommandError::Lost { server: self.client.server().clone(), lost: self.held.lost().await }
    }

    /// Releases the lock, so that it is free when the user sees us end. If the daemon does not
    /// answer in time, the end of the session releases it. This does not say whether the lock was
    /// held until now.
    pub(crate) async fn release(self) {
        self.release_after(async |_| {}).await;
    }

    /// Releases the lock after a last request about it, within one time limit for both.
    async fn release_after(self, last_request: impl AsyncFnOnce(&Self)) {
        let release = async move {
            last_request(&self).await;
            // Keep the client until the release is answered: dropping it closes the connection.
            let Self { client: _client, held } = self;
            let _ = held.release().await;
        };
        let _ = timeout(stretched(RELEASE_TIME_MAX), release).await;
    }

    /// Releases the lock once all work under this session has stopped. If the
    /// connection has broken, this also ends the lock delay.
    pub(crate) async fn release_stopped(self, last_request: impl AsyncFnOnce(&Self)) {
        let client = self.client.clone();
        self.release_after(last_request).await;
        client.end_own_delay(stretched(RELEASE_TIME_MAX)).await;
    }
}

impl LockPlan<'_> {
    /// Connects and acquires. With `--retry`, a daemon that is away, or goes away during the wait,
    /// is tried again. A lock that was held is never acquired again: whoever had it has to know.
    pub(crate) async fn obtain(&self) -> Result<AcquiredLock, CommandError> {
        self.obtain_by(async |client, limit| acquire(client, self, &limit).await).await
    }

    /// Connects and retries like [`LockPlan::obtain`], and calls `acquire` on each connection.
    pub(crate) async fn obtain_by(
        &self,
        acquire: impl AsyncFn(Client, TimeLimit) -> Result<AcquiredLock, CommandError>,
    ) -> Result<AcquiredLock, CommandError> {
        let mut limit = self.start_limit();
        let mut outage = Outage::default();
        let mut last = LastDaemon::default();
        let is_repeatable = self.options.may_be_repeated();
        loop {
            let attempt = self.attempt(&mut limit, &mut last, &acquire);
            let attempted = match self.suspension {
                // Leave the queue while the job is suspended: a grant would record the sequence
                // number of a job that may never run.
                Some(job) if self.options.sequence.is_some() && is_repeatable => {
                    let Some(attempted) = job.unless_suspended(attempt).await else {
                        job.becomes(JobState::Running).await;
                        limit = self.start_limit();
                        continue;
                    };
                    attempted
                }
                _ => attempt.await,
            };
            let error = match (attempted, self.suspension) {
                // A suspended job cannot use the lock, so it must not keep others from it.
                (Ok(lock), Some(job)) if job.is_suspended().await => {
                    if !is_repeatable {
                        return job.keep_while_unwanted(&lock.client, &lock.held).await.map(|()| lock);
                    }
                    lock.release().await;
                    job.becomes(JobState::Running).await;
                    limit = self.start_limit();
                    continue;
                }
                // We were stopped and missed our heartbeats, so this is no outage of the daemon.
                (Err(error), Some(job)) if error.is_outage() && is_repeatable && job.was_continued() => continue,
                // `elect`, which retries without a limit, also retries on a host that the lock does
                // not list, since the list may change.
                (Err(error), _) if error.is_wrong_host() && self.retry == Some(Duration::MAX) => error,
                (Err(error), _) if error.is_outage() => error,
                (done, _) => return done,
            };
            if last.connected.is_some_and(|connected| connected.elapsed() >= STEADY_FROM) {
                outage = Outage::default();
            }
            let Some(pause) = self.pause_before_retry(&mut outage, &limit) else { return Err(error) };
            if outage.attempts == 1 {
                let what = if matches!(error, CommandError::Connect { .. }) { "cannot connect to " } else { "" };
                output::message(&escaped(&format!("{what}{}; trying again", error.outage())));
            }
            tokio::time::sleep(pause).await;
            if !self.waits() {
                // Without a wait, the limit is for one answer.
                limit = self.start_limit();
            }
        }
    }

    /// Counts a failed attempt, and returns the pause before the next one. Returns `None` without
    /// `--retry`, or if its time or that of the wait is over.
    fn pause_before_retry(&self, outage: &mut Outage, limit: &TimeLimit) -> Option<Duration> {
        let mut pause = outage.next_pause(self.retry?)?;
        // The last attempt comes shortly before the end of the wait.
        if let Some(left) = limit.left()
            && self.waits()
        {
            pause = pause.min(left.saturating_sub(LAST_ATTEMPT));
        }
        if pause.is_zero() { None } else { Some(pause) }
    }

    /// Connects and acquires once. `last` describes the daemon of the previous attempt, and is
    /// updated for this one. A wait that SIGSTOP has taken out of the queue starts over.
    pub(crate) async fn attempt(
        &self,
        limit: &mut TimeLimit,
        last: &mut LastDaemon,
        acquire: &impl AsyncFn(Client, TimeLimit) -> Result<AcquiredLock, CommandError>,
    ) -> Result<AcquiredLock, CommandError> {
        // A process with a `suspension` is a guard, which is not stopped with its job. Any other
        // needs a `stop_monitor` to leave the queue, provided that it can queue again later.
        let needs_monitor = self.suspension.is_none() && self.waits() && self.options.may_be_repeated();
        loop {
            last.connected = None;
            let client = connect(pipelining(self, limit), &self.introduction, self.servers, limit).await?;
            last.connected = Some(Instant::now());
            last.compare_directory(&client);
            silence::warn_if_shortened(&client);
            let names = &self.options.names;
            // Tell the daemon which names are one lock, so that lists show it once.
            for former in names.all_former() {
                client.alias(former, names.present(former));
            }
            let copy = if needs_monitor { client.connection().try_clone_to_owned().ok() } else { None };
            let Some(copy) = copy else { return acquire(client, *limit).await };
            match stop_monitor::unless_stopped(copy, Box::pin(acquire(client, *limit))).await {
                Some(acquired) => return acquired,
                None => *limit = self.start_limit(),
            }
        }
    }
}

/// A time in which no daemon could be reached, for `--retry`.
#[derive(Default)]
struct Outage {
    began: Option<Instant>,
    attempts: u32,
}

impl Outage {
    /// The pause after an attempt that failed; `None` if the time is over. The last pause is cut
    /// short, so that the last attempt comes when `retry` ends.
    fn next_pause(&mut self, retry: Duration) -> Option<Duration> {
        let began = *self.began.get_or_insert_with(Instant::now);
        self.attempts += 1;
        pause_after(self.attempts, began.elapsed(), retry)
    }
}

/// The pause after so many failed attempts in so much time.
fn pause_after(attempts: u32, elapsed: Duration, retry: Duration) -> Option<Duration> {
    // The limit on the exponent only keeps the shift from overflowing.
    let pause = RETRY_PAUSE_BASE.saturating_mul(1 << attempts.min(8)).min(RETRY_PAUSE_MAX);
    let left = retry.saturating_sub(elapsed);
    if left.is_zero() { None } else { Some(pause.min(left)) }
}

/// The daemon that was asked last.
#[derive(Default)]
pub(crate) struct LastDaemon {
    /// When it was connected to, if the last attempt came so far.
    connected: Option<Instant>,
    directory: Option<String>,
}

impl LastDaemon {
    /// Warns if this daemon has another lock directory.
    fn compare_directory(&mut self, client: &Client) {
        let Some(id) = &client.welcome().directory_id else { return };
        let previous = self.directory.replace(id.clone());
        if previous.is_some_and(|last| last != *id) {
            output::message(&escaped(&format!(
                "the daemon at {} has another lock directory than the daemon that was asked before, so others may hold the same lock \
                 there; name only servers of one directory",
                client.server()
            )));
        }
    }
}

/// Acquires the plan's locks on this connection. A wait of more than a second is shown.
pub(crate) async fn acquire(
    client: Client,
    plan: &LockPlan<'_>,
    limit: &TimeLimit,
) -> Result<AcquiredLock, CommandError> {
    let options = plan.options;
    let began = Instant::now();
    let names: Vec<LockName> =
        options.names.0.iter().chain(options.resources()).chain(options.names.all_former()).cloned().collect();
    let request = async {
        misuse::check_exceptions(&client, options).await?;
        let ((), acquired) = tokio::join!(misuse::warn(&client, options), all_or_any(&client, plan, limit));
        Ok(acquired)
    };
    // The request runs beside a watch for an outer run that is in its way, and beside three
    // reporters, which never end.
    let acquired = limit.bound(async {
        tokio::select! {
            biased;
            acquired = request => acquired,
            name = nesting_fallback::own_lock_in_the_way(&client, plan) => Err(CommandError::own_lock(name, options)),
            never = waiting::show(&client, &names, &options.names, plan.audience, options.verbose) => match never {},
            never = reservation::explain_wait(&client, options) => match never {},
            never = waiting::log_mismatches(&client, options, plan.audience) => match never {},
        }
    });
    let no_answer = || CommandError::NoAnswer {
        server: client.server().clone(),
        after: limit.elapsed(),
        so: "the lock was not acquired",
    };
    // Three layers can fail: the time limit, a check by this command, and the daemon.
    let held = match acquired.await.ok_or_else(no_answer)?? {
        Ok(held) => held,
        Err(error) => return Err(explain_refusal(&client, plan, error).await),
    };
    if options.verbose {
        output::message(&format!("the lock was granted after {:.3} s", began.elapsed().as_secs_f64()));
    }
    Ok(AcquiredLock { client, held })
}

/// Turns the daemon's refusal into the command's error, and prints what else the user should know.
async fn explain_refusal(client: &Client, plan: &LockPlan<'_>, error: AcquireError) -> CommandError {
    let options = plan.options;
    let mut error = nesting::expired_if_limited(error, plan);
    if let Some(name) = nesting::own_lock(&error, options) {
        return CommandError::own_lock(name, options);
    }
    // The daemon names the lock only if it is one of several.
    if let AcquireError::Busy { lock, .. } | AcquireError::Timeout { lock, .. } = &mut error
        && let [name] = &options.names.0[..]
    {
        lock.get_or_insert_with(|| name.clone());
    }
    let error = refusal::explained(client, plan, error).await;
    if error.is_paused() {
        reservation::explain(client, options).await;
    }
    if options.verbose && error.is_busy() {
        say_who_holds(client, options).await;
    }
    error
}

/// Whether a request tells the daemon which of its locks are only resources of the job.
#[derive(Clone, Copy)]
enum Resources {
    Marked,
    /// For an old daemon, which refuses the mark.
    Unmarked,
}

/// Acquires all the plan's locks, or with `--any` one of them.
async fn all_or_any(client: &Client, plan: &LockPlan<'_>, limit: &TimeLimit) -> Result<Held, AcquireError> {
    if plan.options.any {
        let one = |name: &LockName, kind: RequestKind| {
            let limit = match kind {
                RequestKind::Wait => Some(limit),
                RequestKind::Try => None,
            };
            // The present name comes first, and a former one may follow.
            let mut names = plan.options.names.both(name).map(|name| plan.wanted(name));
            let present = names.next();
            UnderAllNames::new(client, present.into_iter(), names, |it| with_flags(it, plan, limit)).acquire()
        };
        return one_of(client, plan, one).await;
    }
    // A nested run may have to pass the queue. It tries that before it waits.
    let try_with = async |priority| {
        request_for_all(client, plan, Resources::Marked, |it| with_flags(it, plan, None).priority(priority))
            .acquire()
            .await
    };
    if let Some(held) = nesting_fallback::pass_waiters(client, plan, try_with).await {
        return Ok(held);
    }
    let wait = |resources| request_for_all(client, plan, resources, |it| with_flags(it, plan, Some(limit))).acquire();
    match wait(Resources::Marked).await {
        Err(AcquireError::TooOld { option: "resource" }) => {
            output::message(
                "the daemon is too old to tell a --lease from NAME, so --replace also ends the runs of other names that \
                 have the same --lease; upgrade distrilockd",
            );
            wait(Resources::Unmarked).await
        }
        acquired => acquired,
    }
}

/// The builder for a connection. It sends the request of [`acquire`] along with the hello, which
/// saves a round trip, unless another request has to come first. It never does so with `--replace`
/// or `--sequence`: a server that we have given up on could still end other runs, or record the
/// number.
fn pipelining(plan: &LockPlan<'_>, limit: &TimeLimit) -> Builder {
    let builder = plan.builder.clone();
    let options = plan.options;
    let is_first = !options.any && options.names.all_former().next().is_none() && !nesting::may_reenter(options);
    if !plan.pipelines || !is_first || options.replace.is_some() || options.sequence.is_some() {
        return builder;
    }
    let first =
        FirstAcquire::new(present_locks(plan, Resources::Marked)).priority(options.priority.unwrap_or_default());
    let first = first.wait_at_most(plan.wait_left(limit));
    builder.pipelining(&if options.fence { first.fence() } else { first })
}

/// All locks of the request, under their present names.
fn present_locks(plan: &LockPlan<'_>, resources: Resources) -> impl Iterator<Item = Wanted> {
    let options = plan.options;
    let resource = move |wanted: Wanted| match resources {
        Resources::Marked => wanted.resource(),
        Resources::Unmarked => wanted,
    };
    let pools = options.pools_as_resources().map(|name| options.pool.wanted(name));
    let leased = options.leases.iter().map(SlotLease::wanted).chain(pools).map(resource);
    let named = options.names.0.iter().map(|name| plan.wanted(name));
    let markers = plan.markers.iter().map(move |name| resource(plan.wanted(name)));
    // Unlike a former name, a marker is never left out: the job would run more than once.
    named.chain(leased).chain(markers)
}

/// The request for all the plan's locks. `with` applies the flags to it.
fn request_for_all(
    client: &Client,
    plan: &LockPlan<'_>,
    resources: Resources,
    with: impl Fn(Acquire) -> Acquire,
) -> UnderAllNames {
    let options = plan.options;
    // No release that uses former names has pools.
    let former = options.names.all_former().filter(|name| !options.pool.is(options.names.present(name)));
    let former = former.map(|name| plan.wanted(name));
    // A path has one sequence number, however it is written. So its former name is marked as a
    // resource, to which the number does not apply.
    let former = former.map(|wanted| if options.sequence.is_some() { wanted.resource() } else { wanted });
    let mut request = UnderAllNames::new(client, present_locks(plan, resources), former, with);
    // The markers come last, and CMD is not told of them.
    request.count -= plan.markers.len();
    request
}

/// A request for locks under all their names, present and former ones (see `names`).
pub(crate) struct UnderAllNames {
    all: Acquire,
    /// The fallback, without former names.
    present: Acquire,
    /// How many of the present ones CMD is told of.
    count: usize,
}

impl UnderAllNames {
    pub(crate) fn new(
        client: &Client,
        present: impl Iterator<Item = Wanted>,
        former: impl Iterator<Item = Wanted>,
        with: impl Fn(Acquire) -> Acquire,
    ) -> Self {
        let present: Vec<Wanted> = present.collect();
        let count = present.len();
        // Former names are left out as far as they do not fit into one request.
        let room = LOCKS_PER_REQUEST_MAX.saturating_sub(count);
        let all = with(client.locks(present.iter().cloned().chain(former.take(room))));
        Self { all, present: with(client.locks(present)), count }
    }

    /// Acquires all names, or only the present ones if the daemon does not allow all.
    pub(crate) async fn acquire(self) -> Result<Held, AcquireError> {
        let acquired = match self.all.acquire().await {
            // Access rules and limits may allow only the present names. If they allow none, the
            // second request is refused in the same way.
            Err(AcquireError::Denied { .. } | AcquireError::Limit { .. }) => self.present.acquire().await,
            acquired => acquired,
        };
        acquired.map(|mut held| {
            held.show_first(self.count);
            held
        })
    }
}

/// Applies the flags to a request, which is a try unless it has a `limit` to wait within.
fn with_flags(acquire: Acquire, plan @ LockPlan { options, .. }: &LockPlan<'_>, limit: Option<&TimeLimit>) -> Acquire {
    let mut acquire = acquire.priority(options.priority.unwrap_or_default());
    if let Some(sequence) = options.sequence {
        acquire = acquire.sequence(sequence);
    }
    if options.fence {
        acquire = acquire.fence();
    }
    let Some(limit) = limit else { return acquire };
    // An inner run must not replace the run that it belongs to.
    if let Some(replace) = options.replace
        && !nesting::is_held_by_own_job(options)
    {
        acquire = acquire.replace(replace);
    }
    acquire.wait_at_most(plan.wait_left(limit))
}

/// Says who holds the locks that were refused, as far as daemons know it. This has a time limit of
/// its own.
async fn say_who_holds(client: &Client, options: &AcquireOptions) {
    let say = async {
        for name in &options.names.0 {
            let Ok(peeked) = holders::peek_until_known(client, &options.names, name).await else { continue };
            if let Some(held) = sessions::obstacle(&peeked) {
                let waiters = sessions::and_waiters(peeked.waiter_count());
                output::message(&escaped(&format!("{} is {held}{waiters}", shown(name.as_str()))));
            }
        }
    };
    let _ = timeout(stretched(HOLDERS_WITHIN), say).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `--retry` lasts its time, however that fits the pauses: the last attempt comes at its end.
    #[test]
    fn retries_last_their_time() {
        for retry in [1, 50, 1500, 3000, 3001, 60_000].map(Duration::from_millis) {
            let (mut elapsed, mut attempts) = (Duration::ZERO, 1);
            while let Some(pause) = pause_after(attempts, elapsed, retry) {
                assert!(pause <= RETRY_PAUSE_MAX, "{pause:?}");
                (elapsed, attempts) = (elapsed + pause, attempts + 1);
            }
            assert_eq!(elapsed, retry);
        }
        assert_eq!(pause_after(1, Duration::ZERO, Duration::ZERO), None);
    }
}
