//! [`OlderDaemon`]: the adapter for daemons of earlier releases. It gives the replies to the op
//! `once` that they cannot give, so the rest of the command knows only one kind of daemon.
//!
//! - Up to 0.6, a daemon does not know the op. It keeps a *stamp*, the time of the job's last run.
//!   The steps become requests about that stamp, and `crate::due` judges it here.
//! - Up to 0.7, a daemon forgets what a waiting run has seen, and so can miss that another run has
//!   ended during a wait of under a second.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::schedule::{RECORD_TIME_MAX, SHOW_TIME_MAX, Schedule, since};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::cli::options::Once;
use crate::cli::status;
use crate::due::{CLOCK_ERROR_MS, OtherRuns, Serves, Stamp, Waiter};
use distrilock_client::{BootTime, Client, ErrorWord, JobRuns, JobState, RequestError, RunRecord};
use distrilock_protocol::v1::{OnceReply, OnceStep, SkipWord};

/// The pause before a reading that the storage has refused is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub(super) struct OlderDaemon {
    /// Whether a step has found no ended run ([`Waiter::saw_no_end`]).
    saw_no_end: Cell<bool>,
}

impl OlderDaemon {
    /// Completes the replies of a daemon that knows the op. It changes none that a daemon of this
    /// release has given.
    pub(super) fn complete(&self, schedule: &Schedule, step: OnceStep, replies: &mut [OnceReply]) {
        let (OnceStep::Look { waited_ms } | OnceStep::Check { waited_ms }) = step else { return };
        if replies.iter().all(|reply| reply.ended_ms.is_none()) {
            self.saw_no_end.set(true);
        }
        for reply in replies {
            let others = OtherRuns { ended: reply.ended_ms.zip(reply.status), ..OtherRuns::default() };
            if !reply.served && self.waiter(schedule, waited_ms).reason_to_skip(others) == Some(SkipWord::Ended) {
                reply.due = Some(false);
                reply.why = Some(SkipWord::Ended);
            }
        }
    }

    /// Takes a step at a daemon that does not know the op. The reply is for all the job's names.
    pub(super) async fn step(
        &self,
        client: &Client,
        schedule: &Schedule,
        step: OnceStep,
    ) -> Result<OnceReply, RequestError> {
        let runs = JobRuns::new(client, schedule.names.iter().cloned());
        let length = Duration::from_millis(schedule.serves.period_ms());
        let counts_at_end = schedule.once == Once::PerSuccess;
        match step {
            OnceStep::Look { waited_ms } => return self.look(client, schedule, &runs, waited_ms).await,
            OnceStep::Check { waited_ms } => return self.check(client, schedule, &runs, waited_ms).await,
            OnceStep::Begin => write(schedule, &runs, !counts_at_end, RunRecord::begun).await?,
            OnceStep::End { status, took_ms } => {
                let ended = |age| RunRecord::ended(age, status).took(Duration::from_millis(took_ms));
                write(schedule, &runs, counts_at_end && status == status::DONE, ended).await?;
            }
            OnceStep::Undo { previous_ms } => runs.take_back(previous_ms.map(Duration::from_millis), length).await?,
        }
        Ok(OnceReply::default())
    }

    fn waiter(&self, schedule: &Schedule, waited_ms: u64) -> Waiter {
        Waiter { joins: schedule.run.join, waited_ms, saw_no_end: self.saw_no_end.get() }
    }

    /// Judges by the stamp, and by what the daemon shows of the latest run.
    async fn look(
        &self,
        client: &Client,
        schedule: &Schedule,
        runs: &JobRuns,
        waited_ms: u64,
    ) -> Result<OnceReply, RequestError> {
        let JobState { last_run, is_running, ended, .. } = runs.peek().await?;
        let mut others = OtherRuns { have_served: is_served(schedule, last_run), ..OtherRuns::default() };
        // A run that could not start its command has left the job to this one, even if it still has
        // the lock for a moment.
        let has_left_the_job = matches!(ended, Some((_, status::NOT_RUN)))
            && !others.have_served
            && latest_never_started(client, schedule).await?;
        if !has_left_the_job {
            others.is_running = is_running;
            others.ended = ended.map(|(ago, status)| (millis(ago), status));
        }
        if others.ended.is_none() {
            self.saw_no_end.set(true);
        }
        let mut reply = verdict(self.waiter(schedule, waited_ms).reason_to_skip(others), last_run);
        reply.running = others.is_running;
        reply.ended_ms = others.ended.map(|(ended_ms, _)| ended_ms);
        Ok(reply)
    }

    /// Judges under the locks. No other run is under way then, whatever the daemon shows.
    async fn check(
        &self,
        client: &Client,
        schedule: &Schedule,
        runs: &JobRuns,
        waited_ms: u64,
    ) -> Result<OnceReply, RequestError> {
        let last_run = runs.last().await?;
        if is_served(schedule, last_run) {
            return Ok(verdict(Some(SkipWord::Served), last_run));
        }
        // The stamp does not say whether a run has ended during our wait. Ask for that only if the
        // answer could count (see `Waiter::reason_to_skip`).
        let could_see_an_end = self.saw_no_end.get() || waited_ms > CLOCK_ERROR_MS;
        if !could_see_an_end {
            return Ok(verdict(None, last_run));
        }
        let began = BootTime::now();
        loop {
            match self.look(client, schedule, runs, waited_ms).await {
                Ok(reply) if reply.why == Some(SkipWord::Ended) => return Ok(reply),
                Err(RequestError::Refused { word: ErrorWord::Storage, .. })
                    if since(began) < stretched(RECORD_TIME_MAX) / 2 =>
                {
                    sleep(RETRY_INTERVAL).await;
                }
                // After any other refusal, or too many, the stamp alone decides.
                Ok(_) | Err(RequestError::Refused { .. }) => return Ok(verdict(None, last_run)),
                Err(error) => return Err(error),
            }
        }
    }
}

fn verdict(why: Option<SkipWord>, last_run: Option<Duration>) -> OnceReply {
    let mut reply = OnceReply::default();
    reply.due = Some(why.is_none());
    reply.why = why;
    reply.age_ms = last_run.map(millis);
    reply
}

fn is_served(schedule: &Schedule, last_run: Option<Duration>) -> bool {
    let Some(age) = last_run else { return false };
    // What counts is the stamp's age when this run began, not now.
    let age_ms = millis(age.saturating_sub(schedule.age()));
    schedule.serves.is_served_by(Stamp { age_ms, ..Stamp::default() })
}

/// Whether the latest run could not start its command. The status alone may be CMD's own.
async fn latest_never_started(client: &Client, schedule: &Schedule) -> Result<bool, RequestError> {
    let Some(name) = schedule.names.first() else { return Ok(false) };
    let attempt = client.look_with_runs(name.as_str()).await?.and_then(|lock| lock.attempt);
    // A duration of zero marks a command that never started. Without a duration, yet another run
    // has begun meanwhile, which the next step finds.
    Ok(attempt.is_some_and(|attempt| matches!(attempt.took_ms, Some(0) | None)))
}

/// Records the run, as one that `counts` or that is only shown. `record` builds that from an age.
async fn write(
    schedule: &Schedule,
    runs: &JobRuns,
    counts: bool,
    record: impl Fn(Duration) -> RunRecord,
) -> Result<(), RequestError> {
    let length = Duration::from_millis(schedule.serves.period_ms());
    let shown = || record(schedule.age()).every(length).not_counted();
    if !counts {
        return runs.record(shown()).await;
    }
    // For a calendar, the stamp is dated back to just before the period's start, so that the daemon
    // needs no time zone (decision 23).
    runs.record(record(schedule.age() + Duration::from_millis(schedule.serves.backdating_ms())).every(length)).await?;
    if let Serves::Calendar(_) = schedule.serves {
        // This shows people the true start, and no later run depends on it.
        let _ = timeout(stretched(SHOW_TIME_MAX), runs.record(shown())).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use distrilock_protocol::v1::OnceRun;

    use super::*;

    /// A daemon of 0.7 shows no end, and a moment later an end that it takes for an earlier one.
    #[test]
    fn an_end_during_a_short_wait_skips_the_run() {
        let schedule = Schedule {
            once: Once::PerStart,
            serves: Serves::Time(0),
            is_forced: false,
            began: BootTime::now(),
            names: Vec::new(),
            shown_names: String::new(),
            run: OnceRun::default(),
        };
        let daemon = OlderDaemon::default();
        let mut replies = [verdict(None, None)];
        daemon.complete(&schedule, OnceStep::Look { waited_ms: 100 }, &mut replies);
        replies[0].ended_ms = Some(50);
        replies[0].status = Some(0);
        daemon.complete(&schedule, OnceStep::Check { waited_ms: 200 }, &mut replies);
        assert_eq!(replies[0].why, Some(SkipWord::Ended));
    }
}
