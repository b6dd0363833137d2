//! Decides whether a scheduled job (`--once-per`, `--once-for` and their variants) is due. The
//! guard calls [`obtain`] in place of a plain acquire. The decision rests on the job's *record*:
//! what the daemon keeps about its runs (docs/internals/decisions/0023, 0036 and 0057).
//!
//! A job is skipped only if it has run or is running. A busy lock proves neither, so the run waits
//! for the lock, and polls the record meanwhile. Whichever of these happens first ends the wait:
//!
//! | event | result |
//! |---|---|
//! | the locks are granted | [`Run::decide`] reads the record again: CMD runs, or is skipped |
//! | the record shows that the job has run or is running | a skip ([`NotDueError`]) |
//! | a lock is paused, and there is neither `-w` nor `--join` | the error of a paused lock |
//! | the time limit expires | a skip if the record now shows a run; otherwise a [`BlockedError`] |
//!
//! Only the first row lets CMD run. It decides under the locks, so only one host runs the job.
//!
//! A run counts from the start of `distrilock run`, before `--jitter`. Its job is running for as
//! long as its background processes keep the lock. With `-n`, a run that is due waits 2 s, or
//! `--connect-timeout`. With `--join`, a success counts even if it took longer than the period.
//!
//! A run is recorded under each NAME, and not under its resources. `db-shop,tape`, `db-crm,tape`
//! and `tape` are three jobs, and none is skipped because of another.
//!
//! `schedule` describes the run to the daemon, `record` writes its start and its end, `program`
//! foresees whether CMD can start, and `local_zone` finds this host's zone. The rules are those of
//! `crate::due`.

mod local_zone;
mod program;
pub(super) mod record;
mod schedule;

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::blocked::BlockedError;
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
use crate::cli::text::output::{duration, escaped, message};
use crate::cli::text::{pause, sessions};
use crate::due::{CLOCK_ERROR_MS, OtherRuns, Serves, Stamp, Waiter};
use distrilock_client::{AcquireError, BootTime, Client, ErrorWord, JobState, RequestError};
use distrilock_protocol::v1::{OnceReply, OnceStep, SkipWord};
use record::{DueRun, NOT_RUN, RECORD_TIME_MAX, bounded};
use schedule::{Schedule, since};

/// The first pause before a waiting run polls the daemon. Each further one is longer, by a factor
/// that is a free choice.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest such pause.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Why the job is skipped, which is no failure.
#[derive(Debug, thiserror::Error)]
enum NotDueError {
    #[error("doing nothing: the last run under {names} began {ago} ago")]
    Ran { names: String, ago: String },
    #[error("doing nothing: the job {names} has run in this calendar period, which ends in {left}")]
    RanInPeriod { names: String, left: String },
    #[error("doing nothing: the job {names} has run for {key}")]
    RanForKey { names: String, key: String },
    #[error("doing nothing: another run under {0} is under way")]
    Runs(String),
    #[error("doing nothing: another run under {0} has ended while this one waited")]
    Ended(String),
}

impl VerbError for NotDueError {
    fn status(&self) -> Option<u8> {
        None
    }
}

/// A daemon that knows no keys cannot say whether one has been served.
#[derive(Debug, thiserror::Error)]
#[error("the daemon is older than this command, and cannot run a job once for a key: upgrade distrilockd; server: {0}")]
struct NoKeysError(String);

impl VerbError for NoKeysError {
    fn status(&self) -> Option<u8> {
        Some(status::PROTOCOL)
    }
}

/// What the job's record says, combined for all its names.
#[derive(Default)]
struct JobRecord {
    others: OtherRuns,
    /// The age of its last run that counts.
    last_run: Option<Duration>,
    /// The daemon's warning about that run. It is printed if that run causes a skip.
    warning: Option<String>,
}

impl JobRecord {
    /// Combines the replies for the job's names. A run is recorded under each name of its job, so
    /// one that only some names have is another job's. Hence the job has served, or is running,
    /// only if all names say so, and its last run is as old as the oldest. An end is different: the
    /// daemon reports only those of this job, so the latest under any name counts.
    fn of(replies: &[OnceReply]) -> Self {
        let others = OtherRuns {
            have_served: replies.iter().all(|reply| reply.served),
            is_running: replies.iter().all(|reply| reply.running),
            // `ended_ms` is an age, so the smallest is the latest.
            ended: replies.iter().filter_map(|reply| reply.ended_ms.zip(reply.status)).min(),
        };
        // This is `None` if any name has no last run.
        let ages_ms: Option<Vec<u64>> = replies.iter().map(|reply| reply.age_ms).collect();
        let last_run = ages_ms.and_then(|ages_ms| ages_ms.into_iter().max()).map(Duration::from_millis);
        Self { others, last_run, warning: replies.iter().find_map(|reply| reply.warning.clone()) }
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
    let run = Run {
        options,
        schedule,
        wait_began: BootTime::now(),
        saw_no_end: Cell::new(false),
        has_warned: Cell::new(false),
    };
    // `obtain_by` connects within the user's limits. The acquire must not travel with the hello,
    // since `Run::acquire` may change how long it waits.
    let connecting = LockPlan { pipelines: false, ..locks.clone() };
    let acquired = connecting.obtain_by(async |client, limit| run.acquire(client, &locks, &limit).await);
    let lock = acquired.await?;
    match run.decide(&lock.client).await {
        Ok(due_run) => Ok((lock, due_run)),
        Err(error) => {
            lock.release().await;
            Err(error)
        }
    }
}

/// A run of a job that may not be due.
struct Run<'a> {
    options: &'a RunOptions,
    schedule: Schedule,
    /// When it began to wait, after `--jitter`.
    wait_began: BootTime,
    /// Whether a query has found no ended run in the record. Any end that a later query finds has
    /// then happened during our wait, whatever the clocks say.
    saw_no_end: Cell<bool>,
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
        if matches!(self.schedule.serves, Serves::Key(_)) && !client.knows_once() {
            return Err(NoKeysError(client.server().to_string()).into());
        }
        let wait = if !locks.waits() {
            // Even `-n` waits, for as long as one answer may take. The holder may be `last-run
            // --forget`, which needs only a moment, or a run that has yet to record its start.
            limit.left()
        } else if self.options.join || locks.wait.is_some() {
            // With `--join` or `-w`, the user has said how long to wait.
            return self.wait_for_locks(client, locks, limit).await;
        } else {
            // The default depends on the job's period.
            Some(Duration::from_millis(self.schedule.serves.wait_ms()))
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
        self.query(client).await.ok()?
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
                    return CommandError::Acquire { server: client.server().clone(), error };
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
            if let Ok(Some(not_due)) = self.query(client).await {
                return not_due;
            }
            interval = (interval * 2).min(POLL_INTERVAL_MAX);
        }
    }

    /// Reads the record, which needs no lock. Returns the reason to skip, if it shows one.
    async fn query(&self, client: &Client) -> Result<Option<NotDueError>, RequestError> {
        let waited_ms = millis(since(self.wait_began));
        let found = match self.schedule.step(client, OnceStep::Look { waited_ms }).await? {
            Some(replies) => JobRecord::of(&replies),
            None => self.query_stamps(client).await?,
        };
        Ok(self.reason_to_skip(client, &found, waited_ms).await)
    }

    /// Applies the rules of [`Waiter::reason_to_skip`] to a record that was read after `waited_ms`.
    async fn reason_to_skip(&self, client: &Client, found: &JobRecord, waited_ms: u64) -> Option<NotDueError> {
        let others = found.others;
        if others.ended.is_none() {
            self.saw_no_end.set(true);
        }
        let waiter = Waiter { joins: self.options.join, waited_ms, saw_no_end: self.saw_no_end.get() };
        let names = self.options.acquire.names.shown();
        let not_due = match waiter.reason_to_skip(others) {
            Some(SkipWord::Served) => return Some(self.served(found)),
            Some(SkipWord::Ended) => return Some(NotDueError::Ended(names)),
            // The only other reason is `Running`.
            Some(_) => Some(NotDueError::Runs(names)),
            None => None,
        };
        // The last run's command has ended, but its background processes still keep the lock.
        if others.is_running && others.ended.is_some() {
            self.warn_of_detached(client).await;
        }
        not_due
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
        let Some(processes) = sessions::background_of(holder) else { return };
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

    /// The skip of a job that has already run for this period or key. Prints the record's warning.
    fn served(&self, found: &JobRecord) -> NotDueError {
        let names = self.options.acquire.names.shown();
        if let Some(warning) = &found.warning {
            message(&escaped(&format!("warning: {names}: {warning}")));
        }
        match &self.schedule.serves {
            Serves::Time(_) => NotDueError::Ran { names, ago: duration(millis(found.last_run.unwrap_or_default())) },
            Serves::Calendar(period) => {
                let left_ms = period.length_ms.saturating_sub(period.elapsed_ms + millis(self.schedule.age()));
                NotDueError::RanInPeriod { names, left: duration(left_ms) }
            }
            Serves::Key(key) => NotDueError::RanForKey { names, key: key.clone() },
        }
    }

    /// Decides, under the locks, whether CMD is due.
    async fn decide(&self, client: &Client) -> Result<DueRun, CommandError> {
        if self.options.late_after.is_some() && !client.knows_once() {
            message(
                "warning: the daemon is older than this command, and cannot record when the job is late: upgrade distrilockd",
            );
        }
        let waited_ms = millis(since(self.wait_began));
        let check = self.schedule.step(client, OnceStep::Check { waited_ms });
        let Some(replies) = bounded(client, NOT_RUN, check).await? else {
            return self.decide_by_stamp(client, waited_ms).await;
        };
        let found = JobRecord::of(&replies);
        // This skips even a run with `--join`: we hold the locks, so there is no result to await.
        if found.others.have_served {
            return Err(self.served(&found).into());
        }
        let previous = self.age_when_we_began(found.last_run);
        let not_due = self.reason_to_skip(client, &found, waited_ms).await;
        self.due_unless_ended(not_due, previous)
    }

    /// Converts the present age of the last run to its age when this run began.
    fn age_when_we_began(&self, last_run: Option<Duration>) -> Option<Duration> {
        last_run.map(|age| age.saturating_sub(self.schedule.age()))
    }

    /// The last step of the decision. We hold the locks, so no other run is under way, whatever the
    /// record says. Only one that has ended during our wait still skips this one.
    fn due_unless_ended(
        &self,
        not_due: Option<NotDueError>,
        previous: Option<Duration>,
    ) -> Result<DueRun, CommandError> {
        match not_due {
            Some(ended @ NotDueError::Ended(_)) => Err(ended.into()),
            _ => Ok(DueRun::new(self.schedule.clone(), previous)),
        }
    }
}

/// The fallback for a daemon that does not know the op `once`. Such a daemon keeps a *stamp*, the
/// time of the job's last run, and leaves it to us to judge whether that run serves our period.
impl Run<'_> {
    /// Does the work of [`Self::decide`].
    async fn decide_by_stamp(&self, client: &Client, waited_ms: u64) -> Result<DueRun, CommandError> {
        let last_run = bounded(client, NOT_RUN, self.schedule.runs(client).last()).await?;
        let found = self.by_stamp(last_run);
        if found.others.have_served {
            return Err(self.served(&found).into());
        }
        let previous = self.age_when_we_began(found.last_run);
        // The stamp does not say whether a run has ended during our wait. Ask for that only if the
        // answer could count (see `Waiter::reason_to_skip`).
        let could_see_an_end = self.saw_no_end.get() || waited_ms > CLOCK_ERROR_MS;
        let not_due =
            if could_see_an_end { bounded(client, NOT_RUN, self.query_with_retries(client)).await? } else { None };
        self.due_unless_ended(not_due, previous)
    }

    /// Builds the record from the stamp alone. `last_run` is the stamp's age.
    fn by_stamp(&self, last_run: Option<Duration>) -> JobRecord {
        let mut found = JobRecord { last_run, ..JobRecord::default() };
        if let Some(age) = last_run {
            // What counts is the stamp's age when this run began, not now.
            let age_ms = millis(age.saturating_sub(self.schedule.age()));
            let stamp = Stamp { age_ms, period_ms: 0, is_of_calendar: false };
            found.others.have_served = self.schedule.serves.is_served_by(stamp);
        }
        found
    }

    /// Builds the record from the stamp, and from what the daemon shows of the latest run.
    async fn query_stamps(&self, client: &Client) -> Result<JobRecord, RequestError> {
        let JobState { last_run, is_running, ended, .. } = self.schedule.runs(client).peek().await?;
        let mut found = self.by_stamp(last_run);
        // A run that could not start its command has left the job to this one, even if it still has
        // the lock for a moment.
        let has_left_the_job = matches!(ended, Some((_, status::NOT_RUN)))
            && !found.others.have_served
            && self.latest_never_started(client).await?;
        if !has_left_the_job {
            found.others.is_running = is_running;
            found.others.ended = ended.map(|(ago, status)| (millis(ago), status));
        }
        Ok(found)
    }

    /// Whether the latest run could not start its command. The status alone may be CMD's own.
    async fn latest_never_started(&self, client: &Client) -> Result<bool, RequestError> {
        let Some(name) = self.options.acquire.names.0.first() else { return Ok(false) };
        let attempt = client.look_with_runs(name.as_str()).await?.and_then(|lock| lock.attempt);
        // A duration of zero marks a command that never started. Without a duration, yet another
        // run has begun meanwhile, which the next query finds.
        Ok(attempt.is_some_and(|attempt| matches!(attempt.took_ms, Some(0) | None)))
    }

    /// Like [`Self::query`], but repeats it after a refusal for storage, for up to half of
    /// [`RECORD_TIME_MAX`].
    async fn query_with_retries(&self, client: &Client) -> Result<Option<NotDueError>, RequestError> {
        let began = BootTime::now();
        loop {
            match self.query(client).await {
                Err(RequestError::Refused { word: ErrorWord::Storage, .. })
                    if since(began) < stretched(RECORD_TIME_MAX) / 2 =>
                {
                    sleep(POLL_INTERVAL_MIN).await;
                }
                // After any other refusal, or too many, the stamp alone decides.
                Err(RequestError::Refused { .. }) => return Ok(None),
                answer => return answer,
            }
        }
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
