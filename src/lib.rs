//! distrilock: named, distributed locks for every host that can mount a directory.
//!
//! **This library exists for the programs `distrilockd` and `distrilock`, and for their tests.** It
//! is no interface for others: everything in it may change with each release. Programs that take
//! locks use the crate `distrilock-client`. Only [`client`] and [`name`] stay as they are, for
//! programs that were written for version 0.2.
//!
//! A connection is a session, a session holds named locks, and each lock is an fcntl lock on one
//! file in a directory.
//!
//! ```text
//! bytes -> server -> protocol -> session -> locks -> engine -> effects
//!                                   ^                             |
//!                                   |                  storage, timers, peers
//! bytes <- server <- protocol <- session <- mailbox <- notices <--+
//! ```
//!
//! The modules of the daemon, from the top. A module uses only modules below it:
//!
//! - `daemon` is the daemon's life: start, serve, stop, hand-over to its next process, and what its
//!   keeper does after a crash.
//! - `server` has the sockets: listeners, the upgrade to WebSocket, and one task for each
//!   connection.
//! - `session` translates between one client's requests and the engine.
//! - `health` works out why the daemon grants nothing, and which safeguards it has lost.
//! - `shared` is what all sessions share: the following modules, the access rules, and budgets.
//! - `name_settings` reads and changes the pools, hosts and pauses of the lock directory. It can
//!   resize a pool and revoke a holder.
//! - `monitors` looks for deadlocks, exceeded hold limits and unhealthy storage. It only submits
//!   inputs, and asks sessions to end.
//! - `peers` has all that passes between daemons: the queue, wake-ups, boards, and the records of
//!   the newest requests. It can delay or refuse a grant, but never make one.
//! - `views` has the listings and snapshots that clients see. It only reads.
//! - **`locks` grants**: it submits inputs to the engine and runs the engine's effects.
//! - `telemetry` has the log, the metrics and the history.
//! - `access` says who a session verifiably is, and what it may do; `tls` has the certificates.
//! - **`storage` locks**: it finds the lock directory, judges the file system under it, and makes
//!   the file calls that the engine asks for. No other module locks, opens or deletes lock files.
//! - `systemd` takes passed sockets, notifies systemd, logs to the journal, and keeps what one
//!   process leaves to the next.
//! - `account` is the view of a lock, and says why a request would not be granted.
//! - `settings` is the command line, `limits` has the limits, and `base` what all may use.
//!
//! Only the crate `distrilock-engine`, `storage`, `locks` and the modules called `hand_over` decide
//! who holds a lock, and lock its file: they are where one could be granted twice.
//!
//! Next to the daemon:
//!
//! - `cli` is the program `distrilock`, which runs commands under a lock and shows who holds
//!   what and who waits. It knows daemons only through the client library.
//! - `doctor` examines a lock directory.
//!
//! Some things are deliberately absent. There are no lock leases, since a lock lasts as long as its
//! connection. There is no quorum, since the file system decides. And there is no state other than
//! the lock files and the contents of `.distrilock/`, of which the fence mark, the stamps of
//! `--once-per` and the sequence numbers have to be kept.
//!
//! docs/internals/architecture.md follows a request, a restart and a lost lock through these
//! modules.

#[deprecated(since = "0.3.0", note = "use the crate `distrilock-client`")]
pub mod client;
#[deprecated(since = "0.3.0", note = "use `distrilock_client::{LockName, NameError}`")]
pub mod name;

#[doc(hidden)]
pub mod access;
mod account;
#[doc(hidden)]
pub mod base;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod daemon;
#[doc(hidden)]
pub mod doctor;
mod health;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod locks;
#[doc(hidden)]
pub mod monitors;
mod name_settings;
#[doc(hidden)]
pub mod peers;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod settings;
#[doc(hidden)]
pub mod shared;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod systemd;
#[doc(hidden)]
pub mod telemetry;
#[doc(hidden)]
pub mod tls;
#[doc(hidden)]
pub mod views;
