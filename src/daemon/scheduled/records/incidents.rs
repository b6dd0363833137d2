//! [`Incidents`]: a job's last failure and last gap, as they are kept in its key file.
//!
//! A job's state is about its latest run, so the start of the next run ends `failed` and `late`. A
//! check that comes once a day would miss most of them. The run that begins therefore keeps what it
//! overwrites (`once::outgoing_run`).
//!
//! The end file has no room for this, and earlier releases would not delete a fourth file. They
//! ignore this member of the key file, and drop it when they write that file.

use serde::{Deserialize, Serialize};

use super::end_text::is_valid_host;
use distrilock_protocol::v1::{JobFailure, JobGap, OnceRun};

/// Times are on the file system's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Incidents {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) failure: Option<Failure>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gap: Option<Gap>,
    /// If the latest run of a job without keys repeats failed ones, when the first of them began.
    /// Its period is measured from there, or retries that never succeed would never leave it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_try_ms: Option<i64>,
    /// The stated key of the latest run, if that could not start. Such a run reports only its end,
    /// so `keys::Latest` is not about it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unstarted_key: Option<String>,
}

/// A failed run that was not repeated.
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
