//! The lock while CMD runs. Only the connection that holds a lock can prove it to be real, and that
//! connection is the guard's. So the guard proves it for every process that connects to its socket
//! (`distrilock verify`).

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{Pid, Uid};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::once::record::DueRun;
use crate::base::spawn;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::environment::{LockEnvironment, PERIOD};
use crate::cli::lock::guard_socket::{self, GuardAddress, STILL_ASKING, STILL_ASKING_INTERVAL, VerifyAnswer};
use crate::cli::lock::stop_time::StopClock;
use crate::cli::process::children;
use crate::cli::process::process_list::is_descendant;
use crate::cli::status;
use distrilock_client::silence::deadline_to_outlast;
use distrilock_client::{Held, LostError, Standing};

/// The pause after a failed accept, for example when descriptors run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// How long [`GuardedLock::confirm`] still waits for each answer of the daemon once it has learned
/// of a loss. A revocation can arrive just before the first.
const ANSWER_AFTER_LOSS: Duration = Duration::from_millis(500);

/// How many queries wait for the next answer: more than a command asks at once.
const QUERIES_MAX: usize = 64;

pub(super) struct GuardedLock {
    pub(super) acquired: Arc<AcquiredLock>,
    verify_socket: Option<VerifySocket>,
    /// Says after a loss how much time the job has to stop.
    pub(super) clock: StopClock,
    /// Whether CMD gets a copy of the connection. If so, the session is restricted to requests
    /// about what it holds (`Guard::restrict_for_job` in `guard`).
    pub(super) job_inherits_connection: bool,
    /// The run of a scheduled job, whose end has to be recorded.
    pub(super) due_run: Option<DueRun>,
}

/// What a release does to the lock delay that follows a broken connection.
#[derive(Clone, Copy)]
pub(super) enum OwnDelay {
    /// Let it run. This is always safe, and necessary if some of the job may still be working.
    Keep,
    /// End it early: nothing of the job is left.
    End,
}

struct VerifySocket {
    address: GuardAddress,
    task: JoinHandle<()>,
}

impl GuardedLock {
    /// Starts to answer the queries of `distrilock verify`. If the socket cannot be opened, CMD
    /// still runs, but cannot verify its lock.
    pub(super) fn new(lock: AcquiredLock, job_inherits_connection: bool, due_run: Option<DueRun>) -> Self {
        let lock = Arc::new(lock);
        let verify_socket = listen().ok().map(|(address, listener)| VerifySocket {
            address,
            task: spawn::task(answer_all(listener, Arc::clone(&lock))),
        });
        Self { acquired: lock, verify_socket, clock: StopClock::start(), job_inherits_connection, due_run }
    }

    pub(super) fn held(&self) -> &Held {
        &self.acquired.held
    }

    /// Pings the daemon to learn whether the session has lasted until now. The supervisor calls
    /// this when CMD has exited with 0, before it reports a success: the daemon may already have
    /// revoked and ended the session, and the news may not have arrived yet.
    ///
    /// If the daemon is silent, the lock counts as lost at the session's deadline, which ends the
    /// wait.
    ///
    /// # Errors
    /// If others may have had the lock.
    pub(super) async fn confirm(&self) -> Result<(), LostError> {
        let mut answer = pin!(self.acquired.client.ping());
        let answer = tokio::select! {
            biased;
            answer = &mut answer => answer,
            // After a loss, wait only briefly: processes that CMD has left behind must be stopped
            // before others get the lock.
            lost = self.held().lost() => timeout(ANSWER_AFTER_LOSS, answer).await.map_err(|_| lost)?,
        };
        match (answer, self.held().standing()) {
            // A revoked or replaced session keeps its locks until the daemon ends it, which it has
            // not. But the revocation hides any later loss in the storage, so ask about that.
            (Ok(()), Standing::Lost(lost @ (LostError::Revoked { .. } | LostError::Replaced { .. }))) => {
                match timeout(ANSWER_AFTER_LOSS, self.acquired.client.verify_all()).await {
                    Ok(Ok(())) => Ok(()),
                    Ok(Err(_)) | Err(_) => Err(lost),
                }
            }
            (_, Standing::Lost(lost)) => Err(lost),
            // When the connection ends, the client marks the lock as lost before it fails the ping.
            // So an error here is the daemon's refusal, which shows that the session lives.
            (_, Standing::Held | Standing::Suspect(_)) => Ok(()),
        }
    }

    pub(super) fn environment(&self) -> LockEnvironment {
        let mut environment = LockEnvironment::held(&self.acquired.client, &self.acquired.held);
        if let Some(key) = self.due_run.as_ref().and_then(DueRun::key) {
            environment = environment.with(PERIOD, key.to_owned());
        }
        match &self.verify_socket {
            Some(socket) => environment.with(guard_socket::VARIABLE, socket.address.variable()),
            None => environment,
        }
    }

    /// Releases the lock although CMD has not started. A scheduled job stays due.
    pub(super) async fn release_unused(self) {
        if let Some(due_run) = &self.due_run {
            due_run.record_not_started(&self.acquired.client).await;
        }
        // The exec shim becomes CMD if it is left alive.
        let has_stopped = children::none_left_after_reaping() == Ok(true);
        self.release(if has_stopped { OwnDelay::End } else { OwnDelay::Keep }).await;
    }

    pub(super) async fn release(self, own_delay: OwnDelay) {
        if let Some(socket) = self.verify_socket {
            socket.task.abort();
            let _ = socket.task.await;
        }
        // The release needs the only reference, which is why the task above had to end first.
        let Some(lock) = Arc::into_inner(self.acquired) else { return };
        match own_delay {
            OwnDelay::Keep => lock.release().await,
            OwnDelay::End => lock.release_stopped(async |_| {}).await,
        }
    }
}

/// Listens at an address that no other guard has.
fn listen() -> io::Result<(GuardAddress, UnixListener)> {
    let unique = format!("{}-{:x}", Pid::this(), rand::random::<u64>());
    let address = GuardAddress::new(Uid::effective().as_raw(), &unique);
    let listener = address.listen()?;
    listener.set_nonblocking(true)?;
    Ok((address, UnixListener::from_std(listener)?))
}

/// Answers everyone who may ask. An answer must come from a request to the daemon that was sent
/// after the query arrived. So queries that arrive during one request are collected, and share the
/// next one. Beyond [`QUERIES_MAX`], they stay in the socket's queue.
async fn answer_all(listener: UnixListener, lock: Arc<AcquiredLock>) {
    let owner = Uid::effective();
    // Under `--silence-max`, the daemon's answer may take longer than a query waits by itself.
    let patience = lock.client.silence_to_outlast().map_or(Duration::ZERO, deadline_to_outlast);
    let mut waiting: Vec<UnixStream> = Vec::new();
    loop {
        if waiting.is_empty() {
            waiting.extend(next_query(&listener, owner).await);
            continue;
        }
        // From here on, the daemon's answer is about all of these.
        let asked = std::mem::take(&mut waiting);
        let mut answer = pin!(verify(&lock));
        let patient_until = Instant::now() + patience;
        let mut remind_at = Instant::now() + STILL_ASKING_INTERVAL;
        let answer = loop {
            tokio::select! {
                answer = &mut answer => break answer,
                query = next_query(&listener, owner), if waiting.len() < QUERIES_MAX => waiting.extend(query),
                () = sleep_until(remind_at), if remind_at < patient_until => {
                    remind_at = Instant::now() + STILL_ASKING_INTERVAL;
                    for stream in asked.iter().chain(&waiting) {
                        let _ = nix::unistd::write(stream, STILL_ASKING);
                    }
                }
            }
        };
        for stream in asked {
            send(&stream, &answer);
        }
    }
}

/// Waits for a query. Returns `None` if the accept fails, or if the caller may not ask. Another
/// user's process may ask only if CMD has started it, as with su(1).
async fn next_query(listener: &UnixListener, owner: Uid) -> Option<UnixStream> {
    let Ok((stream, _)) = listener.accept().await else {
        sleep(ACCEPT_RETRY).await;
        return None;
    };
    let peer = stream.peer_cred().ok()?;
    let descends = || peer.pid().is_some_and(|pid| is_descendant(Pid::from_raw(pid)) == Some(true));
    if peer.uid() == owner.as_raw() || Uid::from_raw(peer.uid()).is_root() || descends() {
        return Some(stream);
    }
    let message = format!(
        "only the command that holds the lock, user {owner}, who started it, and root may ask whether it is held"
    );
    send(&stream, &VerifyAnswer { status: status::DENIED, message });
    None
}

/// Sends an answer without waiting: a line fits into the buffer of a new socket.
fn send(stream: &UnixStream, answer: &VerifyAnswer) {
    let line = serde_json::to_string(answer).expect("a number and a text are JSON") + "\n";
    // Write directly: tokio's `try_write` would fail until the stream has been polled as writable.
    let _ = nix::unistd::write(stream, line.as_bytes());
}

async fn verify(AcquiredLock { client, held }: &AcquiredLock) -> VerifyAnswer {
    let server = client.server().clone();
    let error = match (held.verify().await, held.standing()) {
        (_, Standing::Lost(lost)) => CommandError::Lost { server, lost },
        (Ok(()), _) => return VerifyAnswer { status: status::DONE, message: String::new() },
        (Err(error), _) => CommandError::Request { server, error },
    };
    VerifyAnswer { status: error.status(status::BUSY), message: error.to_string() }
}
