//! The daemon's life: start, serve, and stop or hand over to its next process.
//!
//! ```text
//! run: sockets, log, directory, files, threads, what sessions share
//!   Daemon::start: take over, watch the storage, accept, READY=1
//!     Daemon::serve: until a signal
//!       SIGUSR2: hand_over      SIGTERM, SIGINT: let holders stop, stop      death: keeper
//! ```
//!
//! These three steps are in `run`, `start` and `serve`. The other files have one job each:
//!
//! | file | job |
//! |---|---|
//! | `attempt` | deals with locks that were handed over to a process that cannot start |
//! | `bind`, `listen` | bind one address; collect all listeners and check who can reach them |
//! | `clean_up` | deletes what killed daemons left in the directory |
//! | `hand_over` | passes sessions and locks to the next process |
//! | `keeper` | keeps the locks after a crash, until their holders have stopped |
//! | `option_warnings` | warns of options that have no effect |
//! | `reload` | reads the access rules and the certificate again |
//! | `report` | reports to systemd |
//! | `resource_limits` | raises and checks the limits of the process |
//! | `signals` | waits for the signals that end the daemon |
//! | `start_error` | says why the daemon does not start |

mod attempt;
mod bind;
mod clean_up;
mod hand_over;
mod keeper;
mod listen;
mod option_warnings;
mod reload;
mod report;
mod resource_limits;
mod run;
mod serve;
mod signals;
mod start;
mod start_error;

use std::time::Duration;

pub(crate) use run::decline;
pub use run::run;

/// How long a stop or a hand-over waits for file calls that are in flight.
const STORAGE_WAIT: Duration = Duration::from_secs(5);
