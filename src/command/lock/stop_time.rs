//! How long it takes to end the work once the lock is lost: `--kill-after`, and a margin. The
//! client gives the lock up by so much earlier than others can get it.

use std::time::Duration;

use crate::command::options::STOP_MARGIN;
use distrilock_client::{Builder, LostError};

/// `--kill-after` if it is not given and nothing requires less.
const KILL_AFTER: Duration = Duration::from_secs(5);

/// Tells the client how long it takes. A given time has to fit the daemon's times; the default is
/// made to fit them.
pub(crate) fn tell(builder: Builder, given: Option<Duration>) -> Builder {
    match given {
        Some(time) => builder.stop_within(time.saturating_add(STOP_MARGIN)),
        None => builder.stop_within_between(STOP_MARGIN, most(None)),
    }
}

/// The time from the first signal to SIGKILL. `stop_within` is what the client has agreed on with
/// the daemon, if there is a lock.
pub(crate) fn kill_after(given: Option<Duration>, stop_within: Option<Duration>) -> Duration {
    let fitted = || stop_within.map_or(KILL_AFTER, |time| time.saturating_sub(STOP_MARGIN));
    given.unwrap_or_else(fitted)
}

/// The same after this loss: if somebody takes the lock away, the next one has it when the time for
/// that is over.
pub(crate) fn kill_after_loss(lost: &LostError, kill_after: Duration) -> Duration {
    match lost {
        LostError::Revoked { after, .. } | LostError::Replaced { after, .. } => {
            kill_after.min(after.saturating_sub(STOP_MARGIN))
        }
        _ => kill_after,
    }
}

/// The longest time that it takes on any host with the same option, whatever its daemon's times.
pub(crate) fn most(given: Option<Duration>) -> Duration {
    given.unwrap_or(KILL_AFTER).saturating_add(STOP_MARGIN)
}
