//! [`RunPlan`]: a checked command line of `run` or `elect`, which never changes.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use jiff::Timestamp;

use super::runner::note::build_note;
use crate::cli::lock::certificate_warning;
use crate::cli::lock::plan::LockPlan;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{RunOptions, ServerOptions};
use distrilock_client::{BootTime, Builder};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// CMD runs once.
    Run,
    /// CMD runs whenever the lock can be acquired, until a signal ends that.
    Elect,
}

pub(super) struct RunPlan<'a> {
    pub(super) options: &'a RunOptions,
    servers: &'a ServerOptions,
    pub(super) mode: Mode,
    /// CMD and its arguments.
    pub(super) words: Vec<OsString>,
    /// The time that counts for `--once-per`: `--jitter`, a wait and a slow daemon move the start
    /// of CMD, but not the schedule.
    pub(super) began: BootTime,
    /// The same moment on this host's wall clock.
    pub(super) began_by_calendar: Timestamp,
}

impl<'a> RunPlan<'a> {
    pub(super) fn new(options: &'a RunOptions, servers: &'a ServerOptions, mode: Mode) -> Result<Self, UsageError> {
        options.check()?;
        if mode == Mode::Elect {
            options.check_elect()?;
        }
        Ok(Self {
            options,
            servers,
            mode,
            words: options.words()?,
            began: BootTime::now(),
            began_by_calendar: Timestamp::now(),
        })
    }

    /// Waits for `--jitter`, so that hosts that start together do not all ask at once.
    pub(super) async fn jitter(&self) {
        // Without the option, do not sleep at all: tokio would round even zero up to a millisecond.
        if let Some(time_max) = self.options.jitter {
            tokio::time::sleep(time_max.mul_f64(rand::random())).await;
        }
    }

    /// How the locks are acquired. `elect` never gives up on a daemon.
    pub(super) fn locks(&self, builder: Builder) -> LockPlan<'a> {
        let command = self.words.join(OsStr::new(" "));
        let shown = if self.options.no_argv { None } else { Some(command.to_string_lossy()) };
        let builder = certificate_warning::add_to(builder, self.options);
        let mut plan = LockPlan::new(&self.options.acquire, self.servers, builder, shown.as_deref());
        if self.options.ci && self.options.acquire.note.is_none() {
            plan.introduction.note = build_note();
        }
        if self.mode == Mode::Elect {
            plan.retry = Some(Duration::MAX);
        }
        plan
    }
}
