//! Turns a verb's [`LockPlan`] into an [`AcquiredLock`]. Each of these functions calls the next:
//!
//! - [`LockPlan::obtain`] repeats attempts after an outage (`--retry`), and after the user's job
//!   was suspended.
//! - [`LockPlan::attempt`] connects to a daemon.
//! - [`acquire`] waits on that connection, shows the wait, and explains a refusal.
//! - [`all_or_any`] sends the requests, which the module `request` builds.
//!
//! Large futures are boxed before they are passed on. Otherwise caller and callee both keep room
//! for them, so the size doubles at each level, and each 4 KiB costs a page fault at every start.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::any::{RequestKind, one_of};
use super::connect::connect;
use super::plan::LockPlan;
pub(crate) use super::request::UnderAllNames;
use super::request::{self, Resources};
use super::suspension::JobState;
use super::time_limit::TimeLimit;
use super::{
    holders, misuse, nesting, nesting_fallback, own_script, refusal, reservation, silence, stop_monitor, waiting,
};
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::AcquireOptions;
use crate::cli::options::names::shown;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::sessions;
use distrilock_client::{AcquireError, Client, ConnectError, Held, LockName, LostError, ServerError, WithCause};

/// The pause before a daemon is tried again is this, doubled for each failed attempt.
const RETRY_PAUSE_BASE: Duration = Duration::from_millis(50);

const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// For how long connections may time out before `--retry` reports that in a log or in mail.
const BUSY_FOR_MAX: Duration = Duration::from_secs(60);

/// The last attempt starts this long before a limited wait ends.
const LAST_ATTEMPT: Duration = Duration::from_millis(100);

/// If a connection has lasted this long, its failure begins a new outage: the time of `--retry`
/// starts over.
const STEADY_FROM: Duration = Duration::from_secs(10);

/// How long a refused request may take to find out who holds the lock: longer than other daemons
/// need to show it ([`holders::SHOWN_WITHIN`]).
const HOLDERS_WITHIN: Duration = Duration::from_secs(6);

/// How long to wait for the answer to a release. After that, closing the connection releases the
/// lock.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(2);

/// The held locks, and their connection. They last only as long as it does.
pub(crate) struct AcquiredLock {
    pub(crate) client: Client,
    pub(crate) held: Held,
}

impl AcquiredLock {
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

    /// Releases the lock once all work under this session has stopped.
    ///
    /// If the connection has broken, the daemon keeps the lock closed for a time (the lock delay),
    /// in case the work goes on. This then tries for up to 2 s to reach the same daemon again, and
    /// ends the delay. The delay stays if that fails, if the daemon has restarted since we
    /// connected, or if `--min-hold` is not over.
    ///
    /// `run`, `elect`, `hold`, `lock --fd` and `lock --until-exit` release in this way. Other forms
    /// of `lock` cannot tell when their script has stopped, so they never end a delay.
    pub(crate) async fn release_stopped(self, last_request: impl AsyncFnOnce(&Self)) {
        let client = self.client.clone();
        self.release_after(last_request).await;
        client.end_own_delay(stretched(RELEASE_TIME_MAX)).await;
    }
}

impl LockPlan<'_> {
    /// Connects and acquires. With `--retry`, a daemon that is away, or goes away during the wait,
    /// is tried again. That ends once the lock is returned: a later loss is reported to the caller,
    /// since others may have held the lock meanwhile.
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
        loop {
            let attempt = Box::pin(self.attempt(&mut limit, &mut last, &acquire));
            let attempted = match self.suspension {
                // Leave the queue while the job is suspended: a grant would record the sequence
                // number of a job that may never run.
                Some(job) if self.options.sequence.is_some() && self.options.may_be_repeated() => {
                    let Some(attempted) = job.unless_suspended(attempt).await else {
                        job.becomes(JobState::Running).await;
                        limit = self.start_limit();
                        continue;
                    };
                    attempted
                }
                _ => attempt.await,
            };
            let error = match attempted {
                Ok(lock) => {
                    if let Some(lock) = self.keep_if_job_runs(lock).await? {
                        return Ok(lock);
                    }
                    // The lock was handed back. Queue again, with the whole time of `-w`.
                    limit = self.start_limit();
                    continue;
                }
                Err(error) => error,
            };
            if self.reconnects_at_once(&error) {
                // Here `limit` does not start over, so the time of the stop counts against `-w`. If
                // that has expired, the next attempt gets no time to connect.
                continue;
            }
            if !self.is_temporary(&error) {
                return Err(error);
            }
            if last.connected.is_some_and(|connected| connected.elapsed() >= STEADY_FROM) {
                outage = Outage::default();
            }
            let Some(pause) = self.pause_before_retry(&mut outage, &limit) else { return Err(error) };
            outage.announce(&error);
            tokio::time::sleep(pause).await;
            if !self.waits() {
                // A try has a time limit for each attempt, whereas `-w` covers all of them.
                limit = self.start_limit();
            }
        }
    }

    /// Returns a newly granted lock once the user's job can use it. A job that is suspended
    /// (Ctrl-Z) must not keep others from the lock, so this releases it, waits until the job runs
    /// again, and returns `None`.
    async fn keep_if_job_runs(&self, lock: AcquiredLock) -> Result<Option<AcquiredLock>, CommandError> {
        let Some(job) = self.suspension else { return Ok(Some(lock)) };
        if !job.is_suspended().await {
            return Ok(Some(lock));
        }
        // With `--replace`, queueing again could end newer runs. Such a job keeps the lock, and
        // fails if somebody else wants it first.
        if !self.options.may_be_repeated() {
            job.keep_while_unwanted(&lock.client, &lock.held).await?;
            return Ok(Some(lock));
        }
        lock.release().await;
        job.becomes(JobState::Running).await;
        Ok(None)
    }

    /// Whether to queue again without a pause, and even without `--retry`. If the job has had a
    /// SIGCONT, we may have been stopped and have missed our heartbeats, so a broken connection is
    /// not the daemon's fault.
    fn reconnects_at_once(&self, error: &CommandError) -> bool {
        let Some(job) = self.suspension else { return false };
        error.is_outage() && self.options.may_be_repeated() && job.was_continued()
    }

    /// Whether `--retry` applies to this error. It applies even with `--replace`, and the repeated
    /// request then counts as a new one (docs/reference/run.md).
    fn is_temporary(&self, error: &CommandError) -> bool {
        // `elect` retries for ever. It also does so on a host that the lock's settings do not list,
        // since the list may change, and after a kick, as it does when it was the leader.
        let retries_for_ever = self.retry == Some(Duration::MAX);
        let is_kicked =
            matches!(error, CommandError::Acquire { error: AcquireError::Lost(LostError::Revoked { .. }), .. });
        error.is_outage() || (retries_for_ever && (error.is_wrong_host() || is_kicked))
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

    /// Connects and acquires, without `--retry`. `last` describes the daemon of the previous
    /// attempt, and is updated for this one. It loops only if SIGSTOP has taken the wait out of the
    /// queue, and `limit` then starts over.
    pub(crate) async fn attempt(
        &self,
        limit: &mut TimeLimit,
        last: &mut LastDaemon,
        acquire: &impl AsyncFn(Client, TimeLimit) -> Result<AcquiredLock, CommandError>,
    ) -> Result<AcquiredLock, CommandError> {
        // A stopped process must not be granted the lock, so a `stop_monitor` ends its session.
        // That is needless for the guard of `run`, which has a `suspension` and is not stopped with
        // its job, and wrong for a request that cannot be made again.
        let needs_monitor = self.suspension.is_none() && self.waits() && self.options.may_be_repeated();
        loop {
            last.connected = None;
            let client = connect(request::pipelining(self, limit), &self.introduction, self.servers, limit).await?;
            last.connected = Some(Instant::now());
            last.compare_directory(&client);
            silence::warn_if_shortened(&client);
            let names = &self.options.names;
            // Tell the daemon which names are one lock, so that lists show it once.
            for former in names.all_former() {
                client.alias(former, names.present(former));
            }
            // The monitor needs a copy of the connection. If there is none, wait without it.
            let for_monitor = if needs_monitor { client.connection().try_clone_to_owned().ok() } else { None };
            let Some(connection) = for_monitor else { return acquire(client, *limit).await };
            match stop_monitor::unless_stopped(connection, Box::pin(acquire(client, *limit))).await {
                Some(acquired) => return acquired,
                None => *limit = self.start_limit(),
            }
        }
    }
}

/// Whether a server has not answered in time, as happens when thousands of hosts connect at once.
fn may_be_busy(error: &CommandError) -> bool {
    let CommandError::Connect { error: ConnectError::Unreachable(attempts) } = error else { return false };
    attempts.iter().any(|attempt| matches!(attempt.failure, ServerError::TimedOut { .. }))
}

/// A time in which no daemon could be reached, for `--retry`.
#[derive(Default)]
struct Outage {
    began: Option<Instant>,
    attempts: u32,
    is_announced: bool,
}

impl Outage {
    /// Says once that the command tries again. Without a terminal, that may be mail from cron, so a
    /// daemon that may only be busy gets [`BUSY_FOR_MAX`] first.
    fn announce(&mut self, error: &CommandError) {
        let is_recent = self.began.is_some_and(|began| began.elapsed() < BUSY_FOR_MAX);
        if self.is_announced || (is_recent && may_be_busy(error) && !std::io::stderr().is_terminal()) {
            return;
        }
        self.is_announced = true;
        let what = if matches!(error, CommandError::Connect { .. }) { "cannot connect to " } else { "" };
        output::message(&escaped(&format!("{what}{}; trying again", error.outage())));
    }

    /// The pause after an attempt that failed; `None` if the time is over. The last pause is cut
    /// short, so that the last attempt comes when `retry` ends.
    fn next_pause(&mut self, retry: Duration) -> Option<Duration> {
        let began = *self.began.get_or_insert_with(Instant::now);
        self.attempts += 1;
        pause_after(self.attempts, began.elapsed(), retry)
    }
}

fn pause_after(attempts: u32, elapsed: Duration, retry: Duration) -> Option<Duration> {
    // The limit on the exponent only keeps the shift from overflowing.
    let pause = RETRY_PAUSE_BASE.saturating_mul(1 << attempts.min(8)).min(RETRY_PAUSE_MAX);
    let left = retry.saturating_sub(elapsed);
    if left.is_zero() { None } else { Some(pause.min(left)) }
}

#[derive(Default)]
pub(crate) struct LastDaemon {
    /// When the connection was made. `None` if the last attempt could not connect.
    connected: Option<Instant>,
    /// The ID of its lock directory.
    directory: Option<String>,
}

impl LastDaemon {
    fn compare_directory(&mut self, client: &Client) {
        let Some(id) = &client.welcome().directory_id else { return };
        let previous = self.directory.replace(id.clone());
        if previous.is_some_and(|last| last != *id) {
            // The ID of a local directory changes with the boot of its host.
            output::message(&escaped(&format!(
                "the daemon at {} has another lock directory than the daemon that was asked before, unless that one's host has \
                 rebooted or a standby has taken over; name only servers of one directory, or others may hold the same lock",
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
    // The outer `Result` is this command's own check, and the inner one is the daemon's answer.
    let ask_daemon = Box::pin(async {
        misuse::check_exceptions(&client, options).await?;
        let ((), answer) = tokio::join!(misuse::warn(&client, options), all_or_any(&client, plan, limit));
        Ok(answer)
    });
    let wait = Box::pin(async {
        tokio::select! {
            biased;
            checked = ask_daemon => checked,
            // A run around this process holds the lock, so the wait would last for ever.
            name = nesting_fallback::own_lock_in_the_way(&client, plan) => Err(CommandError::own_lock(name, options)),
            name = nesting_fallback::own_share_in_the_way(&client, plan) => Err(CommandError::own_lock(name, options)),
            name = nesting_fallback::hidden_run_in_the_way(&client, plan) => Err(CommandError::own_lock(name, options)),
            // Or a script that waits for this command holds it.
            name = own_script::until_request_is_blocked(&client, plan) => Err(CommandError::scripts_lock(name)),
            // These three only print, and never end.
            never = waiting::show(&client, &names, &options.names, plan.audience, options.verbose) => match never {},
            never = reservation::explain_wait(&client, options) => match never {},
            never = waiting::log_mismatches(&client, options, plan.audience) => match never {},
        }
    });
    let Some(checked) = limit.bound(wait).await else {
        let server = client.server().clone();
        return Err(CommandError::NoAnswer { server, after: limit.elapsed(), so: "the lock was not acquired" });
    };
    let held = match checked? {
        Ok(held) => held,
        Err(error) => return Err(explain_refusal(&client, plan, error).await),
    };
    if options.verbose {
        output::message(&format!("the lock was granted after {:.3} s", began.elapsed().as_secs_f64()));
    }
    Ok(AcquiredLock { client, held })
}

/// Turns the daemon's refusal into the command's error, and prints what else the user should know.
async fn explain_refusal(
    client: &Client,
    plan: &LockPlan<'_>,
    WithCause { error, cause, .. }: WithCause<AcquireError>,
) -> CommandError {
    // The daemon refuses a kicked waiter as it does in a drain, or just closes the connection. But
    // a kick is no outage: the job must stay out, whatever the user has chosen for outages.
    if matches!(error, AcquireError::Closing { .. } | AcquireError::Disconnected(_))
        && let Some(lost) = client.revocation()
        && !lost.is_stop()
    {
        return CommandError::Acquire { server: client.server().clone(), error: AcquireError::Lost(lost), cause };
    }
    let options = plan.options;
    let mut error = nesting::expired_if_limited(error, cause, plan);
    if let Some(name) = nesting::own_lock(&error, cause, options) {
        return CommandError::own_lock(name, options);
    }
    // The daemon names the lock only if it is one of several.
    if let AcquireError::Busy { lock, .. } | AcquireError::Timeout { lock, .. } = &mut error
        && let [name] = &options.names.0[..]
    {
        lock.get_or_insert_with(|| name.clone());
    }
    let error = refusal::explained(client, plan, error, cause).await;
    if error.is_paused() {
        reservation::explain(client, options).await;
    }
    if options.verbose && error.is_busy() {
        say_who_holds(client, options).await;
    }
    error
}

async fn all_or_any(client: &Client, plan: &LockPlan<'_>, limit: &TimeLimit) -> Result<Held, WithCause<AcquireError>> {
    if plan.options.any {
        let acquire_one = |name: &LockName, kind: RequestKind| {
            let wait_within = match kind {
                RequestKind::Wait => Some(limit),
                RequestKind::Try => None,
            };
            request::for_one(client, plan, name, wait_within).acquire()
        };
        return one_of(client, plan, acquire_one).await;
    }
    // A nested run may have to get ahead of the queue, so it makes tries before it waits.
    let try_with = async |priority| request::try_for_all(client, plan, priority).acquire().await;
    if let Some(held) = nesting_fallback::pass_waiters(client, plan, try_with).await {
        return Ok(held);
    }
    match request::wait_for_all(client, plan, Resources::Marked, limit).acquire().await {
        Err(WithCause { error: AcquireError::TooOld { option: "resource" }, .. }) => {
            output::message(
                "the daemon is too old to tell a --lease from NAME, so --replace also ends the runs of other names that \
                 have the same --lease; upgrade distrilockd",
            );
            request::wait_for_all(client, plan, Resources::Unmarked, limit).acquire().await
        }
        acquired => acquired,
    }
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
