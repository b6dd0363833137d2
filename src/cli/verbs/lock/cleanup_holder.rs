//! The clean-up holder: a process that keeps a lock for the rest of a script's clean-up, when
//! `lock` has to end because the script waits for it (`stuck_wait`). `lock` then exits with status
//! 0, and this process, called `lock-holder`, stays until the script has ended.
//!
//! It has a copy of the connection, but cannot continue the session's TLS or WebSocket. So it sends
//! no heartbeats, and treats anything that arrives as a loss: no request is under way. The daemon
//! keeps a silent session as long as the peer's kernel answers keep-alive probes. The holder
//! notices a loss only if the daemon reports one or closes the connection.
//!
//! Over TLS or WebSocket it cannot say `bye` either. If such a connection goes through a proxy, the
//! daemon takes its end for a break, and a lock delay follows.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::prctl::set_name;
use nix::sys::signal::Signal;
use nix::sys::socket::{MsgFlags, send};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::hold_end::{GivenProcess, HoldEnd, OutputWatch};
use crate::cli::error::CommandError;
use crate::cli::lock::connect::block_on;
use crate::cli::options::LockOptions;
use crate::cli::options::values::OnLost;
use crate::cli::process::exec::own_command;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::readiness::watched;
use distrilock_client::{Client, Server};

/// The first argument that makes a process of our program this holder. Users do not type it.
pub(super) const SUBCOMMAND: &str = "lock:heir";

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
}

/// Starts the holder, which inherits our output and the signals that we block.
pub(super) fn start(client: &Client, options: &LockOptions) -> io::Result<()> {
    let args = HolderArgs {
        pid: options.pid.map(Pid::as_raw),
        until_closed: options.until_closed,
        signal: if let Some(OnLost::Signal(signal)) = options.on_lost { Some(signal as i32) } else { None },
        stop_within: client.stop_within(),
        says_bye: client.lock_delay().is_some() && matches!(client.server(), Server::Tcp(_) | Server::Unix(_)),
    };
    let connection = client.connection().try_clone_to_owned()?;
    own_command(SUBCOMMAND).arg(serde_json::to_string(&args)?).stdin(connection).spawn().map(drop)
}

/// Runs the holder. Its input is the connection. Returns `None` for invalid arguments.
pub(super) fn main(arguments: &[OsString]) -> Option<u8> {
    let args: HolderArgs = serde_json::from_str(arguments.first()?.to_str()?).ok()?;
    let _ = set_name(c"lock-holder");
    // `keep` fails if the process of `--pid` has already ended. Nobody needs the lock or a message
    // then. If it fails for lack of a thread or a descriptor, the lock is released just as
    // silently, although the clean-up may go on.
    let status = block_on(keep(&args)).unwrap_or(status::SYSTEM);
    if args.says_bye && status != status::LOST {
        let _ = send(io::stdin().as_raw_fd(), b"{\"op\":\"bye\"}\n", MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
    }
    Some(status)
}

/// Keeps the connection open until the hold is over or the lock is lost. Returns the exit status.
async fn keep(args: &HolderArgs) -> Result<u8, CommandError> {
    let process = match args.pid {
        Some(pid) => Some(Arc::new(GivenProcess::open(Pid::from_raw(pid))?)),
        None => None,
    };
    let mut hold_end = HoldEnd::of(process.clone(), OutputWatch::from_flag(args.until_closed))
        .map_err(CommandError::system("start a thread that waits"))?;
    let connection = io::stdin().as_fd().try_clone_to_owned().and_then(watched);
    let connection = connection.map_err(CommandError::system("watch the connection"))?;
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
    output::message("the lock may be lost: its daemon has interrupted the script's clean-up");
    // The connection stays open meanwhile, so that nobody else gets the lock before the work has
    // stopped.
    let _ = timeout(args.stop_within, hold_end.wait()).await;
    Ok(status::LOST)
}
