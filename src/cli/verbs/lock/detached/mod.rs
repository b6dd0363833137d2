//! The forms of `lock` that return when the script has the lock: `--fd` and `--until-exit`.
//!
//! ```text
//!  the script's shell
//!      |  waits for the command, as for any other
//!      v
//!  this command    ends when the holder says how the request has ended
//!      |
//!      v
//!  holder          acquires; then leaves the session, and stays until the work has ended
//! ```
//!
//! The holder is no child of the shell, so `wait` does not wait for it.
//!
//! - `holder` is that process up to the grant, and `hold` from then on.
//! - `holder_socket` is how later commands of the script reach it.
//! - `work` is what the lock is held for: a `descriptor`, or a script (`until_exit`).

mod descriptor;
mod error;
mod hold;
pub(super) mod holder;
mod holder_socket;
mod until_exit;
mod work;

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;

use super::outcome::report;
use crate::cli::error::CommandError;
use crate::cli::options::{LockOptions, ServerOptions};
use crate::cli::process::descriptor_passing;
use crate::cli::process::inner::InnerProcess;
use crate::cli::process::process_list::HOLDER_NAME;
use crate::cli::status;
pub(in crate::cli::verbs) use descriptor::verify::verify as verify_descriptor;
use error::HolderError;

/// Starts the holder with these arguments of the command, and returns the status that it sends. A
/// signal ends this process as it would end flock(1), and the holder then gives up its wait.
pub(super) fn lock(options: &LockOptions, arguments: &[OsString]) -> Result<u8, CommandError> {
    // Check this first: if the number is not open, one of our own sockets could get it.
    if let Some(number) = options.fd
        && let Err(error) = descriptor::check_open(number)
    {
        return report(options, Err(error.into()));
    }
    let start = || {
        let (link, holders_end) = UnixStream::pair()?;
        if let Some(number) = options.fd {
            // The 0 is the byte that carries the descriptor. The holder ignores it.
            descriptor_passing::send(link.as_raw_fd(), number, 0)?;
        }
        let mut command = InnerProcess::Holder { line: arguments }.command();
        command.arg0(HOLDER_NAME).stdin(OwnedFd::from(holders_end));
        io::Result::Ok((link, command.spawn()?))
    };
    let (mut link, mut holder) = start().map_err(CommandError::system("start the process that holds the lock"))?;
    let mut reported = [0];
    if link.read_exact(&mut reported).is_err() {
        return Err(HolderError::Killed.into());
    }
    if reported[0] != status::DONE {
        // The holder is exiting. Wait for it, so that it is gone when the script continues.
        let _ = holder.wait();
    }
    Ok(reported[0])
}

/// `--unlock`. A holder answers only after it has released its lock. If no holder is found, that is
/// an error for `--until-exit`, but usually none for `--fd` (see `descriptor::unlock`).
pub(super) fn unlock(options: &LockOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    match options.fd {
        Some(number) => descriptor::unlock(number, &options.acquire, servers)?,
        None => until_exit::unlock(options, servers)?,
    }
    Ok(status::DONE)
}
