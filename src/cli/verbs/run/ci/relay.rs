//! The relay: starts the launcher in a session of its own, and tells the step how it ended. It
//! copies the run's output, so that CMD's writes do not fail when a cancel closes the log. The
//! module `ci` has a diagram of these processes.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::Signal;
use nix::unistd::{chdir, setsid};
use tokio::signal::unix::{SignalKind, signal};

use super::stream::{PIPE_BYTES_MAX, Stream, is_same_file};
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::lock::connect::block_on;
use crate::cli::process::children::{self, ChildEvent};
use crate::cli::process::exec::{close_inherited, open_descriptors, take_inherited};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::{InnerProcess, StepArguments};
use crate::cli::process::signals::SignalReader;
use crate::cli::status;
use crate::cli::text::output;
use crate::cli::verbs::run::launcher::readable;
use crate::cli::verbs::run::no_fork::empty_stdin;
use crate::cli::verbs::run::step_link::ENDED;

/// How often the size of a terminal is copied, since SIGWINCH does not reach the relay's session,
/// and how often a stream without a reader looks for the step's end.
const CHECK_INTERVAL_MS: u16 = 200;

/// How long a step may take to end, beyond the runner's cancel delay. A runner may end the reader
/// of a pipeline just before it signals the step.
const STEP_END_TIME: Duration = Duration::from_secs(1);

/// Starts the relay as an orphan: Jenkins signals all descendants of a step. Returns the exit
/// status.
pub(crate) fn detach(step: StepArguments, line: &[OsString]) -> u8 {
    exit_status(block_on(async {
        let given = GivenSignals::of_this_process();
        // The runner may have left signals ignored, and a shell script cannot catch those. So give
        // each a handler: execve(2) resets a signal that has one to its default.
        for ignored in Signal::iterator().filter(|one| given.is_ignored(*one)) {
            let _ = signal(SignalKind::from_raw(ignored as i32));
        }
        let mut command = InnerProcess::Relay { step, line }.command();
        given.spawn(&mut command).map(drop).map_err(CommandError::system("detach the run"))
    }))
}

/// Runs the relay. Returns its exit status.
pub(crate) fn main(step: StepArguments, line: &[OsString]) -> u8 {
    let _ = set_name(c"lock-relay");
    exit_status(relay(step, line).map_err(CommandError::system("attend to the detached run")))
}

fn exit_status(result: Result<(), CommandError>) -> u8 {
    match result {
        Ok(()) => status::DONE,
        Err(error) => output::report(&error, status::BUSY),
    }
}

/// Copies output until the launcher has ended, and no process has the streams open any more.
fn relay(step: StepArguments, line: &[OsString]) -> io::Result<()> {
    setsid()?;
    let mut inherited = open_descriptors()?;
    inherited.retain(|descriptor| *descriptor != step.to_step);
    let mut streams = start_launcher(step, line)?;
    let signals = SignalReader::block(&[Signal::SIGCHLD])?;
    let mut to_step = take_inherited(step.to_step, File::options().write(true))?;
    // The launcher has inherited what the run needs. The relay keeps none of it open.
    close_inherited(&inherited);
    empty_stdin()?;
    let _ = chdir("/");
    let cancel_shows_within = step.cancel_delay + stretched(STEP_END_TIME);
    let mut buffer = vec![0; PIPE_BYTES_MAX];
    loop {
        // Signals only wake us up. The reader also takes TERM, INT and the others that a run passes
        // on, so those do not end the relay.
        while signals.next()?.is_some() {}
        let event = children::next_event()?;
        if streams.iter().any(Stream::is_waiting) && has_step_ended(&to_step) {
            streams.iter_mut().for_each(Stream::step_ended);
        }
        // The job is still wanted, so its reader has gone for a reason that CMD has to learn of.
        streams.retain(|stream| !stream.has_waited_for(cancel_shows_within));
        // All that CMD wrote is in the log before the step ends.
        streams.retain_mut(|stream| stream.copy(&mut buffer));
        match event {
            // The launcher is our only child.
            ChildEvent::Ended(_, ending) => _ = to_step.write_all(&[ENDED, ending.status()]),
            ChildEvent::NoChildren if streams.is_empty() => return Ok(()),
            _ => {
                // `readable` takes a fixed number of descriptors, and there are at most two
                // streams. The signals fill the place of one that is missing or waits.
                let source = |index: usize| match streams.get(index) {
                    Some(stream) if !stream.is_waiting() => stream.as_fd(),
                    _ => signals.as_fd(),
                };
                let needs_checks = streams.iter().any(|stream| stream.is_terminal() || stream.is_waiting());
                let timeout = if needs_checks { CHECK_INTERVAL_MS.into() } else { PollTimeout::NONE };
                readable([signals.as_fd(), source(0), source(1)], timeout)?;
            }
        }
    }
}

/// The step is the only reader of this pipe, and a pipe without one reports POLLERR (poll(2)).
fn has_step_ended(to_step: &File) -> bool {
    poll(&mut [PollFd::new(to_step.as_fd(), PollFlags::empty())], PollTimeout::ZERO) == Ok(1)
}

/// Returns the streams to copy. If stdout and stderr are one pipe or terminal, they stay one, and
/// so in order.
fn start_launcher(step: StepArguments, line: &[OsString]) -> io::Result<Vec<Stream>> {
    let mut command = InnerProcess::Launcher { step, line }.command();
    let mut streams = Vec::new();
    let is_one_stream = is_same_file(io::stdout().as_fd(), io::stderr().as_fd())?;
    if let Some((stream, writer)) = Stream::open(io::stdout().as_fd(), step.terminal_use)? {
        if is_one_stream {
            command.stderr(writer.try_clone()?);
        }
        command.stdout(writer);
        streams.push(stream);
    }
    if !is_one_stream && let Some((stream, writer)) = Stream::open(io::stderr().as_fd(), step.terminal_use)? {
        command.stderr(writer);
        streams.push(stream);
    }
    GivenSignals::of_this_process().spawn(&mut command)?;
    Ok(streams)
}
