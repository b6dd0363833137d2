//! The last step before CMD: a process of our own that does to itself what std::process::Command
//! cannot do for its child without unsafe code, and then becomes CMD by execve(2).

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getppid};

use crate::cli::process::exec::{OWN_PROGRAM, become_program, close_inherited, report_not_run, take_inherited};
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::status;
use crate::cli::text::output;

/// The first argument that makes a process of our program an exec shim. Users do not type it.
pub(super) const WORD: &str = "run:start";

/// The command line of a shim, up to CMD's words. It inherits the ends of two pipes: it closes
/// `ready` when only the gate is left, and becomes CMD when the other end of `gate` is closed.
pub(super) fn command(given_signals: GivenSignals, [ready, gate]: [RawFd; 2]) -> Command {
    let mut command = Command::new(OWN_PROGRAM);
    command.arg0("distrilock").args([WORD, &given_signals.to_text()]);
    command.args([ready, gate, Pid::this().as_raw()].map(|number| number.to_string()));
    command
}

/// Becomes CMD. Returns only if that fails, with the exit status.
pub(super) fn main(arguments: &[OsString]) -> u8 {
    let [given_signals, ready, gate, guard, program, rest @ ..] = arguments else { return not_for_people() };
    let Some(given_signals) = given_signals.to_str().and_then(GivenSignals::from_text) else { return not_for_people() };
    // CMD must not outlive the guard, which alone knows whether the lock is held.
    if set_pdeathsig(Signal::SIGKILL).is_err() || getppid().to_string().as_str() != guard.as_os_str() {
        return status::SYSTEM;
    }
    let [Some(ready), Some(gate)] = [ready, gate].map(|pipe| pipe.to_str()?.parse().ok()) else {
        return not_for_people();
    };
    close_inherited(&[ready]);
    if wait_for_end_of(gate).is_err() {
        return status::SYSTEM;
    }
    report_not_run(program, &become_program(Command::new(program).args(rest), given_signals))
}

fn not_for_people() -> u8 {
    output::message("this command line is internal to distrilock run, and not for people");
    status::USAGE
}

/// Waits until nobody can write to this pipe any more.
fn wait_for_end_of(pipe: RawFd) -> io::Result<()> {
    let mut pipe = take_inherited(pipe, File::options().read(true))?;
    pipe.read_to_end(&mut Vec::new()).map(drop)
}
