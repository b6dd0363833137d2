//! `distrilock hold`: a lock as a unit of systemd, `distrilock-hold@NAME.service`. The unit is
//! activating while it waits, active while it holds, and failed when the lock is lost. Services
//! that are bound to it (`BindsTo=`) run only where it is active.
//!
//! ```text
//!  waiting --granted--> succeeding --READY=1--> holding --loss, SIGTERM--> ending --> released
//!     ^                                                                       |
//!     +------------------------- Restart= of the unit -----------------------+
//! ```
//!
//! - `succession` waits while services of the last holder may still run.
//! - `ending` stops the bound services, and keeps the connection until nothing of them is left.
//! - `stored_connection` keeps the lock that long even if this process is killed.
//!
//! docs/internals/decisions/0028 has the reasons.

mod ending;
mod stored_connection;
mod succession;

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::base::clock::millis;
use crate::base::spawn;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::{AcquiredLock, LastDaemon, acquire};
use crate::cli::lock::connect::block_on;
use crate::cli::lock::environment::LockEnvironment;
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::stop_time::{self, StopClock};
use crate::cli::lock::waiting::Audience;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{HoldOptions, ServerOptions};
use crate::cli::process::units;
use crate::cli::status;
use crate::cli::text::output::{duration, escaped, message};
use crate::systemd::notify::{Notifier, watchdog_interval};
use distrilock_client::{Client, Standing};

/// The pause after a daemon could not be reached, or went away.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn main(options: &HoldOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    options.acquire.check()?;
    if options.acquire.replace.is_some() {
        return Err(UsageError::HoldReplaces.into());
    }
    if options.after_kill {
        return block_on(async {
            ending::after_kill(options).await?;
            stored_connection::remove(&Notifier::from_env().map_err(CommandError::system("notify systemd"))?);
            Ok(status::DONE)
        });
    }
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Err(
            UsageError::NoService { names: options.acquire.names.typed(), locks: options.acquire.typed() }.into()
        );
    }
    // If the previous process left its connection with systemd, close both copies: the one that we
    // have inherited, and the one in the store. Either would keep the old lock held.
    let has_leftover = stored_connection::close_leftover();
    let notifier = Arc::new(Notifier::from_env().map_err(CommandError::system("notify systemd"))?);
    if has_leftover {
        stored_connection::remove(&notifier);
    }
    let hold = UnitHolder { options, servers, notifier, names: options.acquire.names.shown() };
    block_on(hold.run())
}

/// The process of one unit, from its wait to its release.
struct UnitHolder<'a> {
    options: &'a HoldOptions,
    servers: &'a ServerOptions,
    notifier: Arc<Notifier>,
    names: String,
}

impl UnitHolder<'_> {
    async fn run(&self) -> Result<u8, CommandError> {
        let mut stop = signal(SignalKind::terminate()).map_err(CommandError::system("wait for signals"))?;
        let lock = tokio::select! {
            biased;
            _ = stop.recv() => return Ok(status::DONE),
            lock = self.wait() => lock?,
        };
        self.ping_watchdog();
        let clock = StopClock::start();
        // No bound service runs before `ready` below, so an early return may simply drop the lock.
        tokio::select! {
            biased;
            _ = stop.recv() => return Ok(status::DONE),
            lost = lock.lost() => return Err(lost),
            // If this is cut short, the mark that it has written stays, and the next holder waits.
            prepared = self.prepare_services(&lock) => prepared?,
        }
        write_environment(&lock).map_err(CommandError::system("write to $RUNTIME_DIRECTORY"))?;
        stored_connection::store(&self.notifier, &lock.client);
        // Only now does systemd start the bound services.
        self.notifier.ready();
        let lost = self.guard(&lock, &mut stop).await;
        self.notifier.stopping();
        if let Some(lost) = &lost {
            self.status(&format!("{} is lost: {lost}; stopping the services that are bound to it", self.names));
        }
        // The connection, and so the lock, stays until the services are gone.
        let stopped = ending::stop_bound(&lock, &clock, self.options).await;
        stored_connection::remove(&self.notifier);
        let server = lock.client.server().clone();
        if let Err(error) = stopped {
            // The services may still run. Skip `succession::end`, so that the next holder waits. It
            // waits only for the stop time, whether or not they end by then. Do not use
            // `release_stopped` either, which would end the lock delay of a broken connection.
            lock.release().await;
            let Some(lost) = lost else { return Err(error.into()) };
            message(&escaped(&error.to_string()));
            return Err(CommandError::Lost { server, lost });
        }
        // Even a kicked session still holds the lock, so it can spare the next holder its wait.
        lock.release_stopped(async |lock| succession::end(lock, self.options).await).await;
        match lost {
            Some(lost) => Err(CommandError::Lost { server, lost }),
            None => Ok(status::DONE),
        }
    }

    /// Waits until the last holder's services have ended, and sees to it that ours will start.
    async fn prepare_services(&self, lock: &AcquiredLock) -> Result<(), CommandError> {
        succession::begin(lock, self.options, |text| self.status(text)).await?;
        // `systemctl stop` of a bound service cancels its queued start on a host that waits, which
        // would then hold the lock in vain.
        let unit = self.options.unit.clone();
        if let Ok(Err(error)) = spawn_blocking(move || units::restore_cancelled_starts(&unit)).await {
            message(&escaped(&format!("cannot make sure that the bound services start: {error}")));
        }
        Ok(())
    }

    /// Sets the line that `systemctl status` shows.
    fn status(&self, text: &str) {
        self.notifier.status(&escaped(text));
    }

    /// Waits for the lock as long as it takes: a daemon that is away, or goes away meanwhile, is
    /// tried again. So is one whose lock directory fails (`status::SYSTEM`).
    async fn wait(&self) -> Result<AcquiredLock, CommandError> {
        let status = |text: &str| self.status(text);
        let builder = stop_time::declare(Client::builder(), self.options.kill_after);
        let plan = LockPlan::new(&self.options.acquire, self.servers, builder, Some(&self.options.unit));
        let plan = LockPlan { audience: Audience::ServiceManager(&status), ..plan };
        let acquire = async |client, limit| acquire(client, &plan, &limit).await;
        let mut last_error = String::new();
        let mut last = LastDaemon::default();
        loop {
            let error = match plan.attempt(&mut plan.start_limit(), &mut last, &acquire).await {
                Err(error) if [status::UNREACHABLE, status::SYSTEM].contains(&error.status(status::BUSY)) => error,
                // The lock's list of hosts may be changed to include this one.
                Err(error) if error.is_wrong_host() => error,
                ended => return ended,
            };
            let text = error.to_string();
            self.status(&format!("cannot wait for {}: {text}", self.names));
            if text != last_error {
                message(&escaped(&format!("{text}; trying again")));
                last_error = text;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Keeps the lock, and says how it stands. Returns why it was lost, or `None` if the unit has
    /// to stop.
    async fn guard(&self, lock: &AcquiredLock, stop: &mut Signal) -> Option<distrilock_client::LostError> {
        let mut standing = lock.held.standing();
        loop {
            match &standing {
                Standing::Held => self.status(&format!("holding {}, by {}", self.names, lock.client.server())),
                Standing::Suspect(_) => {
                    let left = millis(lock.held.valid_for());
                    let text = "the daemon cannot reach its lock directory; the lock is lost in";
                    self.status(&format!("holding {}, but {text} {}", self.names, duration(left)));
                }
                Standing::Lost(lost) => return Some(lost.clone()),
            }
            standing = tokio::select! {
                _ = stop.recv() => return None,
                standing = lock.held.changed(&standing) => standing,
            };
        }
    }

    /// From now on, systemd ends this process if it hangs, and with it the bound services.
    fn ping_watchdog(&self) {
        let Some(interval) = watchdog_interval() else { return };
        let notifier = Arc::clone(&self.notifier);
        spawn::task(async move {
            loop {
                notifier.watchdog();
                sleep(interval).await;
            }
        });
    }
}

/// Writes the variables of the lock into a file that bound services can have as `EnvironmentFile=`.
fn write_environment(AcquiredLock { client, held }: &AcquiredLock) -> io::Result<()> {
    let Some(directory) = std::env::var_os("RUNTIME_DIRECTORY") else { return Ok(()) };
    fs::write(PathBuf::from(directory).join("environment"), LockEnvironment::held(client, held).to_file())
}
