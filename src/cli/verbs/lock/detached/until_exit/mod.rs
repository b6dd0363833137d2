//! `lock --until-exit`: a lock for the rest of a script. The command returns at the grant, and a
//! holder process in the background keeps the lock until the script's shell, and all that it has
//! started since, have ended. [`ScriptWork`] runs in that holder; the "command" is its parent.
//! [`unlock`] runs in a later `lock --unlock`, and finds the holder by a socket that is named after
//! the shell.
//!
//! The kernel does not know what a script is, so this is inferred: `script` finds the shell, and
//! `processes` those that it starts. docs/reference/scripts.md has the limits. `--fd` needs no
//! such inference, so prefer it to more rules here. A lost lock ends an interactive shell too, if
//! the command was typed there.

mod askers;
mod own_hold;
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
use crate::cli::status;
use crate::cli::text::output::{self, escaped};
use crate::cli::text::stderr;
use askers::Askers;
use distrilock_client::Held;
use processes::Processes;
use script::{NoScriptError, Script, TAKING, UNLOCKING, is_wrapper, pipes_between};

/// The pause between two searches for the script's processes. What a script has left behind may run
/// for hours, so searches get only a fiftieth of the time.
const SEARCH_DUTY_CYCLE: DutyCycle =
    DutyCycle { factor: 50, shortest: Duration::from_millis(50), longest: Duration::from_secs(5) };

pub(super) struct ScriptWork {
    script: Script,
    /// The shell's process ID.
    pid: Pid,
    /// Reports the end of the shell. `None` once the shell has ended.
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
        // A shell has no process ID here if it is outside our PID namespace.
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
        let shell_end = HoldEnd::new(Some(process), OutputWatch::Ignored)
            .map_err(CommandError::system("start a thread that waits"))?;
        Ok(Some(Self { script, pid, shell_end: Some(shell_end), processes: Processes::new(script) }))
    }

    pub(super) fn pid(&self) -> Pid {
        self.pid
    }

    pub(super) fn address(&self, options: &LockOptions, servers: &ServerOptions) -> HolderAddress {
        address_of(self.script.shell, options, servers)
    }

    pub(super) async fn until_needless(
        &mut self,
        options: &LockOptions,
        servers: &ServerOptions,
    ) -> Result<u8, CommandError> {
        let shell = self.script.shell;
        tokio::select! {
            () = self.until_shell_ends() => Ok(status::BUSY),
            error = own_hold::until_in_the_way(shell, &options.acquire, servers) => Err(error),
        }
    }

    async fn until_shell_ends(&mut self) {
        if let Some(shell_end) = &mut self.shell_end {
            shell_end.wait().await;
            self.shell_end = None;
        }
    }

    /// Called at the grant. Tells a person at a terminal how to release the lock. Closes our stderr
    /// unless it is the shell's own, since its reader would wait for our end.
    pub(super) fn begin(&mut self, options: &LockOptions, held: &Held) {
        let names = held.locks().iter().flat_map(|lock| options.acquire.names.both(&lock.name));
        self.processes.askers = Askers::new(names.cloned().collect());
        let Script { shell, line } = self.script;
        // A shell gives a command its own process group if a person types the commands. So does a
        // script after `set -m`, which then merely gets the same hint.
        let is_interactive = !shell.shares_group_with(line);
        if is_interactive && io::stderr().is_terminal() && options.pid.is_none() {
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

pub(super) fn unlock(options: &LockOptions, servers: &ServerOptions) -> Result<(), CommandError> {
    match ask_holder_to_unlock(options, servers)? {
        Some(Answer::Released) => Ok(()),
        Some(Answer::Denied) => Err(HolderError::Denied.into()),
        Some(Answer::Held(_) | Answer::Untrusted) | None => {
            Err(HolderError::NotHeld(options.acquire.names.typed()).into())
        }
    }
}

/// Tries each process that may be the script's shell, from the innermost, and returns the answer of
/// the first one's holder. `None` if none of them has a holder.
fn ask_holder_to_unlock(options: &LockOptions, servers: &ServerOptions) -> Result<Option<Answer>, CommandError> {
    // Another user's socket is not our holder's, so it counts as no answer.
    let ask_holder_of = |shell| match address_of(shell, options, servers).ask(Query::Unlock) {
        Ok(Some(Answer::Untrusted)) => Ok(None),
        answer => answer.map_err(HolderError::NoAnswer),
    };
    let this = ProcessHandle::this().ok_or(NoScriptError::Hidden)?;
    // A shell may `exec` its last command. This process is then the former shell, so try it first.
    if let Some(answer) = ask_holder_of(this)? {
        return Ok(Some(answer));
    }
    // An ancestor with `lock --unlock` among its arguments looks like a wrapper, such as sudo. But
    // it may be the script itself, called with those words. `--pid` leaves no such doubt.
    if options.pid.is_none() {
        for ancestor in this.ancestors().take_while(|ancestor| is_wrapper(*ancestor, UNLOCKING)) {
            if let Some(answer) = ask_holder_of(ancestor)? {
                return Ok(Some(answer));
            }
        }
    }
    // The usual case.
    let script = Script::around(this, options.pid, UNLOCKING)?;
    Ok(ask_holder_of(script.shell)?)
}

fn address_of(shell: ProcessHandle, options: &LockOptions, servers: &ServerOptions) -> HolderAddress {
    HolderAddress::new(&options.acquire, servers, &shell.unique_name())
}

fn holds_already(shell: ProcessHandle, options: &LockOptions, servers: &ServerOptions) -> Result<bool, CommandError> {
    let answer = address_of(shell, options, servers).ask(Query::Status).map_err(HolderError::NoAnswer)?;
    // `Denied` and `Untrusted` count as not held: another user's hold, as under sudo, may leave
    // room for ours. If it does not, `own_hold` ends the wait.
    let Some(Answer::Held(earlier)) = answer else { return Ok(false) };
    earlier.accept(options, options.acquire.names.typed())?;
    Ok(true)
}

/// Whether our stderr is the shell's own, so that nobody waits for its end while the shell lives.
fn has_stderr_of(shell: ProcessHandle) -> bool {
    let Some(this) = ProcessHandle::this() else { return false };
    let (Ok(ours), Ok(its)) = (fs::metadata(this.file("fd/2")), fs::metadata(shell.file("fd/2"))) else { return false };
    let is_same_file = ours.dev() == its.dev() && ours.ino() == its.ino();
    // ksh runs `$(... 2>&1)` without a subshell. Its stderr is then ours, but it also reads that
    // pipe, and waits for its end.
    is_same_file && pipes_between(this, shell).is_empty()
}
