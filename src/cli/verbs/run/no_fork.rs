//! `-F`: this process becomes CMD and leaves the connection open, so that the lock lasts as long as
//! any process that inherits it, like a descriptor under flock(1). No process is left to send
//! heartbeats, to notice a loss, or to end CMD.
//!
//! [`report_not_acquired`] and [`empty_stdin`] serve the other kinds of run as well.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsRawFd;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::unistd::dup2_stdin;
use tokio::time::{sleep, timeout};

use super::blocked::BlockedError;
use super::other_host;
use super::plan::RunPlan;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::lock::environment::{DESCRIPTOR, LockEnvironment};
use crate::cli::lock::stop_signals::StopSignals;
use crate::cli::options::RunOptions;
use crate::cli::process::exec::{become_program, make_blocking, make_inheritable, report_not_run};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::job::HoldsUntil;
use distrilock_client::silence::DEADLINE_DEFAULT;
use distrilock_client::{AcquireError, Client, Standing};

/// How long the daemon may take to answer requests that are left over from the wait.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(10);

const SETTLE_INTERVAL: Duration = Duration::from_millis(5);

/// Acquires the lock and becomes CMD. Returns only if that fails.
pub(super) fn main(plan: &RunPlan<'_>) -> ExitCode {
    let RunPlan { options, words, .. } = plan;
    let not_run = block_on(async {
        plan.jitter().await;
        // CMD gets no lock delay: it has no deadline that the daemon could wait for, and it sends
        // no `bye`, so behind a proxy even a normal end would delay the lock. The silence that
        // client.toml allows does not apply to CMD either.
        let builder = Client::builder().without_lock_delay().silence_max(DEADLINE_DEFAULT);
        let locks = plan.locks(builder.enclosing(HoldsUntil::ConnectionIsClosed));
        let wait = async || locks.obtain().await;
        let lock = StopSignals::block().map_err(CommandError::system("wait for signals"))?.around(wait).await?;
        settle(&lock).await?;
        // From here on, nothing is awaited, so nothing is sent.
        let connection = lock.client.connection();
        make_inheritable(connection)
            .and_then(|()| make_blocking(connection))
            .map_err(CommandError::system("pass on the connection"))?;
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        LockEnvironment::held(&lock.client, &lock.held)
            .with(DESCRIPTOR, connection.as_raw_fd().to_string())
            .apply(&mut command);
        if options.no_stdin {
            empty_stdin().map_err(CommandError::system("open /dev/null"))?;
        }
        // This happens inside the runtime, since its end would close the connection.
        Ok(report_not_run(&words[0], &become_program(&mut command, GivenSignals::of_this_process())))
    });
    ExitCode::from(not_run.unwrap_or_else(|error| report_not_acquired(options, &error)))
}

/// Waits until all requests of the wait are answered, and locks that were granted too late are
/// released. Otherwise CMD would read old answers in place of its own, and hold more than its lock.
async fn settle(AcquiredLock { client, held }: &AcquiredLock) -> Result<(), CommandError> {
    let server = client.server().clone();
    let settled = async {
        while !client.is_settled() {
            sleep(SETTLE_INTERVAL).await;
        }
    };
    if timeout(stretched(SETTLE_TIME_MAX), settled).await.is_err() {
        return Err(CommandError::NoAnswer { server, after: stretched(SETTLE_TIME_MAX), so: "the command is not run" });
    }
    match held.standing() {
        Standing::Lost(lost) => Err(CommandError::Lost { server, lost }),
        // A suspect lock is still held, so CMD starts, although nothing ends it if a loss follows.
        Standing::Held | Standing::Suspect(_) => Ok(()),
    }
}

/// Says why the lock could not be acquired, and returns the status for that. Like flock(1), it says
/// nothing if somebody else works under the lock.
pub(super) fn report_not_acquired(options: &RunOptions, error: &CommandError) -> u8 {
    let busy = options.busy_status();
    // Nobody else is doing the job: the lock is paused or in a lock delay, or this host may not use
    // a resource. That is never silent.
    if error.is_closed() || lacks_resource(options, error) {
        return output::report(&BlockedError::new(options, error).into(), busy);
    }
    // The job itself is for other hosts, which is routine.
    if error.is_wrong_host() {
        other_host::report(options, &error.to_string(), error.is_other_domain());
        return status::DONE;
    }
    // Somebody who starts a scheduled job by hand would take silence for a run.
    let explains_skip = options.acquire.verbose || (options.once().is_some() && io::stderr().is_terminal());
    let status = if error.is_busy() && !explains_skip { busy } else { output::report(error, busy) };
    // An outage gets the status that the user has chosen for it. The status for a busy lock may
    // happen to be `UNREACHABLE` too, and must stay.
    let is_outage = status == status::UNREACHABLE && !error.is_busy();
    if is_outage { options.unreachable_status() } else { status }
}

/// Whether this host may not have something that the job needs, as opposed to the job itself.
pub(super) fn lacks_resource(RunOptions { acquire, .. }: &RunOptions, error: &CommandError) -> bool {
    let CommandError::Acquire { error: AcquireError::WrongHost { lock, .. }, .. } = error else { return false };
    // An error that names no lock is about the first NAME.
    let Some(lock) = lock.as_ref().or(acquire.names.0.first()) else { return false };
    // The names of `--any` and a pool are things to choose from, so they count as resources.
    acquire.any || acquire.pool.is(lock) || acquire.resources().any(|resource| resource == lock)
}

/// Makes this process's input, and that of the programs that it starts, end at once.
pub(super) fn empty_stdin() -> io::Result<()> {
    Ok(dup2_stdin(File::open("/dev/null")?)?)
}
