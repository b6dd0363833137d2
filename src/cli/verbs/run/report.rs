//! [`Report`]: the guard's last message, which tells the launcher how to end. It has three bytes:
//!
//! | byte | value |
//! |---|---|
//! | 0 | `e` for an exit status, `s` for a signal |
//! | 1 | the status, or the signal's number |
//! | 2 | the number of [`GuardAfterwards`] |
//!
//! The parent module has a diagram of these two processes.

use nix::sys::signal::Signal;

use crate::cli::process::children::Ending;
use crate::cli::status;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) ending: Ending,
    pub(super) guard: GuardAfterwards,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GuardAfterwards {
    Ends = 0,
    /// It stays in the background and keeps the lock, because processes of the job are left: they
    /// have outlived CMD, or could not be killed (`phase`).
    Stays = 1,
    /// It ends, and no later guard could get the lock either, so `elect` must not try again.
    GivesUp = 2,
}

impl Report {
    pub(super) const BYTES: usize = 3;

    pub(super) fn to_bytes(self) -> [u8; Self::BYTES] {
        let guard = self.guard as u8;
        match self.ending {
            Ending::Status(status) => [b'e', status, guard],
            Ending::Signal(signal) => [b's', u8::try_from(signal as i32).expect("signals are below 32"), guard],
        }
    }

    /// Reads what [`Self::to_bytes`] wrote. That never has an unknown signal, which would count as
    /// a failure of the system.
    pub(super) fn from_bytes([kind, number, guard]: [u8; Self::BYTES]) -> Self {
        let ending = match Signal::try_from(i32::from(number)) {
            Ok(signal) if kind == b's' => Ending::Signal(signal),
            Err(_) if kind == b's' => Ending::Status(status::SYSTEM),
            _ => Ending::Status(number),
        };
        let guard = match guard {
            0 => GuardAfterwards::Ends,
            2 => GuardAfterwards::GivesUp,
            _ => GuardAfterwards::Stays,
        };
        Self { ending, guard }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_the_pipe() {
        for ending in [Ending::Status(0), Ending::Status(255), Ending::Signal(Signal::SIGINT)] {
            for guard in [GuardAfterwards::Ends, GuardAfterwards::Stays, GuardAfterwards::GivesUp] {
                let report = Report { ending, guard };
                assert_eq!(Report::from_bytes(report.to_bytes()), report);
            }
        }
    }
}
