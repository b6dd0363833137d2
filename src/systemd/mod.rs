//! The daemon's side of systemd: passed sockets, readiness, watchdog, journal, and descriptors that
//! outlive a process.
//!
//! Without systemd everything here still works or does nothing. Nothing here knows about locks,
//! sessions or messages.

pub mod ids;
pub(crate) mod journal;
pub(crate) mod notify;
pub(crate) mod sockets;
pub(crate) mod store;
