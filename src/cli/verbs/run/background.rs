//! Tells the daemon which processes keep the lock after CMD has ended, so that `who` can name them.
//! Under `--ci`, the job's log names them too: the runner cannot end them, as it would otherwise.
//!
//! A process is *detached* if it has closed the job's copy of the connection, as gpg-agent closes
//! all descriptors. It would not keep a lock of flock(1), so its user probably does not expect it
//! to keep this one. If the job has no such copy, or /proc hides the descriptors of a process, it
//! is detached if it has left the job's session (setsid(2)).

use std::fs;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::guarded_lock::GuardedLock;
use crate::base::spawn;
use crate::base::timeout_scale::stretched;
use crate::cli::options::RunOptions;
use crate::cli::process::children;
use crate::cli::process::process_list::{HOLDER_NAME, ProcessHandle};
use crate::cli::process::snapshot::descendants;
use crate::cli::text::{output, sessions};
use distrilock_client::{BackgroundProcess, Client};
use distrilock_protocol::limits::BACKGROUND_PROCESSES_MAX;

/// The pause before the first report. Many processes end within it.
const PAUSE_MIN: Duration = Duration::from_millis(200);

/// The longest pause between two reports, each of which reads all of /proc.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How long a process such as the `tee` of `exec > >(tee log)` may outlive CMD without a remark.
/// Its user needs no `-o`, which would release the lock before that process has finished.
/// The run's end and its timers wait meanwhile, so the time is short.
const LAST_WORDS_TIME: Duration = Duration::from_millis(300);
const LAST_WORDS_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct BackgroundReports(JoinHandle<()>);

/// Prints which processes keep the lock, unless they all end within [`LAST_WORDS_TIME`].
pub(super) async fn announce(lock: &GuardedLock, options: &RunOptions) {
    let deadline = Instant::now() + stretched(LAST_WORDS_TIME);
    // After a loss, the supervisor has to stop them without delay.
    while Instant::now() < deadline && !lock.held().is_lost() {
        if children::none_left_after_reaping() == Ok(true) {
            return;
        }
        sleep(LAST_WORDS_INTERVAL).await;
    }
    let left = descendants();
    // The holder of a script's own `lock` ends a moment after the script's work.
    if left.iter().all(|process| process.is_called(HOLDER_NAME)) {
        return;
    }
    if let Some(processes) = sessions::background_processes(&Reporter::new(lock, options).describe(left)) {
        output::message(&output::escaped(&format!(
            "the command has ended, but the lock is kept by {processes}; to release it when the command ends, add -o"
        )));
    }
}

impl BackgroundReports {
    /// Starts to report. Call this before the guard leaves the job's session.
    pub(super) fn start(lock: &GuardedLock, options: &RunOptions) -> Self {
        Self(spawn::task(Reporter::new(lock, options).run()))
    }

    /// Ends the task, and waits until it has let go of the client.
    pub(super) async fn end(self) {
        self.0.abort();
        let _ = self.0.await;
    }
}

struct Reporter {
    client: Client,
    /// What /proc calls the connection, if the job has inherited a copy.
    connection: Option<PathBuf>,
    /// This process, as it was in the job's session.
    guard: Option<ProcessHandle>,
    hides_names: bool,
}

impl Reporter {
    fn new(lock: &GuardedLock, options: &RunOptions) -> Self {
        let client = lock.acquired.client.clone();
        let mut connection = None;
        if lock.job_inherits_connection {
            connection = fs::read_link(format!("/proc/self/fd/{}", client.connection().as_raw_fd())).ok();
        }
        Self { client, connection, guard: ProcessHandle::this(), hides_names: options.no_argv }
    }

    /// Reports less and less often. It repeats even an unchanged list, which a daemon forgets when
    /// it restarts.
    async fn run(self) {
        let mut pause = PAUSE_MIN;
        loop {
            sleep(pause).await;
            // Either the daemon is too old, or the session has ended, which the supervisor sees.
            if self.client.show_background(self.describe(descendants())).await.is_err() {
                return;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    fn describe(&self, handles: Vec<ProcessHandle>) -> Vec<BackgroundProcess> {
        let mut processes = Vec::new();
        for handle in handles {
            let Some(pid) = handle.pid() else { continue };
            let mut process = BackgroundProcess::default();
            process.pid = pid.as_raw().cast_unsigned();
            process.detached = self.is_detached(handle);
            if !self.hides_names {
                process.name = handle.name().replace(char::is_control, "?");
            }
            processes.push(process);
        }
        // Detached ones come last, so that a shortened list still shows whether there are others.
        processes.sort_by_key(|process| (process.detached, process.pid));
        processes.truncate(BACKGROUND_PROCESSES_MAX);
        processes
    }

    fn is_detached(&self, process: ProcessHandle) -> bool {
        if let Some(connection) = &self.connection
            && let Ok(has_copy) = has_open(process, connection)
        {
            return !has_copy;
        }
        self.guard.is_some_and(|guard| !process.shares_session_with(guard))
    }
}

fn has_open(process: ProcessHandle, target: &Path) -> std::io::Result<bool> {
    for descriptor in fs::read_dir(process.file("fd"))? {
        if fs::read_link(descriptor?.path())? == target {
            return Ok(true);
        }
    }
    Ok(false)
}
