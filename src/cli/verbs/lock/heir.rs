//! The process that keeps a lock for the rest of a script's clean-up, when `lock` has to end since
//! the script waits for it (`stuck_wait`). `lock` then exits with status 0, and this process,
//! called `lock-holder`, stays until the script has ended.
//!
//! It has a copy of the connection, but cannot continue the session's TLS or WebSocket. So it sends
//! no heartbeats, and takes anything that arrives for a loss: no request is under way. It notices a
//! loss only if the daemon reports one or closes the connection. Over TLS or WebSocket through a
//! proxy, a lock delay follows its end.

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

use super::hold_end::{GivenProcess, HoldEnd};
use crate::cli::error::CommandError;
use crate::cli::lock::connect::block_on;
use crate::cli::options::LockOptions;
use crate::cli::options::values::OnLost;
use crate::cli::process::exec::own_command;
use crate::cli::status;
use crate::cli::text::output;
use distrilock_client::readiness::watched;
use distrilock_client::{Client, Server};

/// The first argument that makes a process of our program the heir. Users do not type it.
pub(super) const WORD: &str = "lock:heir";

/// What the heir has to know.
#[derive(Serialize, Deserialize)]
struct Will {
    pid: Option<i32>,
    until_closed: bool,
    /// The signal for that process after a loss.
    signal: Option<i32>,
    stop_within: Duration,
    /// Whether the daemon waits for a bye, and the heir can say it.
    says_bye: bool,
}

/// Starts the heir, which inherits our output and the signals that we block.
pub(super) fn start(client: &Client, options: &LockOptions) -> io::Result<()> {
    let will = Will {
        pid: options.pid.map(Pid::as_raw),
        until_closed: options.until_closed,
        signal: if let Some(OnLost::Signal(signal)) = options.on_lost { Some(signal as i32) } else { None },
        stop_within: client.stop_within(),
        says_bye: client.lock_delay().is_some() && matches!(client.server(), Server::Tcp(_) | Server::Unix(_)),
    };
    let connection = client.connection().try_clone_to_owned()?;
    own_command(WORD).arg(serde_json::to_string(&will)?).stdin(connection).spawn().map(drop)
}

/// The heir. Its input is the connection. Returns `None` for invalid arguments.
pub(super) fn main(arguments: &[OsString]) -> Option<u8> {
    let will: Will = serde_json::from_str(arguments.first()?.to_str()?).ok()?;
    let _ = set_name(c"lock-holder");
    // It fails if the process has ended meanwhile, and then nobody needs the lock or a message.
    let status = block_on(keep(&will)).unwrap_or(status::SYSTEM);
    if will.says_bye && status != status::LOST {
        let _ = send(io::stdin().as_raw_fd(), b"{\"op\":\"bye\"}\n", MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
    }
    Some(status)
}

async fn keep(will: &Will) -> Result<u8, CommandError> {
    let process = will.pid.map(Pid::from_raw).map(GivenProcess::open).transpose()?.map(Arc::new);
    let mut hold_end =
        HoldEnd::of(process.clone(), will.until_closed).map_err(CommandError::system("start a thread that waits"))?;
    let connection = io::stdin().as_fd().try_clone_to_owned().and_then(watched);
    let connection = connection.map_err(CommandError::system("watch the connection"))?;
    tokio::select! {
        biased;
        () = hold_end.wait() => return Ok(status::DONE),
        _ = connection.readable() => {}
    }
    if let Some(process) = process
        && let Some(Ok(signal)) = will.signal.map(Signal::try_from)
    {
        process.signal(signal);
    }
    output::message("the lock may be lost: its daemon has interrupted the script's clean-up");
    // The connection stays open meanwhile, so that nobody else gets the lock before the work has
    // stopped.
    let _ = timeout(will.stop_within, hold_end.wait()).await;
    Ok(status::LOST)
}
