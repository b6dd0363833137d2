//! [`Schedule`] turns the options of a scheduled run into its description for the op `once`.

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
use distrilock_client::{BootTime, LockName};
use distrilock_protocol::v1::OnceRun;

/// How long a daemon may take to show a record, or may be silent during a step under the lock.
pub(super) const RECORD_TIME_MAX: Duration = Duration::from_secs(10);

/// How long it may take to record what is only shown to people.
pub(super) const SHOW_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(super) struct Schedule {
    /// Whether every start counts as a run, or only a success.
    pub(super) once: Once,
    /// The time, calendar period or key for which this run makes others needless.
    pub(super) serves: Serves,
    /// Whether the run has `--force`.
    pub(super) is_forced: bool,
    /// When `distrilock run` began.
    pub(super) began: BootTime,
    /// The NAMEs, which are the job. Its resources have no record.
    pub(super) names: Vec<LockName>,
    /// The same for messages.
    pub(super) shown_names: String,
    /// The description of the run that goes with each request.
    pub(super) run: OnceRun,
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
        let shown_names = options.acquire.names.shown();
        Ok(Self { once, serves: Serves::from_run(&run)?, is_forced: options.force, began, names, shown_names, run })
    }

    pub(super) fn age(&self) -> Duration {
        since(self.began)
    }
}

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
