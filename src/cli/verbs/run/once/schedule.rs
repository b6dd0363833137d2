//! [`Schedule`]: what a job's period means for one run. This module has no I/O and reads no clock.
//!
//! Daemons know only the *age* of a job's last run. For a calendar period, a run is therefore
//! recorded as if it had begun together with its hour, day, week or month. A later run compares
//! that with the beginning of its own. The two are either the same, up to the difference between
//! the hosts' clocks, or a whole period apart. So hosts agree even on a run that began at midnight.

use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};

use crate::cli::options::Once;
use crate::cli::options::period::{CalendarUnit, Period};

/// By how much the clocks of hosts may differ under a calendar period.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

const HOUR: Duration = Duration::from_secs(3600);

/// See the module.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) once: Once,
    /// The length of the period. A calendar day has 23 or 25 hours when the clocks change.
    pub(super) length: Duration,
    /// How much of the calendar period had passed when the run began. `None` for a plain time.
    pub(super) calendar_elapsed: Option<Duration>,
}

impl Schedule {
    /// Returns the schedule of a run that begins at `now`. It fails only near the year 9999.
    pub(super) fn new(once: Once, period: &Period, now: Timestamp) -> Result<Self, jiff::Error> {
        match period {
            Period::Time(length) => Ok(Self { once, length: *length, calendar_elapsed: None }),
            Period::Calendar(unit, zone) => {
                let (start, end) = bounds(*unit, zone, now)?;
                let length = end.duration_since(start).unsigned_abs();
                let elapsed = now.duration_since(start).unsigned_abs();
                Ok(Self { once, length, calendar_elapsed: Some(elapsed) })
            }
        }
    }

    /// Whether the run is due, if the last one was recorded as this old when it began.
    pub(super) fn is_due(self, last_run: Duration) -> bool {
        match self.calendar_elapsed {
            Some(elapsed) => last_run >= elapsed + CLOCK_SKEW_MAX,
            // Hosts start a job at slightly different times, and when summer time begins, a daily
            // job starts after 23 hours. So a tenth less than the period is enough.
            None => last_run >= self.length - self.length / 10,
        }
    }

    /// How long a run that is due waits for its locks, unless `-w` says so. The least outlasts a
    /// lock delay. The most keeps a schedule that fires every few minutes from piling up runs.
    pub(super) fn wait_max(self) -> Duration {
        self.length.clamp(Duration::from_secs(60), HOUR)
    }
}

/// Returns the start and the end of the hour, day, week or month that contains `now`.
fn bounds(unit: CalendarUnit, zone: &TimeZone, now: Timestamp) -> Result<(Timestamp, Timestamp), jiff::Error> {
    let local = zone.to_datetime(now);
    let today = local.date();
    let (first_day, length) = match unit {
        // An hour that the clocks show twice is two hours, each with its own run.
        CalendarUnit::Hour => {
            let elapsed = local.duration_since(today.at(local.hour(), 0, 0, 0));
            let start = now.checked_sub(elapsed)?;
            return Ok((start, start.checked_add(HOUR)?));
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A daily job is due again after 23 hours, when summer time begins, and a few seconds early;
    /// but not when another host starts it late.
    #[test]
    fn due() {
        let due = |length, age| Schedule { once: Once::PerStart, length, calendar_elapsed: None }.is_due(age);
        assert!(due(24 * HOUR, 23 * HOUR) && due(24 * HOUR, 23 * HOUR - HOUR / 60));
        assert!(!due(24 * HOUR, 12 * HOUR) && !due(HOUR, 5 * HOUR / 60));
        assert!(due(HOUR, HOUR - Duration::from_secs(5)) && due(Duration::ZERO, Duration::ZERO));
    }

    /// Three hosts whose clocks differ by 40 s start a job every half hour of 2027. Each part of
    /// the calendar gets one run, also in zones that change their clocks at midnight.
    #[test]
    fn each_part_of_the_calendar_has_one_run() {
        use CalendarUnit::{Day, Hour, Month, Week};
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "CST5CDT,M3.2.0/0,M11.1.0/1", "NPT-5:45"] {
            let zone = TimeZone::posix(zone).unwrap();
            let new_year_s = zone.to_timestamp("2027-01-01T00:00".parse().unwrap()).unwrap().as_second();
            for (unit, expected) in [(Hour, 365 * 24), (Day, 365), (Week, 53), (Month, 12)] {
                let period = Period::Calendar(unit, zone.clone());
                let mut recorded_s = 0;
                let mut runs = 0;
                for shown_s in (new_year_s..new_year_s + 365 * 86_400).step_by(1800) {
                    let now = Timestamp::from_second(shown_s).unwrap();
                    let schedule = Schedule::new(Once::PerStart, &period, now).unwrap();
                    for true_s in [shown_s - 20, shown_s, shown_s + 20] {
                        if schedule.is_due(Duration::from_secs(true_s.abs_diff(recorded_s))) {
                            recorded_s = true_s - schedule.calendar_elapsed.unwrap().as_secs().cast_signed();
                            runs += 1;
                        }
                    }
                }
                assert_eq!(runs, expected, "{period:?}");
            }
        }
    }
}
