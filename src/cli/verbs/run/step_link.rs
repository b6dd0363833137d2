//! The pipes between the step of `run --ci` and its detached processes. The launcher asks whether
//! the job is still wanted; the step answers with a byte, or cancels the job by ending. The
//! module `ci` has a diagram of the step, the relay and the launcher.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::signal::Signal;

use crate::cli::process::exec::take_inherited;
use crate::cli::process::inner::StepArguments;

/// The launcher's message to the step. It shares a pipe with the relay's, and has the same length.
pub(super) const QUESTION: [u8; 2] = [b'?', 0];

/// The first byte of the relay's message to the step. The second is the exit status.
pub(super) const ENDED: u8 = b'=';

/// The launcher's ends of the pipes.
pub(super) struct StepLink {
    questions: File,
    answers: File,
    pub(super) signal: Signal,
}

impl StepLink {
    pub(super) fn open(arguments: StepArguments) -> io::Result<Self> {
        Ok(Self {
            questions: take_inherited(arguments.to_step, File::options().write(true))?,
            answers: take_inherited(arguments.from_step, File::options().read(true))?,
            signal: arguments.signal,
        })
    }

    /// Asks whether the job is still wanted. If the step has ended, the other pipe shows it.
    pub(super) fn ask(&self) {
        let _ = (&self.questions).write_all(&QUESTION);
    }

    /// Reads an answer. Returns false if the step has ended.
    pub(super) fn read_answer(&self) -> bool {
        (&self.answers).read_exact(&mut [0]).is_ok()
    }
}

impl AsFd for StepLink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.answers.as_fd()
    }
}
