//! The states of scheduled jobs, from their records and from who holds their locks.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::base::patience::stretched;
use crate::base::time_slice::TimeSlice;
use crate::daemon::scheduled::job_state::{JobStatus, LockUse};
use crate::daemon::scheduled::records::run_end::KnownRun;
use crate::daemon::scheduled::runs::{RunsOf, RunsQuestion};
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::server::write_batch::breathe;
use crate::daemon::shared::Shared;
use crate::daemon::views::remote::RemoteLocks;
use crate::limits::{BOARD_AFTER_MS, BOARD_FRESH_MS, BOARD_LAG_MS, BOARD_WAIT_MS_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Attempt, LastRun};

/// How many records are read again for one request.
const REREAD_MAX: usize = 64;

/// The latest readings of single names. Requests take turns at them and share them, so that all of
/// HTTP has one question at a time for the thread that also serves waiting runs.
#[derive(Debug, Default)]
pub(super) struct Rereads(Mutex<BTreeMap<LockName, Arc<RunsRead>>>);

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
    pub(super) async fn new(shared: &'a Shared, rereads: &Rereads, runs: &'a RunsRead) -> Self {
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
        let is_unheld = |lock: &&LockName| states.lock_use(lock) != LockUse::Held;
        let ended: Vec<_> = unended.into_iter().map(|(_, lock)| lock).filter(is_unheld).take(REREAD_MAX).collect();
        let rereading = async {
            let mut recent = rereads.0.lock().await;
            recent.retain(|_, reading| reading.at > runs.at && reading.age_ms() < BOARD_FRESH_MS);
            for lock in ended {
                if !recent.contains_key(lock) {
                    let question = RunsQuestion::about(RunsOf::Name(lock.clone()));
                    shared.boards.runs.answer(question.clone(), ready(())).await;
                    let Ok(reading) = question.answer() else { continue };
                    recent.insert(lock.clone(), reading);
                }
                states.reread.insert(lock.clone(), Arc::clone(&recent[lock]));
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

    /// Judges a job by what [`Self::runs_of`] has returned.
    pub(super) fn of(&self, lock: &LockName, run: Option<LastRun>, attempt: Option<&Attempt>) -> JobStatus {
        // Such a run may not be on its daemon's board yet.
        let is_young = attempt.is_some_and(|attempt| attempt.age_ms < BOARD_AFTER_MS + BOARD_LAG_MS);
        JobStatus::of(run, attempt, || if is_young { LockUse::Held } else { self.lock_use(lock) })
    }

    /// All jobs, those that need attention first. Among these, the most recent come first, so that
    /// names that were given up long ago cannot push a new failure out of a limited list.
    pub(super) async fn by_urgency(&self) -> Vec<(&'a LockName, JobStatus)> {
        let mut slice = TimeSlice::begin();
        let mut jobs = Vec::new();
        for (lock, known) in &self.runs.known {
            if known.is_of_job() {
                let (run, attempt) = self.runs_of(lock, known);
                jobs.push((lock, self.of(lock, run, attempt.as_ref())));
            }
            breathe(&mut slice).await;
        }
        jobs.sort_by_cached_key(|(_, job)| (!job.state.needs_attention(), job.age_ms / job.period_ms.max(1)));
        jobs
    }

    fn lock_use(&self, lock: &LockName) -> LockUse {
        let is_held_here = self.shared.locks.shards.view(lock).is_some_and(|view| !view.holders.is_empty());
        let is_held_elsewhere = self.elsewhere.lock(lock).is_some_and(|remote| remote.is_locked());
        if is_held_here || (is_held_elsewhere && !self.elsewhere.is_outdated()) {
            LockUse::Held
        } else if self.elsewhere.unlisted > 0 || self.elsewhere.incomplete().is_some() {
            LockUse::Unknown
        } else {
            LockUse::Free
        }
    }
}
