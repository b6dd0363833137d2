//! The relay: starts the launcher in a session of its own, and tells the step how it ended. It
//! copies the run's output, so that CMD gets no SIGPIPE when the runner stops reading.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::Signal;
use nix::unistd::{chdir, setsid, write};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::error::CommandError;
use crate::cli::lock::connect::block_on;
use crate::cli::process::exec::{close_inherited, open_descriptors, own_command, take_inherited};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::signals::SignalReader;
use crate::cli::status;
use crate::cli::text::output;
use crate::cli::verbs::run::children::{self, ChildEvent};
use crate::cli::verbs::run::launcher::{self, readable};
use crate::cli::verbs::run::no_fork::empty_stdin;
use crate::cli::verbs::run::step_link::{ENDED, StepArguments};

/// The first argument of the process between step and relay. Users do not type it.
pub(crate) const DETACH_WORD: &str = "run:detach";

/// The first argument of the relay.
pub(crate) const WORD: &str = "run:relay";

/// One read of this size empties a pipe (`pipe-max-size` in pipe(7)).
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Starts the relay as an orphan: Jenkins signals all descendants of a step. Returns the exit
/// status, or `None` for invalid arguments.
pub(crate) fn detach(arguments: &[OsString]) -> Option<u8> {
    StepArguments::parse(arguments)?;
    Some(exit_status(block_on(async {
        // A shell script cannot catch a signal that the runner left ignored. execve(2) resets a
        // signal that has a handler to its default.
        let given = GivenSignals::of_this_process();
        for ignored in Signal::iterator().filter(|one| given.is_ignored(*one)) {
            let _ = signal(SignalKind::from_raw(ignored as i32));
        }
        own_command(WORD).args(arguments).spawn().map(drop).map_err(CommandError::system("detach the run"))
    })))
}

/// Runs the relay. Returns its exit status, or `None` for invalid arguments.
pub(crate) fn main(arguments: &[OsString]) -> Option<u8> {
    let (step, _) = StepArguments::parse(arguments)?;
    let _ = set_name(c"lock-relay");
    Some(exit_status(relay(step, arguments).map_err(CommandError::system("attend to the detached run"))))
}

fn exit_status(result: Result<(), CommandError>) -> u8 {
    result.map_or_else(|error| output::report(&error, status::BUSY), |()| status::DONE)
}

fn relay(step: StepArguments, arguments: &[OsString]) -> io::Result<()> {
    setsid()?;
    let mut inherited = open_descriptors()?;
    inherited.retain(|descriptor| *descriptor != step.to_step);
    let mut streams = start_launcher(arguments)?;
    let signals = SignalReader::block(&[Signal::SIGCHLD])?;
    let mut to_step = take_inherited(step.to_step, File::options().write(true))?;
    close_inherited(&inherited);
    empty_stdin()?;
    let _ = chdir("/");
    let mut buffer = vec![0; PIPE_BYTES_MAX];
    loop {
        while signals.next()?.is_some() {}
        let event = children::next_event()?;
        // All that CMD wrote is in the log before the step ends.
        streams.retain_mut(|stream| stream.copy(&mut buffer));
        match event {
            ChildEvent::Ended(_, ending) => _ = to_step.write_all(&[ENDED, ending.status()]),
            ChildEvent::NoChildren if streams.is_empty() => return Ok(()),
            _ => {
                let source = |index: usize| streams.get(index).map_or(signals.as_fd(), |stream| stream.source.as_fd());
                readable([signals.as_fd(), source(0), source(1)], PollTimeout::NONE)?;
            }
        }
    }
}

/// Returns the streams to copy. If stdout and stderr are one pipe, they stay one, and so in order.
fn start_launcher(arguments: &[OsString]) -> io::Result<Vec<Stream>> {
    let mut command = own_command(launcher::WORD);
    let mut streams = Vec::new();
    let mut errors = breakable(io::stderr().as_fd())?;
    if let Some((target, identity)) = breakable(io::stdout().as_fd())? {
        let (source, writer) = io::pipe()?;
        if errors.take_if(|(_, other)| *other == identity).is_some() {
            command.stderr(writer.try_clone()?);
        }
        command.stdout(writer);
        streams.push(Stream { source, target });
    }
    if let Some((target, _)) = errors {
        let (source, writer) = io::pipe()?;
        command.stderr(writer);
        streams.push(Stream { source, target });
    }
    command.args(arguments).spawn().map(|_| streams)
}

/// A copy of a descriptor, with its device and inode, if it has a reader that can go away.
fn breakable(descriptor: BorrowedFd<'_>) -> io::Result<Option<(File, [u64; 2])>> {
    let file = File::from(descriptor.try_clone_to_owned()?);
    let metadata = file.metadata()?;
    let has_reader = metadata.file_type().is_fifo() || metadata.file_type().is_socket();
    Ok(has_reader.then(|| (file, [metadata.dev(), metadata.ino()])))
}

/// Output on its way from the run to the runner.
struct Stream {
    source: PipeReader,
    target: File,
}

impl Stream {
    /// Copies what has arrived, or drops it if the reader is gone. Returns false at the end.
    fn copy(&mut self, buffer: &mut [u8]) -> bool {
        if readable([self.source.as_fd()], PollTimeout::ZERO) != Ok([true]) {
            return true;
        }
        let Ok(count @ 1..) = self.source.read(buffer) else { return false };
        let mut left = &buffer[..count];
        while !left.is_empty() {
            match write(&self.target, left) {
                Ok(written) => left = &left[written..],
                // Another program of the job may have made the pipe non-blocking.
                Err(Errno::EAGAIN | Errno::EINTR) => {
                    let _ = poll(&mut [PollFd::new(self.target.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
                }
                Err(_) => break,
            }
        }
        true
    }
}
