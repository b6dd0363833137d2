//! Parses the times of `--since` and `--until`, which have the forms of journalctl(1), and formats
//! times for the output of `distrilock history`.

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::base::date_time::{self, Direction};

/// The hint that is printed when a time cannot be parsed, by us or by journalctl.
pub(super) const FORMS: &str = "a time is a date and a time of day, as in \"2026-11-28 03:00\" or \
    2026-11-28T03:00:00Z; a time of today, as in 03:00 or \"03:00 UTC\"; yesterday, today or now; or how long ago, as in 2h or \"30 min ago\"";

/// Converts a time to `@SECONDS.MICROSECONDS` since 1970, so that journalctl understands it as we
/// do. A text that we cannot parse is passed on unchanged, for journalctl to accept or refuse.
pub(super) fn for_journal(text: &str, zone: &TimeZone) -> String {
    for_journal_at(text.trim(), &Timestamp::now().to_zoned_datetime(zone.clone()))
}

fn for_journal_at(text: &str, now: &ZonedDateTime) -> String {
    // This word needs no conversion: journalctl knows it, and reads the clock itself.
    if text == "now" {
        return text.to_owned();
    }
    let Some(at) = instant(text, now) else { return text.to_owned() };
    // A time before 1970 becomes 0, since the format below cannot write a negative one.
    let us = at.as_microsecond().max(0);
    format!("@{}.{:06}", us / 1_000_000, us % 1_000_000)
}

/// Parses a time. This is `None` for a few forms that only journalctl knows, such as months.
pub(super) fn instant(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    date_time::parse(text, now, Direction::Past)
}

/// Formats microseconds since 1970 in UTC, for programs. `None` if that is out of range.
pub(super) fn exact(us: i64) -> Option<String> {
    Some(Timestamp::from_microsecond(us).ok()?.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string())
}

/// Formats microseconds since 1970 as local time for a table, or as `-` if there is no time.
pub(super) fn local(us: Option<i64>, zone: &TimeZone) -> String {
    let stamp = us.and_then(|us| Timestamp::from_microsecond(us).ok());
    stamp.map_or("-".to_owned(), |at| at.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%d %H:%M:%S").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The forms of journalctl mean the same for the lock directory; what is no time is refused.
    #[test]
    fn times_mean_the_same_as_in_journalctl() {
        let now = "2026-12-01T10:00:00Z"
            .parse::<Timestamp>()
            .unwrap()
            .to_zoned_datetime(TimeZone::fixed(jiff::tz::offset(2)));
        for (texts, expected) in [
            (&["now", "0s", "12:00", "2026-12-01T10:00:00.000Z", "10:00 UTC"][..], "2026-12-01T10:00:00Z"),
            (&["2h", "-2h", " 2 hours ago ", "-7200", "10:00:00", "Tue 2026-12-01 10:00"], "2026-12-01T08:00:00Z"),
            (&["3:30", "03:30", "2026-12-01 03:30", "2026-12-01 01:30:00 UTC", "@1796088600"], "2026-12-01T01:30:00Z"),
            (&["yesterday", "2026-11-30"], "2026-11-29T22:00:00Z"),
            (&["today"], "2026-11-30T22:00:00Z"),
            (&["7d", "1 week ago"], "2026-11-24T10:00:00Z"),
            (&["+1h", "1h left"], "2026-12-01T11:00:00Z"),
        ] {
            for text in texts {
                assert_eq!(instant(text, &now), expected.parse().ok(), "{text}");
            }
        }
        for text in ["", "90", "x", "1 month ago", "-2h; touch x", "25:00", "99999999999w"] {
            assert_eq!(instant(text, &now), None, "{text}");
        }
    }

    /// Every form in which times are printed is one in which they can be given.
    #[test]
    fn printed_times_can_be_given_as_arguments() {
        let now =
            Timestamp::from_second(1_796_094_000).unwrap().to_zoned_datetime(TimeZone::fixed(jiff::tz::offset(2)));
        for (text, expected) in [
            ("2026-12-01T03:00:00.000Z", "@1796094000.000000"),
            ("2026-12-01T03:00:00.25Z", "@1796094000.250000"),
            ("2026-12-01T05:00:00+02:00", "@1796094000.000000"),
            ("2026-12-01T05:00", "@1796094000.000000"),
            ("2026-12-01 05:00:00", "@1796094000.000000"),
            (" 2026-12-01 05:00 ", "@1796094000.000000"),
            ("2026-12-01", "@1796076000.000000"),
            ("2h", "@1796086800.000000"),
            ("12 min 30 s", "@1796093250.000000"),
            ("yesterday", "@1795989600.000000"),
            ("03:30", "@1796088600.000000"),
            ("-2h", "@1796086800.000000"),
            ("2 hours ago", "@1796086800.000000"),
            ("02:00-01:00", "@1796094000.000000"),
            ("1 month ago", "1 month ago"),
            ("90", "90"),
        ] {
            assert_eq!(for_journal_at(text, &now), expected, "{text}");
        }
    }
}
