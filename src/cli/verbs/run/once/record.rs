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
//! | a forced CMD has skipped a call of its own job | as above | as if not started |
//!
//! Many programs exit with status 0 when they are asked to end, after only their current step.
//! Where only a success counts, such a run is recorded as if the signal had ended it.
//!
//! If CMD is expected not to start (`may_start`), nothing is written beforehand, so that no other
//! host is misled. If it does start, the writes afterwards are as above, and `--once-per` then
//! counts the start late.

use std::ffi::OsStr;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::timeout;

use super::forced::has_skipped_inner_run;
use super::program::may_start;
use super::schedule::{RECORD_TIME_MAX, SHOW_TIME_MAX, since};
use super::skip::pass_on_notices;
use super::steps::{Steps, while_answering};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::Once;
use crate::cli::process::children::Ending;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use distrilock_client::{BootTime, Client, ErrorWord, RequestError};
use distrilock_protocol::v1::OnceStep;

/// What follows if the daemon does not say whether CMD is due.
pub(super) const NOT_RUN: &str = "the command is not run";

/// What the record has to say again if CMD cannot be started.
#[derive(Clone, Copy, Debug)]
pub(super) enum PreviousRun {
    None,
    /// It was this old when the present run began.
    Aged(Duration),
    /// It has served the key that the present run is forced to repeat. That key has to stay.
    ServedTheKey,
}

pub(in crate::cli::verbs::run) struct DueRun {
    steps: Steps,
    previous: PreviousRun,
    /// Whether the record already keeps other hosts from running the job.
    is_counted: bool,
}

impl DueRun {
    pub(super) fn new(steps: Steps, previous: PreviousRun) -> Self {
        Self { steps, previous, is_counted: false }
    }

    pub(in crate::cli::verbs::run) fn key(&self) -> Option<&str> {
        self.steps.schedule.serves.key()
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
        if self.steps.schedule.once == Once::PerStart {
            self.count(client, NOT_RUN, OnceStep::Begin).await?;
            self.is_counted = true;
            return Ok(());
        }
        // Under `--once-per-success` the start does not count. Recording it still makes the daemon
        // keep room for the success. Only a refusal for storage stops the run. After any other
        // error or silence, CMD runs, and `record_end` fails if it cannot record the success.
        match while_answering(client, self.write(client, OnceStep::Begin)).await {
            Some(Err(error @ RequestError::Refused { word: ErrorWord::Storage, .. })) => {
                Err(CommandError::record(client)(error))
            }
            _ => Ok(()),
        }
    }

    /// Whether the run counts only if it succeeds.
    pub(in crate::cli::verbs::run) fn needs_success(&self) -> bool {
        self.steps.schedule.once == Once::PerSuccess
    }

    /// Returns the status to record for a CMD that has exited with `status` after `signal` had
    /// asked it to end. The user is told if that is another one.
    pub(in crate::cli::verbs::run) fn status_after_interruption(&self, status: u8, signal: Signal) -> u8 {
        if status != status::DONE || !self.needs_success() {
            return status;
        }
        message(&escaped(&format!(
            "warning: {}: the command exited with status 0 after {signal}, so its work may be unfinished; this run \
             counts as failed",
            self.steps.schedule.shown_names
        )));
        Ending::Signal(signal).status()
    }

    /// Whether [`Self::record_end`] has to make a write that counts, after this exit status.
    pub(in crate::cli::verbs::run) fn counts_at_end(&self, status: u8) -> bool {
        match self.steps.schedule.once {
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
        let end = OnceStep::End { status, took_ms: millis(since(cmd_began)).max(1) };
        if status == status::DONE && self.steps.schedule.is_forced && has_skipped_inner_run(client, &self.steps).await {
            message(&escaped(&format!(
                "warning: {}: this forced run counts as failed, because its command has called the job again, and \
                 that call was skipped; force a command that does the work itself",
                self.steps.schedule.shown_names
            )));
            self.record_not_started(client).await;
            return Ok(());
        }
        if self.counts_at_end(status) {
            if self.steps.schedule.once == Once::PerSuccess {
                return self.count(client, CONSEQUENCE, end).await;
            }
            // `record_start` expected CMD not to start, and wrote nothing. Count the start now.
            self.count(client, CONSEQUENCE, OnceStep::Begin).await?;
        }
        // A run that counts already is not counted again: a daemon that hangs now would take a
        // later moment for its start, and skip the next run.
        self.show(client, end).await;
        Ok(())
    }

    /// Records that CMD, or its work, has not started, so that the job stays due.
    pub(in crate::cli::verbs::run) async fn record_not_started(&self, client: &Client) {
        if self.is_counted
            && let Err(error) = self.take_back(client).await
        {
            let consequence = "other hosts may skip the job, although the command has not started";
            message(&escaped(&format!("{error}; {consequence}")));
        }
        self.show(client, OnceStep::End { status: status::NOT_RUN, took_ms: 0 }).await;
    }

    async fn take_back(&self, client: &Client) -> Result<(), CommandError> {
        let previous_ms = match self.previous {
            PreviousRun::None => None,
            PreviousRun::Aged(age) => Some(millis(age + self.steps.schedule.age())),
            PreviousRun::ServedTheKey => return Ok(()),
        };
        self.count(client, "the run may stay recorded", OnceStep::Undo { previous_ms }).await
    }

    /// Makes a write on which later runs depend. `consequence` is for the message if no answer
    /// comes.
    async fn count(&self, client: &Client, consequence: &'static str, step: OnceStep) -> Result<(), CommandError> {
        bounded(client, consequence, self.write(client, step)).await
    }

    /// Writes a record that people see, and that no later run depends on, so errors are dropped.
    async fn show(&self, client: &Client, step: OnceStep) {
        let _ = timeout(stretched(SHOW_TIME_MAX), self.write(client, step)).await;
    }

    async fn write(&self, client: &Client, step: OnceStep) -> Result<(), RequestError> {
        let replies = self.steps.take(client, step).await?;
        pass_on_notices(&self.steps.schedule, &replies);
        Ok(())
    }
}

/// Awaits a request about a record. `so` tells the user what follows if no answer comes in time.
pub(super) async fn bounded<T>(
    client: &Client,
    so: &'static str,
    request: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, CommandError> {
    match while_answering(client, request).await {
        Some(done) => done.map_err(CommandError::record(client)),
        None => Err(CommandError::NoAnswer { server: client.server().clone(), after: stretched(RECORD_TIME_MAX), so }),
    }
}
