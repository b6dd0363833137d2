//! [`Retention`]: for how long the record of a name stays. This only decides; `room` deletes.
//! docs/internals/decisions/0053 has the reasons.

use crate::limits::{FINISHED_RUN_KEPT_MS, STAMP_KEPT_MS};
use distrilock_engine::time::{Millis, UnixTime};

/// What may depend on the content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relevance {
    /// The file is blank or torn, or its run was forgotten. It gets the shortest time that any
    /// record has, so `room` passes this to skip recent files without opening them.
    Nothing,
    /// A run of the name's only job, which has stated its period.
    Scheduled { began: UnixTime, period: Millis },
    /// A run that may matter beyond its period: it has stated none, or other jobs share its name.
    OpenEnded { began: UnixTime, period: Millis },
    /// A sequence number. An old pipeline can be started again at any time.
    Number,
    /// Somebody else's text, or damage that an operator has to see.
    Unknown,
}

/// A rule for which records stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Every record stays for a year, the longest period that the command accepts.
    Year,
    /// The directory is filling up, so runs whose period is long over go sooner.
    Crowded,
    /// An operator has declared the name finished if it was not written for this long.
    Idle(Millis),
}

impl Retention {
    /// Returns whether a file that was last `written` then has to stay. A time in the future counts
    /// as its distance, as it does when a run asks whether it is due.
    pub(super) fn keeps(self, relevance: Relevance, written: UnixTime, now: UnixTime) -> bool {
        let (began, period) = match relevance {
            Relevance::Unknown => return true,
            Relevance::Nothing | Relevance::Number => (written, Millis::ZERO),
            Relevance::Scheduled { began, period } | Relevance::OpenEnded { began, period } => (began, period),
        };
        let year_ms = STAMP_KEPT_MS.max(period.0);
        let kept_ms = match (self, relevance) {
            // The operator's time may be so short that the file was written since `now`.
            (Self::Idle(idle), _) => return Millis(now.0.saturating_sub(written.0)) < idle.max(period),
            // By then the job is due, and has been reported as late for weeks, unless its period is
            // close to a year or longer.
            (Self::Crowded, Relevance::Nothing | Relevance::Scheduled { .. }) => {
                period.0.saturating_mul(3).clamp(FINISHED_RUN_KEPT_MS, year_ms)
            }
            (Self::Crowded | Self::Year, _) => year_ms,
        };
        // `written` is usually the later time, as when a run records its end. But `began` decides
        // whether the job is due, so it keeps the file even if the file's own time is older.
        now.0.abs_diff(written.0) <= kept_ms || now.0.abs_diff(began.0) <= kept_ms
    }
}
