//! Which daemons use the lock directory, and of which release they are.

pub(crate) mod live_daemons;
pub(crate) mod unlisted_daemons;
