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

mod access;
mod account;
mod base;
mod cli;
mod daemon;
mod doctor;
mod health;
mod limits;
mod locks;
mod monitors;
mod name_settings;
mod peers;
mod server;
mod session;
mod settings;
mod shared;
mod storage;
mod systemd;
mod telemetry;
mod tls;
mod views;

use std::io;
use std::process::ExitCode;

use base::sync::abort_on_panic;
use settings::Settings;

/// The internals that this project's tests and labs need. rustc reports no dead code in what is
/// exported here, so prefer a unit test to another export.
#[doc(hidden)]
pub mod internals {
    pub use crate::access::TokenHash;
    pub use crate::daemon::run as run_daemon;
    pub use crate::limits::{ALONE_NETWORK_MS, HANDSHAKE_SECONDS_MAX, ROSTER_CHECKS_PER_LEASE};
    pub use crate::settings::Settings;
    pub use crate::storage::mount::NO_DELEGATION;
    pub use crate::storage::network::timing::Timing;
    pub use crate::systemd::ids;
    pub use crate::systemd::journal::start as start_log;
    pub use crate::systemd::sockets::{Listener, take as take_sockets};
}

/// Runs the program `distrilock` with the arguments of this process.
#[must_use]
pub fn command_main() -> ExitCode {
    abort_on_panic();
    cli::main()
}

/// Runs the program `distrilockd` with the arguments of this process.
#[must_use]
pub fn daemon_main() -> ExitCode {
    abort_on_panic();
    // The daemon starts this program for single deletions and locks.
    if let Some(status) = doctor::run_as_helper() {
        return status;
    }
    let settings = match Settings::of_command_line() {
        Ok(settings) => settings,
        Err(status) => {
            daemon::decline();
            return status;
        }
    };
    if settings.check {
        daemon::decline();
        let findings = doctor::examine(&settings, None);
        let directory = settings.directory.as_deref();
        let status = doctor::report(directory, &findings, false, &mut io::stdout());
        return status.map_or(ExitCode::FAILURE, ExitCode::from);
    }
    match daemon::run(settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            eprintln!("distrilockd: {fault}");
            ExitCode::FAILURE
        }
    }
}
