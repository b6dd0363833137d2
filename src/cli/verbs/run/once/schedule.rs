//! [`Schedule`] turns the options of a scheduled run into requests of the op `once`. The run sends
//! one for each [`OnceStep`], such as the check whether it is due, its start and its end.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::local_zone::local_zone;
use crate::base::clock::millis;
use crate::cli::options::period::{LateAfter, Period};
use crate::cli::options::{Once, RunOptions};
use crate::cli::text::output::{escaped, message};
use crate::due::Serves;
use crate::due::calendar::{CalendarError, bounds};
use distrilock_client::{BootTime, Client, ErrorWord, JobRuns, LockName, RequestError};
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceRun, OnceStep};

/// One run of a scheduled job.
#[derive(Clone, Debug)]
pub(super) struct Schedule {
    /// Whether every start counts as a run, or only a success.
    pub(super) once: Once,
    /// The time, calendar period or key for which this run makes others needless.
    pub(super) serves: Serves,
    /// When `distrilock run` began.
    pub(super) began: BootTime,
    /// The NAMEs, which are the job. Its resources have no record.
    names: Vec<LockName>,
    /// The description of the run that goes with each request.
    run: OnceRun,
}

impl Schedule {
    /// Describes a run that began at this moment of both clocks. It fails only near the year 9999.
    pub(super) fn new(
        options: &RunOptions,
        (once, period): (Once, &Period),
        (began, at): (BootTime, Timestamp),
    ) -> Result<Self, CalendarError> {
        let names = options.acquire.names.0.to_vec();
        let mut run = OnceRun {
            names: names.iter().map(ToString::to_string).collect(),
            success: once == Once::PerSuccess,
            join: options.join,
            ..OnceRun::default()
        };
        match options.late_after {
            Some(LateAfter::Time(time)) => run.late_after_ms = Some(millis(time)),
            Some(LateAfter::Never) => run.never_late = true,
            None => {}
        }
        match period {
            Period::Time(length) => run.every_ms = Some(millis(*length)),
            Period::Key(key) => run.key = Some(key.clone()),
            Period::Calendar(unit, zone) => {
                let zone = zone.clone().unwrap_or_else(local_zone_or_utc);
                let (start, end) = bounds(*unit, &zone, at)?;
                run.per = Some(*unit);
                run.at_ms = Some(u64::try_from(at.as_millisecond()).unwrap_or(0));
                run.offset_s = Some(zone.to_offset(at).seconds());
                run.start_ms = Some(start.as_millisecond());
                run.end_ms = Some(end.as_millisecond());
            }
        }
        Ok(Self { once, serves: Serves::of(&run)?, began, names, run })
    }

    /// Takes a step under each of the job's names. Returns `None` if the daemon is too old for
    /// that, and the stamps of [`Self::runs`] have to do.
    pub(super) async fn step(&self, client: &Client, step: OnceStep) -> Result<Option<Vec<OnceReply>>, RequestError> {
        // A stamp has only a time, so it cannot show that a key has been served.
        let stamps_suffice = !matches!(self.serves, Serves::Key(_));
        if stamps_suffice && !client.knows_once() {
            return Ok(None);
        }
        let mut replies = Vec::new();
        for lock in &self.names {
            let request = OnceRequest { lock: lock.clone(), run: self.run.clone(), step, age_ms: millis(self.age()) };
            match client.once_step(request).await {
                Ok(reply) => replies.push(reply),
                // The daemon has handed the session over to an earlier release.
                Err(RequestError::Refused { word: ErrorWord::UnknownOp, .. }) if stamps_suffice => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(replies))
    }

    /// The job's stamps, which stand in for its record at an older daemon.
    pub(super) fn runs(&self, client: &Client) -> JobRuns {
        JobRuns::new(client, self.names.iter().cloned())
    }

    /// The period that the run's record has.
    pub(super) fn length(&self) -> Duration {
        Duration::from_millis(self.serves.period_ms())
    }

    /// How long ago the run began.
    pub(super) fn age(&self) -> Duration {
        since(self.began)
    }
}

/// The time that has passed since then.
pub(super) fn since(moment: BootTime) -> Duration {
    BootTime::now().saturating_since(moment)
}

/// A job whose zone is unknown still runs, and its user is told.
fn local_zone_or_utc() -> TimeZone {
    local_zone().unwrap_or_else(|error| {
        message(&escaped(&format!("warning: {error}")));
        TimeZone::UTC
    })
}
