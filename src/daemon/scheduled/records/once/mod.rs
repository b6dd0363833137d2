//! [`OnceCall`]: a request of the op `once`, with which a client runs a job at most once for a
//! period or a key.
//!
//! A run *counts* if it makes later runs for the same period or key needless. It has then *served*
//! its key, which is the user's text or a calendar period such as `2027-01-01`. For example, two
//! hosts start a daily job:
//!
//! 1. Each sends the step `look`, without the lock, and learns that the run is due.
//! 2. The first gets the lock, and asks again with `check`. It sends `begin`, works, sends `end`.
//! 3. The second gets the lock. Its `check` finds today's key served, so its run is skipped.
//!
//! `verdict` answers whether the run is due, `served_keys` finds a job's keys in the key file,
//! `outgoing_run` says what is kept of the run before, and `locked_step` carries out the steps that
//! are taken under the lock. Only that one touches files.

pub(crate) mod locked_step;
mod outgoing_run;
mod served_keys;
mod verdict;

use std::sync::OnceLock;

use super::by_job::job_key;
use super::end_text::RunEnd;
use super::run_files::RunFiles;
use crate::due::Serves;
use crate::due::calendar::CalendarError;
use distrilock_engine::fault::Fault;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{OnceReply, OnceRequest};
use distrilock_protocol::want::JobKey;

/// How a run ends whose work could not be started (`EX_UNAVAILABLE` in sysexits.h(3head)).
/// The step `undo` records it, and `distrilock run` also sends it as an `end`. For a command that
/// has started, `run` reports at least 1 ms, so a real exit status of 69 does not look like this.
const NOT_STARTED: RunEnd = RunEnd { took_ms: 0, status: 69 };

/// A request `once`, and the place for its result.
#[derive(Debug)]
pub(crate) struct OnceCall {
    pub(crate) request: OnceRequest,
    pub(crate) job: JobKey,
    /// Whether the request's lock is the job's only name.
    pub(crate) is_alone: bool,
    /// What the run is for: a length of time, a calendar period, or the user's key.
    serves: Serves,
    /// Whether an earlier `look` of this run's wait has found no ended run.
    saw_no_end: bool,
    /// The thread that makes the file calls sets it.
    pub(crate) result: OnceLock<Result<OnceReply, Fault>>,
}

impl OnceCall {
    pub(crate) fn new(request: OnceRequest, saw_no_end: bool) -> Result<Self, CalendarError> {
        let serves = Serves::from_run(&request.run)?;
        let mut names = vec![request.lock.clone()];
        // The protocol has checked the names.
        names.extend(request.run.names.iter().filter_map(|name| LockName::parse(name.as_bytes()).ok()));
        let is_alone = names.iter().all(|name| *name == request.lock);
        Ok(Self { job: job_key(&names), is_alone, serves, saw_no_end, request, result: OnceLock::new() })
    }

    /// How far the clock of the run's host is ahead of the directory's, if both are known.
    fn host_ahead_ms(&self, files: &RunFiles) -> Option<i64> {
        // Without a record, `look` has not read the directory's clock.
        if files.now_ms == 0 {
            return None;
        }
        let host_now_ms = self.request.run.at_ms?.saturating_add(self.request.age_ms);
        Some((-files.now_ms).saturating_add_unsigned(host_now_ms))
    }

    /// The same, if it is too much for the host's date to be believed.
    fn wrong_clock_ms(&self, files: &RunFiles) -> Option<i64> {
        self.host_ahead_ms(files).filter(|ahead_ms| self.serves.is_wrong_clock(ahead_ms.unsigned_abs()))
    }

    /// The part of the reply that is the same for every step.
    fn reply(&self) -> OnceReply {
        let mut reply = OnceReply::default();
        reply.lock = self.request.lock.to_string();
        reply.key = self.serves.key().map(str::to_owned);
        reply
    }
}

#[cfg(test)]
mod tests;
