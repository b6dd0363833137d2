//! Decides whether a run of a scheduled job is due (docs/internals/decisions/0057). It reads no
//! record and no clock. The daemon decides with it for every client. The command uses it only to
//! stand in for a daemon that is too old for that.
//!
//! A run is due unless another run has *served* it, which means that it has covered the same period
//! or key. What that takes depends on how the job is scheduled ([`Serves`]):
//!
//! - With `--once-per 1h`, a run has no key. It is served by a [`Stamp`] that is younger than nine
//!   tenths of the hour.
//! - With `--once-per day`, the key is the date, as in `2027-03-01`. Without a recorded key, the
//!   run is served by a stamp that lies in this day, or at the start of the same date in a zone
//!   further east.
//! - If the user states a key, the run has that key. No stamp serves it, and its own stamp serves
//!   nothing.
//!
//! The caller looks the key up in the job's record. This module judges what is left: the stamp of a
//! run that has recorded no key, such as one of an earlier release ([`Serves::is_served_by`]), and
//! whether a run that waits for its locks can give up ([`Waiter::reason_to_skip`]).

pub(crate) mod calendar;
pub(crate) mod notices;

use crate::base::omit::is_omitted;
use calendar::{CalendarError, CalendarPeriod};
use distrilock_protocol::v1::{CalendarUnit, JobSchedule, OnceRun, SkipWord};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The period in the record of a run with the user's key: a thousand years. Releases that know no
/// keys therefore neither report the job as late nor delete its record.
pub(crate) const FOREVER_MS: u64 = 365_000 * DAY_MS;

/// By how much two hosts may differ about the start of one period.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 5 * MINUTE_MS;

/// By how much an age can be wrong, since it rests on an estimate of the file system's clock.
pub(crate) const CLOCK_ERROR_MS: u64 = 1000;

/// UTC+13:30. A stamp does not record its zone, so [`begins_earlier_in_the_east`] infers it. A
/// start at midnight in UTC+14 is the same moment as the previous day's in UTC-10. Beyond this
/// offset the western zone is assumed, which is right from Hawaii to New Zealand.
const EASTMOST_OFFSET_MS: i64 = 27 * 30 * 60_000;

/// Returns how long after the start of its latest run a job is late, or `None` if it never is.
pub(crate) fn late_after_ms(schedule: Option<&JobSchedule>, period_ms: Option<u64>) -> Option<u64> {
    match schedule {
        Some(JobSchedule { never_late: true, .. }) => None,
        Some(JobSchedule { late_after_ms: Some(stated_ms), .. }) => Some(*stated_ms),
        // An eighth more covers a day of 24 hours after one of 23, and March after February. A job
        // without a period, such as one with the user's key, is then never late.
        _ => period_ms.map(|period_ms| period_ms.saturating_add(period_ms / 8)),
    }
}

/// What a run covers, so that no other run of its job is due for it.
#[derive(Clone, Debug)]
pub(crate) enum Serves {
    /// This many milliseconds from its start.
    Time(u64),
    /// The hour, day, week or month in which it begins.
    Calendar(CalendarPeriod),
    /// A key that the user states.
    Key(String),
}

/// A run of which only the time is known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stamp {
    /// How old it was when the present run began.
    pub(crate) age_ms: u64,
    /// Its job's period, or 0 if that is unknown.
    pub(crate) period_ms: u64,
    /// Whether its time is known to be the start of a calendar period, and not that of the run.
    pub(crate) is_of_calendar: bool,
    /// How far the clock of the present run's host is ahead of the one that has dated the stamp. It
    /// is 0 if that clock is not ahead.
    pub(crate) host_ahead_ms: u64,
}

/// What the record says of a job's other runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OtherRuns {
    /// Whether one that counts has served the present run's period or key.
    pub(crate) have_served: bool,
    pub(crate) is_running: bool,
    /// How many milliseconds ago the latest one ended, and its exit status.
    pub(crate) ended: Option<(u64, u8)>,
}

/// A run that has had to wait for its locks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    /// Whether it was started with `--join`, and so wants the result of a run that is under way.
    pub(crate) joins: bool,
    pub(crate) waited_ms: u64,
    /// Whether an earlier query of this run found no ended run in the record. An end that is there
    /// now has then happened during the wait, whatever the clocks say.
    pub(crate) saw_no_end: bool,
}

impl Serves {
    /// Reads it from a run, which has exactly one of `per`, `key` and `every_ms`. The protocol
    /// refuses any other.
    pub(crate) fn from_run(run: &OnceRun) -> Result<Self, CalendarError> {
        if let Some(unit) = run.per {
            return CalendarPeriod::new(unit, run).map(Self::Calendar);
        }
        Ok(match &run.key {
            Some(key) => Self::Key(key.clone()),
            None => Self::Time(run.every_ms.unwrap_or(0)),
        })
    }

    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Time(_) => None,
            Self::Calendar(period) => Some(&period.key),
            Self::Key(key) => Some(key),
        }
    }

    /// The period that the run's record has.
    pub(crate) fn period_ms(&self) -> u64 {
        match self {
            Self::Time(length_ms) => *length_ms,
            Self::Calendar(period) => period.length_ms,
            Self::Key(_) => FOREVER_MS,
        }
    }

    /// How much earlier than its start the run is stamped. A calendar run is stamped just before
    /// the start of its period. Daemons show the true start only if it is later than the stamp
    /// (`RunFiles::has_latest`), and the extra second makes that so even for a run that begins at
    /// midnight.
    pub(crate) fn backdating_ms(&self) -> u64 {
        match self {
            Self::Calendar(period) => period.elapsed_ms + CLOCK_ERROR_MS,
            Self::Time(_) | Self::Key(_) => 0,
        }
    }

    /// How long a run that is due waits for its locks, unless the user says. The minimum outlasts
    /// the default lock delay of 45 s. The maximum keeps a schedule that fires every few minutes
    /// from piling up runs.
    pub(crate) fn wait_ms(&self) -> u64 {
        self.period_ms().clamp(MINUTE_MS, HOUR_MS)
    }

    /// Whether a host whose clock differs from the directory's by this much cannot be trusted to
    /// know the period. It would name one that is long past or still to come.
    pub(crate) fn is_wrong_clock(&self, difference_ms: u64) -> bool {
        match self {
            Self::Calendar(period) => difference_ms > (period.length_ms / 2).min(12 * HOUR_MS),
            Self::Time(_) | Self::Key(_) => false,
        }
    }

    /// Whether the run with this stamp has served the present one's period.
    pub(crate) fn is_served_by(&self, stamp: Stamp) -> bool {
        match self {
            // Hosts start a job at slightly different times, and when summer time begins, a daily
            // job starts after 23 hours. So a tenth less than the period is enough.
            Self::Time(length_ms) => stamp.age_ms < length_ms - length_ms / 10,
            Self::Calendar(period) => {
                // How long before the start of this period the stamp lies; 0 if it is within it.
                let earlier_ms = stamp.age_ms.saturating_sub(period.elapsed_ms);
                if earlier_ms < CLOCK_SKEW_MS_MAX {
                    return true;
                }
                // An earlier stamp can still be the start of the same day, week or month in another
                // zone, but only if it marks the start of a period of this length.
                let starts_like_period = stamp.is_of_calendar && !self.differs_from(stamp.period_ms);
                // Nobody knows which of the two clocks is right. A run must not be lost to a guess,
                // so such a zone has to exist by both.
                let earlier_at_most_ms = earlier_ms.saturating_add(stamp.host_ahead_ms);
                starts_like_period && begins_earlier_in_the_east(period, earlier_at_most_ms)
            }
            // A stamp has no key, so it cannot show that the user's key was served.
            Self::Key(_) => false,
        }
    }

    /// Returns what to tell a run that is skipped because of this stamp, if that has another
    /// period. Two jobs may share the name, and one of them then never runs.
    pub(crate) fn warning(&self, stamp: Stamp) -> Option<String> {
        if stamp.period_ms == 0 || !self.differs_from(stamp.period_ms) {
            return None;
        }
        let its = period_text(stamp.period_ms);
        let own = period_text(self.period_ms());
        Some(format!(
            "this job, which runs once per {own}, is skipped because the last run under its name was one per {its}; \
             if these are two jobs, give each a name of its own"
        ))
    }

    /// Whether another period differs from this one by more than an eighth. Months, and days on
    /// which the clocks change, differ by less.
    pub(crate) fn differs_from(&self, period_ms: u64) -> bool {
        let own_ms = self.period_ms();
        own_ms.abs_diff(period_ms) > own_ms.max(period_ms) / 8
    }
}

/// Whether a stamp that lies `earlier_ms` before the start of `period` is the start of the same
/// date in a zone further east. For example, a day begins 8 hours earlier in UTC+9 than in UTC+1,
/// so for a host in UTC+1 a stamp 8 hours before midnight has served the new day.
fn begins_earlier_in_the_east(period: &CalendarPeriod, earlier_ms: u64) -> bool {
    // The key of an hour is in UTC, so no zone begins the same hour earlier.
    if period.unit == CalendarUnit::Hour {
        return false;
    }
    // A stamp this early may be the previous day of the host's own zone, if that had only 23 hours.
    if earlier_ms >= 23 * HOUR_MS - CLOCK_SKEW_MS_MAX {
        return false;
    }
    // The zone in which the period would have begun at the stamp has to exist.
    let stamp_offset_ms = period.offset_ms.saturating_add_unsigned(earlier_ms);
    stamp_offset_ms <= EASTMOST_OFFSET_MS
}

fn period_text(period_ms: u64) -> String {
    if period_ms >= FOREVER_MS {
        return "key".to_owned();
    }
    for (unit_ms, unit) in [(DAY_MS, "d"), (HOUR_MS, "h"), (MINUTE_MS, "m"), (1000, "s")] {
        if period_ms.is_multiple_of(unit_ms) {
            return format!("{}{unit}", period_ms / unit_ms);
        }
    }
    format!("{period_ms}ms")
}

impl Waiter {
    /// Why the run is skipped, or `None` if it is still due. The first row that applies decides:
    ///
    /// | another run | a plain run | a run that joins |
    /// |---|---|---|
    /// | has served the period, and an end is recorded | `Served` | `Served` |
    /// | has served the period, and no end is recorded | `Served` | due: it waits for the result |
    /// | has succeeded during the wait | `Ended` | `Ended` |
    /// | has failed during the wait | `Ended` | due: it repeats the job |
    /// | is under way | `Running` | due: it waits for the result |
    pub(crate) fn reason_to_skip(self, others: OtherRuns) -> Option<SkipWord> {
        let awaits_result = self.joins && others.ended.is_none();
        if others.have_served && !awaits_result {
            return Some(SkipWord::Served);
        }
        // A run that ended during our wait has done the work, even if it took longer than the
        // period.
        if let Some((ended_ago_ms, status)) = others.ended {
            let ended_during_wait = self.saw_no_end || ended_ago_ms.saturating_add(CLOCK_ERROR_MS) < self.waited_ms;
            let repeats_failure = self.joins && status != 0 && !is_omitted("join");
            if ended_during_wait && !repeats_failure {
                return Some(SkipWord::Ended);
            }
        }
        if others.is_running && !self.joins { Some(SkipWord::Running) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use jiff::tz::TimeZone;

    use super::*;

    fn stamp(age_ms: u64) -> Stamp {
        Stamp { age_ms, ..Stamp::default() }
    }

    fn calendar_run(unit: CalendarUnit, zone: &TimeZone, at_s: i64) -> Serves {
        let at = Timestamp::from_second(at_s).unwrap();
        let (start, end) = calendar::bounds(unit, zone, at).unwrap();
        let run = OnceRun {
            per: Some(unit),
            at_ms: Some(at_s.cast_unsigned() * 1000),
            offset_s: Some(zone.to_offset(at).seconds()),
            start_ms: Some(start.as_millisecond()),
            end_ms: Some(end.as_millisecond()),
            ..OnceRun::default()
        };
        Serves::from_run(&run).unwrap()
    }

    /// A daily job is due again after 23 hours, when summer time begins, and a few seconds early;
    /// but not when another host starts it late.
    #[test]
    fn a_length_is_over_a_tenth_early() {
        let due = |length_ms, age_ms| !Serves::Time(length_ms).is_served_by(stamp(age_ms));
        assert!(due(DAY_MS, 23 * HOUR_MS) && due(DAY_MS, 23 * HOUR_MS - MINUTE_MS));
        assert!(!due(DAY_MS, 12 * HOUR_MS) && !due(HOUR_MS, 5 * MINUTE_MS));
        assert!(due(HOUR_MS, HOUR_MS - 5000) && due(0, 0));
    }

    /// Three hosts whose clocks differ by 40 s start a job every half hour of 2027. Each part of
    /// the calendar gets one run by its stamps and has one key, also in zones that change their
    /// clocks at midnight.
    #[test]
    fn each_part_of_the_calendar_has_one_run() {
        use CalendarUnit::{Day, Hour, Month, Week};
        for zone in ["CET-1CEST,M3.5.0,M10.5.0/3", "CST5CDT,M3.2.0/0,M11.1.0/1", "NPT-5:45"] {
            let zone = TimeZone::posix(zone).unwrap();
            let new_year_s = zone.to_timestamp("2027-01-01T00:00".parse().unwrap()).unwrap().as_second();
            for (unit, expected) in [(Hour, 365 * 24), (Day, 365), (Week, 53), (Month, 12)] {
                let mut recorded = (0, 0);
                let mut runs = 0;
                let mut keys = std::collections::BTreeSet::new();
                for shown_s in (new_year_s..new_year_s + 365 * 86_400).step_by(1800) {
                    let serves = calendar_run(unit, &zone, shown_s);
                    keys.insert(serves.key().unwrap().to_owned());
                    for true_s in [shown_s - 20, shown_s, shown_s + 20] {
                        let true_ms = true_s.cast_unsigned() * 1000;
                        let (began_ms, period_ms) = recorded;
                        let last = Stamp { period_ms, is_of_calendar: true, ..stamp(true_ms.abs_diff(began_ms)) };
                        if !serves.is_served_by(last) {
                            recorded = (true_ms - serves.backdating_ms(), serves.period_ms());
                            runs += 1;
                        }
                    }
                }
                assert_eq!((runs, keys.len()), (expected, expected), "{unit:?} in {zone:?}");
            }
        }
    }

    /// A host of an earlier release has stamped the start of its day. Hosts in all zones from
    /// Hawaii to New Zealand take that for their own same date, and never for the next one.
    #[test]
    fn a_stamp_of_another_zone_serves_its_own_date() {
        const NEW_YEAR_S: i64 = 1_798_761_600;
        for (its_hours, own_hours) in (-10..=13).flat_map(|its| (-10..=13).map(move |own| (its, own))) {
            let stamped_s = NEW_YEAR_S - i64::from(its_hours) * 3600;
            let zone = TimeZone::fixed(jiff::tz::offset(own_hours));
            for day in [0, 1] {
                let at_s = NEW_YEAR_S + (day * 24 + 23 - i64::from(own_hours)) * 3600;
                let age_ms = at_s.abs_diff(stamped_s) * 1000;
                let last = Stamp { period_ms: DAY_MS, is_of_calendar: true, ..stamp(age_ms) };
                let is_served = calendar_run(CalendarUnit::Day, &zone, at_s).is_served_by(last);
                // A start 23 hours ago may also be that of the host's own previous day.
                let is_known = its_hours - own_hours < 23;
                assert_eq!(is_served, day == 0 && is_known, "{its_hours} and {own_hours} on day {day}");
            }
        }
    }

    /// It is noon at UTC, and each stamp lies before midnight, where a zone further east begins its
    /// day.
    #[test]
    fn only_the_start_of_a_day_serves_a_date_from_the_east() {
        let serves = calendar_run(CalendarUnit::Day, &TimeZone::UTC, 12 * 3600);
        let of_day = Stamp { period_ms: DAY_MS, is_of_calendar: true, ..stamp(20 * HOUR_MS) };
        assert!(serves.is_served_by(of_day));
        assert!(!serves.is_served_by(Stamp { is_of_calendar: false, ..of_day }));
        assert!(!serves.is_served_by(Stamp { period_ms: HOUR_MS, ..of_day }));
    }

    /// The daemon's zone data disagrees with the host's, where the next day has begun.
    #[test]
    fn the_host_decides_the_date_and_its_length() {
        let run = OnceRun {
            per: Some(CalendarUnit::Day),
            at_ms: Some(23 * HOUR_MS),
            zone: Some("UTC".to_owned()),
            offset_s: Some(2 * 3600),
            start_ms: Some(22 * 3_600_000),
            end_ms: Some(45 * 3_600_000),
            ..OnceRun::default()
        };
        let serves = Serves::from_run(&run).unwrap();
        assert_eq!((serves.key(), serves.period_ms()), (Some("1970-01-02"), 23 * HOUR_MS));
    }

    #[test]
    fn a_run_waits_between_a_minute_and_an_hour() {
        assert_eq!([0, DAY_MS].map(|length_ms| Serves::Time(length_ms).wait_ms()), [MINUTE_MS, HOUR_MS]);
    }

    /// The rows of the table at `reason_to_skip`, and an end before the wait.
    #[test]
    fn a_waiter_is_skipped_as_its_table_says() {
        use SkipWord::{Ended, Running, Served};
        let others = |have_served, is_running, ended| OtherRuns { have_served, is_running, ended };
        for (others, expected) in [
            (others(true, false, Some((HOUR_MS, 0))), [Some(Served), Some(Served)]),
            (others(true, true, None), [Some(Served), None]),
            (others(false, false, Some((0, 0))), [Some(Ended), Some(Ended)]),
            (others(false, false, Some((0, 1))), [Some(Ended), None]),
            (others(false, true, None), [Some(Running), None]),
            (others(false, false, Some((MINUTE_MS - 500, 0))), [None, None]),
        ] {
            let reason = |joins| Waiter { joins, waited_ms: MINUTE_MS, saw_no_end: false }.reason_to_skip(others);
            assert_eq!([false, true].map(reason), expected, "{others:?}");
        }
    }
}
