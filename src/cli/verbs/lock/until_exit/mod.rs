//! `lock --until-exit`: the line that replaces `flock 9`. It returns when the script has the lock.
//!
//! ```text
//!  the script's shell
//!      |  waits for the command, as for any other
//!      v
//!  this command    ends when the holder says how the request has ended
//!      |
//!      v
//!  holder          acquires; then leaves the session, and stays until the script has ended
//! ```
//!
//! The holder is no child of the shell, so `wait` does not wait for it.
//!
//! - `script` finds the shell that the lock is for, and `work` the processes that it starts.
//! - `holder` is the process, and `holder_socket` how later commands of the script reach it.

mod error;
pub(super) mod holder;
mod holder_socket;
mod script;
mod work;

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::cli::error::CommandError;
use crate::cli::options::{LockOptions, ServerOptions};
use crate::cli::process::exec::OWN_PROGRAM;
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::status;
use error::HolderError;
use holder_socket::{Answer, HolderAddress, Question};
use script::{NoScriptError, Script};
use work::HOLDER_NAME;

/// Starts the holder with these arguments of the command, and returns its verdict. A signal ends
/// this process as it would end flock(1), and the holder then gives up its wait.
pub(super) fn lock(arguments: &[OsString]) -> Result<u8, CommandError> {
    let start = || {
        let (link, holders_end) = UnixStream::pair()?;
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0(HOLDER_NAME).arg(holder::WORD).args(arguments).stdin(OwnedFd::from(holders_end));
        io::Result::Ok((link, command.spawn()?))
    };
    let (mut link, mut holder) = start().map_err(CommandError::system("start the process that holds the lock"))?;
    let mut verdict = [0];
    if link.read_exact(&mut verdict).is_err() {
        return Err(HolderError::Killed.into());
    }
    if verdict[0] != status::DONE {
        // None of our processes is left when the script continues.
        let _ = holder.wait();
    }
    Ok(verdict[0])
}

/// `--unlock`. The lock is free when this returns.
pub(super) fn unlock(options: &LockOptions, servers: &ServerOptions) -> Result<u8, CommandError> {
    let ask = |shell| {
        let address = HolderAddress::new(&options.acquire, servers, shell);
        address.ask(Question::Unlock).map_err(HolderError::NoAnswer)
    };
    let this = ProcessHandle::this().ok_or(NoScriptError::Hidden)?;
    // A shell may become its last command, and then the lock is this very process's.
    let mut answer = ask(this)?;
    if answer.is_none() {
        answer = ask(Script::around(this, options.pid)?.shell)?;
    }
    match answer {
        Some(Answer::Released) => Ok(status::DONE),
        Some(Answer::Denied) => Err(HolderError::Denied.into()),
        Some(Answer::Held { .. }) | None => Err(HolderError::NotHeld(options.acquire.names.typed()).into()),
    }
}
