//! The step: the only process of `run --ci` that the runner can reach. It ends with the run's
//! status, or as soon as the job is cancelled. However it ends, the launcher notices.

use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::process::ExitCode;

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::terminal_use;
use crate::cli::error::CommandError;
use crate::cli::process::children::Ending;
use crate::cli::process::exec::make_inheritable;
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::{InnerProcess, StepArguments};
use crate::cli::process::process_list::{GUARD_NAME, is_called};
use crate::cli::process::signals::SignalReader;
use crate::cli::text::output;
use crate::cli::verbs::run::job_status::CANCELLING;
use crate::cli::verbs::run::launcher::{check_system, end_as, readable};
use crate::cli::verbs::run::runner::MARKS;
use crate::cli::verbs::run::runner::cancel::Cancel;
use crate::cli::verbs::run::step_link::ENDED;
use distrilock_client::job;

const SHELL_INTERVAL_MS: u16 = 100;

/// Starts the run with these arguments, and waits for it. CMD gets `signal` at a cancel.
pub(crate) fn main(arguments: &[OsString], signal: Signal) -> Result<ExitCode, CommandError> {
    check_system()?;
    let cancel = Cancel::of_this_job();
    if cancel.has_happened() {
        return Ok(end_as(report_shell_ended()));
    }
    if let Cancel::ShellEnds { delay, is_exec_faster: true, .. } = cancel {
        output::message(&format!(
            "the command will start {} s after the grant, since a shell hides a cancel for that long; to avoid the \
             delay, write exec before distrilock in the step's last line",
            delay.as_secs()
        ));
    }
    let (messages, answers) = start(arguments, signal, &cancel).map_err(CommandError::system("detach the run"))?;
    wait(messages, answers, &cancel).map(end_as).map_err(CommandError::system("wait for the detached run"))
}

/// Starts the detached processes. Returns the pipe for their messages, and the one for our answers.
fn start(arguments: &[OsString], signal: Signal, cancel: &Cancel) -> io::Result<(PipeReader, PipeWriter)> {
    let (messages, to_step) = io::pipe()?;
    let (from_step, answers) = io::pipe()?;
    make_inheritable(&to_step)?;
    make_inheritable(&from_step)?;
    let step = StepArguments {
        to_step: to_step.as_raw_fd(),
        from_step: from_step.as_raw_fd(),
        signal,
        cancel_delay: cancel.delay(),
        terminal_use: terminal_use::of_this_step(),
    };
    let mut command = InnerProcess::Detach { step, line: arguments }.command();
    for mark in MARKS {
        command.env_remove(mark);
    }
    if let Some(runs) = job::before_detaching(is_guard) {
        command.env(job::VARIABLE, runs);
    }
    // There is no status if SIGCHLD is ignored. A failure shows as the end of the pipe.
    let _ = GivenSignals::of_this_process().spawn(&mut command)?.wait();
    Ok((messages, answers))
}

fn is_guard(pid: u32) -> bool {
    is_called(Pid::from_raw(pid.cast_signed()), GUARD_NAME)
}

fn wait(mut messages: PipeReader, mut answers: PipeWriter, cancel: &Cancel) -> io::Result<Ending> {
    // Read the cancelling signals instead of dying of them: their default action would not end
    // process 1 of a container. Those that the runner has left ignored stay so.
    let given = GivenSignals::of_this_process();
    let signals = SignalReader::block_only(&CANCELLING.into_iter().filter(|one| !given.is_ignored(*one)).collect())?;
    loop {
        let [_, has_message] = readable([signals.as_fd(), messages.as_fd()], SHELL_INTERVAL_MS.into())?;
        if let Some(received) = signals.next()? {
            return Ok(Ending::Signal(received.signal));
        }
        // Both kinds of cancel come before a message, so that a cancelled job never gets a yes.
        if cancel.has_happened() {
            return Ok(report_shell_ended());
        }
        if has_message {
            let mut message = [0; 2];
            messages.read_exact(&mut message).map_err(|_| io::Error::other("it ended without a status"))?;
            match message {
                [ENDED, status] => return Ok(Ending::Status(status)),
                // The launcher asks whether the job is still wanted, and any byte means yes. The
                // write fails only if nobody reads any more; the run's status then follows.
                _ => _ = answers.write_all(&[0]),
            }
        }
    }
}

fn report_shell_ended() -> Ending {
    output::message("the shell of this CI job has ended, so the job counts as cancelled");
    Ending::Signal(Signal::SIGTERM)
}
