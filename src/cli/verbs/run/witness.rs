//! A witness: an idle child of the guard that ends at one signal. Its end shows the guard that
//! CMD has got that signal from somebody else. The parent module describes the guard.
//!
//! - While CMD has the terminal, a [`KeyWitness`] in its process group shows Ctrl-C, which goes to
//!   that group alone.
//! - Under `--ci`, a witness in a group of its own shows a [`Sweep`]. It is called `ci-witness`. If
//!   it gets TERM, the sender is signalling every process, however slowly, and CMD gets neither
//!   TERM nor `--term-signal` from us, unless it has evidently missed its own (see
//!   `Supervisor::pass_on_unless_repeated`).

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, getpgrp, getppid, pause};

use super::terminal;
use crate::cli::process::children::{self, Ending};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::inner::InnerProcess;
use crate::cli::process::signals::{ReceivedSignal, SignalReader, die_with};
use crate::cli::status;

/// How long a [`KeyWitness`] has for its answer before it is killed. It needs that long only if
/// somebody keeps it stopped.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(1);

const ANSWER_INTERVAL: Duration = Duration::from_millis(1);

/// Waits for a signal, or for the end of the guard.
pub(crate) fn main(guard: Pid, signal: Signal) -> u8 {
    let _ = set_name(name_for(signal));
    if signal == Signal::SIGINT {
        return match await_interrupt() {
            Ok(Some(interrupt)) => interrupt as u8,
            Ok(None) => status::DONE,
            Err(_) => status::SYSTEM,
        };
    }
    let mut others = SigSet::all();
    others.remove(signal);
    // Block all other signals. The witnessed one is not handled, so it ends this process.
    while others.thread_set_mask().is_ok() && die_with(guard) {
        pause();
    }
    status::SYSTEM
}

/// The work of a [`KeyWitness`]. Returns `None` if its input ends first, which it also does if the
/// guard dies.
fn await_interrupt() -> Result<Option<Interrupt>, Errno> {
    let mut awaited = SigSet::empty();
    // Whoever has started the run with SIGINT ignored wants the key to have no effect.
    if !GivenSignals::of_this_process().is_ignored(Signal::SIGINT) {
        awaited.add(Signal::SIGINT);
    }
    let mut blocked = SigSet::all();
    // The witness stops with its group, or `terminal::wait_until_stopped` would wait for it.
    blocked.remove(Signal::SIGTTIN);
    blocked.remove(Signal::SIGTTOU);
    blocked.thread_set_mask()?;
    let signals = SignalReader::block_only(&awaited)?;
    let input = io::stdin();
    let mut watched = [signals.as_fd(), input.as_fd()].map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN));
    while poll(&mut watched, PollTimeout::NONE) == Err(Errno::EINTR) {}
    Ok(signals.next()?.map(Interrupt::from_signal))
}

/// Whom a SIGINT for CMD's group would have reached under flock(1), where CMD starts in the group
/// of the user's job. The number is the exit status of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interrupt {
    ForUserJobToo = 2,
    ForCmdAlone = 3,
}

impl Interrupt {
    fn from_signal(received: ReceivedSignal) -> Self {
        let cmd = getpgrp();
        // The guard passes on what is meant for CMD. timeout(1) and an interactive shell would have
        // made a group of their own: the first signals that group, and the second gives it the
        // terminal. Any other sender counts, since the guard of an inner run passes Ctrl-C on.
        if received.sender == getppid() || received.sender == cmd || terminal::controls_jobs(cmd) {
            Self::ForCmdAlone
        } else {
            Self::ForUserJobToo
        }
    }

    pub(super) fn shown_by(witness_ending: Ending) -> Option<Self> {
        // The signal came before the witness had blocked it.
        if witness_ending == Ending::Signal(Signal::SIGINT) {
            return Some(Self::ForUserJobToo);
        }
        [Self::ForUserJobToo, Self::ForCmdAlone].into_iter().find(|it| witness_ending == Ending::Status(*it as u8))
    }
}

/// A witness of Ctrl-C. It reads the signal in order to learn the sender, and ends with the
/// [`Interrupt`] that this means.
pub(super) struct KeyWitness {
    witness: Witness,
    input: Option<ChildStdin>,
}

impl KeyWitness {
    /// Starts it in this process group. CMD runs even if that fails.
    pub(super) fn start(group: Pid) -> Option<Self> {
        let mut child = command_for(Signal::SIGINT, group).stdin(Stdio::piped()).spawn().ok()?;
        Some(Self { witness: Witness(Pid::from_raw(child.id().cast_signed())), input: child.stdin.take() })
    }

    pub(super) fn is(&self, child: Pid) -> bool {
        self.witness.is(child)
    }

    /// Ends and reaps it, and returns how it ended. SIGKILL would lose a signal that it has not
    /// read yet, so it is asked first.
    pub(super) fn end(self) -> Option<Ending> {
        let Self { witness, input } = self;
        drop(input);
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        while children::is_living_child(witness.0) && Instant::now() < deadline {
            // It may have stopped with CMD's group.
            let _ = kill(witness.0, Signal::SIGCONT);
            thread::sleep(ANSWER_INTERVAL);
        }
        witness.end()
    }
}

fn command_for(signal: Signal, group: Pid) -> Command {
    let mut command = InnerProcess::RunWitness { guard: Pid::this(), signal }.command();
    command.arg0(OsStr::from_bytes(name_for(signal).to_bytes()));
    command.process_group(group.as_raw()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// The witness of TERM has a name that `pkill lock-` does not match, since its death would be taken
/// for a [`Sweep`].
fn name_for(signal: Signal) -> &'static CStr {
    if signal == Signal::SIGTERM { c"ci-witness" } else { c"lock-witness" }
}

/// A witness that has not been reaped.
pub(super) struct Witness(Pid);

impl Witness {
    pub(super) fn is(&self, child: Pid) -> bool {
        self.0 == child
    }

    /// Ends and reaps it, and returns how it ended. The first fatal signal decides that.
    fn end(self) -> Option<Ending> {
        // If everything has been killed and reaped, the number may be a stranger's.
        if children::is_living_child(self.0) {
            let _ = kill(self.0, Signal::SIGKILL);
        }
        children::wait_for(self.0)
    }
}

/// Whether somebody has sent SIGTERM to every process, however slowly. GitLab's Docker executor
/// goes from the highest process number to the lowest, and waits up to 6 s for each
/// (labs/recipes/README.md). By the time it reaches the guard, CMD has long had its signal, and a
/// second one would cut its clean-up short.
///
/// A signal to the guard does not tell a sweep from `kill` with the number that `distrilock ls`
/// shows. Nobody singles out the witness, and it starts right after CMD, so a sweep reaches the two
/// together.
pub(super) enum Sweep {
    Unwatched,
    Watched(Witness),
    Seen,
}

impl Sweep {
    /// Starts the witness. It has its own process group, so that CMD's `kill 0` is no sweep.
    pub(super) fn watch() -> Self {
        match command_for(Signal::SIGTERM, Pid::from_raw(0)).stdin(Stdio::null()).spawn() {
            Ok(child) => Self::Watched(Witness(Pid::from_raw(child.id().cast_signed()))),
            Err(_) => Self::Unwatched,
        }
    }

    pub(super) fn is_seen(&self) -> bool {
        matches!(self, Self::Seen)
    }

    /// A child of the guard has been reaped. Returns true if that shows a sweep.
    pub(super) fn child_ended(&mut self, child: Pid, how: Ending) -> bool {
        match self {
            Self::Watched(witness) if witness.is(child) => self.witness_ended(Some(how)),
            _ => false,
        }
    }

    /// Ends the witness. Returns true if a sweep had just reached it.
    pub(super) fn stop_watching(&mut self) -> bool {
        match std::mem::replace(self, Self::Unwatched) {
            Self::Watched(witness) => self.witness_ended(witness.end()),
            unchanged => {
                *self = unchanged;
                false
            }
        }
    }

    fn witness_ended(&mut self, witness_ending: Option<Ending>) -> bool {
        let is_sweep = witness_ending == Some(Ending::Signal(Signal::SIGTERM));
        *self = if is_sweep { Self::Seen } else { Self::Unwatched };
        is_sweep
    }
}
