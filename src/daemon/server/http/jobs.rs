//! The states of scheduled jobs, from their records and from who holds their locks.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::base::patience::stretched;
use crate::base::time_slice::TimeSlice;
use crate::daemon::scheduled::job_state::JobStatus;
use crate::daemon::scheduled::records::run_end::KnownRun;
use crate::daemon::scheduled::runs::RunsQuestion;
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::server::write_batch::breathe;
use crate::daemon::shared::Shared;
use crate::daemon::views::remote::RemoteLocks;
use crate::limits::BOARD_WAIT_MS_MAX;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Attempt, LastRun};

/// A run that is younger than this, in milliseconds, may not be on its daemon's board yet.
const SHOWN_WITHIN_MS: u64 = 5000;

/// How many records are read again for one request.
const REREAD_MAX: usize = 64;

/// What the jobs of one reading are judged by.
pub(super) struct JobStates<'a> {
    shared: &'a Shared,
    runs: &'a RunsRead,
    elsewhere: Arc<RemoteLocks>,
    /// Newer readings of single names.
    reread: BTreeMap<LockName, Arc<RunsRead>>,
}

impl<'a> JobStates<'a> {
    /// Finds out what has become of the runs that have no end.
    pub(super) async fn new(shared: &'a Shared, runs: &'a RunsRead) -> Self {
        let mut unended = Vec::new();
        for (lock, known) in &runs.known {
            if let Some(latest) = &known.latest
                && latest.end.is_none()
            {
                unended.push((latest.age_ms, lock));
            }
        }
        if !unended.is_empty() {
            shared.boards.read_soon().await;
        }
        let mut states = Self { shared, runs, elsewhere: shared.boards.last_read(), reread: BTreeMap::new() };

        // The records are older than what we know of the locks. A run whose lock is free may have
        // ended since, and must not be reported as cut off. That is likeliest for the youngest.
        unended.sort_unstable();
        let ended: Vec<_> = unended.iter().filter(|(_, lock)| !states.may_be_held(lock)).take(REREAD_MAX).collect();
        let rereading = async {
            for &(_, lock) in ended {
                let question = RunsQuestion::about(Some(lock.clone()));
                shared.boards.runs.answer(question.clone(), ready(())).await;
                if let Ok(reading) = question.answer() {
                    states.reread.insert(lock.clone(), reading);
                }
            }
        };
        // On a slow file server, the older records have to do.
        let _ = timeout(stretched(Duration::from_millis(BOARD_WAIT_MS_MAX)), rereading).await;
        states
    }

    /// Returns a job's last run that counts and its latest attempt, from the newest reading.
    pub(super) fn runs_of(&self, lock: &LockName, known: &KnownRun) -> (Option<LastRun>, Option<Attempt>) {
        if let Some(reading) = self.reread.get(lock)
            && let Some(newer) = reading.known.get(lock)
        {
            return reading.shown(newer);
        }
        self.runs.shown(known)
    }

    pub(super) fn of(&self, lock: &LockName, known: &KnownRun) -> JobStatus {
        let (run, attempt) = self.runs_of(lock, known);
        let is_young = attempt.as_ref().is_some_and(|attempt| attempt.age_ms < SHOWN_WITHIN_MS);
        JobStatus::of(run, attempt.as_ref(), || is_young || self.may_be_held(lock))
    }

    /// All jobs, those that need attention first. Among these, the most recent come first, so that
    /// names that were given up long ago cannot push a new failure out of a limited list.
    pub(super) async fn by_urgency(&self) -> Vec<(&'a LockName, JobStatus)> {
        let mut slice = TimeSlice::begin();
        let mut jobs = Vec::new();
        for (lock, known) in &self.runs.known {
            if known.is_of_job() {
                jobs.push((lock, self.of(lock, known)));
            }
            breathe(&mut slice).await;
        }
        jobs.sort_by_cached_key(|(_, job)| (!job.state.needs_attention(), job.age_ms / job.period_ms.max(1)));
        jobs
    }

    fn may_be_held(&self, lock: &LockName) -> bool {
        let is_held_here = self.shared.locks.shards.view(lock).is_some_and(|view| !view.holders.is_empty());
        let is_held_elsewhere = self.elsewhere.lock(lock).is_some_and(|remote| remote.is_locked());
        let is_unknown = self.elsewhere.unlisted > 0 || self.elsewhere.incomplete().is_some();
        is_held_here || is_held_elsewhere || is_unknown
    }
}
