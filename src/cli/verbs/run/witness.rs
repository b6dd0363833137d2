//! A witness: an idle child of the guard that dies of one signal. Its death shows the guard that
//! CMD has got that signal from somebody else. The parent module describes the guard.
//!
//! - While CMD has the terminal, a witness in its process group shows Ctrl-C, which goes to that
//!   group alone.
//! - Under `--ci`, a witness in a group of its own shows a [`Sweep`]. It is called `ci-witness`. If
//!   it gets TERM, the sender is signalling every process, however slowly, and CMD gets neither
//!   TERM nor `--term-signal` from us, unless it has evidently missed its own (see
//!   `Supervisor::pass_on_unless_repeated`).

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, pause};

use super::children::{self, Ending};
use crate::cli::process::inner::InnerProcess;
use crate::cli::process::signals::die_with;
use crate::cli::status;

/// Waits for a signal, or for the end of the guard.
pub(crate) fn main(guard: Pid, signal: Signal) -> u8 {
    let _ = set_name(name_for(signal));
    let mut others = SigSet::all();
    others.remove(signal);
    // Block all other signals. The witnessed one is not handled, so it ends this process.
    while others.thread_set_mask().is_ok() && die_with(guard) {
        pause();
    }
    status::SYSTEM
}

/// The witness of TERM has a name that `pkill lock-` does not match, since its death would be taken
/// for a [`Sweep`].
fn name_for(signal: Signal) -> &'static CStr {
    if signal == Signal::SIGTERM { c"ci-witness" } else { c"lock-witness" }
}

/// A witness that has not been reaped.
pub(super) struct Witness(Pid);

impl Witness {
    /// Starts a witness of Ctrl-C in this process group. CMD runs even if that fails.
    pub(super) fn start(group: Pid) -> Option<Self> {
        Self::start_for(Signal::SIGINT, group)
    }

    fn start_for(signal: Signal, group: Pid) -> Option<Self> {
        let mut command = InnerProcess::RunWitness { guard: Pid::this(), signal }.command();
        command.arg0(OsStr::from_bytes(name_for(signal).to_bytes()));
        command.process_group(group.as_raw());
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
        Some(Self(Pid::from_raw(child.id().cast_signed())))
    }

    pub(super) fn is(&self, child: Pid) -> bool {
        self.0 == child
    }

    /// Ends and reaps it, and returns how it ended. The first fatal signal decides that.
    pub(super) fn end(self) -> Option<Ending> {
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
        Witness::start_for(Signal::SIGTERM, Pid::from_raw(0)).map_or(Self::Unwatched, Self::Watched)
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
