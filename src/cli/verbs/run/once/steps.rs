//! [`Steps`] sends the requests of the op `once` for a run, to a daemon of any release.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::older_daemon::OlderDaemon;
use super::schedule::{RECORD_TIME_MAX, Schedule};
use crate::base::clock::millis;
use crate::base::timeout_scale::stretched;
use crate::due::Serves;
use distrilock_client::{Client, ErrorWord, RequestError};
use distrilock_protocol::v1::{OnceReply, OnceRequest, OnceStep};

/// How often a daemon is pinged while it works on a record.
const PING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Steps {
    pub(super) schedule: Schedule,
    older_daemon: OlderDaemon,
}

impl Steps {
    pub(super) fn new(schedule: Schedule) -> Self {
        Self { schedule, older_daemon: OlderDaemon::default() }
    }

    /// Takes a step under each of the job's names.
    pub(super) async fn take(&self, client: &Client, step: OnceStep) -> Result<Vec<OnceReply>, RequestError> {
        // A stamp has only a time, so it cannot show that a key has been served.
        let stamps_suffice = !matches!(self.schedule.serves, Serves::Key(_));
        if client.knows_once() || !stamps_suffice {
            match self.ask(client, step).await {
                // The daemon has handed the session over to an earlier release.
                Err(RequestError::Refused { word: ErrorWord::UnknownOp, .. }) if stamps_suffice => {}
                replies => return replies,
            }
        }
        Ok(vec![self.older_daemon.step(client, &self.schedule, step).await?])
    }

    async fn ask(&self, client: &Client, step: OnceStep) -> Result<Vec<OnceReply>, RequestError> {
        let schedule = &self.schedule;
        let mut replies = Vec::new();
        for lock in &schedule.names {
            let age_ms = millis(schedule.age());
            let request = OnceRequest { lock: lock.clone(), run: schedule.run.clone(), step, age_ms };
            replies.push(client.once_step(request).await?);
        }
        self.older_daemon.complete(schedule, step, &mut replies);
        Ok(replies)
    }
}

/// Awaits a request about a record for as long as the daemon answers pings. A slow disk makes the
/// write in the end, so a run that gave up would count without having run. The daemon itself
/// refuses the request if its disk or file server hangs.
pub(super) async fn while_answering<T>(client: &Client, request: impl Future<Output = T>) -> Option<T> {
    let limit = stretched(RECORD_TIME_MAX);
    // An older daemon might never refuse.
    if !client.knows_once() {
        return timeout(limit, request).await.ok();
    }
    let silence = async {
        loop {
            sleep(PING_INTERVAL).await;
            // If the session has ended, the request fails too, and says why.
            if timeout(limit, client.ping()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        done = request => Some(done),
        () = silence => None,
    }
}
