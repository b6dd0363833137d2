//! Stops the services that are bound to the lock. systemd begins to stop them when this unit stops
//! or this process dies. This module adds a deadline: once the lock is lost, nothing of them is
//! left after `--kill-after`, whatever their own settings say.

use std::cell::OnceCell;
use std::future::Future;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::cli::error::VerbError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::stop_time::{self, StopClock};
use crate::cli::options::HoldOptions;
use crate::cli::process::units;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use distrilock_client::shell;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long the service manager is asked again if it fails: it may be restarting, as it does for
/// `systemctl daemon-reexec`.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

/// The service manager does not say that the bound services have ended. `UnitHolder::run` then
/// releases the lock all the same, and the next holder waits only for the stop time.
#[derive(Debug, thiserror::Error)]
#[error(
    "the services that are bound to this unit may still run; check with: systemctl list-dependencies --reverse {0}"
)]
pub(super) struct NotStoppedError(String);

impl VerbError for NotStoppedError {
    fn status(&self) -> Option<u8> {
        Some(status::SYSTEM)
    }
}

/// Stops the bound services, and returns when nothing of them is left. As long as the lock is held,
/// they have as much time as their units say.
pub(super) async fn stop_bound(
    lock: &AcquiredLock,
    clock: &StopClock,
    options: &HoldOptions,
) -> Result<(), NotStoppedError> {
    let kill_after = stop_time::kill_after(options.kill_after, Some(lock.client.stop_within()));
    // The deadline starts only with a loss. It comes after `kill_after`, or sooner if the time that
    // the loss leaves us is over.
    let deadline = async {
        let lost = lock.held.lost().await;
        let _ = timeout(kill_after, clock.after(&lost).over(&lock.held)).await;
    };
    end_bound(&options.unit, deadline).await
}

/// Runs as `ExecStopPost=`, and stops the bound services if this unit's process was killed. If that
/// process exited by itself, which systemd says in `$EXIT_CODE`, it has already stopped them, or
/// has given up on that ([`NotStoppedError`]).
pub(super) async fn after_kill(options: &HoldOptions) -> Result<(), NotStoppedError> {
    if std::env::var_os("EXIT_CODE").is_some_and(|code| code == "exited") {
        return Ok(());
    }
    end_bound(&options.unit, sleep(stop_time::kill_after(options.kill_after, None))).await
}

/// Stops what is bound to the unit, and kills what is left of it when the time is over.
async fn end_bound(unit: &str, deadline: impl Future<Output = ()>) -> Result<(), NotStoppedError> {
    // `stop` puts the bound units here once it knows them, if there are any. `kill_at_deadline`
    // runs beside it, and reads them.
    let bound = OnceCell::new();
    let is_stopped = tokio::select! {
        is_stopped = stop(unit, &bound) => is_stopped,
        never = kill_at_deadline(&bound, deadline) => match never {},
    };
    // Some units leave processes behind when they stop (KillMode=).
    let is_killed = match bound.into_inner() {
        Some(bound) => with_retries(&format!("kill {}", bound.join(", ")), move || units::kill(&bound)).await.is_some(),
        None => true,
    };
    if is_stopped && is_killed { Ok(()) } else { Err(NotStoppedError(shell::word(unit).into_owned())) }
}

/// Finds the units that stop with this one, puts them into `bound`, and stops them. Returns false
/// if the service manager has failed.
async fn stop(unit: &str, bound: &OnceCell<Vec<String>>) -> bool {
    let unit = unit.to_owned();
    let found = with_retries("see which services are bound to this unit", move || units::stopped_with(&unit)).await;
    let Some(found) = found else { return false };
    if found.is_empty() {
        return true;
    }
    let found = bound.get_or_init(|| found).clone();
    with_retries(&format!("stop {}", found.join(", ")), move || units::stop(&found)).await.is_some()
}

/// Kills the units at the deadline, or as soon after it as they are known. Killing may fail, so
/// this repeats it and never returns: the caller drops it once the units have stopped.
async fn kill_at_deadline(bound: &OnceCell<Vec<String>>, deadline: impl Future<Output = ()>) -> ! {
    deadline.await;
    let bound = loop {
        match bound.get() {
            Some(bound) => break bound,
            None => sleep(RETRY_INTERVAL).await,
        }
    };
    message(&escaped(&format!("killing {}: the lock is lost, and its time is over", bound.join(", "))));
    let mut has_complained = false;
    loop {
        let units = bound.clone();
        if let Ok(Err(error)) = spawn_blocking(move || units::kill(&units)).await
            && !has_complained
        {
            has_complained = true;
            message(&escaped(&format!("cannot kill {}: {error}", bound.join(", "))));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the service manager for something, and again if that fails. It may be slow, and heartbeats
/// have to go on, so a thread of its own does this. Returns `None` if it keeps failing.
async fn with_retries<T: Send + 'static>(what: &str, ask: impl Fn() -> io::Result<T> + Send + 'static) -> Option<T> {
    let what = what.to_owned();
    let attempts = spawn_blocking(move || {
        let began = Instant::now();
        let mut last_error = String::new();
        loop {
            let error = match ask() {
                Ok(answer) => return Some(answer),
                Err(error) => error.to_string(),
            };
            if error != last_error {
                message(&escaped(&format!("cannot {what}: {error}")));
                last_error = error;
            }
            if began.elapsed() >= RETRY_TIME_MAX {
                return None;
            }
            thread::sleep(RETRY_INTERVAL);
        }
    });
    attempts.await.ok().flatten()
}
