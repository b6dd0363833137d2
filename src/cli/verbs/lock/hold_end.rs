//! Detects that a hold of `distrilock lock` is over: the process of `--pid` has ended, or with
//! `--until-closed`, nobody reads our output any more. It also recognises inputs and outputs that
//! cannot keep a lock held.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getppid};
use rustix::process::{self, PidfdFlags};
use tokio::sync::oneshot;

use crate::cli::error::CommandError;
use crate::cli::options::usage_error::UsageError;
use crate::cli::process::process_list;

/// How often a process without a descriptor is checked, and a failed poll(2) is repeated.
const CHECK_INTERVAL_MS: u16 = 100;

pub(super) struct GivenProcess {
    pid: Pid,
    /// Unlike the number, this is never another process's (pidfd_open(2)). Linux before 5.3 and
    /// some sandboxes have none.
    descriptor: Option<OwnedFd>,
}

impl GivenProcess {
    pub(super) fn open(pid: Pid) -> Result<Self, CommandError> {
        use rustix::io::Errno as Raw;
        let number = process::Pid::from_raw(pid.as_raw()).ok_or(UsageError::NoProcess(pid))?;
        match process::pidfd_open(number, PidfdFlags::empty()) {
            Ok(descriptor) => Ok(Self { pid, descriptor: Some(descriptor) }),
            // pidfd_open is missing or forbidden. Signal 0 shows whether the process exists.
            Err(Raw::NOSYS | Raw::PERM) if kill(pid, None) != Err(Errno::ESRCH) => Ok(Self { pid, descriptor: None }),
            Err(Raw::SRCH | Raw::NOSYS | Raw::PERM) => Err(UsageError::NoProcess(pid).into()),
            Err(error) => Err(CommandError::System { what: "watch the process of --pid", error: error.into() }),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        if let Some(descriptor) = &self.descriptor
            && let Ok(ready) = poll(&mut [PollFd::new(descriptor.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)
        {
            return ready > 0;
        }
        kill(self.pid, None) == Err(Errno::ESRCH) || process_list::has_ended(self.pid)
    }

    /// Sends it a signal. Without a descriptor, the signal can reach a later process with its
    /// number.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(descriptor) = &self.descriptor
            && let Some(signal) = process::Signal::from_named_raw(signal as i32)
        {
            let _ = process::pidfd_send_signal(descriptor, signal);
        } else {
            let _ = kill(self.pid, signal);
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum OutputWatch {
    UntilClosed,
    Ignored,
}

impl OutputWatch {
    pub(super) fn from_flag(until_closed: bool) -> Self {
        if until_closed { Self::UntilClosed } else { Self::Ignored }
    }
}

/// The end of a hold, as a thread reports it. `None` if nothing is watched.
pub(super) struct HoldEnd(Option<oneshot::Receiver<()>>);

impl HoldEnd {
    /// Watches for the end of a process, or of all readers of our output, whichever comes first. A
    /// thread does this, since tokio cannot watch every kind of descriptor.
    pub(super) fn new(process: Option<Arc<GivenProcess>>, output_watch: OutputWatch) -> io::Result<Self> {
        let output = match output_watch {
            OutputWatch::UntilClosed => Some(io::stdout().as_fd().try_clone_to_owned()?),
            OutputWatch::Ignored => None,
        };
        if process.is_none() && output.is_none() {
            return Ok(Self(None));
        }
        let (sender, event) = oneshot::channel();
        let wait = move || {
            block_until_end(process.as_deref(), output.as_ref());
            // Nobody listens any more if this process is ending.
            let _ = sender.send(());
        };
        thread::Builder::new().spawn(wait)?;
        Ok(Self(Some(event)))
    }

    /// Waits until it is over; for ever if nothing is watched. Do not call this again once it has
    /// returned: tokio's receiver would panic.
    ///
    /// # Cancel safety
    /// Nothing is missed when the future is dropped.
    pub(super) async fn wait(&mut self) {
        match &mut self.0 {
            Some(event) => drop(event.await),
            None => std::future::pending().await,
        }
    }
}

fn block_until_end(process: Option<&GivenProcess>, output: Option<&OwnedFd>) {
    let mut watched = Vec::new();
    let mut timeout = PollTimeout::NONE;
    if let Some(process) = process {
        match &process.descriptor {
            Some(descriptor) => watched.push(PollFd::new(descriptor.as_fd(), PollFlags::POLLIN)),
            None => timeout = PollTimeout::from(CHECK_INTERVAL_MS),
        }
    }
    if let Some(output) = output {
        // That a pipe has no readers is reported unasked (poll(2), POLLERR).
        watched.push(PollFd::new(output.as_fd(), PollFlags::empty()));
    }
    loop {
        match poll(&mut watched, timeout) {
            Ok(0) | Err(Errno::EINTR) => {}
            Ok(_) => return,
            // The kernel lacks memory, or somebody has lowered our limit of descriptors (poll(2)).
            // The work may go on, so the hold does.
            Err(_) => thread::sleep(Duration::from_millis(CHECK_INTERVAL_MS.into())),
        }
        if process.is_some_and(GivenProcess::has_ended) {
            return;
        }
    }
}

/// Why the input cannot keep the lock held, if that is likely to be a surprise.
pub(super) fn why_input_ends_at_once() -> Option<&'static str> {
    let input = io::stdin();
    if is_null(&input) {
        return Some("the input is /dev/null, as it is for jobs in the background");
    }
    let own = metadata(&input).ok()?;
    if own.is_file() {
        return Some("the input is a file");
    }
    // If a pipe was made for this command, its end is intended. It is a surprise only if the input
    // is inherited from the parent, and has already ended without any data left.
    let parents = fs::metadata(format!("/proc/{}/fd/0", getppid())).ok()?;
    let mut polled = [PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    poll(&mut polled, PollTimeout::ZERO).ok()?;
    let has_ended = polled[0].revents() == Some(PollFlags::POLLHUP);
    let is_inherited = own.dev() == parents.dev() && own.ino() == parents.ino();
    if has_ended && is_inherited { Some("the script's input has ended") } else { None }
}

/// Whether this is a regular file or /dev/null, which have no reader who could close them.
pub(super) fn is_file_or_null(descriptor: impl AsFd) -> bool {
    is_null(&descriptor) || metadata(descriptor).is_ok_and(|file| file.is_file())
}

fn metadata(descriptor: impl AsFd) -> io::Result<fs::Metadata> {
    fs::File::from(descriptor.as_fd().try_clone_to_owned()?).metadata()
}

fn is_null(descriptor: impl AsFd) -> bool {
    let Ok(open) = metadata(descriptor) else { return false };
    // Only a device has a device number.
    open.rdev() != 0 && fs::metadata("/dev/null").is_ok_and(|null| null.rdev() == open.rdev())
}
