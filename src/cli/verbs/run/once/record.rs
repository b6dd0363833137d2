//! [`DueRun`]: a run that has its locks and is due, and what is recorded of it.
//!
//! Under `--once-per`, a run counts from just before CMD starts, so that a host which dies does not
//! make the job run twice. But a command that never starts has not run. If that can be foreseen,
//! the start is not recorded, so no other host is misled even for a moment. Otherwise the record is
//! taken back.

use std::ffi::OsStr;
use std::time::Duration;

use tokio::time::timeout;

use super::program::may_start;
use super::schedule::Schedule;
use crate::base::patience::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::Once;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use distrilock_client::{BootTime, Client, ErrorWord, JobRuns, LockName, RequestError, RunRecord};

/// How long a daemon may take to read a record or to write one.
pub(super) const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// How long it may take to record what only people look at.
const SHOW_TIME_MAX: Duration = Duration::from_secs(2);

/// Ages rest on an estimate of the file system's clock.
pub(super) const CLOCK_ERROR: Duration = Duration::from_secs(1);

/// What follows if the daemon does not say whether CMD is due.
pub(super) const NOT_RUN: &str = "the command is not run";

/// See the module.
pub(in crate::cli::verbs::run) struct DueRun {
    /// The NAMEs, which are the job. Its resources have no record.
    names: Vec<LockName>,
    schedule: Schedule,
    /// When `distrilock run` began.
    began: BootTime,
    /// How old the previous run was at that moment.
    previous: Option<Duration>,
    /// Whether the record already keeps other hosts from running the job.
    is_counted: bool,
}

impl DueRun {
    pub(super) fn new(names: Vec<LockName>, schedule: Schedule, began: BootTime, previous: Option<Duration>) -> Self {
        Self { names, schedule, began, previous, is_counted: false }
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
            self.count(client, NOT_RUN, RunRecord::begun).await?;
            self.is_counted = true;
            return Ok(());
        }
        // This also makes the daemon keep room for the success. A slow daemon does not cost the job
        // its run.
        let begun = RunRecord::begun(since(self.began)).every(self.schedule.length).not_counted();
        match timeout(stretched(RECORD_TIME_MAX), self.runs(client).record(begun)).await {
            Ok(Err(error @ RequestError::Refused { word: ErrorWord::Storage, .. })) => {
                Err(CommandError::record(client)(error))
            }
            _ => Ok(()),
        }
    }

    /// Whether the job runs again unless an end with this status is recorded.
    pub(in crate::cli::verbs::run) fn counts_at_end(&self, status: u8) -> bool {
        match self.schedule.once {
            Once::PerStart => !self.is_counted,
            Once::PerSuccess => status == status::DONE,
        }
    }

    /// Records that CMD, which started at `cmd_began`, has just ended with this status.
    ///
    /// # Errors
    /// If the next run depends on it.
    pub(in crate::cli::verbs::run) async fn record_end(
        &self,
        client: &Client,
        cmd_began: BootTime,
        status: u8,
    ) -> Result<(), CommandError> {
        // A duration of zero marks a command that has not started.
        let took = since(cmd_began).max(Duration::from_millis(1));
        let ended = |age| RunRecord::ended(age, status).took(took);
        if self.counts_at_end(status) {
            return self.count(client, "the run may not be recorded", ended).await;
        }
        // A run that counts already is not counted again: a daemon that hangs now would take a
        // later moment for its start, and skip the next run.
        self.show(client, ended(since(self.began))).await;
        Ok(())
    }

    /// Records that CMD has not started, so that the job stays due.
    pub(in crate::cli::verbs::run) async fn record_not_started(&self, client: &Client) {
        if self.is_counted {
            let previous = self.previous.map(|age| age + since(self.began));
            let runs = self.runs(client);
            let taken_back = runs.take_back(previous, self.schedule.length);
            if let Err(error) = bounded(client, "the run may stay recorded", taken_back).await {
                let consequence = "other hosts may skip the job, although the command has not started";
                message(&escaped(&format!("{error}; {consequence}")));
            }
        }
        self.show(client, RunRecord::ended(since(self.began), status::NOT_RUN).took(Duration::ZERO)).await;
    }

    /// Makes this run the job's last one. `record` builds its record from an age.
    async fn count(
        &self,
        client: &Client,
        consequence: &'static str,
        record: impl Fn(Duration) -> RunRecord,
    ) -> Result<(), CommandError> {
        let mut age = since(self.began);
        if let Some(elapsed) = self.schedule.calendar_elapsed {
            // Daemons show the true start only if it is later than this one, even at midnight.
            age += elapsed + CLOCK_ERROR;
        }
        bounded(client, consequence, self.runs(client).record(record(age).every(self.schedule.length))).await?;
        if self.schedule.calendar_elapsed.is_some() {
            self.show(client, record(since(self.began))).await;
        }
        Ok(())
    }

    /// Writes a record that people see, and that no later run depends on, so errors are dropped.
    async fn show(&self, client: &Client, record: RunRecord) {
        let record = record.every(self.schedule.length).not_counted();
        let _ = timeout(stretched(SHOW_TIME_MAX), self.runs(client).record(record)).await;
    }

    fn runs(&self, client: &Client) -> JobRuns {
        JobRuns::new(client, self.names.iter().cloned())
    }
}

pub(super) fn since(moment: BootTime) -> Duration {
    BootTime::now().saturating_since(moment)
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
