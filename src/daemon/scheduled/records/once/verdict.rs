//! Whether a run is due, why not, and what its user should be told. This is the one judge: every
//! client obeys these replies. It goes by the name's files as they were read, and leaves the rules
//! for periods and for waiting to `crate::due`.

use super::{NOT_STARTED, OnceCall};
use crate::daemon::scheduled::records::by_job::job_key;
use crate::daemon::scheduled::records::run_files::{JobRun, RunFiles};
use crate::due::{FOREVER_MS, OtherRuns, Serves, Stamp, Waiter, notices};
use distrilock_protocol::v1::{OnceReply, OnceStep, SkipWord};

/// How the run has gone wrong because of which another is skipped.
#[derive(Clone, Copy, Debug)]
enum Failure {
    Status(u8),
    CutOff,
}

impl OnceCall {
    /// Answers `look` or `check`. `is_running` says that the job's latest run still has the lock.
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
        reply.wait_ms = Some(self.serves.wait_ms());
        reply.age_ms = age_ms;
        reply.running = others.is_running;
        reply.ended_ms = others.ended.map(|(ended_ms, _)| ended_ms);
        reply.status = others.ended.map(|(_, status)| status);

        reply.why = self.reason_to_skip(others);
        reply.due = Some(reply.why.is_none());
        if let Some(why) = &reply.why {
            let failure = self.failure(files, why, others);
            let message = self.skip_message(why, failure);
            reply.failed = failure.is_some();
            reply.notices = self.notices(files);
            if reply.failed && self.expects_to_follow_failure(files) {
                reply.notices.push(message.clone());
            }
            reply.message = Some(message);
        }
        reply
    }

    /// Whether this run's user expects that only a success makes it needless. That includes a run
    /// that states the date of a calendar job, since it is meant to make up for that night.
    fn expects_to_follow_failure(&self, files: &RunFiles) -> bool {
        let is_backfill = matches!(self.serves, Serves::Key(_)) && files.end_file().period_ms != FOREVER_MS;
        self.request.run.success || self.request.run.join || is_backfill
    }

    /// Whether the name's latest run may be doing, or may have done, this run's work.
    fn does_latest_run_matter(&self, files: &RunFiles) -> bool {
        // Keys are compared only if one of them is stated: such runs wait their turn. Calendar
        // periods are not (decision 57). So unless it joins, today's run is skipped if yesterday's
        // is still under way, or has ended during its wait.
        let is_any_stated = matches!(self.serves, Serves::Key(_)) || files.end_file().period_ms == FOREVER_MS;
        if is_any_stated && !self.has_key_of_latest_run(files) {
            return false;
        }
        // A run that could not start has left the job to this one, even while it has the lock.
        files.end_file().end != Some(NOT_STARTED)
    }

    fn has_key_of_latest_run(&self, files: &RunFiles) -> bool {
        self.trusted_key(files).is_some_and(|key| files.latest_key() == Some(key))
    }

    fn reason_to_skip(&self, others: OtherRuns) -> Option<SkipWord> {
        match self.request.step {
            // This run has the lock, so there is no other run whose result it could still await.
            OnceStep::Check { .. } if others.have_served => Some(SkipWord::Served),
            OnceStep::Look { waited_ms } | OnceStep::Check { waited_ms } => {
                Waiter { joins: self.request.run.join, waited_ms, saw_no_end: self.saw_no_end }.reason_to_skip(others)
            }
            // The other steps do not ask.
            _ => None,
        }
    }

    /// How the run has failed that causes this skip. Only the latest run's outcome is recorded.
    fn failure(&self, files: &RunFiles, why: &SkipWord, others: OtherRuns) -> Option<Failure> {
        let is_latest_the_cause = match why {
            SkipWord::Served => self.is_latest_run_for_this(files),
            SkipWord::Ended => true,
            _ => false,
        };
        if !is_latest_the_cause {
            return None;
        }
        // Only a run that has the lock knows that the other one does not go on.
        let has_lock = matches!(self.request.step, OnceStep::Check { .. });
        match others.ended {
            Some((_, 0)) => None,
            Some((_, status)) => Some(Failure::Status(status)),
            None if has_lock && files.end_file().end.is_none() => Some(Failure::CutOff),
            None => None,
        }
    }

    /// Whether the name's latest run was of this job, and for this run's period or key.
    fn is_latest_run_for_this(&self, files: &RunFiles) -> bool {
        let latest = files.end_file();
        let is_of_job = latest.job.map_or(self.is_alone, |job| job == self.job);
        if !is_of_job || !files.has_latest() || !self.does_latest_run_matter(files) {
            return false;
        }
        // Between two runs for periods of one kind only the keys decide, whatever their times.
        let has_key_of_same_kind = files.latest_key().is_some() && !self.serves.differs_from(latest.period_ms);
        if self.trusted_key(files).is_some() && (has_key_of_same_kind || self.is_key_served(files)) {
            return self.has_key_of_latest_run(files);
        }
        let age_ms = files.now_ms.abs_diff(latest.true_began_ms()).saturating_sub(self.request.age_ms);
        self.serves.is_served_by(Stamp { age_ms, period_ms: latest.period_ms, ..Stamp::default() })
    }

    fn skip_message(&self, why: &SkipWord, failure: Option<Failure>) -> String {
        let reason = match (why, self.serves.key()) {
            (SkipWord::Running, _) => "another run is under way".to_owned(),
            (SkipWord::Ended, _) => "another run has ended while this one waited".to_owned(),
            (_, Some(key)) => format!("the job has run for {key}"),
            (_, None) => "the job has run within its period".to_owned(),
        };
        match failure {
            Some(Failure::Status(status)) => {
                format!("skipped: {reason}, but its latest run failed with status {status}")
            }
            Some(Failure::CutOff) => {
                format!("skipped: {reason}, but its latest run failed: it was killed or its host died")
            }
            None => reason,
        }
    }

    /// What is wrong with this run, whether it is due or not.
    fn notices(&self, files: &RunFiles) -> Vec<String> {
        let mut found = Vec::new();
        if let Some(ahead_ms) = self.wrong_clock_ms(files) {
            found.push(notices::wrong_clock(ahead_ms));
        }
        if let Serves::Key(key) = &self.serves {
            found.extend(notices::period_as_key(key));
        }
        found
    }

    /// What to tell a run that begins. `files` are as it has found them.
    pub(super) fn notices_at_start(&self, files: &RunFiles) -> Vec<String> {
        let mut found = self.notices(files);
        let run = &self.request.run;
        let leaves_it_unmonitored = run.key.is_some() && run.late_after_ms.is_none() && !run.never_late;
        let was_never_late = files.schedule().is_some_and(|schedule| schedule.never_late);
        let was_monitored = files.latest_period_ms() > 0 && !was_never_late;
        // Monitoring goes by names, so a job with further names is still monitored under those.
        let with_only_this_name = job_key(std::slice::from_ref(&self.request.lock));
        let is_affected = files.end_file().job.is_none_or(|job| job == self.job || job == with_only_this_name);
        if leaves_it_unmonitored && was_monitored && is_affected {
            found.push(notices::ENDS_MONITORING.to_owned());
        }
        found
    }
}
