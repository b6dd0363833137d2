//! [`JobHealth`]: whether a scheduled job needs attention. `distrilock last-run`, the metrics,
//! `/api/v1/jobs` and the page all show this one judgement (docs/internals/decisions/0058).

use crate::due;
use distrilock_protocol::v1::{Attempt, JobSchedule, LastRun};

/// For how long a job's last failure or gap is reported: the longest time between two daily checks,
/// which is when summer time ends. The shipped alert and the page have the same figure.
pub(crate) const INCIDENT_REPORTED_MS: u64 = 25 * 3_600_000;

/// Two readings of a run's age can differ by this much, since they estimate a file server's clock.
const CLOCK_ERROR_MS: u64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobHealth {
    Ok,
    Running,
    /// The next run is overdue.
    Late,
    /// The latest run has ended with a status other than 0, or was cut off.
    Failed,
    /// The latest run still goes on, although the next one is overdue.
    Hung,
    /// A file of the record cannot be read. Or the latest run has no end, and it is not known
    /// whether it goes on or was cut off.
    Unknown,
}

/// What is known of a job's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockUse {
    Held,
    /// Only the lock's file can show this: other daemons list their holders late, or not at all.
    Free,
    Unknown,
}

impl LockUse {
    /// Corrects the result of a query of the lock, given the job's latest attempt as it was read
    /// `before` and `after` that query. If the second is younger, a new run has begun in between
    /// and has the lock. A free lock then does not show that this run was cut off.
    pub(crate) fn between(self, before: &Attempt, after: Option<&Attempt>) -> Self {
        match after {
            Some(after) if after.age_ms.saturating_add(CLOCK_ERROR_MS) < before.age_ms => Self::Held,
            _ => self,
        }
    }
}

impl JobHealth {
    pub(crate) const ALL: [Self; 6] = [Self::Ok, Self::Running, Self::Late, Self::Failed, Self::Hung, Self::Unknown];

    /// Its name in the metrics and in JSON.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Running => "running",
            Self::Late => "late",
            Self::Failed => "failed",
            Self::Hung => "hung",
            Self::Unknown => "unknown",
        }
    }

    pub(crate) fn needs_attention(self) -> bool {
        !matches!(self, Self::Ok | Self::Running)
    }
}

/// A job's state, and the times that it follows from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobStatus {
    pub(crate) state: JobHealth,
    /// How long ago the latest run began, whether it counts or not.
    pub(crate) age_ms: u64,
    /// The age beyond which the next run is overdue. `None` if it never is.
    pub(crate) late_after_ms: Option<u64>,
}

impl JobStatus {
    /// Judges a job by its last `run` that counts, its latest `attempt`, and what its `schedule`
    /// says about being late. `lock_use` is called only for an attempt without an end: if the lock
    /// is free, that one was cut off.
    pub(crate) fn judge(
        run: Option<LastRun>,
        attempt: Option<&Attempt>,
        schedule: Option<&JobSchedule>,
        lock_use: impl FnOnce() -> LockUse,
    ) -> Self {
        // Under a calendar period, only the attempt has the true start: `run` is backdated to the
        // start of the period (`Serves::backdating_ms` in `due`).
        let age_ms = attempt.map(|it| it.age_ms).or(run.map(|it| it.age_ms)).unwrap_or(0);
        let period_ms = attempt.and_then(|it| it.period_ms).or(run.and_then(|it| it.period_ms));
        let late_after_ms = due::late_after_ms(schedule, period_ms);
        let is_overdue = late_after_ms.is_some_and(|late_after_ms| age_ms > late_after_ms);
        let mut state = match attempt {
            Some(Attempt { status: None, .. }) => match lock_use() {
                LockUse::Free => JobHealth::Failed,
                // Whether it hangs or was cut off, an alert has to name the job.
                LockUse::Held | LockUse::Unknown if is_overdue => JobHealth::Hung,
                LockUse::Held => JobHealth::Running,
                LockUse::Unknown => JobHealth::Unknown,
            },
            Some(Attempt { status: Some(1..), .. }) => JobHealth::Failed,
            _ if is_overdue => JobHealth::Late,
            _ => JobHealth::Ok,
        };
        // The other files can show that the job is in trouble, but not that it is well.
        if !state.needs_attention() && schedule.is_some_and(|schedule| schedule.unreadable.is_some()) {
            state = JobHealth::Unknown;
        }
        Self { state, age_ms, late_after_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A run ends and the next one begins, while the lock is queried in the gap between them.
    #[test]
    fn a_free_lock_says_nothing_about_a_later_run() {
        let began = |age_ms| Attempt { age_ms, ..Attempt::default() };
        assert_eq!(LockUse::Free.between(&began(60_000), Some(&began(20))), LockUse::Held);
        assert_eq!(LockUse::Free.between(&began(60_000), Some(&began(59_990))), LockUse::Free);
    }
}
