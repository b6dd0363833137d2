//! [`OnceCall`]: a request of the op `once`, with which a client runs a job at most once for a
//! period or a key. This file answers whether the run is due, from the name's files as they were
//! read. It touches no file, and leaves the rules for periods and for waiting to `crate::due`.
//!
//! A run *counts* if it makes later runs for the same period or key needless. It has then *served*
//! its key, which is the user's text or a calendar period such as `2027-01-01`. For example, two
//! hosts start a daily job:
//!
//! 1. Each sends the step `look`, without the lock, and learns that the run is due.
//! 2. The first gets the lock, and asks again with `check`. It sends `begin`, works, sends `end`.
//! 3. The second gets the lock. Its `check` finds today's key served, so its run is skipped.
//!
//! `served_keys` finds a job's keys in the key file, and `locked_step` carries out the steps that
//! are taken under the lock.

pub(crate) mod locked_step;
mod served_keys;

use std::sync::OnceLock;

use super::by_job::job_key;
use super::end_text::RunEnd;
use super::run_files::{JobRun, RunFiles};
use crate::due::calendar::CalendarError;
use crate::due::{OtherRuns, Serves, Waiter};
use distrilock_engine::fault::Fault;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceStep, SkipWord};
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
    /// The thread that makes the file calls sets it.
    pub(crate) result: OnceLock<Result<OnceReply, Fault>>,
}

impl OnceCall {
    pub(crate) fn new(request: OnceRequest) -> Result<Self, CalendarError> {
        let serves = Serves::of(&request.run)?;
        let mut names = vec![request.lock.clone()];
        // The protocol has checked the names.
        names.extend(request.run.names.iter().filter_map(|name| LockName::parse(name.as_bytes()).ok()));
        let is_alone = names.iter().all(|name| *name == request.lock);
        Ok(Self { job: job_key(&names), is_alone, serves, request, result: OnceLock::new() })
    }

    /// Answers `look` or `check`: whether the run is due, and if not, why. `is_running` says that
    /// the job's latest run still has the lock.
    pub(crate) fn judge(&self, files: &RunFiles, is_running: bool) -> OnceReply {
        let mut reply = self.reply();
        // The run is served if its key is recorded, or if a run of which only the stamp is known
        // covers its period.
        if self.is_key_served(files) {
            reply.served = true;
        } else if let Some(stamp) = self.keyless_stamp(files)
            && self.serves.is_served_by(stamp)
        {
            reply.served = true;
            reply.warning = self.serves.warning(stamp);
        }

        let JobRun { age_ms, ended, .. } = files.of_job(self.job, self.is_alone);
        let mut others = OtherRuns { have_served: reply.served, ..OtherRuns::default() };
        if self.does_latest_run_matter(files) {
            others.is_running = is_running;
            others.ended = ended;
        }
        reply.why = self.reason_to_skip(others);
        reply.due = Some(reply.why.is_none());
        reply.message = reply.why.as_ref().map(|why| self.skip_message(why));
        reply.wait_ms = Some(self.serves.wait_ms());
        reply.age_ms = age_ms;
        reply.running = others.is_running;
        reply.ended_ms = others.ended.map(|(ended_ms, _)| ended_ms);
        reply.status = others.ended.map(|(_, status)| status);
        reply
    }

    /// Whether the name's latest run may be doing, or may have done, this run's work.
    fn does_latest_run_matter(&self, files: &RunFiles) -> bool {
        // Only the user's keys are compared: such a run waits its turn behind one for another key.
        // Calendar periods are not (decision 57). So unless it joins, today's run is skipped if
        // yesterday's is still under way, or has ended during its wait.
        if let Serves::Key(key) = &self.serves
            && files.latest_key() != Some(key.as_str())
        {
            return false;
        }
        // A run that could not start has left the job to this one, even while it has the lock.
        files.latest_end() != Some(NOT_STARTED)
    }

    /// Returns why the run is skipped, or `None` if it is due.
    fn reason_to_skip(&self, others: OtherRuns) -> Option<SkipWord> {
        match self.request.step {
            // This run has the lock, so there is no other run whose result it could still await.
            OnceStep::Check { .. } if others.have_served => Some(SkipWord::Served),
            OnceStep::Look { waited_ms } | OnceStep::Check { waited_ms } => {
                // The daemon does not remember this run's earlier steps, so only `waited_ms` shows
                // whether another run has ended during the wait.
                Waiter { joins: self.request.run.join, waited_ms, saw_no_end: false }.reason_to_skip(others)
            }
            // The other steps do not ask.
            _ => None,
        }
    }

    /// Says in words why the run is skipped.
    fn skip_message(&self, why: &SkipWord) -> String {
        match (why, self.serves.key()) {
            (SkipWord::Running, _) => "another run is under way".to_owned(),
            (SkipWord::Ended, _) => "another run has ended while this one waited".to_owned(),
            (_, Some(key)) => format!("the job has run for {key}"),
            (_, None) => "the job has run within its period".to_owned(),
        }
    }

    /// The part of the reply that is the same for every step.
    fn reply(&self) -> OnceReply {
        let mut reply = OnceReply::default();
        reply.lock = self.request.lock.to_string();
        reply.key = self.serves.key().map(str::to_owned);
        reply
    }
}
