//! [`Run`]: what a scheduled job records under a lock's name, so that it runs only once a period.
//! A client sends it with the op `stamp`, and the daemon stores it in the lock directory.
//!
//! For example, an hourly job that began 2 s ago is `Run::new(2_000, 3_600_000)`. If the client
//! also reports how the job goes, `state` is [`RunState::Begun`] at first, and [`RunState::Ended`]
//! in a later request.

use serde::{Deserialize, Serialize};

/// A run of a scheduled job, for the daemon to record under a lock's name. Two special values
/// record no run: [`Self::asking_for`] only reads the record, and an `age_ms` of `u32::MAX` erases
/// it ([`Self::is_forgotten`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Run {
    /// How long ago it began, in milliseconds.
    pub age_ms: u32,
    /// The time between runs, in milliseconds; 0 if unknown.
    pub period_ms: u64,
    /// Whether it has begun or ended, if the client reports that for others to see.
    pub state: Option<RunState>,
    /// Whether it counts as the job's last run, so that the next one is due a period later. A run
    /// that does not count is only shown, such as one that has to succeed first.
    pub counts: bool,
    /// Whose run it is, if that is known. It is not sent: the daemon computes it from the names in
    /// the request.
    pub job: Option<JobKey>,
}

/// Tells apart the jobs that have a lock name in common. It is a checksum of all lock names of one
/// job, and is unrelated to the secret `JobKey` of the op `job`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobKey(pub u32);

impl Run {
    /// A run that [counts](Self::counts), without a state or a job.
    #[must_use]
    pub fn new(age_ms: u32, period_ms: u64) -> Self {
        Self { age_ms, period_ms, state: None, counts: true, job: None }
    }

    /// A value that records nothing, and only asks for the last run of a job.
    #[must_use]
    pub fn asking_for(job: JobKey) -> Self {
        Self { counts: false, job: Some(job), ..Self::new(0, 0) }
    }

    /// Whether this is the special value that erases the record of the last run: the largest age.
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        self.age_ms == u32::MAX
    }
}

/// Whether a run that began `age_ms` ago can belong to a lock's present holder, which has held the
/// lock for `held_ms`. A run that is much older than the hold belongs to an earlier holder. There
/// is some slack, since a run begins shortly before its hold, and the times are from two clocks.
#[must_use]
pub fn may_have_begun(held_ms: u64, age_ms: u64) -> bool {
    const SLACK_MS: u64 = 10_000;
    age_ms <= held_ms.saturating_add(SLACK_MS)
}

/// How a run goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RunState {
    /// It has begun, and the client will report its end. If it never does, the run was cut off.
    Begun,
    /// It has ended.
    Ended {
        /// How long it took, in milliseconds.
        took_ms: u32,
        /// Its exit status, as in a shell: after a signal, 128 plus the signal's number.
        status: u8,
    },
}
