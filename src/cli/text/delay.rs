//! A lock delay, in words.

use super::output;
use distrilock_client::LockDelay;

/// That there is a lock delay, for how much longer, and why.
pub(crate) fn describe(delay: &LockDelay) -> String {
    format!("{}: {}", length(delay), delay.reason())
}

/// The same without the reason.
pub(crate) fn length(delay: &LockDelay) -> String {
    match delay.left_ms {
        0 => "lock delay, due to end".to_owned(),
        // It is a bound, so it is rounded up.
        left_ms => format!("lock delay, up to {} more", output::duration(left_ms.div_ceil(1000).saturating_mul(1000))),
    }
}
