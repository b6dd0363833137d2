//! [`JobHealth`]: whether a scheduled job needs attention. The metrics, `/api/v1/jobs` and the
//! page all show this one judgement.

use distrilock_protocol::v1::{Attempt, LastRun};

/// See the module.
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
    /// The latest run has no end, and the daemon cannot tell whether it goes on or was cut off.
    Unknown,
}

/// What the daemon knows of a job's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockUse {
    Held,
    Free,
    /// The other daemons' boards are incomplete.
    Unknown,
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
    pub(crate) period_ms: u64,
}

impl JobStatus {
    /// Judges a job by its last `run` that counts, and by its latest `attempt`. `lock_use` is
    /// called only for an attempt without an end: if the lock is free, that one was cut off.
    pub(crate) fn of(run: Option<LastRun>, attempt: Option<&Attempt>, lock_use: impl FnOnce() -> LockUse) -> Self {
        // Under a calendar period, only the attempt has the true start.
        let age_ms = attempt.map(|it| it.age_ms).or(run.map(|it| it.age_ms)).unwrap_or(0);
        let period_ms = attempt.and_then(|it| it.period_ms).or(run.and_then(|it| it.period_ms)).unwrap_or(0);
        // An eighth more covers a day of 24 hours after one of 23, and March after February.
        let is_overdue = age_ms > period_ms.saturating_add(period_ms / 8);
        let state = match attempt {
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
        Self { state, age_ms, period_ms }
    }
}
