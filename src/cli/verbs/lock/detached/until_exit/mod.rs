//! `lock --until-exit`: a lock for the rest of a script. The kernel does not know what a script is,
//! so this form infers it, and docs/reference/distrilock.md has its limits. `--fd` needs no such
//! inference, so prefer it to more rules here.
//!
//! `script` finds the shell that the lock is for, and `processes` those that it starts. A lost lock
//! ends an interactive shell too, if the line was typed there.

mod processes;
mod script;

use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::super::hold_end::{GivenProcess, HoldEnd, OutputWatch};
use super::error::HolderError;
use super::holder_socket::{Answer, HolderAddress, Query};
use crate::base::duty_cycle::DutyCycle;
use crate::cli::error::CommandError;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::{LockOptions, ServerOptions};
use crate::cli::process::process_list::ProcessHandle;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::stderr;
use processes::Processes;
use script::{NoScriptError, Script, TAKING, UNLOCKING, is_wrapper, pipes_between};

/// The pause between two searches for the script's processes. What a script has left behind may run
/// for hours, so searches get only a fiftieth of the time.
const SEARCH_DUTY_CYCLE: DutyCycle =
    DutyCycle { factor: 50, shortest: Duration::from_millis(50), longest: Duration::from_secs(5) };

/// A script that asks for a lock, or holds it.
pub(super) struct ScriptWork {
    script: Script,
    pid: Pid,
    /// `None` once the shell has ended.
    shell_end: Option<HoldEnd>,
    processes: Processes,
}

impl ScriptWork {
    /// Finds the script that has run the command. Returns `None` if it has the lock already, as
    /// when a function is called twice: it would wait for itself.
    pub(super) fn find(options: &LockOptions, servers: &ServerOptions) -> Result<Option<Self>, CommandError> {
        let command = ProcessHandle::this().and_then(ProcessHandle::parent).ok_or(NoScriptError::Hidden)?;
        // A shell may `exec` its last command. The command's process is then the former shell,
        // which may have taken the lock earlier.
        if holds_already(command, options, servers)? {
            return Ok(None);
        }
        let script = Script::around(command, options.pid, TAKING)?;
        if holds_already(script.shell, options, servers)? {
            return Ok(None);
        }
        let pid = script.shell.pid().ok_or(NoScriptError::Alone)?;
        // The kernel drops SIGKILL for process 1 from inside its namespace (pid_namespaces(7)).
        if pid.as_raw() == 1 && options.on_lost.is_none() {
            output::message(&escaped(&format!(
                "warning: this script is process 1, which cannot be stopped if the lock is lost; use: exec {DISTRILOCK} \
                 run {} -- CMD",
                options.acquire.typed()
            )));
        }
        let process = Arc::new(GivenProcess::open(pid)?);
        let shell_end = HoldEnd::of(Some(process), OutputWatch::Ignored)
            .map_err(CommandError::system("start a thread that waits"))?;
        Ok(Some(Self { script, pid, shell_end: Some(shell_end), processes: Processes::of(script) }))
    }

    pub(super) fn pid(&self) -> Pid {
        self.pid
    }

    pub(super) fn address(&self, options: &LockOptions, servers: &ServerOptions) -> HolderAddress {
        address_of(self.script.shell, options, servers)
    }

    pub(super) async fn until_shell_ends(&mut self) {
        if let Some(shell_end) = &mut self.shell_end {
            shell_end.wait().await;
            self.shell_end = None;
        }
    }

    /// Called at the grant. Tells a person at a terminal how to release the lock. Closes our stderr
    /// unless it is the shell's own, since its reader would wait for our end.
    pub(super) fn begin(&self, options: &LockOptions) {
        let Script { shell, line } = self.script;
        // A shell gives a command its own process group only if a person types the commands.
        if !shell.shares_group_with(line) && io::stderr().is_terminal() && options.pid.is_none() {
            let names = options.acquire.names.typed();
            output::message(&escaped(&format!(
                "{names} is held until this shell ends, or until you use: {DISTRILOCK} lock --unlock {names}"
            )));
        }
        if !has_stderr_of(shell) {
            stderr::close();
        }
    }

    /// Waits until the shell has ended, and then until all that it has left behind has too.
    pub(super) async fn until_ended(&mut self) {
        self.until_shell_ends().await;
        // cron, ssh and CI runners read stderr to its end, and must not wait for us.
        stderr::close();
        loop {
            let began = Instant::now();
            if self.has_ended() {
                return;
            }
            sleep(SEARCH_DUTY_CYCLE.after(began.elapsed())).await;
        }
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.processes.have_ended()
    }

    pub(super) fn signal(&mut self, signal: Signal) {
        self.processes.signal(signal);
    }

    pub(super) fn signal_shell(&self, signal: Signal) {
        let _ = self.script.shell.signal(signal);
    }
}

/// Releases the lock of the script that runs this command.
pub(super) fn unlock(options: &LockOptions, servers: &ServerOptions) -> Result<(), CommandError> {
    // Another user's socket is not our holder's, so it counts as no answer.
    let ask = |shell| match address_of(shell, options, servers).ask(Query::Unlock) {
        Ok(Some(Answer::Untrusted)) => Ok(None),
        answer => answer.map_err(HolderError::NoAnswer),
    };
    let this = ProcessHandle::this().ok_or(NoScriptError::Hidden)?;
    // A shell may `exec` its last command. This process is then the former shell, so try it first.
    let mut answer = ask(this)?;
    // An ancestor with `lock --unlock` among its arguments looks like a wrapper, but may be the
    // script itself, called with those words. If it has the lock, it is the script.
    for ancestor in this.ancestors() {
        if answer.is_some() || options.pid.is_some() || !is_wrapper(ancestor, UNLOCKING) {
            break;
        }
        answer = ask(ancestor)?;
    }
    if answer.is_none() {
        answer = ask(Script::around(this, options.pid, UNLOCKING)?.shell)?;
    }
    match answer {
        Some(Answer::Released) => Ok(()),
        Some(Answer::Denied) => Err(HolderError::Denied.into()),
        Some(Answer::Held(_) | Answer::Untrusted) | None => {
            Err(HolderError::NotHeld(options.acquire.names.typed()).into())
        }
    }
}

fn address_of(shell: ProcessHandle, options: &LockOptions, servers: &ServerOptions) -> HolderAddress {
    HolderAddress::new(&options.acquire, servers, &shell.unique_name())
}

/// Whether an earlier line of this shell has taken the lock.
fn holds_already(shell: ProcessHandle, options: &LockOptions, servers: &ServerOptions) -> Result<bool, CommandError> {
    let answer = address_of(shell, options, servers).ask(Query::Status).map_err(HolderError::NoAnswer)?;
    let Some(Answer::Held(earlier)) = answer else { return Ok(false) };
    earlier.accept(options, options.acquire.names.typed())?;
    Ok(true)
}

/// Whether our stderr is the shell's own, so that nobody waits for its end while the shell lives.
fn has_stderr_of(shell: ProcessHandle) -> bool {
    let Some(this) = ProcessHandle::this() else { return false };
    let (Ok(ours), Ok(its)) = (fs::metadata(this.file("fd/2")), fs::metadata(shell.file("fd/2"))) else { return false };
    // ksh runs a command substitution without a subshell, and so has both ends of its pipe.
    ours.dev() == its.dev() && ours.ino() == its.ino() && pipes_between(this, shell).is_empty()
}
