//! The clean-up holder: a process that keeps a lock for the rest of a script's clean-up, when
//! `lock` has to end because the script waits for it (`stuck_wait`). `lock` then exits with status
//! 0, and this process, called `lock-holder`, stays until the script has ended.
//!
//! It has a copy of the connection, but cannot continue the session's TLS or WebSocket. So it sends
//! no heartbeats, and treats anything that arrives as a loss: no request is under way. The daemon
//! keeps a silent session as long as the peer's kernel answers keep-alive probes. Our kernel sends
//! such probes too, and ends the connection if the network is silent.
//!
//! Over TLS or WebSocket it cannot say `bye` either. If such a connection goes through a proxy, the
//! daemon takes its end for a break, and a lock delay follows.

use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::Signal;
use nix::sys::socket::{MsgFlags, send, setsockopt, sockopt};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::hold_end::{GivenProcess, HoldEnd, OutputWatch};
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::connect::block_on;
use crate::cli::options::LockOptions;
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::values::OnLost;
use crate::cli::process::exec::{make_inheritable, take_inherited};
use crate::cli::process::inner::InnerProcess;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::Server;
use distrilock_client::readiness::watched;

/// How long the holder may take to start. Nobody watches the connection meanwhile.
const START_TIME_MAX: Duration = Duration::from_secs(5);

/// The time between keep-alive probes, in seconds. It is the shortest that the kernel takes.
const PROBE_INTERVAL_S: u32 = 1;

/// The shortest silence that counts as a loss: one probe has to be sent and answered within it.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// What `lock` passes to the holder, as JSON in one argument.
#[derive(Serialize, Deserialize)]
struct HolderArgs {
    /// The process of `--pid`, whose end ends the hold.
    pid: Option<i32>,
    until_closed: bool,
    /// The signal that the process `pid` gets after a loss (`--on-lost`).
    signal: Option<i32>,
    /// How long the work may take to stop after a loss.
    stop_within: Duration,
    /// Whether to send `bye` at the end, which spares the lock its lock delay. The holder can write
    /// it only to a plain TCP or Unix connection.
    says_bye: bool,
    /// The pipe into which the holder writes a byte once it has taken the lock over.
    ready: RawFd,
}

/// Starts the holder, which inherits our output and the signals that we block. This blocks until
/// the holder is ready, so that our client sends no further request.
///
/// # Errors
/// If there is no holder. The session is still ours then.
pub(super) fn start(lock: &AcquiredLock, options: &LockOptions) -> io::Result<()> {
    let client = &lock.client;
    if !matches!(client.server(), Server::Unix(_)) {
        probe_network(lock)?;
    }
    let (ready, ready_end) = io::pipe()?;
    make_inheritable(&ready_end)?;
    let args = HolderArgs {
        pid: options.pid.map(Pid::as_raw),
        until_closed: options.until_closed,
        signal: if let Some(OnLost::Signal(signal)) = options.on_lost { Some(signal as i32) } else { None },
        stop_within: client.stop_within(),
        says_bye: client.lock_delay().is_some() && matches!(client.server(), Server::Tcp(_) | Server::Unix(_)),
        ready: ready_end.as_raw_fd(),
    };
    let connection = client.connection().try_clone_to_owned()?;
    let json = serde_json::to_string(&args)?;
    let mut holder = InnerProcess::CleanupHolder { json: &json }.command().stdin(connection).spawn()?;
    drop(ready_end);
    let started = wait_until_ready(ready);
    if started.is_err() {
        let _ = holder.kill();
    }
    started
}

/// Has the kernel end the connection after a silence, while there is still time to stop the work
/// (tcp(7), TCP_USER_TIMEOUT).
fn probe_network(AcquiredLock { client, held }: &AcquiredLock) -> io::Result<()> {
    // The daemon counts `--dead-after` from the answer to its last probe, which it may have sent a
    // third of that time before the silence. Our kernel checks the time only at each probe.
    let kept_for = Duration::from_millis(client.welcome().dead_after_ms) * 2 / 3;
    let before_stop = kept_for.saturating_sub(client.stop_within() + SILENCE_MIN);
    let silence = held.valid_for().min(before_stop).max(SILENCE_MIN);
    let connection = client.connection();
    setsockopt(&connection, sockopt::TcpUserTimeout, &u32::try_from(silence.as_millis()).unwrap_or(u32::MAX))?;
    setsockopt(&connection, sockopt::TcpKeepIdle, &PROBE_INTERVAL_S)?;
    setsockopt(&connection, sockopt::TcpKeepInterval, &PROBE_INTERVAL_S)?;
    setsockopt(&connection, sockopt::KeepAlive, &true)?;
    Ok(())
}

fn wait_until_ready(mut ready: PipeReader) -> io::Result<()> {
    let time = PollTimeout::try_from(stretched(START_TIME_MAX)).unwrap_or(PollTimeout::MAX);
    if poll(&mut [PollFd::new(ready.as_fd(), PollFlags::POLLIN)], time)? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    ready.read_exact(&mut [0]).map_err(|_| io::Error::other("the process that was to keep it has ended"))
}

/// Runs the holder. Its input is the connection. Returns `None` for invalid arguments.
pub(crate) fn main(json: &str) -> Option<u8> {
    let args: HolderArgs = serde_json::from_str(json).ok()?;
    let _ = set_name(c"lock-holder");
    let status = block_on(keep(&args)).unwrap_or_else(|error| output::report(&error, status::BUSY));
    if args.says_bye && status == status::DONE {
        let _ = send(io::stdin().as_raw_fd(), b"{\"op\":\"bye\"}\n", MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
    }
    Some(status)
}

/// Keeps the connection open until the hold is over or the lock is lost. Returns the exit status.
/// It fails only before it has taken the lock over.
async fn keep(args: &HolderArgs) -> Result<u8, CommandError> {
    let process = match args.pid.map(Pid::from_raw).map(GivenProcess::open) {
        Some(Ok(process)) => Some(Arc::new(process)),
        // The script has ended meanwhile, so nobody needs the lock.
        Some(Err(CommandError::Usage(UsageError::NoProcess(_)))) => {
            take_over(args)?;
            return Ok(status::DONE);
        }
        Some(Err(error)) => return Err(error),
        None => None,
    };
    let mut hold_end = HoldEnd::new(process.clone(), OutputWatch::from_flag(args.until_closed))
        .map_err(CommandError::system("start a thread that waits"))?;
    let connection = io::stdin().as_fd().try_clone_to_owned().and_then(watched);
    let connection = connection.map_err(CommandError::system("watch the connection"))?;
    take_over(args)?;
    tokio::select! {
        biased;
        () = hold_end.wait() => return Ok(status::DONE),
        _ = connection.readable() => {}
    }
    if let Some(process) = process
        && let Some(Ok(signal)) = args.signal.map(Signal::try_from)
    {
        process.signal(signal);
    }
    output::message("the lock may be lost: its daemon or the network has interrupted the script's clean-up");
    // The connection stays open meanwhile, so that nobody else gets the lock before the work has
    // stopped.
    let _ = timeout(args.stop_within, hold_end.wait()).await;
    Ok(status::LOST)
}

/// Tells `lock` that it may end.
fn take_over(args: &HolderArgs) -> Result<(), CommandError> {
    let told = take_inherited(args.ready, File::options().write(true)).and_then(|mut ready| ready.write_all(&[0]));
    told.map_err(CommandError::system("take the lock over"))
}
