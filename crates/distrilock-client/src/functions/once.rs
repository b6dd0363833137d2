//! [`Builder::once`]: one run of a scheduled job. The daemon decides whether the job is due, so
//! this file has no calendar. It uses these steps of the op `once` ([`OnceStep`]):
//!
//! 1. Try the locks. If they are busy, wait for them, and now and then send `look`, a precheck that
//!    needs no locks. If it finds that the job is not due, skip the run.
//! 2. With the locks, send `check`. If the job is not due, release them and skip the run.
//! 3. Record the start, do the work, record its end, and release the locks ([`DueRun`]).
//!
//! A busy lock is no reason to skip: its holder may be another job, or may fail to record its run.

use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::due_run::DueRun;
use super::scheduled_job::{ScheduledJob, millis, ms_since};
use super::{log, warn};
use crate::acquire::Acquire;
use crate::acquire::held::Held;
use crate::client::Client;
use crate::connect::Builder;
use crate::connect::address::Server;
use crate::error::{AcquireError, ConnectError, LostError, RequestError, shown};
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceRun, OnceStep, SkipWord};

/// The pause between two prechecks of a waiting run starts at this, and doubles.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How long a run waits for its locks if neither the program nor the daemon says.
const WAIT_DEFAULT: Duration = Duration::from_secs(60);

/// Why a run of [`Builder::once`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OnceError<E> {
    /// No daemon could be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The daemon is of release 0.6 or earlier.
    #[error("the daemon is too old for scheduled jobs; upgrade it")]
    TooOld,
    /// The locks were not acquired, so the job has not run, although it may be due.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The record could not be read or written, or the release was not confirmed.
    #[error(transparent)]
    Request(RequestError),
    /// The locks were lost, so the work may have been cut short.
    #[error(transparent)]
    Lost(#[from] LostError),
    /// The work has returned this error.
    #[error("{0}")]
    Work(E),
}

impl<E> From<RequestError> for OnceError<E> {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Lost(lost) => Self::Lost(lost),
            error => Self::Request(error),
        }
    }
}

impl Builder {
    /// Connects, and awaits `work` if the job is due, which it is once for a period or key among
    /// all hosts. It has the rules and the records of `distrilock run --once-per`. Returns `None`
    /// if the job is not due. If that is because of a run that has failed, it says so on standard
    /// error, where the daemon's notices about the job go too.
    ///
    /// The work gets the locks and what it serves, such as `2027-01-01`. A loss drops its future.
    /// That does not stop a task or a thread that it has started.
    ///
    /// # Errors
    /// The work's own error, or why it has not run to its end under its locks.
    ///
    /// # Cancel safety
    /// Dropping the future releases the locks. A run whose work is under way is then left without
    /// an end, as after a panic or the death of its host. If the start or the end is just being
    /// recorded, a task first takes the start back or completes the end, while the runtime lasts.
    ///
    /// ```
    /// use distrilock_client::{CalendarUnit, Client, ScheduledJob};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// # async fn send_report(_: Option<&str>) -> std::io::Result<()> { Ok(()) }
    /// let job = ScheduledJob::per(["report"], CalendarUnit::Day, "UTC");
    /// let ran = Client::builder().once(&servers, &job, async |_, date| send_report(date).await).await?;
    /// assert!(ran.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn once<T, E>(
        self,
        servers: &[Server],
        job: &ScheduledJob,
        work: impl AsyncFnOnce(&Held, Option<&str>) -> Result<T, E>,
    ) -> Result<Option<T>, OnceError<E>> {
        let run = ScheduledRun::new(job)?;
        let client = self.connect(servers).await?;
        let Some((due, held)) = run.begin::<E>(&client).await? else { return Ok(None) };
        let outcome = tokio::select! {
            biased;
            lost = held.lost() => Err(OnceError::Lost(lost)),
            result = work(&held, due.period.as_deref()) => result.map_err(OnceError::Work),
        };
        end(due, held, outcome).await.map(Some)
    }
}

pub(crate) async fn end<T, E>(
    due: DueRun,
    held: Held,
    mut outcome: Result<T, OnceError<E>>,
) -> Result<T, OnceError<E>> {
    if outcome.is_ok()
        && let Some(lost) = held.loss_of_work().await
    {
        outcome = Err(OnceError::Lost(lost));
    }
    let ended = due.end(held, u8::from(outcome.is_err())).await;
    let result = outcome?;
    ended?;
    Ok(result)
}

/// One attempt to run a job, which takes the steps listed above.
pub(crate) struct ScheduledRun {
    names: Vec<LockName>,
    description: OnceRun,
    /// The program's own limit for the wait, if it has set one.
    wait: Option<Duration>,
    began: BootTime,
}

/// What the step `look` finds without the locks.
enum Precheck {
    Skipped,
    /// The run may be due, and should wait this long.
    Wait(Duration),
}

impl ScheduledRun {
    /// Call this before connecting: the run serves the period in which it began.
    pub(crate) fn new(job: &ScheduledJob) -> Result<Self, AcquireError> {
        let names = job.run.names.iter().map(|name| LockName::parse(name.as_bytes())).collect::<Result<Vec<_>, _>>()?;
        let mut description = job.run.clone();
        if description.per.is_some() {
            description.at_ms = Some(millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()));
        }
        Ok(Self { names, description, wait: job.wait, began: BootTime::now() })
    }

    /// Acquires the locks and records the start, if the run is due.
    pub(crate) async fn begin<E>(&self, client: &Client) -> Result<Option<(DueRun, Held)>, OnceError<E>> {
        if !client.knows_once() {
            return Err(OnceError::TooOld);
        }
        let wait_began = BootTime::now();
        let Some(held) = self.obtain(client, wait_began).await? else { return Ok(None) };
        let checked = self.ask(client, OnceStep::Check { waited_ms: ms_since(wait_began) }).await?;
        if self.is_skipped(client, &checked)? {
            // Nothing was done under the locks, so their loss would not matter.
            let _ = held.release().await;
            return Ok(None);
        }
        let due = DueRun::new(client.clone(), self.description.clone(), self.began);
        let checked = self.names.iter().cloned().zip(checked).collect();
        Ok(Some(due.begin(held, checked).await?))
    }

    /// Acquires the locks, unless the run is skipped.
    async fn obtain(&self, client: &Client, wait_began: BootTime) -> Result<Option<Held>, AcquireError> {
        let request = client.locks(self.description.names.clone());
        let busy = match request.clone().acquire().await {
            Err(busy @ AcquireError::Busy { .. }) => busy,
            acquired => return acquired.map(Some),
        };
        let Precheck::Wait(suggested) = self.precheck(client, wait_began).await else { return Ok(None) };
        let limit = match self.wait {
            Some(Duration::ZERO) => return Err(busy),
            Some(limit) => limit,
            // To join is to wait for the run that is under way, however long it takes.
            None if self.description.join => Duration::MAX,
            // Do not wait for a paused job: its runs would pile up, and one of them would start
            // when the pause ends.
            None if busy.is_paused() => return Err(busy),
            None => suggested,
        };
        // The connection has no other locks, so a cycle ends with its refusal. Ask again then.
        self.wait_while_due(client, request.independent().wait_at_most(limit), wait_began).await
    }

    /// Waits for the locks with a single request, which keeps its position in the queue. Returns
    /// `None` as soon as a precheck finds that the run is no longer due.
    async fn wait_while_due(
        &self,
        client: &Client,
        request: Acquire,
        wait_began: BootTime,
    ) -> Result<Option<Held>, AcquireError> {
        let mut acquiring = pin!(request.acquire());
        let mut pause = PAUSE_MIN;
        let acquired = loop {
            tokio::select! {
                biased;
                acquired = &mut acquiring => break acquired,
                () = client.handle.shared.sleep(pause) => {}
            }
            // This is outside `select!`, so a grant that comes meanwhile waits for the answer. If
            // the run is skipped, dropping `acquiring` cancels the wait, or releases that grant.
            if let Precheck::Skipped = self.precheck(client, wait_began).await {
                return Ok(None);
            }
            pause = (2 * pause).min(PAUSE_MAX);
        };
        // A timeout is no failure if another run has served the period since the last precheck.
        if matches!(acquired, Err(AcquireError::Timeout { .. }))
            && let Precheck::Skipped = self.precheck(client, wait_began).await
        {
            return Ok(None);
        }
        acquired.map(Some)
    }

    /// Asks whether the run is due, without the locks. The answer can only end a wait, never start
    /// the job. After an error, the wait goes on.
    async fn precheck(&self, client: &Client, wait_began: BootTime) -> Precheck {
        let Ok(replies) = self.ask(client, OnceStep::Look { waited_ms: ms_since(wait_began) }).await else {
            return Precheck::Wait(WAIT_DEFAULT);
        };
        if matches!(self.is_skipped(client, &replies), Ok(true)) {
            return Precheck::Skipped;
        }
        Precheck::Wait(replies.iter().find_map(|reply| reply.wait_ms).map_or(WAIT_DEFAULT, Duration::from_millis))
    }

    async fn ask(&self, client: &Client, step: OnceStep) -> Result<Vec<OnceReply>, RequestError> {
        let mut replies = Vec::new();
        for name in &self.names {
            let run = self.description.clone();
            let request = OnceRequest { lock: name.clone(), run, step, age_ms: ms_since(self.began) };
            replies.push(client.once_step(request).await?);
        }
        Ok(replies)
    }

    /// Whether the replies skip the run. If so, it passes on what they say to the user. A reply
    /// without a verdict ends the connection.
    fn is_skipped(&self, client: &Client, replies: &[OnceReply]) -> Result<bool, RequestError> {
        if replies.iter().any(|reply| reply.due.is_none()) {
            return Err(client.garbage("it does not say whether the job is due".into()));
        }
        // A record under only some names may be another job's, but an end is always this job's.
        let has_ended = replies.iter().any(|reply| reply.why == Some(SkipWord::Ended));
        if !has_ended && replies.iter().any(|reply| reply.due == Some(true)) {
            return Ok(false);
        }
        let mut sentences = Vec::new();
        for reply in replies.iter().filter(|reply| reply.due == Some(false)) {
            sentences.extend_from_slice(&reply.notices);
            if reply.failed {
                sentences.extend(reply.message.clone());
            }
        }
        log(&self.description, &sentences);
        if let Some(warning) = replies.iter().find_map(|reply| reply.warning.as_deref()) {
            warn(&format!("warning: {}", shown(warning)));
        }
        Ok(true)
    }
}
