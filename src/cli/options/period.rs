//! [`Period`]: the value of `--once-per` and `--once-per-success`.

use std::time::Duration;

use jiff::tz::TimeZone;

use super::values;
use crate::base::human_values::HumanValueError;
use crate::base::moment;

/// How often a scheduled job runs.
#[derive(Clone, Debug)]
pub(crate) enum Period {
    /// A time that counts from the start of the last run.
    Time(Duration),
    /// Each hour, day, week or month of the calendar in this zone.
    Calendar(CalendarUnit, TimeZone),
}

/// A part of the calendar.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CalendarUnit {
    Hour,
    Day,
    /// It begins on Monday, as in ISO 8601 and systemd.time(7).
    Week,
    Month,
}

/// Why a text is not a period.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeriodError {
    #[error("{0}; or hour, day, week or month, which may have a time zone, as in day@Europe/Paris")]
    Time(#[from] HumanValueError),
    #[error("this host knows no time zone {0:?}; write it as in Europe/Paris or UTC, or install the package tzdata")]
    Zone(String),
}

impl Period {
    /// Parses a time such as `1d`, or a unit such as `day` or `day@Europe/Paris`. It also accepts
    /// the spellings of cron (`@daily`) and systemd (`daily Europe/Paris`).
    pub(crate) fn parse(text: &str) -> Result<Self, PeriodError> {
        let mut words = text.trim().trim_start_matches('@').splitn(2, ['@', ' ']);
        let unit = match words.next().unwrap_or_default().to_ascii_lowercase().as_str() {
            "hour" | "hourly" => CalendarUnit::Hour,
            "day" | "daily" => CalendarUnit::Day,
            "week" | "weekly" => CalendarUnit::Week,
            "month" | "monthly" => CalendarUnit::Month,
            _ => return Ok(Self::Time(values::time(text)?)),
        };
        let zone = match words.next() {
            Some(name) => moment::zone(name.trim()).ok_or_else(|| PeriodError::Zone(name.to_owned()))?,
            None => TimeZone::system(),
        };
        Ok(Self::Calendar(unit, zone))
    }
}
