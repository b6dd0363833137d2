//! Keeps a waiting `distrilock run` whose job is suspended (Ctrl-Z, SIGSTOP) from blocking others.
//!
//! `run` is two processes. The *launcher* belongs to the user's job, and stops with it. Its child,
//! the *guard*, waits for the lock and is not stopped. The guard records the job's state in a
//! [`Suspension`] (see `verbs::run::guard`), and `acquire` acts on it:
//!
//! - A suspended run with neither `--sequence` nor `--replace` keeps its place. If its turn comes,
//!   it hands the lock on and later queues again, and its `-w` starts over. See
//!   [`Suspension::is_suspended`].
//! - With `--sequence`, alone or with `--replace=waiting`, it leaves the queue, since a grant would
//!   record the number. Later it queues again as the latest run of that number. See
//!   [`Suspension::unless_suspended`].
//! - With any other `--replace`, if its turn comes, it keeps the lock until somebody waits for it.
//!   It then ends with status 79, so that it cannot follow a newer run. Its `--sequence` is
//!   recorded. See [`Suspension::keep_while_unwanted`].
//!
//! A guard that gets SIGSTOP itself keeps a lock that it is granted, like a frozen holder. For
//! verbs without a guard, see `stop_signals`.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::watch;

use crate::cli::error::CommandError;
use crate::cli::process::process_list::is_parent_stopped;
use distrilock_client::{AcquireError, Client, Held};

/// How often a suspended job that keeps its lock asks whether others wait for it.
const PEEK_INTERVAL: Duration = Duration::from_millis(500);

/// How often a wait that has to leave the queue polls for SIGSTOP, which sends it no signal.
const STOP_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Running,
    Suspended,
    /// Unknown, since signals may still be on their way. When the guard sees this state, it asks
    /// the launcher, and then sets one of the other two.
    Asked,
}

/// What the guard knows of the user's job, for the request that it makes.
pub(crate) struct Suspension {
    state: watch::Sender<JobState>,
    continued: Cell<bool>,
}

impl Suspension {
    pub(crate) fn new() -> Self {
        Self { state: watch::Sender::new(JobState::Running), continued: Cell::new(false) }
    }

    pub(crate) fn state(&self) -> JobState {
        *self.state.borrow()
    }

    pub(crate) fn set(&self, state: JobState) {
        self.state.send_replace(state);
    }

    /// Notes that the job got SIGCONT. It does not count as running yet: `kill %1` sends SIGCONT
    /// after SIGTERM, which the guard has to see first.
    pub(crate) fn continued(&self) {
        self.continued.set(true);
        if self.state() == JobState::Suspended {
            self.set(JobState::Asked);
        }
    }

    /// Whether a SIGCONT has come since the last call. If so, the guard itself may have been
    /// stopped, and have missed its heartbeats.
    pub(super) fn was_continued(&self) -> bool {
        self.continued.take()
    }

    pub(crate) async fn becomes(&self, state: JobState) {
        // The sender lives as long as this.
        let _ = self.state.subscribe().wait_for(|now| *now == state).await;
    }

    /// Finds out whether the job is suspended right now. Setting [`JobState::Asked`] makes the
    /// guard ask the launcher, and this waits for the result.
    pub(crate) async fn is_suspended(&self) -> bool {
        self.set(JobState::Asked);
        let mut state = self.state.subscribe();
        state.wait_for(|now| *now != JobState::Asked).await.is_ok_and(|now| *now == JobState::Suspended)
    }

    pub(super) async fn unless_suspended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Some(done),
                () = self.becomes(JobState::Suspended) => return None,
                // The launcher, our parent, cannot tell us of a SIGSTOP, so look in /proc.
                () = tokio::time::sleep(STOP_INTERVAL) => {
                    if is_parent_stopped() {
                        self.set(JobState::Asked);
                    }
                }
            }
        }
    }

    /// Keeps the lock of a job with `--replace` until the job runs again. It cannot queue a second
    /// time: it would replace newer runs, or run after them.
    ///
    /// # Errors
    /// If others want the lock first.
    pub(super) async fn keep_while_unwanted(&self, client: &Client, held: &Held) -> Result<(), CommandError> {
        // Ends with the name of the first lock that somebody waits for, at any daemon. A failed
        // peek is repeated in the next round.
        let wanted = async {
            loop {
                for name in held.names() {
                    let peeked = client.peek_everywhere(name.as_str()).await;
                    if peeked.is_ok_and(|peeked| peeked.waiters + peeked.waiters_elsewhere > 0) {
                        return name.clone();
                    }
                }
                tokio::time::sleep(PEEK_INTERVAL).await;
            }
        };
        let server = client.server().clone();
        tokio::select! {
            biased;
            lost = held.lost() => Err(CommandError::Lost { server, lost }),
            () = self.becomes(JobState::Running) => Ok(()),
            name = wanted => {
                let message = format!("this run was suspended when its turn came, so {name} went to the next one");
                Err(CommandError::Acquire { server, error: AcquireError::Replaced { message, lock: Some(name) }, cause: None })
            }
        }
    }
}
