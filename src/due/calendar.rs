//! [`CalendarPeriod`]: the hour, day, week or month in which a run begins, and its key.

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Span, Timestamp};

use crate::base::date_time;
use distrilock_protocol::v1::{CalendarUnit, OnceRun};

/// No month is longer, whatever the clocks do.
pub(crate) const LENGTH_MS_MAX: u64 = 32 * 86_400_000;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CalendarError {
    #[error(
        "the daemon's host knows no such time zone; write it as in Europe/Paris or UTC, or install tzdata there, or \
         tzdata-legacy for an old name such as US/Eastern"
    )]
    Zone,
    #[error("the time of the run, its offset or the bounds of its period are out of range")]
    Range,
}

impl From<jiff::Error> for CalendarError {
    fn from(_: jiff::Error) -> Self {
        Self::Range
    }
}

/// One part of the calendar, as a run's host sees it.
#[derive(Clone, Debug)]
pub(crate) struct CalendarPeriod {
    pub(crate) unit: CalendarUnit,
    /// Its name: `2027-03-01T14Z`, `2027-03-01`, `2027-W09` or `2027-03`. An hour is named by its
    /// start in UTC. The others are named by the local date, so hosts in all zones have one key for
    /// the same date. Keys are stored, so they must never change.
    pub(crate) key: String,
    /// A day has 23 or 25 hours when the clocks change.
    pub(crate) length_ms: u64,
    /// How much of it had passed when the run began.
    pub(crate) elapsed_ms: u64,
    /// How far the host's time was ahead of UTC at the start of a day, week or month.
    pub(super) offset_ms: i64,
}

impl CalendarPeriod {
    /// Finds the period in which a run begins. Bounds that the client has sent take precedence: if
    /// `zone_of` yields only a fixed offset, computed ones miss a change of the clocks.
    pub(super) fn new(unit: CalendarUnit, run: &OnceRun) -> Result<Self, CalendarError> {
        let at_ms = run.at_ms.and_then(|at_ms| i64::try_from(at_ms).ok()).ok_or(CalendarError::Range)?;
        let at = Timestamp::from_millisecond(at_ms)?;
        let zone = zone_of(run, at)?;
        let (start, end) = match run.start_ms.zip(run.end_ms) {
            Some((start_ms, end_ms)) => (Timestamp::from_millisecond(start_ms)?, Timestamp::from_millisecond(end_ms)?),
            None => bounds(unit, &zone, at)?,
        };
        let length_ms = u64::try_from(end.as_millisecond() - start.as_millisecond()).unwrap_or(0);
        if !(1..=LENGTH_MS_MAX).contains(&length_ms) {
            return Err(CalendarError::Range);
        }
        // A client's bounds need not contain its `at_ms`, so this is clamped to the period.
        let elapsed_ms = u64::try_from(at_ms - start.as_millisecond()).unwrap_or(0).min(length_ms);
        let today = zone.to_datetime(at).date();
        let key = match unit {
            // In UTC, an hour that the clocks show twice has two keys.
            CalendarUnit::Hour => TimeZone::UTC.to_datetime(start).strftime("%Y-%m-%dT%HZ").to_string(),
            CalendarUnit::Day => today.to_string(),
            CalendarUnit::Week => today.strftime("%G-W%V").to_string(),
            CalendarUnit::Month => today.strftime("%Y-%m").to_string(),
        };
        let offset_ms = offset_at_midnight_ms(start, zone.to_offset(at));
        Ok(Self { unit, key, length_ms, elapsed_ms, offset_ms })
    }
}

/// Returns the offset of a host whose midnight was at `start`. It is near the `present` one, but
/// the clocks may have changed since, which a zone with a fixed offset does not show.
fn offset_at_midnight_ms(start: Timestamp, present: Offset) -> i64 {
    const DAY_MS: i64 = 86_400_000;
    let present_ms = i64::from(present.seconds()) * 1000;
    let changed_by_ms = (start.as_millisecond() + present_ms + DAY_MS / 2).rem_euclid(DAY_MS) - DAY_MS / 2;
    present_ms - changed_by_ms
}

/// Returns a run's zone. If the named zone is unknown here, or disagrees with the offset that the
/// run has sent, a zone with that fixed offset takes its place. The date is then the one that the
/// run's own host sees.
fn zone_of(run: &OnceRun, at: Timestamp) -> Result<TimeZone, CalendarError> {
    // The name comes from a client, and must not lead out of the zone database.
    let is_name = |name: &&str| {
        !name.starts_with('/') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_+-:".contains(&byte))
    };
    let named = run.zone.as_deref().filter(is_name).and_then(date_time::zone);
    let Some(offset_s) = run.offset_s else {
        return named.ok_or(CalendarError::Zone);
    };
    let offset = Offset::from_seconds(offset_s)?;
    Ok(named.filter(|zone| zone.to_offset(at) == offset).unwrap_or(TimeZone::fixed(offset)))
}

/// Returns the start and the end of the hour, day, week or month that contains `now`.
pub(crate) fn bounds(
    unit: CalendarUnit,
    zone: &TimeZone,
    now: Timestamp,
) -> Result<(Timestamp, Timestamp), jiff::Error> {
    let local = zone.to_datetime(now);
    let today = local.date();
    let (first_day, length) = match unit {
        // An hour that the clocks show twice is two hours, each with its own run.
        CalendarUnit::Hour => {
            let elapsed = local.duration_since(today.at(local.hour(), 0, 0, 0));
            let start = now.checked_sub(elapsed)?;
            return Ok((start, start.checked_add(SignedDuration::from_hours(1))?));
        }
        CalendarUnit::Day => (today, Span::new().days(1)),
        CalendarUnit::Week => {
            let since_monday = Span::new().days(today.weekday().to_monday_zero_offset());
            (today.checked_sub(since_monday)?, Span::new().weeks(1))
        }
        CalendarUnit::Month => (today.first_of_month(), Span::new().months(1)),
    };
    // Some zones change their clocks at midnight. This yields the first moment of the day even if
    // 00:00 is skipped, or comes twice.
    let start = zone.to_timestamp(first_day.into())?;
    let end = zone.to_timestamp(first_day.checked_add(length)?.into())?;
    Ok((start, end))
}
