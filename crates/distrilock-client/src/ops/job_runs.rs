//! [`JobRuns`]: reads and records the runs of one job, apart from other jobs that share a name.
//!
//! The daemon keeps the record of a job's last run, its *stamp*, under each of the job's names. So
//! each call here sends one request for each name, and combines the replies. If a daemon is too old
//! for a request, the call falls back to a simpler one.

use std::sync::Arc;
use std::time::Duration;

use super::run_record::{RunRecord, run};
use super::stamp_queue::{StampQueue, is_too_new};
use crate::cause::WithCause;
use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Listing, ModeWord, Op, PeekedStamp, RequestObject, RunsListed};
use distrilock_protocol::want::{Run, RunState, may_have_begun};

/// The status of a command that could not be started (sysexits.h(3head)).
const EX_UNAVAILABLE: u8 = 69;

/// The recorded runs of a job. A job is a set of names: `db-shop` with `tape`, `db-crm` with
/// `tape`, and `tape` alone are three different jobs. Runs that do not say whose they are, as those
/// of [`Held::record`](crate::Held::record) and of releases up to 0.3, count for a job if they are
/// recorded under all of its names.
///
/// ```
/// use std::time::Duration;
/// use distrilock_client::{Client, JobRuns, RunRecord};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let client = Client::connect(&servers).await?;
/// for database in ["db-shop", "db-crm"] {
///     let held = client.locks([database, "tape"]).wait().acquire().await?;
///     let runs = JobRuns::new(&client, held.names().cloned());
///     assert_eq!(runs.last().await?, None);
///     runs.record(RunRecord::begun(Duration::ZERO)).await?;
///     assert!(runs.peek().await?.is_running);
///     held.release().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct JobRuns {
    client: Client,
    names: Vec<LockName>,
    stamps: Arc<StampQueue>,
}

/// What [`JobRuns::peek`] finds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobState {
    /// How long ago the last run that counts began.
    pub last_run: Option<Duration>,
    /// Whether a run is under way. One at another daemon may take some seconds to show.
    pub is_running: bool,
    /// How long ago the latest run ended, and its exit status.
    pub ended: Option<(Duration, u8)>,
}

impl JobRuns {
    /// The job with these names, in any order. See [`JobRuns`] for an example.
    #[must_use]
    pub fn new(client: &Client, names: impl IntoIterator<Item = LockName>) -> Self {
        Self { client: client.clone(), names: names.into_iter().collect(), stamps: Arc::default() }
    }

    /// How long ago its last run began; `None` if there was none. The client has to hold all of its
    /// names. See [`JobRuns`] for an example.
    ///
    /// # Errors
    /// Those of [`Held::last_run`](crate::Held::last_run).
    pub async fn last(&self) -> Result<Option<Duration>, RequestError> {
        Ok(oldest(&self.stamp(None).await?))
    }

    /// Records that a run has begun, or how it ended. The client has to hold all of the job's
    /// names. See [`JobRuns`] for an example.
    ///
    /// # Errors
    /// Those of [`Held::last_run`](crate::Held::last_run).
    pub async fn record(&self, record: RunRecord) -> Result<(), RequestError> {
        match self.stamp(Some(record.run())).await {
            // An older daemon knows no state of a run.
            Err(error) if is_too_new(&error) => match record.plain() {
                Some(plain) => Ok(self.stamp(Some(plain)).await.map(drop)?),
                None => Ok(()),
            },
            recorded => Ok(recorded.map(drop)?),
        }
    }

    /// Replaces the record of a run that has not started after all by that of the previous run,
    /// which began `previous` ago. The runs of other jobs under the same names stay. Unlike
    /// `record`, it fails at a daemon up to 0.3, which knows no state of a run.
    #[doc(hidden)]
    pub async fn take_back(&self, previous: Option<Duration>, period: Duration) -> Result<(), RequestError> {
        // The age `u32::MAX` tells the daemon to forget the last run.
        let age_ms = match previous {
            // A run that is too old to be expressed is forgotten, so that the job stays due.
            Some(age) => u32::try_from(age.as_millis()).unwrap_or(u32::MAX),
            None => u32::MAX,
        };
        // The record needs a state: without one, the daemon would forget the runs of all jobs under
        // the name. The state is `Ended`, so that the next record is not taken for this run's end.
        let state = Some(RunState::Ended { took_ms: 0, status: EX_UNAVAILABLE });
        self.stamp(Some(Run { age_ms, state, ..run(Duration::ZERO, Some(period)) })).await?;
        Ok(())
    }

    /// What is known of the job without its locks: enough to see that waiting for them is needless,
    /// but no licence to run it. See [`JobRuns`] for an example.
    ///
    /// # Errors
    /// If the daemon refuses, or the connection has ended.
    pub async fn peek(&self) -> Result<JobState, RequestError> {
        let mut stamps = Vec::new();
        for lock in &self.names {
            let peek = Op::PeekStamp { lock: lock.clone(), names: self.names.clone() };
            stamps.push(match self.client.ask_with_cause(&RequestObject::from(&peek)).await {
                Err(error) if is_too_new(&error) => self.peek_at_older_daemon(lock).await?,
                peeked => peeked?,
            });
        }
        // The most recent end under any of the names.
        let ended = stamps.iter().filter_map(|one| Some((Duration::from_millis(one.ended_ms?), one.status?))).min();
        // A run is recorded under all names of its job, so it is under way only if each says so.
        Ok(JobState { last_run: oldest(&stamps), is_running: stamps.iter().all(|one| one.running), ended })
    }

    /// Works out the stamp of a name from a list of locks. Daemons up to 0.3 cannot peek at a
    /// stamp, and know of a run only its host, not its job.
    async fn peek_at_older_daemon(&self, name: &LockName) -> Result<PeekedStamp, RequestError> {
        let list = Op::List { after: name.predecessor(), all: true, runs: RunsListed::Also };
        let listing: Listing = self.client.ask(&RequestObject::from(&list)).await?;
        let Some(lock) = listing.locks.first().filter(|lock| lock.lock == name.as_str()) else {
            return Ok(PeekedStamp::default());
        };
        let mut stamp =
            PeekedStamp { lock: name.to_string(), age_ms: lock.run.map(|run| run.age_ms), ..PeekedStamp::default() };
        let Some(attempt) = &lock.attempt else { return Ok(stamp) };
        // A run without an end may have been cut off. It is under way only if the lock's present
        // holder can have begun it: an exclusive holder on the same host, which has had the lock
        // since about the run's start, or longer. A holder whose lock is delayed has lost it.
        if attempt.status.is_none()
            && lock.delay.is_none()
            && let Some(holder) = lock.holders.first()
            && holder.mode == ModeWord::Exclusive
        {
            stamp.running = attempt.host == holder.host && may_have_begun(holder.since_ms, attempt.age_ms);
        }
        // Under one of several names, the end may be that of another job.
        if self.names.len() == 1 {
            stamp.ended_ms = attempt.took_ms.map(|took_ms| attempt.age_ms.saturating_sub(took_ms));
            stamp.status = attempt.status;
        }
        Ok(stamp)
    }

    /// Reads the job's stamp under each name, or writes `run` to it. An older daemon has only one
    /// stamp for a name, whatever the job.
    async fn stamp(&self, run: Option<Run>) -> Result<Vec<PeekedStamp>, WithCause<RequestError>> {
        let mut stamps = Vec::new();
        for lock in &self.names {
            stamps.push(match self.ask(&Op::StampOfJob { lock: lock.clone(), names: self.names.clone(), run }).await {
                Err(error) if is_too_new(&error) => self.ask(&Op::Stamp { lock: lock.clone(), run }).await?,
                stamped => stamped?,
            });
        }
        Ok(stamps)
    }

    async fn ask(&self, op: &Op) -> Result<PeekedStamp, WithCause<RequestError>> {
        let text = self.stamps.ask(&self.client.handle.shared, op).await?;
        serde_json::from_slice(&text).map_err(|error| self.client.garbage(error.to_string()).into())
    }
}

/// The age of the job's last run, given its stamps; `None` if any name has none. A run is recorded
/// under every name of its job, so the oldest stamp counts: a younger one is another job's.
fn oldest(stamps: &[PeekedStamp]) -> Option<Duration> {
    let ages: Option<Vec<u64>> = stamps.iter().map(|one| one.age_ms).collect();
    ages?.into_iter().max().map(Duration::from_millis)
}
