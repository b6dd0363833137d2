//! When a hold of `distrilock lock` is over: when a process has ended, or when nobody has our
//! output open any more, as a descriptor under flock(1) that has been closed everywhere.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};
use rustix::process::{self, PidfdFlags};
use tokio::sync::oneshot;

use crate::cli::error::CommandError;
use crate::cli::options::usage_error::UsageError;

/// A process that a lock is held for. Its number may be another one's later, this never is
/// (pidfd_open(2)).
pub(super) struct GivenProcess(OwnedFd);

impl GivenProcess {
    pub(super) fn open(pid: Pid) -> Result<Self, CommandError> {
        let number = process::Pid::from_raw(pid.as_raw()).ok_or(UsageError::NoProcess(pid))?;
        match process::pidfd_open(number, PidfdFlags::empty()) {
            Ok(descriptor) => Ok(Self(descriptor)),
            Err(rustix::io::Errno::SRCH) => Err(UsageError::NoProcess(pid).into()),
            Err(error) => Err(CommandError::System { what: "watch the process of --pid", error: error.into() }),
        }
    }

    pub(super) fn descriptor(&self) -> io::Result<OwnedFd> {
        self.0.try_clone()
    }

    pub(super) fn has_ended(&self) -> bool {
        poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }

    /// Sends it a signal, unless it has ended.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(signal) = process::Signal::from_named_raw(signal as i32) {
            let _ = process::pidfd_send_signal(&self.0, signal);
        }
    }
}

/// Waits until one of several things has happened.
pub(super) struct HoldEnd(Option<oneshot::Receiver<()>>);

impl HoldEnd {
    /// Watches for the end of a process, and for the end of all readers of an output. A thread
    /// does, since the runtime takes no descriptor of every kind.
    pub(super) fn of(process: Option<OwnedFd>, output: Option<OwnedFd>) -> io::Result<Self> {
        if process.is_none() && output.is_none() {
            return Ok(Self(None));
        }
        let (sender, event) = oneshot::channel();
        let wait = move || {
            // That a pipe has no readers is reported unasked (poll(2), POLLERR).
            let asked = [(&process, PollFlags::POLLIN), (&output, PollFlags::empty())];
            let watched = asked.iter().filter_map(|(fd, flags)| Some(PollFd::new(fd.as_ref()?.as_fd(), *flags)));
            let mut watched: Vec<PollFd<'_>> = watched.collect();
            while poll(&mut watched, PollTimeout::NONE) == Err(Errno::EINTR) {}
            // The process may be ending.
            let _ = sender.send(());
        };
        std::thread::Builder::new().spawn(wait)?;
        Ok(Self(Some(event)))
    }

    /// Waits until it is over; for ever if nothing is watched.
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
    // A pipe that was made for this command is closed on purpose; an inherited one is not.
    let parents = fs::metadata(format!("/proc/{}/fd/0", getppid())).ok()?;
    let mut polled = [PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    poll(&mut polled, PollTimeout::ZERO).ok()?;
    let has_ended = polled[0].revents() == Some(PollFlags::POLLHUP);
    (has_ended && (own.dev(), own.ino()) == (parents.dev(), parents.ino())).then_some("the script's input has ended")
}

/// Whether this is a regular file or /dev/null, which have no reader who could close them.
pub(super) fn is_file_or_null(descriptor: impl AsFd) -> bool {
    is_null(&descriptor) || metadata(descriptor).is_ok_and(|file| file.is_file())
}

fn metadata(descriptor: impl AsFd) -> io::Result<fs::Metadata> {
    fs::File::from(descriptor.as_fd().try_clone_to_owned()?).metadata()
}

/// Whether this is /dev/null.
fn is_null(descriptor: impl AsFd) -> bool {
    let device = |found: io::Result<fs::Metadata>| found.ok().map(|metadata| metadata.rdev()).filter(|rdev| *rdev != 0);
    device(metadata(descriptor)).is_some_and(|open| Some(open) == device(fs::metadata("/dev/null")))
}
