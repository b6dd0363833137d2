//! [`DueRun`] writes the start and the end of a scheduled run into its job's record. The guard
//! calls it while it holds the locks.
//!
//! A write *counts* if it makes other runs skip the job. Any other write is only *shown* to people.
//!
//! | case | before CMD starts | afterwards |
//! |---|---|---|
//! | `--once-per` | the start counts, so a host that dies causes no second run | the end is shown |
//! | `--once-per-success` | the start is shown | a success counts; a failure is shown |
//! | CMD has not started | as above | a start that counts is taken back; the failure is shown |
//!
//! If CMD is expected not to start (`may_start`), nothing is written beforehand, so that no other
//! host is misled. If it does start, the writes afterwards are as above, and `--once-per` then
//! counts the start late.
//!
//! Each write has two forms: an [`OnceStep`] for a daemon that knows the op `once`, and a
//! [`RunRecord`] for an older one. [`Schedule::step`] returns `None` if the second is needed.

use std::ffi::OsStr;
use std::time::Duration;

use tokio::time::timeout;

use super::program::may_start;
use super::schedule::{Schedule, since};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::Once;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::due::Serves;
use distrilock_client::{BootTime, Client, ErrorWord, RequestError, RunRecord};
use distrilock_protocol::v1::OnceStep;

/// How long a daemon may take to read a record or to write one.
pub(super) const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// How long it may take to record what is only shown to people.
const SHOW_TIME_MAX: Duration = Duration::from_secs(2);

/// What follows if the daemon does not say whether CMD is due.
pub(super) const NOT_RUN: &str = "the command is not run";

/// A run that is due, and records itself.
pub(in crate::cli::verbs::run) struct DueRun {
    schedule: Schedule,
    /// How old the previous run was when this one began. [`Self::take_back`] restores it.
    previous: Option<Duration>,
    /// Whether the record already keeps other hosts from running the job.
    is_counted: bool,
}

impl DueRun {
    pub(super) fn new(schedule: Schedule, previous: Option<Duration>) -> Self {
        Self { schedule, previous, is_counted: false }
    }

    /// The period or key that the run serves.
    pub(in crate::cli::verbs::run) fn key(&self) -> Option<&str> {
        self.schedule.serves.key()
    }

    /// Records that CMD is about to start, unless its `program` is known not to.
    ///
    /// # Errors
    /// If the run, or its success, cannot be recorded. Every host would then run the job.
    pub(in crate::cli::verbs::run) async fn record_start(
        &mut self,
        client: &Client,
        program: &OsStr,
    ) -> Result<(), CommandError> {
        if !may_start(program) {
            return Ok(());
        }
        if self.schedule.once == Once::PerStart {
            self.count(client, NOT_RUN, OnceStep::Begin, RunRecord::begun).await?;
            self.is_counted = true;
            return Ok(());
        }
        // Under `--once-per-success` the start does not count. Recording it still makes the daemon
        // keep room for the success. Only a refusal for storage stops the run. After any other
        // error or a timeout, CMD runs, and `record_end` fails if it cannot record the success.
        let begun = self.record(client, OnceStep::Begin, RunRecord::begun(self.schedule.age()).not_counted());
        match timeout(stretched(RECORD_TIME_MAX), begun).await {
            Ok(Err(error @ RequestError::Refused { word: ErrorWord::Storage, .. })) => {
                Err(CommandError::record(client)(error))
            }
            _ => Ok(()),
        }
    }

    /// Whether [`Self::record_end`] has to make a write that counts, after this exit status.
    pub(in crate::cli::verbs::run) fn counts_at_end(&self, status: u8) -> bool {
        match self.schedule.once {
            Once::PerStart => !self.is_counted,
            Once::PerSuccess => status == status::DONE,
        }
    }

    /// Records that CMD, which started at `cmd_began`, has just ended with this status.
    ///
    /// # Errors
    /// If a write that counts is refused or not answered in time. The job may then stay due.
    pub(in crate::cli::verbs::run) async fn record_end(
        &self,
        client: &Client,
        cmd_began: BootTime,
        status: u8,
    ) -> Result<(), CommandError> {
        const CONSEQUENCE: &str = "the run may not be recorded";
        // A duration of zero marks a command that has not started.
        let took = since(cmd_began).max(Duration::from_millis(1));
        let end = OnceStep::End { status, took_ms: millis(took) };
        let ended = |age| RunRecord::ended(age, status).took(took);
        if self.counts_at_end(status) {
            if self.schedule.once == Once::PerSuccess {
                return self.count(client, CONSEQUENCE, end, ended).await;
            }
            // `record_start` expected CMD not to start, and wrote nothing. Count the start now.
            self.count(client, CONSEQUENCE, OnceStep::Begin, RunRecord::begun).await?;
        }
        // A run that counts already is not counted again: a daemon that hangs now would take a
        // later moment for its start, and skip the next run.
        self.show(client, end, ended(self.schedule.age())).await;
        Ok(())
    }

    /// Records that CMD has not started, so that the job stays due.
    pub(in crate::cli::verbs::run) async fn record_not_started(&self, client: &Client) {
        if self.is_counted
            && let Err(error) = bounded(client, "the run may stay recorded", self.take_back(client)).await
        {
            let consequence = "other hosts may skip the job, although the command has not started";
            message(&escaped(&format!("{error}; {consequence}")));
        }
        let ended = RunRecord::ended(self.schedule.age(), status::NOT_RUN).took(Duration::ZERO);
        self.show(client, OnceStep::End { status: status::NOT_RUN, took_ms: 0 }, ended).await;
    }

    /// Makes the previous run the job's last one again.
    async fn take_back(&self, client: &Client) -> Result<(), RequestError> {
        let previous = self.previous.map(|age| age + self.schedule.age());
        match self.schedule.step(client, OnceStep::Undo { previous_ms: previous.map(millis) }).await? {
            Some(_) => Ok(()),
            None => self.schedule.runs(client).take_back(previous, self.schedule.length()).await,
        }
    }

    /// Writes the record that counts, and so makes this run the job's last one. `consequence` is
    /// for the message if no answer comes. For an older daemon, `record` builds the stamp from the
    /// run's age.
    async fn count(
        &self,
        client: &Client,
        consequence: &'static str,
        step: OnceStep,
        record: impl Fn(Duration) -> RunRecord,
    ) -> Result<(), CommandError> {
        let Schedule { serves, .. } = &self.schedule;
        if bounded(client, consequence, self.schedule.step(client, step)).await?.is_some() {
            return Ok(());
        }
        let runs = self.schedule.runs(client);
        // The daemon is too old for steps. For a calendar, the stamp is dated back to just before
        // the period's start, so that the daemon needs no time zone (decision 23).
        let stamp = record(self.schedule.age() + Duration::from_millis(serves.backdating_ms()));
        bounded(client, consequence, runs.record(stamp.every(self.schedule.length()))).await?;
        if let Serves::Calendar(_) = serves {
            // That stamp is backdated. This record shows people the true start.
            let shown = record(self.schedule.age()).every(self.schedule.length()).not_counted();
            let _ = timeout(stretched(SHOW_TIME_MAX), runs.record(shown)).await;
        }
        Ok(())
    }

    /// Writes a record that people see, and that no later run depends on, so errors are dropped.
    async fn show(&self, client: &Client, step: OnceStep, record: RunRecord) {
        let _ = timeout(stretched(SHOW_TIME_MAX), self.record(client, step, record.not_counted())).await;
    }

    /// Sends `step`, or `record` if the daemon is too old for steps.
    async fn record(&self, client: &Client, step: OnceStep, record: RunRecord) -> Result<(), RequestError> {
        match self.schedule.step(client, step).await? {
            Some(_) => Ok(()),
            None => self.schedule.runs(client).record(record.every(self.schedule.length())).await,
        }
    }
}

/// Awaits a request about a record. `so` tells the user what follows if no answer comes in time.
pub(super) async fn bounded<T>(
    client: &Client,
    so: &'static str,
    request: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, CommandError> {
    match timeout(stretched(RECORD_TIME_MAX), request).await {
        Ok(done) => done.map_err(CommandError::record(client)),
        Err(_) => {
            Err(CommandError::NoAnswer { server: client.server().clone(), after: stretched(RECORD_TIME_MAX), so })
        }
    }
}
