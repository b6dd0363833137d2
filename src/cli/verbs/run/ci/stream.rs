//! [`Stream`] carries the run's output to the CI runner. The run writes to a pipe or a
//! pseudo-terminal of the relay, which stays open when the runner closes its own.
//!
//! A pipe loses its reader when the runner cancels the job, but also when `head` has seen enough or
//! `gzip` has failed. Only the step's end shows a cancel, and it may come some seconds later. So
//! the stream stops reading for that long, and CMD waits as it would for a slow reader:
//!
//! ```text
//! Copying --a write fails--> Waiting --the step ends--> Dropping: CMD can clean up in peace
//!                               '-----the step goes on--> closed: CMD gets SIGPIPE
//! ```
//!
//! Output for a closed terminal is always dropped. The pseudo-terminal has the size of the step's
//! terminal. CMD cannot read keys from it, and its stdin is unchanged.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::termios::{OutputFlags, SetArg, tcgetattr, tcsetattr};
use nix::unistd::write;
use rustix::termios::{tcgetwinsize, tcsetwinsize};

use crate::cli::process::inner::TerminalUse;
use crate::cli::text::output;
use crate::cli::verbs::run::launcher::readable;

/// One read of this size empties a pipe (`pipe-max-size` in pipe(7)).
pub(super) const PIPE_BYTES_MAX: usize = 1 << 20;

/// More than a pseudo-terminal holds. One read returns only 4 KiB of that.
const TERMINAL_BYTES_MAX: usize = 1 << 17;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Pipe,
    Terminal,
}

/// The states of the diagram above.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Copying,
    Waiting { since: Instant },
    Dropping,
}

/// One output stream: the relay reads `source`, which the run writes to, and writes to `target`.
pub(super) struct Stream {
    source: File,
    target: File,
    kind: Kind,
    flow: Flow,
}

impl Stream {
    /// Opens a stream to `target`, and returns it with the end that the run writes to. Returns
    /// `None` if the run is to use `target` itself. That includes a file or /dev/null, which stays
    /// writable when the runner has gone.
    pub(super) fn open(target: BorrowedFd<'_>, terminal_use: TerminalUse) -> io::Result<Option<(Self, OwnedFd)>> {
        let target = File::from(target.try_clone_to_owned()?);
        let file_type = target.metadata()?.file_type();
        if file_type.is_fifo() || file_type.is_socket() {
            let (reader, writer) = io::pipe()?;
            let source = File::from(OwnedFd::from(reader));
            return Ok(Some((Self { source, target, kind: Kind::Pipe, flow: Flow::Copying }, writer.into())));
        }
        if !target.is_terminal() || terminal_use == TerminalUse::Direct {
            return Ok(None);
        }
        match open_terminal_like(&target) {
            Ok((source, writer)) => {
                let stream = Self { source, target, kind: Kind::Terminal, flow: Flow::Copying };
                stream.copy_size();
                Ok(Some((stream, writer.into())))
            }
            // A sandbox may have no /dev/ptmx. The job can still run.
            Err(error) => {
                output::message(&format!(
                    "warning: cannot open a pseudo-terminal: {error}; after a cancel, the command's output may fail \
                     and cut its clean-up short; send the output through a pipe (2>&1 | cat)"
                ));
                Ok(None)
            }
        }
    }

    pub(super) fn is_terminal(&self) -> bool {
        self.kind == Kind::Terminal
    }

    /// Whether the reader is gone, and nobody knows yet whether that was a cancel.
    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.flow, Flow::Waiting { .. })
    }

    pub(super) fn has_waited_for(&self, time: Duration) -> bool {
        matches!(self.flow, Flow::Waiting { since } if since.elapsed() >= time)
    }

    /// The step has ended. If the reader is gone, all further output is dropped.
    pub(super) fn step_ended(&mut self) {
        if self.is_waiting() {
            self.flow = Flow::Dropping;
        }
    }

    /// Copies or drops what has arrived. Returns false at the end. A pipe is read only once, so
    /// `buffer` must have `PIPE_BYTES_MAX` bytes to take all of it.
    pub(super) fn copy(&mut self, buffer: &mut [u8]) -> bool {
        self.copy_size();
        let mut copied_bytes = 0;
        while !self.is_waiting() && readable([self.source.as_fd()], PollTimeout::ZERO) == Ok([true]) {
            // A pseudo-terminal reports its end as EIO.
            let Ok(count @ 1..) = self.source.read(buffer) else { return false };
            if self.flow == Flow::Copying && self.write_all(&buffer[..count]).is_err() && self.kind == Kind::Pipe {
                self.flow = Flow::Waiting { since: Instant::now() };
            }
            copied_bytes += count;
            // A background process that writes without a pause must not hold up the run's status.
            if self.kind == Kind::Pipe || copied_bytes >= TERMINAL_BYTES_MAX {
                break;
            }
        }
        true
    }

    fn write_all(&self, mut left: &[u8]) -> Result<(), Errno> {
        while !left.is_empty() {
            match write(&self.target, left) {
                Ok(written) => left = &left[written..],
                // Another program of the job may have made the pipe non-blocking.
                Err(Errno::EAGAIN | Errno::EINTR) => {
                    let _ = poll(&mut [PollFd::new(self.target.as_fd(), PollFlags::POLLOUT)], PollTimeout::NONE);
                }
                Err(errno) => return Err(errno),
            }
        }
        Ok(())
    }

    /// Gives our terminal the size of the runner's. Once that is closed, the last size stays.
    fn copy_size(&self) {
        if self.kind == Kind::Terminal
            && let Ok(size) = tcgetwinsize(&self.target)
        {
            let _ = tcsetwinsize(&self.source, size);
        }
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.source.as_fd()
    }
}

pub(super) fn is_same_file(one: BorrowedFd<'_>, other: BorrowedFd<'_>) -> io::Result<bool> {
    let one = File::from(one.try_clone_to_owned()?).metadata()?;
    let other = File::from(other.try_clone_to_owned()?).metadata()?;
    Ok(one.dev() == other.dev() && one.ino() == other.ino())
}

/// Opens a pseudo-terminal with the settings of `model`. Returns its master and its slave (pty(7)).
fn open_terminal_like(model: &File) -> io::Result<(File, File)> {
    let master = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
    grantpt(&master)?;
    unlockpt(&master)?;
    // The relay leads a session. Without O_NOCTTY, this would become its controlling terminal, and
    // the kernel would send SIGHUP when the relay ends.
    let slave =
        File::options().read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits()).open(ptsname_r(&master)?)?;
    // The runner's terminal converts line ends, if it is set to. Ours must not do that as well.
    let mut settings = tcgetattr(model).or_else(|_| tcgetattr(&slave))?;
    settings.output_flags.remove(OutputFlags::OPOST);
    tcsetattr(&slave, SetArg::TCSANOW, &settings)?;
    Ok((File::from(OwnedFd::from(master)), slave))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    /// The runner may close either after a cancel, so the run must not write to it directly.
    #[test]
    fn pipes_and_sockets_are_relayed_as_pipes() {
        let (_reader, pipe) = io::pipe().unwrap();
        let (_peer, socket) = UnixStream::pair().unwrap();
        for target in [pipe.as_fd(), socket.as_fd()] {
            let (stream, _writer) = Stream::open(target, TerminalUse::Relayed).unwrap().expect("it is relayed");
            assert!(!stream.is_terminal());
        }
    }
}
