//! The limits of the daemon, with their reasons. Those that an administrator may want to change are
//! the defaults of flags (`settings`); docs/reference/protocol.md, section 7, lists them for
//! clients. A value under `cfg!(test)` is small, so that unit tests can reach it. The engine and
//! the protocol each have a module `limits` too, and some limits of a single module stand in that
//! module.
//!
//! Each file has one subject, and the code uses all limits as `limits::NAME`.
//!
//! | file | limits |
//! |---|---|
//! | `sessions` | what sessions may hold, ask and buffer |
//! | `time_slices` | how much work a thread does before others have their turn |
//! | `connections` | TLS, HTTP, access rules, and the end of a connection |
//! | `descriptors` | how file descriptors are shared out |
//! | `storage` | calls in the lock directory, and fences |
//! | `crashes` | the wait for the holders of a daemon that was killed |
//! | `records` | the records of scheduled jobs |
//! | `boards` | the files in which daemons show each other their locks |
//! | `listings` | replies to `list` and `watch` |
//! | `monitoring` | health checks, metrics and the log |
//! | `name_settings` | pools, pauses and lists of hosts |
//! | `history` | the history of holds and waits |
//! | `deadlocks` | the search for deadlocks |
//! | `queue` | the queue of all daemons, and wake-ups between them |
//! | `replacements` | requests that replace older ones |

mod boards;
mod connections;
mod crashes;
mod deadlocks;
mod descriptors;
mod history;
mod listings;
mod monitoring;
mod name_settings;
mod queue;
mod records;
mod replacements;
mod sessions;
mod storage;
mod time_slices;

pub(crate) use boards::*;
pub(crate) use connections::*;
pub(crate) use crashes::*;
pub(crate) use deadlocks::*;
pub(crate) use descriptors::*;
pub(crate) use history::*;
pub(crate) use listings::*;
pub(crate) use monitoring::*;
pub(crate) use name_settings::*;
pub(crate) use queue::*;
pub(crate) use records::*;
pub(crate) use replacements::*;
pub(crate) use sessions::*;
pub(crate) use storage::*;
pub(crate) use time_slices::*;

// Tests and labs use these through `internals`.
pub use connections::HANDSHAKE_SECONDS_MAX;
pub use crashes::{ALONE_NETWORK_MS, ROSTER_CHECKS_PER_LEASE};
