//! The daemon's side of systemd: passed sockets, readiness, watchdog, journal, and descriptors that
//! outlive a process.
//!
//! Without systemd everything here still works or does nothing. Nothing here decides about locks or
//! sessions: `store` passes on their descriptors, and bytes that it does not interpret. `distrilock
//! hold` uses `notify` too.

pub mod ids;
pub(crate) mod journal;
pub(crate) mod notify;
pub(crate) mod sockets;
pub(crate) mod store;
