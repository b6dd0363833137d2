//! Acquires the locks of a scheduled job (`--once-per`, `--once-for` and their variants) if it is
//! due. The guard calls [`obtain`] in place of a plain acquire. The daemon judges that by the
//! job's *record* of runs (docs/internals/decisions/0023, 0036 and 0057), and the command obeys.
//!
//! A job is skipped only if it has run or is running. A busy lock proves neither, so the run waits
//! for the lock, and polls the record meanwhile. Whichever of these happens first ends the wait:
//!
//! | event | result |
//! |---|---|
//! | the locks are granted | [`Run::check`] asks the daemon again: CMD runs, or is skipped |
//! | the record shows that the job has run or is running | a skip ([`NotDueError`]) |
//! | a lock is paused, and there is neither `-w` nor `--join` | the error of a paused lock |
//! | the time limit expires | a skip if the record now shows a run; otherwise a [`BlockedError`] |
//!
//! Only the first row lets CMD run. It decides under the locks, so only one host runs the job.
//! With `--force`, nothing skips the run, and its wait has no default limit.
//!
//! A run counts from the start of `distrilock run`, before `--jitter`. Its job is running for as
//! long as its background processes keep the lock. With `-n`, a run that is due waits 2 s, or
//! `--connect-timeout`. With `--join`, a success counts even if it took longer than the period.
//!
//! A run is recorded under each NAME, and not under its resources. `db-shop,tape`, `db-crm,tape`
//! and `tape` are three jobs, and none is skipped because of another.
//!
//! `schedule` describes the run, `steps` sends it to the daemon, and `skip` reads the replies.
//! `record` writes the start and the end, `program` foresees whether CMD can start, and
//! `local_zone` finds this host's zone. `older_daemon` does what earlier releases cannot, and
//! `forced` finds out when `--force` misses its aim.

mod forced;
mod local_zone;
mod older_daemon;
mod program;
pub(super) mod record;
mod schedule;
mod skip;
mod steps;

use std::cell::Cell;
use std::ffi::OsStr;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::blocked::BlockedError;
use super::no_fork::lacks_resource;
use super::plan::RunPlan;
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::{CommandError, VerbError};
use crate::cli::lock::acquire::{AcquiredLock, acquire};
use crate::cli::lock::holders::{self, SHOWN_WITHIN};
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::reservation;
use crate::cli::lock::time_limit::TimeLimit;
use crate::cli::options::period::Period;
use crate::cli::options::{Once, RunOptions};
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::cli::text::{pause, sessions};
use crate::due::{Serves, notices};
use distrilock_client::{AcquireError, BootTime, Client};
use distrilock_protocol::v1::{OnceReply, OnceStep, SkipWord};
use record::{DueRun, NOT_RUN, PreviousRun, bounded};
use schedule::{RECORD_TIME_MAX, Schedule, since};
use skip::NotDueError;
use steps::Steps;

/// The first pause before a waiting run polls the daemon. Each further one is longer, by a factor
/// that is a free choice.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// A daemon that knows no keys cannot say whether one has been served.
#[derive(Debug, thiserror::Error)]
#[error("the daemon is older than this command, and cannot run a job once for a key: upgrade distrilockd; server: {0}")]
struct NoKeysError(String);

impl VerbError for NoKeysError {
    fn status(&self) -> Option<u8> {
        Some(status::PROTOCOL)
    }
}

/// Acquires the locks if CMD is due. The caller then records its start with the [`DueRun`]. A skip
/// is returned as a [`NotDueError`].
pub(super) async fn obtain(
    locks: LockPlan<'_>,
    plan: &RunPlan<'_>,
    once: (Once, &Period),
) -> Result<(AcquiredLock, DueRun), CommandError> {
    let &RunPlan { options, began, .. } = plan;
    let schedule = Schedule::new(options, once, (began, plan.began_by_calendar))
        .map_err(|error| CommandError::System { what: "read the calendar", error: std::io::Error::other(error) })?;
    let run = Run { options, steps: Steps::new(schedule), wait_began: BootTime::now(), has_warned: Cell::new(false) };
    // `obtain_by` connects within the user's limits. The acquire must not travel with the hello,
    // since `Run::acquire` may change how long it waits.
    let connecting = LockPlan { pipelines: false, ..locks.clone() };
    let acquired = connecting.obtain_by(async |client, limit| run.acquire(client, &locks, &limit).await);
    let lock = acquired.await?;
    match run.check(&lock.client, &plan.words[0]).await {
        Ok(due_run) => Ok((lock, due_run)),
        Err(error) => {
            lock.release().await;
            Err(error)
        }
    }
}

struct Run<'a> {
    options: &'a RunOptions,
    steps: Steps,
    /// When it began to wait, after `--jitter`.
    wait_began: BootTime,
    /// Whether the user has been told that detached processes are in the way.
    has_warned: Cell<bool>,
}

impl Run<'_> {
    /// Chooses how long to wait for the locks, and waits. `locks` and `limit` are what the user's
    /// options would mean for a run without a schedule.
    async fn acquire(
        &self,
        client: Client,
        locks: &LockPlan<'_>,
        limit: &TimeLimit,
    ) -> Result<AcquiredLock, CommandError> {
        if matches!(self.steps.schedule.serves, Serves::Key(_)) && !client.knows_once() {
            return Err(NoKeysError(client.server().to_string()).into());
        }
        let wait = if !locks.waits() {
            // Even `-n` waits, for as long as one answer may take. The holder may be `last-run
            // --forget`, which needs only a moment, or a run that has yet to record its start.
            limit.left()
        } else if self.options.join || self.options.force || locks.wait.is_some() {
            // With `--join`, `--force` or `-w`, the user has said how long to wait.
            return self.wait_for_locks(client, locks, limit).await;
        } else {
            // The default depends on the job's period.
            Some(Duration::from_millis(self.steps.schedule.serves.wait_ms()))
        };
        let waiting = LockPlan { nonblock: false, wait, ..locks.clone() };
        self.wait_for_locks(client, &waiting, &TimeLimit::at_most(wait)).await
    }

    /// Waits until one of the events in the module's table.
    async fn wait_for_locks(
        &self,
        client: Client,
        locks: &LockPlan<'_>,
        limit: &TimeLimit,
    ) -> Result<AcquiredLock, CommandError> {
        let error = tokio::select! {
            biased;
            acquired = acquire(client.clone(), locks, limit) => match acquired {
                Err(error) if is_in_the_way(&error) => error,
                Err(error) if error.is_wrong_host() => {
                    self.warn_if_left_undone(&client, &error).await;
                    return Err(error);
                }
                acquired => return acquired,
            },
            not_due = self.until_not_due(&client) => return Err(not_due.into()),
            paused = self.until_paused(&client) => {
                reservation::explain(&client, locks.options).await;
                paused
            }
        };
        // We did not get the locks. That is a skip only if the record says so.
        let last_query = self.last_query(&client, locks, limit);
        if let Ok(Some(not_due)) = timeout(stretched(RECORD_TIME_MAX), last_query).await {
            // An older daemon does not warn of this, nor one that the outer run does not use.
            if not_due.is_running && !not_due.has_warned_of_nesting && matches!(error, CommandError::OwnLock(_)) {
                message(&escaped(&format!("warning: {}: {}", self.steps.schedule.shown_names, notices::NESTED)));
            }
            return Err(not_due.into());
        }
        // A plain "busy" would look like a skip, and be silent. A pause is reported as it is.
        if error.is_busy() && !error.is_paused() {
            return Err(BlockedError::new(self.options, &error).into());
        }
        Err(error)
    }

    /// Reads the record once more after the wait has failed. Returns `None` if the job is still
    /// due, or if the record cannot be read.
    async fn last_query(&self, client: &Client, locks: &LockPlan<'_>, limit: &TimeLimit) -> Option<NotDueError> {
        // A run at another daemon counts as running only once that daemon shows it as the holder.
        // After a short wait that may not have happened yet, so wait for it.
        if limit.elapsed() < SHOWN_WITHIN {
            let names = &locks.options.names;
            let _ = holders::peek_until_known(client, names, names.0.first()?).await;
        }
        self.look(client).await
    }

    /// Returns once one of the locks is paused. The runs of a paused job would otherwise pile up,
    /// and one of them start at the end of the pause. With `--join` or `-w` this never returns,
    /// since the user wants to wait. A peek that fails counts as no pause.
    async fn until_paused(&self, client: &Client) -> CommandError {
        let wanted = &self.options.acquire;
        if self.options.join || wanted.wait().is_some() {
            return pending().await;
        }
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            sleep(interval).await;
            for name in wanted.names.0.iter().chain(wanted.resources()) {
                if let Some(paused) = client.peek_with_delay(name.as_str(), false).await.ok().and_then(|it| it.pause) {
                    let error = AcquireError::Busy { message: pause::describe(&paused), lock: Some(name.clone()) };
                    return CommandError::Acquire { server: client.server().clone(), error, cause: None };
                }
            }
            interval = (interval * 4).min(POLL_INTERVAL_MAX);
        }
    }

    /// Polls the record, less and less often, until the job is not due. If it cannot be read,
    /// the run goes on waiting.
    async fn until_not_due(&self, client: &Client) -> NotDueError {
        let mut interval = POLL_INTERVAL_MIN;
        loop {
            sleep(interval).await;
            if let Some(not_due) = self.look(client).await {
                return not_due;
            }
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
    }

    /// Asks the daemon without the locks. Returns the skip, if it knows a reason for one.
    async fn look(&self, client: &Client) -> Option<NotDueError> {
        if self.options.force {
            return None;
        }
        let replies = self.steps.take(client, OnceStep::Look { waited_ms: self.waited_ms() }).await.ok()?;
        let deciding = skip::deciding_reply(&replies);
        // The last run's command has ended, but its background processes still keep the lock.
        let is_kept = replies.iter().all(|reply| reply.running) && replies.iter().any(|reply| reply.ended_ms.is_some());
        if is_kept && deciding.is_none_or(|reply| reply.why == Some(SkipWord::Running)) {
            self.warn_of_detached(client).await;
        }
        Some(skip::announce(&self.steps.schedule, &replies, deciding?))
    }

    fn waited_ms(&self) -> u64 {
        millis(since(self.wait_began))
    }

    /// A run on a host that is not listed exits with status 0 in silence. That would mislead
    /// somebody who forces it, or who joins the run for a key and goes on as if that were done.
    async fn warn_if_left_undone(&self, client: &Client, wrong_host: &CommandError) {
        // Otherwise the run fails, and says why.
        if lacks_resource(self.options, wrong_host) {
            return;
        }
        let names = &self.steps.schedule.shown_names;
        if self.options.force {
            message(&escaped(&format!("warning: the job {names} was not run, since this host may not run it")));
        } else if let Serves::Key(key) = &self.steps.schedule.serves
            && self.options.join
        {
            let look = self.steps.take(client, OnceStep::Look { waited_ms: 0 });
            let is_served = |replies: &[OnceReply]| replies.iter().all(|reply| reply.served);
            if !matches!(timeout(stretched(RECORD_TIME_MAX), look).await, Ok(Ok(replies)) if is_served(&replies)) {
                message(&escaped(&format!(
                    "warning: the job {names} is not known to have run for {key}, and this host may neither run it nor \
                     wait for it; do not rely on its work here yet"
                )));
            }
        }
    }

    /// Warns once if only detached processes of an earlier run keep the lock. A program such as
    /// gpg-agent never ends, so every later run would be skipped in silence.
    async fn warn_of_detached(&self, client: &Client) {
        if self.has_warned.get() {
            return;
        }
        let names = &self.options.acquire.names;
        let Some(name) = names.0.first() else { return };
        // If the holder is unknown, the job simply counts as running.
        let Ok(lock) = holders::peek(client, names, name).await else { return };
        let Some(holder) = lock.holders.first() else { return };
        let Some(processes) = sessions::background_processes(&holder.background) else { return };
        let still_works = holder.background.iter().any(|process| !process.detached);
        if still_works {
            return;
        }
        self.has_warned.set(true);
        let host = holder.host.as_deref().unwrap_or("its host");
        message(&escaped(&format!(
            "warning: the job {} is due, but cannot run: its last run has left {processes} on {host}, which keeps the \
             lock; if that is an agent and does none of the job's work, kill it, and add -o to the job so that its lock \
             ends with its command",
            names.typed()
        )));
    }

    async fn check(&self, client: &Client, program: &OsStr) -> Result<DueRun, CommandError> {
        if self.options.late_after.is_some() && !client.knows_once() {
            message(
                "warning: the daemon is older than this command, and cannot record when the job is late: upgrade distrilockd",
            );
        }
        let check = self.steps.take(client, OnceStep::Check { waited_ms: self.waited_ms() });
        let replies = bounded(client, NOT_RUN, check).await?;
        if !self.options.force
            && let Some(deciding) = skip::deciding_reply(&replies)
        {
            return Err(skip::announce(&self.steps.schedule, &replies, deciding).into());
        }
        let is_served = replies.iter().all(|reply| reply.served);
        let repeats_key = self.steps.schedule.serves.key().is_some() && is_served;
        let previous = match skip::last_run_ms(&replies) {
            _ if repeats_key => PreviousRun::ServedTheKey,
            Some(age_ms) => PreviousRun::Aged(Duration::from_millis(age_ms).saturating_sub(self.steps.schedule.age())),
            None => PreviousRun::None,
        };
        if self.options.force && !is_served && program::may_start(program) {
            forced::warn_if_failure_is_earlier(client, &self.steps.schedule).await;
        }
        Ok(DueRun::new(self.steps.clone(), previous))
    }
}

/// Whether the request failed because somebody else has a lock, even if that is an outer run.
fn is_in_the_way(error: &CommandError) -> bool {
    error.is_busy()
        || matches!(
            error,
            CommandError::OwnLock(_) | CommandError::Acquire { error: AcquireError::Deadlock { .. }, .. }
        )
}
