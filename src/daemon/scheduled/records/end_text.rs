//! Formats and parses the end file of a name, `.distrilock/ends/NAME.end`, which other releases
//! read too. It says on which host the name's latest run was, how long it took, and its exit
//! status. It also says when each job last ran (`by_job`). The file is separate from the stamp
//! because earlier releases accept only the stamp text that they know.
//!
//! The end file describes the *latest* run, which may have failed. The stamp has the last run that
//! *counts* (`run_files`). Readers compare the times in the two files. For a run that began at
//! 9:00:
//!
//! | case | time in the stamp | `counts` | the run is shown |
//! |---|---|---|---|
//! | it counts | 9:00 | true | yes |
//! | it has failed, and only successes count | that of an earlier run | false | yes |
//! | it is a calendar run, which backdates its stamp | just before 0:00 | false | yes |
//! | an earlier release has stamped a run at 10:00 since | 10:00 | either | no |
//!
//! `once::locked_step` says why a calendar run backdates its stamp.

use serde::{Deserialize, Serialize};

use super::by_job::ByJob;
use super::stamp_text;
use crate::daemon::storage::daemon_dir;
use crate::daemon::storage::daemon_dir::framed_text::{json_of, json_text};
use crate::daemon::storage::daemon_dir::name_file::NameFileKind;
use crate::daemon::storage::daemon_dir::retention::Relevance;
use distrilock_engine::SessionId;
use distrilock_engine::time::{Millis, UnixTime};
use distrilock_protocol::limits::HELLO_HOST_BYTES_MAX;
use distrilock_protocol::want::JobKey;

/// How every such file begins. A version follows.
const MAGIC: &str = "distrilock end ";

/// What this version begins with.
const HEAD: &str = "distrilock end 1 ";

/// Where the end files are, and when they expire.
pub(crate) const ENDS: NameFileKind = NameFileKind {
    folder: daemon_dir::ENDS,
    suffix: ".end",
    // Earlier releases take a longer file for somebody else's.
    bytes_max: 512,
    relevance: |bytes| match content(bytes) {
        Content::Nothing => Relevance::Nothing,
        // With several jobs, the recorded period does not say when the file may go: earlier
        // releases do not record the periods of the other jobs, which may be longer.
        Content::Run(run) if run.jobs.are_several() => {
            Relevance::OpenEnded { began: UnixTime(run.began_ms.unsigned_abs()), period: Millis(run.kept_ms()) }
        }
        Content::Run(run) => stamp_text::relevance_of_run(run.began_ms, run.kept_ms()),
        Content::Foreign => Relevance::Unknown,
    },
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// Nothing that this version can read: it was not written completely, or by a later version.
    Nothing,
    Run(EndFile),
    /// Somebody else's text.
    Foreign,
}

/// The content of an end file, in JSON. Other releases read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndFile {
    /// When the run began, on the file system's clock. It is 0 if the run was forgotten.
    pub(super) began_ms: i64,
    /// The intended time between runs. It is 0 if none was given.
    #[serde(default)]
    pub(super) period_ms: u64,
    /// Whether the run has written exactly `began_ms` to the stamp (see the table above).
    pub(super) counts: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) host: Option<String>,
    /// `None` while the run goes on, and if it was cut off.
    #[serde(flatten, default, skip_serializing_if = "Option::is_none")]
    pub(super) end: Option<RunEnd>,
    /// When it ended, on the same clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ended_ms: Option<i64>,
    /// The job to which the run belongs, if it has named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) job: Option<JobKey>,
    /// The run's session and process id. Together with the host, they tell it from other holders.
    /// Releases up to 0.4 drop them when the run ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<(SessionId, Option<u32>)>,
    #[serde(default, skip_serializing_if = "ByJob::is_empty")]
    pub(super) jobs: ByJob,
    /// The longest period of the runs before this one, if that is longer than its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) longest_ms: Option<u64>,
    /// How much earlier than `began_ms` the run really began. `began_ms` is moved when the stamp
    /// advances without a run, which would hide this one (`run_end::keep_latest_shown`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) earlier_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunEnd {
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Its exit status, as a shell has it.
    pub status: u8,
}

/// Classifies the bytes of an end file. It tells a torn file or one of another version, which may
/// be overwritten, from somebody else's text, which must be left alone.
pub(super) fn content(bytes: &[u8]) -> Content {
    if bytes.len() > ENDS.bytes_max {
        return Content::Foreign;
    }
    if let Some(written) = json_of(HEAD, bytes) {
        return Content::Run(written);
    }
    let has_magic = bytes.starts_with(MAGIC.as_bytes());
    let is_cut_in_magic = MAGIC.as_bytes().starts_with(bytes);
    // Blocks that were allocated to a file and never written read as zeros.
    let is_blank = bytes.iter().all(|byte| *byte == 0);
    if has_magic || is_cut_in_magic || is_blank { Content::Nothing } else { Content::Foreign }
}

/// Returns whether a `hello` could have named this host.
pub(super) fn is_valid_host(host: &str) -> bool {
    host.len() <= HELLO_HOST_BYTES_MAX && !host.chars().any(char::is_control)
}

impl EndFile {
    /// Returns the longest period for which a job of this name may need the record.
    pub(super) fn kept_ms(&self) -> u64 {
        self.period_ms.max(self.longest_ms.unwrap_or(0))
    }

    /// Returns when the run really began, even if `began_ms` has been moved.
    pub(super) fn true_began_ms(&self) -> i64 {
        self.began_ms.saturating_sub_unsigned(self.earlier_ms.unwrap_or(0))
    }

    /// Returns the bytes to write. Earlier releases take too long a file for somebody else's, so
    /// this drops what does not fit, beginning with the oldest entries of `jobs`.
    pub(super) fn into_text(mut self) -> Vec<u8> {
        let mut text = json_text(HEAD, &self);
        while text.len() > ENDS.bytes_max && self.jobs.shorten() {
            text = json_text(HEAD, &self);
        }
        // Only absurd numbers together with the longest name of a host are still too long.
        if text.len() > ENDS.bytes_max {
            text = json_text(HEAD, &Self { longest_ms: None, earlier_ms: None, ..self });
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        /// No bytes make it panic, and what begins like no text of ours is left alone.
        #[test]
        fn foreign_bytes_are_left_alone(bytes: Vec<u8>) {
            let is_ours = content(&bytes) != Content::Foreign;
            proptest::prop_assert!(!is_ours || bytes.iter().all(|byte| *byte == 0) || b"distrilock end ".starts_with(&bytes));
        }

        /// Every run is read as it was written, whatever was there before, and fits.
        #[test]
        fn a_run_is_read_as_it_was_written(
            began_ms in 0..i64::MAX,
            period_ms: u64,
            counts: bool,
            host in proptest::option::of("[\"\\\\a-z]{0,64}"),
            end: Option<(u64, u8)>,
        ) {
            let end = end.map(|(took_ms, status)| RunEnd { took_ms, status });
            let by = Some((SessionId(u64::MAX), Some(u32::MAX)));
            let mut jobs = ByJob::default();
            jobs.note(began_ms);
            let run = EndFile { began_ms, period_ms, counts, host, end, ended_ms: Some(began_ms), job: Some(JobKey(u32::MAX)), by, jobs, ..EndFile::default() };
            let mut bytes = json_text(HEAD, &run);
            proptest::prop_assert!(bytes.len() <= ENDS.bytes_max);
            bytes.resize(ENDS.bytes_max, b'}');
            proptest::prop_assert_eq!(content(&bytes), Content::Run(run));
        }
    }
}
