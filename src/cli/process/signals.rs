//! Signals as values: they are blocked and read from a descriptor (signalfd(2)), so that no handler
//! is needed, and programs that are started later can get every signal as the user left it (see
//! `given_signals`). Only [`catch_child_ends`] installs a handler.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};

use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getppid};
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};

use super::given_signals::GivenSignals;

/// What `si_code` says of a signal that no process sent (sigaction(2)).
const SI_KERNEL: i32 = 0x80;

const PASSED_ON: [Signal; 9] = [
    Signal::SIGINT,
    Signal::SIGTERM,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGWINCH,
    Signal::SIGCONT,
    Signal::SIGTSTP,
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceivedSignal {
    pub(crate) signal: Signal,
    /// The process that sent it; 0 is the kernel, or a process outside of this PID namespace.
    pub(crate) sender: Pid,
    /// Whether the kernel sent it on its own account, as for a key at the terminal.
    pub(crate) by_kernel: bool,
}

pub(crate) struct SignalReader {
    descriptor: SignalFd,
}

impl SignalReader {
    /// Blocks the signals of [`PASSED_ON`] and `more`, and opens the descriptor. One of the former
    /// that is ignored, as by nohup(1), stays ignored and is not read.
    pub(crate) fn block(more: &[Signal]) -> Result<Self, Errno> {
        let given = GivenSignals::of_this_process();
        let passed = PASSED_ON.into_iter().filter(|signal| !given.is_ignored(*signal));
        Self::block_only(&passed.chain(more.iter().copied()).collect())
    }

    /// Blocks these signals, and opens the descriptor. They are blocked only in this thread and in
    /// those that it starts later, so a thread that is already running could still take them.
    pub(crate) fn block_only(blocked: &SigSet) -> Result<Self, Errno> {
        blocked.thread_block()?;
        let descriptor = SignalFd::with_flags(blocked, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Self { descriptor })
    }

    pub(crate) fn next(&self) -> Result<Option<ReceivedSignal>, Errno> {
        let Some(info) = self.descriptor.read_signal()? else { return Ok(None) };
        let number = i32::try_from(info.ssi_signo).map_err(|_| Errno::EINVAL)?;
        let sender = i32::try_from(info.ssi_pid).map_err(|_| Errno::EINVAL)?;
        let by_kernel = info.ssi_code == SI_KERNEL;
        Ok(Some(ReceivedSignal { signal: number.try_into()?, sender: Pid::from_raw(sender), by_kernel }))
    }
}

impl AsFd for SignalReader {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl AsRawFd for SignalReader {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor.as_fd().as_raw_fd()
    }
}

/// Waits for the next signal.
///
/// # Cancel safety
/// No signal is taken unless it is returned.
pub(crate) async fn receive(signals: &AsyncFd<SignalReader>) -> io::Result<ReceivedSignal> {
    loop {
        let mut ready = signals.readable().await?;
        match signals.get_ref().next()? {
            Some(received) => return Ok(received),
            None => ready.clear_ready(),
        }
    }
}

/// Asks the kernel to kill this process when its parent dies. `parent` is the PID that the parent
/// has passed as an argument. Returns false if the request fails, or if that parent is already
/// gone.
pub(crate) fn die_with(parent: Pid) -> bool {
    set_pdeathsig(Signal::SIGKILL).is_ok() && parent == getppid()
}

/// Lets a blocked signal have its effect on this process, which may be to stop or to end it, and
/// blocks it again afterwards.
pub(crate) fn raise_unblocked(signal: Signal) -> Result<(), Errno> {
    let one = SigSet::from(signal);
    raise(signal)?;
    one.thread_unblock()?;
    one.thread_block()
}

/// Makes this process notice its children's ends if it was started with SIGCHLD ignored: then there
/// would be no signal, and no exit status (wait(2)). A program that it becomes or starts afterwards
/// finds SIGCHLD at its default. Call this inside a runtime.
pub(crate) fn catch_child_ends() -> io::Result<()> {
    // The handler stays when the stream is gone, and stays unused while the signal is blocked.
    signal(SignalKind::child()).map(drop)
}
