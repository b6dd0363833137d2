//! [`Round`]: one way to play a story, and what its process reports.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use kernel::thread::SECOND;

/// How often rivals try the lock.
pub(super) const TRY_EVERY_US: u64 = SECOND;

/// The line on which a round prints how long the lock has stayed closed.
pub(super) const CLOSED_US: &str = "microseconds for which the lock was closed: ";

/// A round counts this if its restart had fewer steps than it was to wait for.
pub(super) const PAST_LAST_STEP: &str = "faults after the last step";

/// Where a restart comes in a story.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    NoRestart,
    /// Neither a restart nor the fault.
    NoFault,
    /// The fault follows two restarts, so that a process also passes on what it has inherited.
    AfterRestarts,
    /// The fault comes after this many file calls of the old process and the next one.
    AtStep(u64),
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRestart => f.write_str("no-restart"),
            Self::NoFault => f.write_str("no-fault"),
            Self::AfterRestarts => f.write_str("after-restarts"),
            Self::AtStep(step) => write!(f, "{step}"),
        }
    }
}

impl FromStr for Round {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "no-restart" => Ok(Self::NoRestart),
            "no-fault" => Ok(Self::NoFault),
            "after-restarts" => Ok(Self::AfterRestarts),
            step => step.parse().map(Self::AtStep),
        }
    }
}

/// The command that shows a round.
pub(crate) fn command(seed: u64, round: Round, duration_s: u64) -> String {
    format!("cargo simulate {seed} --round {round} --duration {duration_s} --trace")
}
