//! The date and time of day, for what people schedule. Exclusion never rests on it.

use std::time::SystemTime;

use super::clock::millis;

/// Milliseconds since 1970.
#[must_use]
pub(crate) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis)
}
