//! [`Incidents`]: a job's last failure and last gap, as they are kept in its key file.
//!
//! A job's state is about its latest run, so the start of the next run ends `failed` and `late`. A
//! check that comes once a day would miss most of them. The run that begins therefore keeps what it
//! overwrites (`once::outgoing_run`).
//!
//! The end file has no room for this, and earlier releases would not delete a fourth file. They
//! ignore this member of the key file, and drop it when they write that file.

use serde::{Deserialize, Serialize};

use super::end_text::{RunEnd, is_valid_host};
use distrilock_protocol::v1::{JobFailure, JobGap, OnceRun};

/// For how long after the first try began a repeat may go on before the failure is shown: the nine
/// tenths that a job with the length `1d` has. The next night's try is thus always beyond it.
const REPAIR_TIME_MS: u64 = 24 * 3_600_000 / 10 * 9;

/// Times are on the file system's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Incidents {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<Failure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gap: Option<Gap>,
    /// The failure that the latest run repeats. It is kept apart, so that a repair does not erase
    /// an earlier `failure`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) repeated: Option<Failure>,
    /// If the latest run repeats failed ones, when the first of them began. The period of a job
    /// without keys is measured from there, or retries that never succeed would never leave it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_try_ms: Option<i64>,
    /// The stated key of the latest run, if that could not start. Such a run reports only its end,
    /// so `keys::Latest` is not about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unstarted_key: Option<String>,
}

/// A failed run that another has followed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Failure {
    /// When it ended. If it was cut off, this is when the next run found that.
    pub(super) at_ms: i64,
    /// `None` if it was cut off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) status: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
}

/// A time in which the job was late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Gap {
    /// When it became late.
    pub(super) at_ms: i64,
    /// How long it then took until a run began.
    pub(super) lasted_ms: u64,
}

impl Incidents {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the failure to show, given how the latest run has ended. This is decided when the
    /// files are read, since nothing is written while a long repeat goes on.
    pub(super) fn last_failure(&self, latest_end: Option<RunEnd>, now_ms: i64) -> Option<&Failure> {
        let is_repaired = latest_end.is_some_and(|end| end.status == 0);
        if !is_repaired
            && let (Some(repeated), Some(first_try_ms)) = (&self.repeated, self.first_try_ms)
            && now_ms >= first_try_ms.saturating_add_unsigned(REPAIR_TIME_MS)
        {
            return Some(repeated);
        }
        self.failure.as_ref()
    }
}

impl Failure {
    /// Anyone who can write the file may have put anything into it, so the texts are checked.
    pub(super) fn shown(&self, now_ms: i64) -> JobFailure {
        let mut shown = JobFailure::default();
        shown.age_ms = now_ms.abs_diff(self.at_ms);
        shown.status = self.status;
        shown.host = self.host.clone().filter(|host| is_valid_host(host));
        shown.key = self.key.clone().filter(|key| OnceRun::is_key(key));
        shown
    }
}

impl Gap {
    pub(super) fn shown(self, now_ms: i64) -> JobGap {
        let mut shown = JobGap::default();
        shown.age_ms = now_ms.abs_diff(self.at_ms);
        shown.lasted_ms = self.lasted_ms;
        shown
    }
}
