//! The exec shim: a process of our own program that prepares itself, waits for the guard's
//! go-ahead, and then becomes CMD by execve(2). It arranges to die with the guard, and restores the
//! signal state that the user started us with. `std::process::Command` cannot do that for a child
//! without unsafe code.
//!
//! The go-ahead is the *gate*: a pipe whose other end the guard closes.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::RawFd;
use std::process::Command;

use crate::cli::process::exec::{become_program, report_not_run, take_inherited};
use crate::cli::process::inner::ShimArguments;
use crate::cli::process::signals::die_with;
use crate::cli::status;

/// What the shim writes when it only waits for the gate.
const READY: u8 = b'r';

/// What it writes next if it cannot become CMD. An exit status could be CMD's own.
pub(super) const FAILED: u8 = b'f';

/// Becomes CMD. Returns the exit status if that fails, and `None` for invalid arguments.
pub(crate) fn main(shim: ShimArguments, words: &[OsString]) -> Option<u8> {
    let ShimArguments { given_signals, ready, gate, guard } = shim;
    let (program, rest) = words.split_first()?;
    // CMD must not outlive the guard, which alone knows whether the lock is held. The kernel drops
    // this request if CMD is set-user-ID or changes its user (PR_SET_PDEATHSIG in prctl(2)).
    if !die_with(guard) {
        return Some(status::SYSTEM);
    }
    let Ok(mut progress) = take_inherited(ready, File::options().write(true)) else { return Some(status::SYSTEM) };
    let status = match progress.write_all(&[READY]).and_then(|()| wait_for_end_of(gate)) {
        Ok(()) => report_not_run(program, &become_program(Command::new(program).args(rest), given_signals)),
        Err(_) => status::SYSTEM,
    };
    // This fails only if the guard is gone.
    let _ = progress.write_all(&[FAILED]);
    Some(status)
}

fn wait_for_end_of(pipe: RawFd) -> io::Result<()> {
    let mut pipe = take_inherited(pipe, File::options().read(true))?;
    pipe.read_to_end(&mut Vec::new()).map(drop)
}
