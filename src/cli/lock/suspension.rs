//! A wait whose job is suspended (Ctrl-Z, SIGSTOP). It cannot use the lock, so it must not keep
//! others from it.
//!
//! The guard of `run` is not suspended with its job: it keeps its place in the queue, and hands
//! back a lock that comes meanwhile ([`Suspension`]). With `--sequence` it leaves the queue, since
//! a grant would record the number. `lock` and `run -F` are a single process, which leaves the
//! queue before it stops ([`StopSignals`]); `stop_monitor` does that for it after SIGSTOP.
//!
//! | suspended | what happens |
//! |---|---|
//! | `run`, by Ctrl-Z or SIGSTOP | It keeps its place. If its turn comes, it hands the lock on and later queues again, and its `-w` starts over. |
//! | `run --sequence`, alone or with `--replace=waiting` | It leaves the queue, and later queues again as the latest run of that number. It takes a fifth of a second to notice SIGSTOP. |
//! | any other `run --replace` | If its turn comes, it keeps the lock until somebody waits for it, and then ends with status 79, so that it cannot follow a newer run. Its `--sequence` is recorded. |
//! | `lock`, `run -F`, by Ctrl-Z | It leaves the queue, and later queues again. |
//! | `lock`, `run -F` or `hold`, by SIGSTOP | After 50 ms of waiting it has a child process, which takes it out of the queue, at the latest when its turn comes. It later queues again. Its `--sequence` may be recorded. |
//! | `lock` or `run -F` with `--replace`, unless it is `waiting` with `--sequence`; `lock-guard`, by SIGSTOP | It keeps a lock that it is granted, like a frozen holder. |

use std::cell::Cell;
use std::io;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use crate::cli::error::CommandError;
use crate::cli::process::process_list::is_parent_stopped;
use crate::cli::process::signals::{SignalReader, raise_unblocked, receive};
use distrilock_client::readiness::watched;
use distrilock_client::{AcquireError, Client, Held};

/// How often a suspended job that keeps its lock asks whether others wait for it.
const PEEK_INTERVAL: Duration = Duration::from_millis(500);

/// How often a wait that has to leave the queue polls for SIGSTOP, which sends it no signal.
const STOP_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the user's job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Running,
    Suspended,
    /// The guard has to ask the launcher, the process of `run` that is in the user's job. The state
    /// is unknown until that has answered, since signals may still be on their way.
    Asked,
}

/// What the guard knows of the user's job, for the request that it makes.
pub(crate) struct Suspension {
    state: watch::Sender<JobState>,
    /// Whether the job was continued since [`Suspension::was_continued`] last said so.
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

    /// The job got SIGCONT. `kill %1` sends that after SIGTERM, so it may not be meant to run.
    pub(crate) fn continued(&self) {
        self.continued.set(true);
        if self.state() == JobState::Suspended {
            self.set(JobState::Asked);
        }
    }

    /// Whether the guard itself may have been stopped, and so have missed its heartbeats.
    pub(super) fn was_continued(&self) -> bool {
        self.continued.take()
    }

    /// Waits for this state.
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

    /// Does this work, but drops it if the job is suspended first.
    pub(super) async fn unless_suspended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Some(done),
                () = self.becomes(JobState::Suspended) => return None,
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
                Err(CommandError::Acquire { server, error: AcquireError::Replaced { message, lock: Some(name) } })
            }
        }
    }
}

/// SIGTSTP and SIGCONT, held back for as long as this lives.
pub(crate) struct StopSignals {
    signals: AsyncFd<SignalReader>,
    mask_before: SigSet,
}

impl StopSignals {
    /// Call this before a thread is started, which would take the signals otherwise.
    pub(crate) fn block() -> io::Result<Self> {
        let mask_before = SigSet::thread_get_mask()?;
        let signals = [Signal::SIGTSTP, Signal::SIGCONT].into_iter().filter(|signal| !mask_before.contains(*signal));
        Ok(Self { signals: watched(SignalReader::block_only(&signals.collect())?)?, mask_before })
    }

    /// Waits for a lock. The wait is dropped before this process stops, which closes its
    /// connection, and is begun again afterwards.
    pub(crate) async fn around<T>(self, wait: impl AsyncFn() -> Result<T, CommandError>) -> Result<T, CommandError> {
        loop {
            let mut continued = false;
            let ended = tokio::select! {
                biased;
                stopped = self.until_stopped(&mut continued) => stopped.map(|()| None),
                ended = wait() => Ok(Some(ended)),
            };
            match ended.map_err(CommandError::system("read signals"))? {
                // SIGTSTP came, and the wait is dropped. Stop now; the call returns after SIGCONT.
                None => raise_unblocked(Signal::SIGTSTP).map_err(CommandError::system("stop"))?,
                // We were stopped by SIGSTOP and have missed our heartbeats, so queue again.
                Some(Err(error)) if continued && error.is_outage() => {}
                Some(ended) => return ended,
            }
        }
    }

    /// Waits for SIGTSTP. Sets `continued` if SIGCONT, the only other signal that is read, comes
    /// first.
    async fn until_stopped(&self, continued: &mut bool) -> io::Result<()> {
        while receive(&self.signals).await?.signal != Signal::SIGTSTP {
            *continued = true;
        }
        Ok(())
    }
}

impl Drop for StopSignals {
    fn drop(&mut self) {
        // It fails only for a mask that is not valid (sigprocmask(2)).
        let _ = self.mask_before.thread_set_mask();
    }
}
