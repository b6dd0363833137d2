//! What the daemon tells the user of a scheduled job that has gone wrong. Every client passes these
//! sentences on, so all of them warn alike.

use super::{DAY_MS, HOUR_MS, MINUTE_MS};

/// For a run with a stated key, under a job whose earlier runs could be reported as late.
pub(crate) const ENDS_MONITORING: &str = "this run ends the monitoring of the job: after a run for a key, it is never \
                                          reported as late, unless that run states a time, as with --late-after 26h";

/// For a run that is skipped because it is nested in a run of the same job. If the outer run only
/// leads to this one, the work is never done.
pub(crate) const NESTED: &str =
    "skipped because the run around it is the same job; schedule it in only one of the two places";

/// For a run whose host's clock is this far ahead of the lock directory's, or behind if negative.
pub(crate) fn wrong_clock(ahead_ms: i64) -> String {
    let difference_ms = ahead_ms.unsigned_abs();
    let (unit_ms, unit) = if difference_ms >= 2 * DAY_MS {
        (DAY_MS, "days")
    } else if difference_ms >= 2 * HOUR_MS {
        (HOUR_MS, "hours")
    } else {
        (MINUTE_MS, "minutes")
    };
    let count = difference_ms.saturating_add(unit_ms / 2) / unit_ms;
    let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
    format!(
        "this host's clock is {count} {unit} {direction} that of the lock directory, so the job goes by the time since \
         its last run and not by its date; correct the clock here, or on the host that stores the directory"
    )
}

/// For a stated key that is the name of a period, and so never changes.
pub(crate) fn period_as_key(key: &str) -> Option<String> {
    let unit = match key {
        "hour" | "hourly" => "hour",
        "day" | "daily" => "day",
        "week" | "weekly" => "week",
        "month" | "monthly" => "month",
        _ => return None,
    };
    Some(format!(
        "the key is the word {key}, so the job runs only once ever; to run it each {unit}, give it a period in place of \
         the key, as with --once-per {unit}"
    ))
}
