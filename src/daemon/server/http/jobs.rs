//! Works out the states of scheduled jobs, from their records and from who holds their locks.
//!
//! A run whose record has no end is still running, has ended since the record was read, or was cut
//! off. If its lock has no known holder, a [`Recheck`] tells these apart.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::base::time_slice::TimeSlice;
use crate::base::timeout_scale::stretched;
use crate::base::worker::Worker;
use crate::daemon::scheduled::records::run_files::KnownRun;
use crate::daemon::scheduled::runs::{RunsOf, RunsQuestion};
use crate::daemon::scheduled::runs_read::RunsRead;
use crate::daemon::server::write_batch::breathe;
use crate::daemon::shared::Shared;
use crate::daemon::views::remote::RemoteLocks;
use crate::explain::{JobStatus, LockUse};
use crate::limits::{BOARD_FRESH_MS, BOARD_WAIT_MS_MAX};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Attempt, JobFailure, JobGap, JobSchedule, LastRun};

/// How many jobs are checked again for one request. The state of further ones is unknown.
const RECHECKS_MAX: usize = 256;

/// How long the thread that queries lock files waits for the next query.
const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The result of checking a job whose run has no end and no known holder. Its lock file is queried
/// first, and then its record is read again.
#[derive(Clone, Debug)]
struct Recheck {
    lock_use: LockUse,
    reading: Arc<RunsRead>,
}

/// The latest [`Recheck`]s, which all HTTP requests of a listener share. A request holds the mutex
/// while it checks, so together they ask for one record at a time. The thread that reads records
/// also serves waiting runs, and must not be flooded.
#[derive(Debug)]
pub(super) struct Rechecks {
    recent: Mutex<BTreeMap<LockName, Recheck>>,
    lock_files: Arc<Worker<Option<bool>>>,
}

impl Default for Rechecks {
    fn default() -> Self {
        Self { recent: Mutex::default(), lock_files: Worker::new("jobs", 1, 1, Some(THREAD_KEEP_ALIVE)) }
    }
}

impl Rechecks {
    /// Checks a job whose run had no end `before`. Returns `None` if its record is gone or cannot
    /// be read.
    async fn check(&self, shared: &Shared, lock: &LockName, before: &Attempt) -> Option<Recheck> {
        let lock_use = match self.is_held(shared, lock).await {
            Some(true) => LockUse::Held,
            Some(false) => LockUse::Free,
            None => LockUse::Unknown,
        };
        // A run whose lock is free may have ended since, and must not be reported as cut off.
        // `ready` skips the wait for the boards, since the lock file has told us about the holder.
        let question = RunsQuestion::about(RunsOf::Name(lock.clone()));
        shared.boards.runs.answer(question.clone(), ready(())).await;
        let reading = question.answer().ok()?;
        let (_, after) = reading.shown(reading.known.get(lock)?);
        // The query of the lock file lies between the two readings, and is judged by both.
        Some(Recheck { lock_use: lock_use.between(before, after.as_ref()), reading })
    }

    async fn is_held(&self, shared: &Shared, lock: &LockName) -> Option<bool> {
        let locks = Arc::clone(&shared.locks);
        let lock = lock.clone();
        let answer = self.lock_files.run(move || locks.storage.lock_dir.is_name_held(&lock)).ok()?;
        answer.await.ok()?
    }
}

/// A job's last run that counts and its latest attempt, with the state that follows from them.
pub(super) struct JudgedJob {
    pub(super) run: Option<LastRun>,
    pub(super) attempt: Option<Attempt>,
    pub(super) status: JobStatus,
    pub(super) last_failure: Option<JobFailure>,
    pub(super) last_gap: Option<JobGap>,
}

/// What the jobs of one reading are judged by.
pub(super) struct JobStates<'a> {
    shared: &'a Shared,
    runs: &'a RunsRead,
    elsewhere: Arc<RemoteLocks>,
    rechecked: BTreeMap<LockName, Recheck>,
}

impl<'a> JobStates<'a> {
    /// Finds out what has become of the runs that have no end.
    pub(super) async fn new(shared: &'a Shared, rechecks: &Rechecks, runs: &'a RunsRead) -> Self {
        let mut open_runs = runs_without_end(runs);
        // The other daemons' boards show which of those runs still hold their locks.
        if !open_runs.is_empty() {
            shared.boards.read_soon().await;
        }
        let mut states = Self { shared, runs, elsewhere: shared.boards.last_read(), rechecked: BTreeMap::new() };

        open_runs.retain(|(lock, _)| !states.has_known_holder(lock));
        // The youngest are the likeliest to be running, or to have ended since the reading.
        open_runs.sort_by_key(|(_, attempt)| attempt.age_ms);
        open_runs.truncate(RECHECKS_MAX);
        let rechecking = async {
            let mut recent = rechecks.recent.lock().await;
            // An earlier recheck is reused only if it is newer than `runs`, and still fresh.
            recent.retain(|_, it| it.reading.at > runs.at && it.reading.age_ms() < BOARD_FRESH_MS);
            for (lock, attempt) in open_runs {
                if !recent.contains_key(lock) {
                    let Some(recheck) = rechecks.check(shared, lock, &attempt).await else { continue };
                    recent.insert(lock.clone(), recheck);
                }
                states.rechecked.insert(lock.clone(), recent[lock].clone());
            }
        };
        // On a slow file server, the state of the remaining jobs is unknown.
        let _ = timeout(stretched(Duration::from_millis(BOARD_WAIT_MS_MAX)), rechecking).await;
        states
    }

    /// Judges a job by the newest reading of its record.
    pub(super) fn judge(&self, lock: &LockName, known: &KnownRun) -> JudgedJob {
        if let Some(Recheck { lock_use, reading }) = self.rechecked.get(lock)
            && let Some(newer) = reading.known.get(lock)
        {
            return judge(reading, newer, || *lock_use);
        }
        judge(self.runs, known, || if self.has_known_holder(lock) { LockUse::Held } else { LockUse::Unknown })
    }

    /// All jobs, those that need attention first. Among these, the least overdue come first, so
    /// that names that were given up long ago go to the end. Jobs that are not late, or never are,
    /// tie whatever their age, and stay in the order of their names. `metrics` cuts only the age
    /// from a job in trouble that is beyond its limit, and never the state.
    pub(super) async fn by_urgency(&self) -> Vec<(&'a LockName, JudgedJob)> {
        let mut slice = TimeSlice::begin();
        let mut jobs = Vec::new();
        for (lock, known) in &self.runs.known {
            if known.is_of_job() {
                jobs.push((lock, self.judge(lock, known)));
            }
            breathe(&mut slice).await;
        }
        jobs.sort_by_cached_key(|(_, JudgedJob { status: job, .. })| {
            // Recency is measured in multiples of the time after which the job is late. A job
            // without such a time gets 0.
            let overdue_times = job.age_ms / job.late_after_ms.unwrap_or(u64::MAX).max(1);
            (!job.state.needs_attention(), overdue_times)
        });
        jobs
    }

    /// Whether this daemon has the lock, or another one shows that it does.
    fn has_known_holder(&self, lock: &LockName) -> bool {
        let is_held_here = self.shared.locks.shards.view(lock).is_some_and(|view| !view.holders.is_empty());
        let is_held_elsewhere = self.elsewhere.lock(lock).is_some_and(|remote| remote.is_locked());
        is_held_here || (is_held_elsewhere && !self.elsewhere.is_outdated())
    }
}

fn runs_without_end(runs: &RunsRead) -> Vec<(&LockName, Attempt)> {
    let mut open_runs = Vec::new();
    for (lock, known) in &runs.known {
        if known.latest.as_ref().is_some_and(|latest| latest.end.is_none())
            && let (_, Some(attempt)) = runs.shown(known)
        {
            open_runs.push((lock, attempt));
        }
    }
    open_runs
}

fn judge(reading: &RunsRead, known: &KnownRun, lock_use: impl FnOnce() -> LockUse) -> JudgedJob {
    let (run, attempt) = reading.shown(known);
    let status = JobStatus::judge(run, attempt.as_ref(), known.schedule.as_ref(), lock_use);
    let JobSchedule { last_failure, last_gap, .. } = reading.schedule(known).unwrap_or_default();
    JudgedJob { run, attempt, status, last_failure, last_gap }
}
