//! Works out what is kept of the *outgoing* run, whose record a new run is about to overwrite.
//! Nothing here touches a file.
//!
//! | the outgoing run | what is kept |
//! |---|---|
//! | has failed or was cut off, and the new run is for another period or key | a failure |
//! | the same, but the new run is for its period or key | a failure, shown if the repair is slow |
//! | began so long before the new one that the job was late | a gap, even before a repair |
//!
//! Each is dated by the moment from which the job's state has shown it. So the state and the
//! incident together cover the 25 hours from then on, and a daily check falls into those.

use super::{NOT_STARTED, OnceCall};
use crate::daemon::scheduled::records::incidents::{Failure, Gap, Incidents};
use crate::daemon::scheduled::records::run_files::{RunFiles, Runner};
use crate::due::{self, CLOCK_ERROR_MS, FOREVER_MS, Stamp};
use distrilock_protocol::v1::OnceStep;

impl OnceCall {
    /// Returns the name's incidents as this step has to leave them. Its run began at `began_ms`.
    pub(super) fn incidents(&self, files: &RunFiles, began_ms: i64, runner: Runner<'_>) -> Incidents {
        let mut incidents = files.keys.incidents.clone();
        if self.replaces_another_run(files, began_ms, runner) {
            incidents.repeated = None;
            incidents.first_try_ms = None;
            incidents.unstarted_key = None;
            // Other programs record runs too, but only a scheduled job states a period.
            if files.latest_period_ms() > 0 {
                self.keep_outgoing_run(&mut incidents, files, began_ms);
            }
        }
        if let OnceStep::End { status, took_ms } = self.request.step
            && (status, took_ms) == (NOT_STARTED.status, NOT_STARTED.took_ms)
        {
            incidents.unstarted_key.clone_from(&self.request.run.key);
        }
        incidents
    }

    fn replaces_another_run(&self, files: &RunFiles, began_ms: i64, runner: Runner<'_>) -> bool {
        match self.request.step {
            OnceStep::Begin => true,
            // A run that could not start has sent no `begin`. An end that comes in another session
            // is still that of the recorded run, unless it began later.
            OnceStep::End { .. } => {
                let recorded = files.end_file();
                let is_same_holder =
                    recorded.by == Some((runner.session, runner.pid)) && recorded.host.as_deref() == runner.host;
                let began_later = began_ms > recorded.began_ms.saturating_add_unsigned(CLOCK_ERROR_MS);
                !is_same_holder && (began_later || recorded.end.is_some())
            }
            _ => false,
        }
    }

    fn keep_outgoing_run(&self, incidents: &mut Incidents, files: &RunFiles, began_ms: i64) {
        if let Some(gap) = gap_before(files, began_ms) {
            incidents.gap = Some(gap);
        }
        let Some(failure) = outgoing_failure(files) else { return };
        let first_try_ms = files.keys.incidents.first_try_ms.unwrap_or(files.end_file().true_began_ms());
        if self.repeats(&failure, files, began_ms.abs_diff(first_try_ms)) {
            incidents.repeated = Some(failure);
            incidents.first_try_ms = Some(first_try_ms);
        } else {
            incidents.failure = Some(failure);
        }
    }

    /// Whether this run is for the period or key of the failed one, which was first tried `age_ms`
    /// before this run began.
    fn repeats(&self, failure: &Failure, files: &RunFiles, age_ms: u64) -> bool {
        let failed = files.end_file();
        if failed.job.is_some_and(|job| job != self.job) {
            return false;
        }
        if let (Some(own), Some(its)) = (self.trusted_key(files), &failure.key) {
            return own == its;
        }
        // Without two keys to compare, the time decides. A run for a stated key has no period.
        failed.period_ms != FOREVER_MS && self.serves.is_served_by(Stamp { age_ms, ..Stamp::default() })
    }
}

/// Returns how the outgoing run has failed, if it has. The caller has the lock, so a run without an
/// end was cut off.
fn outgoing_failure(files: &RunFiles) -> Option<Failure> {
    let run = files.end_file();
    if !files.has_latest() || run.end.is_some_and(|end| end.status == 0) {
        return None;
    }
    let at_ms = match run.end {
        // Older daemons record only how long the run took.
        Some(end) => run.ended_ms.unwrap_or(run.true_began_ms().saturating_add_unsigned(end.took_ms)),
        // It may have been running until a moment ago. An earlier date could expire unseen.
        None => files.now_ms,
    };
    let key = match files.latest_key() {
        Some(key) => Some(key.to_owned()),
        None if run.end == Some(NOT_STARTED) => files.keys.incidents.unstarted_key.clone(),
        None => None,
    };
    Some(Failure { at_ms, status: run.end.map(|end| end.status), host: run.host.clone(), key })
}

/// Returns for how long the job was late before a run that began at `began_ms`, if it was.
fn gap_before(files: &RunFiles, began_ms: i64) -> Option<Gap> {
    let outgoing_ms = if files.has_latest() { files.end_file().true_began_ms() } else { files.stamp_ms };
    let late_after_ms = due::late_after_ms(files.schedule().as_ref(), Some(files.latest_period_ms()))?;
    let at_ms = outgoing_ms.saturating_add_unsigned(late_after_ms);
    if began_ms <= at_ms {
        return None;
    }
    Some(Gap { at_ms, lasted_ms: began_ms.abs_diff(at_ms) })
}
