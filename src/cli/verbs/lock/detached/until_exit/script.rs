//! Finds the shell for which `lock --until-exit` takes a lock, or `lock --unlock` releases it. `$$`
//! would not do, since a subshell has its parent's. The shell is usually the parent of our command,
//! but two kinds of short-lived process are skipped on the way up:
//!
//! - a wrapper that has the command in its arguments, as in `timeout 10 distrilock lock ...` or
//!   behind sudo(8);
//! - the subshell of a command substitution, as in `error=$(distrilock lock ... 2>&1)`.
//!
//! A lock for such a process would be released while the script believes that it holds it. For
//! `error=$(timeout 10 distrilock lock --until-exit db 2>&1)`, the processes may be:
//!
//! ```text
//! bash job.sh              Script::shell
//!   bash job.sh            the subshell of $(...): skipped, and Script::line
//!     timeout 10 ...       a wrapper: skipped
//!       distrilock lock    the command, where the search begins
//! ```
//!
//! The command is refused (status 64) if the process above the wrappers is in another session, as
//! in `ssh HOST distrilock lock --until-exit NAME`, or is the *guard*, the process that an
//! enclosing `distrilock run` puts above its CMD. No script follows the command then.
//!
//! Two shells differ. ksh93 runs `( ... )` without a process of its own, so a lock in there lasts
//! until the script ends, or until `--unlock`. yash makes a subshell of a redirected command in a
//! pipeline, and the lock ends with that unless the line has `--pid $$`.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use nix::unistd::Pid;

use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::usage_error::UsageError;
use crate::cli::process::process_list::{Access, GUARD_NAME, ProcessHandle};
use crate::cli::status;

/// How long a shell gets to finish starting a pipeline: at most 500 pauses of 2 ms.
const SETTLE_PAUSES_MAX: u32 = 500;
const SETTLE_PAUSE: Duration = Duration::from_millis(2);

/// The options by which a wrapper of our command is recognised, when we take the lock and when we
/// release it. They are separate, so that a script that was itself called with `lock -u alice` is
/// not mistaken for a wrapper of a line that takes the lock.
pub(super) const TAKING: &[&str] = &["--until-exit"];
pub(super) const UNLOCKING: &[&str] = &["--unlock", "-u"];

#[derive(Debug, thiserror::Error)]
pub(super) enum NoScriptError {
    #[error(
        "--until-exit is for a line in a script, but no script goes on after this command; to run a command under the \
         lock, use: {DISTRILOCK} run NAME CMD"
    )]
    Alone,
    #[error("/proc does not show the script that runs this command, so its end could not be noticed")]
    Hidden,
}

impl VerbError for NoScriptError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::Alone => status::USAGE,
            Self::Hidden => status::SYSTEM,
        })
    }
}

/// The process that a lock is for.
#[derive(Clone, Copy)]
pub(super) struct Script {
    pub(super) shell: ProcessHandle,
    /// The outermost process of the script's line that asks for the lock: our command, its wrapper
    /// or its subshell. Processes that are older than this do not work under the lock.
    pub(super) line: ProcessHandle,
}

impl Script {
    /// The script that has run this command, or the process that `--pid` has `named`. `options`
    /// is [`TAKING`] or [`UNLOCKING`].
    pub(super) fn around(command: ProcessHandle, named: Option<Pid>, options: &[&str]) -> Result<Self, CommandError> {
        if let Some(pid) = named {
            let shell = ProcessHandle::from_pid(pid).ok_or(UsageError::NoProcess(pid))?;
            return Ok(Self { shell, line: command });
        }
        let found = Self::parent_of(command)?.skip_wrappers(options)?;
        // The shell has died, or has replaced itself with this command, its last one. Our parent is
        // then cron, sshd, init or a guard, and a lock for one of those might never end.
        if found.shell.is_called(GUARD_NAME) || !found.shell.shares_session_with(found.line) {
            return Err(NoScriptError::Alone.into());
        }
        Ok(found.skip_substitutions())
    }

    fn parent_of(line: ProcessHandle) -> Result<Self, NoScriptError> {
        Ok(Self { shell: line.parent().ok_or(NoScriptError::Hidden)?, line })
    }

    /// Goes up while the supposed shell is only a wrapper. A guard may have our command among its
    /// arguments too, but the search has to end there.
    fn skip_wrappers(mut self, options: &[&str]) -> Result<Self, NoScriptError> {
        while is_wrapper(self.shell, options) && !self.shell.is_called(GUARD_NAME) {
            self = Self::parent_of(self.shell)?;
        }
        Ok(self)
    }

    fn skip_substitutions(mut self) -> Self {
        while let Some(parent) = self.shell.parent()
            && is_substitution(self.shell, parent)
        {
            self = Self { shell: parent, line: self.shell };
        }
        self
    }
}

/// Whether a process has the verb `lock`, or `try` (`lock` without waiting), among its arguments,
/// and after it one of these options.
pub(super) fn is_wrapper(process: ProcessHandle, options: &[&str]) -> bool {
    let arguments = process.arguments();
    let mut after_verb = arguments.iter().skip_while(|word| *word != "lock" && *word != "try");
    after_verb.any(|word| options.contains(&word.as_str()))
}

/// Whether a process is the subshell of a `$(...)`: a copy of its parent that writes to a pipe,
/// which the parent only reads.
fn is_substitution(process: ProcessHandle, parent: ProcessHandle) -> bool {
    if !process.is_forked() || pipes_between(process, parent).is_empty() {
        return false;
    }
    // A shell that is starting `(...) | tee log` also has the reading end, but closes it before it
    // waits. So let the parent fall asleep, and then check its pipes again.
    wait_until_asleep(parent);
    // A pipe that the parent can write to as well, such as that of make(1) for its jobs, is no
    // subshell's output.
    let written_by_parent = pipes(parent, Access::Write);
    pipes_between(process, parent).iter().any(|pipe| !written_by_parent.contains(pipe))
}

/// Waits until a process is blocked in the kernel, or for about a second.
fn wait_until_asleep(process: ProcessHandle) {
    for _ in 0..SETTLE_PAUSES_MAX {
        let is_asleep = process.sleep_number().is_some();
        if is_asleep {
            return;
        }
        thread::sleep(SETTLE_PAUSE);
    }
}

pub(super) fn pipes_between(writer: ProcessHandle, reader: ProcessHandle) -> Vec<PathBuf> {
    let read = pipes(reader, Access::Read);
    pipes(writer, Access::Write).into_iter().filter(|pipe| read.contains(pipe)).collect()
}

fn pipes(process: ProcessHandle, access: Access) -> Vec<PathBuf> {
    let mut files = process.files(access);
    files.retain(|file| file.as_os_str().as_bytes().starts_with(b"pipe:"));
    files
}
