//! Stopping the services that are bound to the lock. systemd begins to stop them when it is told
//! that this unit stops, or when this process dies. What is added here is an end to it: when the
//! lock is lost, nothing of them is left after `--kill-after`, whatever their own settings say.

use std::cell::OnceCell;
use std::convert::Infallible;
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

/// The pause before the service manager is asked again.
const PAUSE: Duration = Duration::from_millis(500);

/// How long the service manager is asked again if it fails: it may be starting itself anew, as
/// `systemctl daemon-reexec` makes it do.
const PATIENCE: Duration = Duration::from_secs(60);

/// The service manager does not say that the bound services have ended.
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
    let time = async {
        let lost = lock.held.lost().await;
        let _ = timeout(kill_after, clock.after(&lost).over(&lock.held)).await;
    };
    end_bound(&options.unit, time).await
}

/// Stops the bound services if this unit's process was killed. Otherwise it has done so itself.
pub(super) async fn after_kill(options: &HoldOptions) -> Result<(), NotStoppedError> {
    if std::env::var_os("EXIT_CODE").is_some_and(|code| code == "exited") {
        return Ok(());
    }
    end_bound(&options.unit, sleep(stop_time::kill_after(options.kill_after, None))).await
}

/// Stops what is bound to the unit, and kills what is left of it when the time is over.
async fn end_bound(unit: &str, time: impl Future<Output = ()>) -> Result<(), NotStoppedError> {
    let bound = OnceCell::new();
    let stopped = tokio::select! {
        stopped = stop(unit, &bound) => stopped,
        never = kill_late(&bound, time) => match never {},
    };
    // Some units leave processes behind when they stop (KillMode=).
    let killed = match bound.into_inner() {
        Some(bound) => insist(&format!("kill {}", bound.join(", ")), move || units::kill(&bound)).await,
        None => Some(()),
    };
    stopped.and(killed).ok_or_else(|| NotStoppedError(shell::word(unit).into_owned()))
}

/// Stops the units that stop with this one, if there are any, and says which they are. `None` if
/// the service manager has not done that.
async fn stop(unit: &str, bound: &OnceCell<Vec<String>>) -> Option<()> {
    let unit = unit.to_owned();
    let found = insist("see which services are bound to this unit", move || units::stopped_with(&unit)).await?;
    if found.is_empty() {
        return Some(());
    }
    let found = bound.get_or_init(|| found).clone();
    insist(&format!("stop {}", found.join(", ")), move || units::stop(&found)).await
}

/// Kills the units when the time is over, as soon as it is known which they are. Since that may
/// fail as well, it is repeated until they have stopped.
async fn kill_late(bound: &OnceCell<Vec<String>>, time: impl Future<Output = ()>) -> Infallible {
    time.await;
    let bound = loop {
        match bound.get() {
            Some(bound) => break bound,
            None => sleep(PAUSE).await,
        }
    };
    message(&escaped(&format!("killing {}: the lock is lost, and its time is over", bound.join(", "))));
    let mut has_complained = false;
    loop {
        let units = bound.clone();
        if let Ok(Err(error)) = spawn_blocking(move || units::kill(&units)).await
            && !std::mem::replace(&mut has_complained, true)
        {
            message(&escaped(&format!("cannot kill {}: {error}", bound.join(", "))));
        }
        sleep(PAUSE).await;
    }
}

/// Asks the service manager for something, and again if that fails. It may be slow, and heartbeats
/// have to go on, so a thread of its own does this.
async fn insist<T: Send + 'static>(what: &str, ask: impl Fn() -> io::Result<T> + Send + 'static) -> Option<T> {
    let what = what.to_owned();
    let insisting = spawn_blocking(move || {
        let began = Instant::now();
        let mut complaint = String::new();
        loop {
            let error = match ask() {
                Ok(answer) => return Some(answer),
                Err(error) => error.to_string(),
            };
            if error != complaint {
                message(&escaped(&format!("cannot {what}: {error}")));
                complaint = error;
            }
            if began.elapsed() >= PATIENCE {
                return None;
            }
            thread::sleep(PAUSE);
        }
    });
    insisting.await.ok().flatten()
}
