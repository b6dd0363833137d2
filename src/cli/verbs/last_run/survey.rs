//! [`Survey`]: scheduled jobs with their states. It takes no lock. It computes the states from the
//! recorded runs, and so works with daemons that do not report any.
//!
//! A lock's `attempt` is the job's latest run. If that has no recorded exit status, it is *open*:
//! the job is either still running or was cut off. Only the lock shows which, so a survey reads the
//! records, then asks whether the locks of open runs are held, and may read the records again.
//!
//! A record that a holder is writing can look damaged, so a check reads those again too.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::lists;
use crate::cli::lock::refusal::AFTER_LOSS;
use crate::cli::options::names::Names;
use crate::cli::text::output::json_line;
use crate::cli::text::sessions;
use crate::explain::{JobHealth, JobStatus, LockUse, LockView};
use distrilock_client::{Attempt, Client, ErrorWord, LockName, RequestError};

/// How long the daemon may take to read what is recorded.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);

/// How long a record may look damaged because a holder is writing it. That takes one system call
/// after the file's creation, so this leaves much room for a slow file server.
const WRITTEN_WITHIN: Duration = Duration::from_secs(2);

const REREAD_PAUSE: Duration = Duration::from_millis(100);

/// All jobs or the named ones, in the order of their names.
pub(super) struct Survey {
    pub(super) jobs: Vec<SurveyedJob>,
    /// Why jobs may be missing.
    pub(super) incomplete: Option<String>,
}

pub(super) struct SurveyedJob {
    pub(super) lock: LockView,
    pub(super) state: JobHealth,
    /// Whether the lock is held. This is meaningful only if the latest run has no recorded end.
    lock_use: LockUse,
}

/// A run that was open at the first reading.
struct OpenRun {
    /// Whether its lock was held just after that reading.
    lock_use: LockUse,
    attempt: Attempt,
}

impl Survey {
    /// Reads and judges the jobs. One of the `names` that has no record is in an unknown state.
    pub(super) async fn take(client: &Client, names: Option<&Names>) -> Result<Self, CommandError> {
        let (mut locks, mut incomplete) = read(client, names).await?;
        let open_runs = query_open_runs(client, &locks).await;
        // A free lock may mean that its run ended properly after the first reading. Read again, so
        // that such a run is not reported as cut off.
        if open_runs.values().any(|run| run.lock_use == LockUse::Free) {
            (locks, incomplete) = read(client, names).await?;
        }
        let mut jobs = Vec::new();
        for lock in locks {
            let lock_use = match open_runs.get(&lock.lock) {
                // If a newer run has begun since the query, that one holds the lock.
                Some(run) => run.lock_use.between(&run.attempt, lock.attempt.as_ref()),
                // The lock was not queried, since no run was open at the first reading. If one is
                // open now, it has only just begun, and so has the lock.
                None => LockUse::Held,
            };
            jobs.push(SurveyedJob::judge(lock, lock_use));
        }
        Ok(Self { jobs, incomplete })
    }

    /// Like [`Self::take`], but waits for records that are being written. Only a holder writes, so
    /// damage is real if it is still there after the lock was found free, or after a long time.
    pub(super) async fn take_after_writes(client: &Client, names: Option<&Names>) -> Result<Self, CommandError> {
        // For each name that the previous survey found damaged, until when it may be mid-write.
        let mut suspects: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let began = Instant::now();
            let survey = Self::take(client, names).await?;
            let mut still_suspect = BTreeMap::new();
            let mut is_settled = true;
            for job in survey.jobs.iter().filter(|job| unreadable(&job.lock).is_some()) {
                let name = &job.lock.lock;
                let mut until = suspects.get(name).copied().unwrap_or(Instant::now() + stretched(WRITTEN_WITHIN));
                if until > began {
                    is_settled = false;
                    if query(client, name).await == LockUse::Free {
                        until = began;
                    }
                }
                still_suspect.insert(name.clone(), until);
            }
            if is_settled {
                return Ok(survey);
            }
            suspects = still_suspect;
            sleep(REREAD_PAUSE).await;
        }
    }
}

impl SurveyedJob {
    fn judge(mut lock: LockView, lock_use: LockUse) -> Self {
        let mut state = JobHealth::Unknown;
        if has_run(&lock) {
            state = JobStatus::judge(lock.run, lock.attempt.as_ref(), lock.schedule.as_deref(), || lock_use).state;
        }
        // The job runs, but the list has no holder: its daemon may not show it yet. Mark the lock
        // as held by somebody unknown, so that the output agrees with the state.
        if state == JobHealth::Running && !lock.is_locked() {
            lock.contender = true;
        }
        Self { lock, state, lock_use }
    }

    pub(super) fn has_run(&self) -> bool {
        has_run(&self.lock)
    }

    /// Whether its latest run, if that has no end, is known to go on.
    pub(super) fn is_held(&self) -> bool {
        self.lock_use == LockUse::Held
    }

    /// The line of `ls --json`, with the state.
    pub(super) fn to_json(&self) -> String {
        let mut object = sessions::lock_to_json(&self.lock);
        object["state"] = json!(self.state.word());
        json_line(&object)
    }
}

fn has_run(lock: &LockView) -> bool {
    lock.run.is_some() || lock.attempt.is_some()
}

/// Which files of a job's record cannot be read, why, and what to do. Not escaped.
pub(super) fn unreadable(lock: &LockView) -> Option<&str> {
    lock.schedule.as_ref()?.unreadable.as_deref()
}

/// Returns the jobs' locks with their runs, and why some may be missing.
async fn read(client: &Client, names: Option<&Names>) -> Result<(Vec<LockView>, Option<String>), CommandError> {
    let mut wanted: Vec<&str> = names.iter().flat_map(|names| &names.0).map(LockName::as_str).collect();
    wanted.sort_unstable();
    let listed = match names {
        // This is not repeated: if the runs cannot be read, it returns an incomplete list.
        Some(_) => client.list_named(&wanted).await,
        None => retry_while_storage_is_slow(async || client.list_jobs().await).await,
    };
    let (mut locks, incomplete) = lists::known(listed).map_err(CommandError::record(client))?;
    locks.iter_mut().for_each(LockView::keep_only_job_runs);
    if names.is_none() {
        locks.retain(|lock| has_run(lock) || unreadable(lock).is_some());
    }
    // A named job that the daemon does not list still gets an entry. The protocol lists locks in
    // the order of their names, and `Client::list_named` keeps that order.
    for name in wanted {
        if let Err(index) = locks.binary_search_by(|lock| lock.lock.as_str().cmp(name)) {
            locks.insert(index, LockView::free(name.to_owned()));
        }
    }
    Ok((locks, incomplete))
}

async fn query_open_runs(client: &Client, locks: &[LockView]) -> BTreeMap<String, OpenRun> {
    let mut open_runs = BTreeMap::new();
    for lock in locks {
        if let Some(attempt) = &lock.attempt
            && attempt.status.is_none()
        {
            let lock_use = query(client, &lock.lock).await;
            open_runs.insert(lock.lock.clone(), OpenRun { lock_use, attempt: attempt.clone() });
        }
    }
    open_runs
}

/// Asks whether a lock is held. For a peek the daemon queries the lock's file, unlike for a list.
async fn query(client: &Client, name: &str) -> LockUse {
    let Ok(peeked) = client.peek_with_delay(name, false).await else { return LockUse::Unknown };
    // Such a delay keeps the lock closed for a holder that is gone, but may not have stopped.
    if peeked.delay.is_some_and(|delay| AFTER_LOSS.contains(&delay.cause)) {
        return LockUse::Unknown;
    }
    if peeked.inner.locked { LockUse::Held } else { LockUse::Free }
}

pub(super) async fn retry_while_storage_is_slow<T>(
    ask: impl AsyncFn() -> Result<T, RequestError>,
) -> Result<T, RequestError> {
    let end = Instant::now() + stretched(ANSWERED_WITHIN);
    loop {
        match ask().await {
            Err(RequestError::Refused { word: ErrorWord::Storage, .. }) if Instant::now() < end => {
                sleep(REREAD_PAUSE).await;
            }
            answer => return answer,
        }
    }
}
