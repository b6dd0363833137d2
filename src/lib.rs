//! distrilock: named, distributed locks for every host that can mount a directory.
//!
//! **This library exists for the programs `distrilockd` and `distrilock`, and for their tests.** It
//! is no interface for others: everything in it may change with each release. Programs that take
//! locks use the crate `distrilock-client`. Only [`client`] and [`name`] stay as they are, for
//! programs that were written for version 0.2.
//!
//! | module | what it is |
//! |---|---|
//! | `daemon` | the program `distrilockd`; its `mod.rs` has the map |
//! | `cli` | the program `distrilock`; it knows daemons only through the client library |
//!
//! The two programs share the rest:
//!
//! - `doctor` examines a lock directory with the daemon's own code.
//! - `access` says who a session verifiably is, and what it may do; `tls` has the certificates.
//! - `systemd` takes passed sockets, notifies systemd, logs to the journal, and keeps what one
//!   process leaves to the next.
//! - `explain` has the view of a lock, and says why a request would not be granted.
//! - `due` decides whether a run of a scheduled job is due.
//! - `pool_rules` has the rules about the hosts and members of pools that both programs apply.
//! - `settings` is the daemon's command line, `limits` has the limits, and `base` what all may use.
//!
//! Some things are deliberately absent. There are no lock leases, since a lock lasts as long as its
//! connection. There is no quorum, since the file system decides. And there is no state other than
//! the lock files and the contents of `.distrilock/`, of which the fence mark, the settings (pools,
//! hosts and pauses), the records of scheduled jobs and the sequence numbers have to be kept
//! (docs/internals/lock-directory.md).
//!
//! docs/internals/architecture.md follows a request, a restart and a lost lock through the
//! daemon.

#[deprecated(since = "0.3.0", note = "use the crate `distrilock-client`")]
pub mod client;
#[deprecated(since = "0.3.0", note = "use `distrilock_client::{LockName, NameError}`")]
pub mod name;

mod access;
mod base;
mod cli;
mod daemon;
mod doctor;
mod due;
mod explain;
mod limits;
mod pool_rules;
mod settings;
mod systemd;
mod tls;

use std::io;
use std::process::ExitCode;

use base::sync::abort_on_panic;
use settings::Settings;

/// The internals that this project's tests and labs need. rustc reports no dead code in what is
/// exported here, so prefer a unit test to another export.
#[doc(hidden)]
pub mod internals {
    pub use crate::access::TokenHash;
    pub use crate::daemon::process::run as run_daemon;
    pub use crate::daemon::storage::mount::NO_DELEGATION;
    pub use crate::daemon::storage::network::timing::Timing;
    pub use crate::limits::{ALONE_NETWORK_MS, HANDSHAKE_SECONDS_MAX, ROSTER_CHECKS_PER_LEASE};
    pub use crate::settings::Settings;
    pub use crate::systemd::ids;
    pub use crate::systemd::journal::start as start_log;
    pub use crate::systemd::sockets::{Listener, take as take_sockets};
}

/// Runs the program `distrilock` with the arguments of this process.
pub fn command_main() -> ExitCode {
    abort_on_panic();
    cli::main()
}

/// Runs the program `distrilockd` with the arguments of this process.
pub fn daemon_main() -> ExitCode {
    abort_on_panic();
    // This program starts itself as a helper: the daemon to delete a lock file on a network file
    // system, and `--check` to test a lock from a second process.
    if let Some(status) = doctor::run_as_helper() {
        return status;
    }
    let settings = match Settings::of_command_line() {
        Ok(settings) => settings,
        Err(status) => {
            daemon::process::decline();
            return status;
        }
    };
    if settings.check {
        daemon::process::decline();
        let findings = doctor::examine(&settings, None);
        let directory = settings.directory.as_deref();
        let status = doctor::report(directory, &findings, false, &mut io::stdout());
        return status.map_or(ExitCode::FAILURE, ExitCode::from);
    }
    match daemon::process::run(settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(fault) => {
            eprintln!("distrilockd: {fault}");
            ExitCode::FAILURE
        }
    }
}
