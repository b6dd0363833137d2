//! The witness: an idle process in CMD's process group, while CMD has the terminal. Ctrl-C goes to
//! that group alone, so the guard learns of it only because the witness dies of it.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::sys::prctl::set_name;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::{Pid, pause};

use super::children::{self, Ending};
use crate::cli::process::exec::OWN_PROGRAM;
use crate::cli::process::signals::die_with;
use crate::cli::status;

/// The first argument that makes a process of our program a witness. Users do not type it.
pub(super) const WORD: &str = "run:witness";

/// Waits for SIGINT, or for the end of the guard, whose number is the argument.
pub(super) fn main(arguments: &[std::ffi::OsString]) -> u8 {
    let _ = set_name(c"lock-witness");
    let mut others = SigSet::all();
    others.remove(Signal::SIGINT);
    while others.thread_set_mask().is_ok() && arguments.first().is_some_and(die_with) {
        pause();
    }
    status::SYSTEM
}

/// A witness that has not been reaped.
pub(super) struct Witness(Pid);

impl Witness {
    /// Starts one in this process group. CMD runs even if that fails.
    pub(super) fn start(group: Pid) -> Option<Self> {
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("lock-witness").arg(WORD).arg(Pid::this().to_string()).process_group(group.as_raw());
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
