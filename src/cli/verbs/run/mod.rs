//! `distrilock run`: a command under a lock, in three processes, each the parent of the next.
//!
//! ```text
//!  the user's shell
//!      |  starts the launcher, and sees it stop, continue and end as CMD does
//!      v
//!  launcher    in the user's process group; keeps a copy of the guard's connection
//!      |         down: the signals that it gets, in a pipe
//!      |         up: SIGTSTP when CMD has stopped; a report of 3 bytes in a pipe
//!      |         if one of the two dies, the other kills CMD's tree
//!      v
//!  guard       in its own process group; holds the connection and so the lock; a subreaper
//!      |         down: signals to CMD's group
//!      |         up: SIGCHLD when CMD has stopped or ended; queries of `distrilock verify`
//!      |         if the guard dies, the kernel kills CMD, too
//!      v
//!  exec shim   in CMD's process group; waits until the guard opens its gate, becomes CMD
//!      |
//!      v
//!  CMD's tree  all that CMD starts, whatever its process group, session or parent
//! ```
//!
//! - `plan` is the checked command line, and `phase` the state machine from CMD's start on.
//! - `launcher`, `guard` and `exec_shim` are the three processes. `launcher_link` is the guard's
//!   side of what joins it to the launcher; `report` is what goes through the pipe.
//! - The guard acquires the lock (`guarded_lock`); its `supervisor` attends to CMD, as a `job` of
//!   the `terminal` and as a `process_tree`, and decides which signals go to it
//!   (`signal_forwarding`). `process::stopping` says what happens to a job that has to stop.
//! - `connection_copy` keeps the lock if the guard is killed.
//! - `witness` is a fourth process, which shows the guard a signal that went past it to CMD: Ctrl-C
//!   while CMD has the terminal, or a runner's SIGTERM under `--ci`.
//! - `once` is `--once-per`: whether CMD is due, and the record of its run. `skip` is
//!   `--skip-if-busy`. Both say so if a job that was not skipped could not run (`blocked`).
//!   `other_host` leaves a trace of a run that is not for this host.
//! - `inner_runs` describes the run to those under it that have lost their environment. `reenter`
//!   is `--reenter`.
//! - `job_status` tells the daemon how CMD has ended, and `background` what it has left behind.
//! - `ci` is `--ci`: two more processes above the launcher, with `runner` and `step_link`.
//! - `no_fork` is `-F`: one process, which becomes CMD.
//!
//! docs/internals/decisions/0015 has the reasons.

mod background;
mod blocked;
mod ci;
mod connection_copy;
mod exec_shim;
mod guard;
mod guarded_lock;
mod inner_runs;
mod job;
mod job_status;
mod launcher;
mod launcher_link;
mod no_fork;
mod once;
mod other_host;
mod phase;
mod plan;
mod process_tree;
mod reenter;
mod report;
mod runner;
mod signal_forwarding;
mod skip;
mod step_link;
mod supervisor;
mod terminal;
mod witness;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::base::host::host_name;
use crate::cli::lock::nesting;
use crate::cli::options::hosts::{entries, is_listed, never_matching};
use crate::cli::options::usage_error::UsageError;
use crate::cli::options::{RunOptions, ServerOptions};
use crate::cli::status;
use crate::cli::text::output;
use crate::pool_rules::host_list::{Host, HostMatch, ONLY_THE_DOMAIN_DIFFERS};
pub(super) use ci::relay::{detach as main_of_detach, main as main_of_relay};
pub(super) use exec_shim::main as main_of_exec_shim;
pub(super) use guard::main as main_of_guard;
pub(super) use launcher::detached as main_of_launcher;
pub(super) use plan::Mode;
use plan::RunPlan;
pub(super) use witness::main as main_of_witness;

/// Runs CMD under a lock. `arguments` are those of the whole command; the guard parses them again.
pub(super) fn main(options: &RunOptions, servers: &ServerOptions, arguments: &[OsString], mode: Mode) -> ExitCode {
    let verb = match mode {
        Mode::Run => "run",
        Mode::Elect => "elect",
    };
    let plan = match RunPlan::new(options, servers, mode) {
        Ok(plan) => plan,
        Err(error) => return usage_error(&format!("{error}; see distrilock {verb} --help")),
    };
    match runs_here(options) {
        Ok(true) => {}
        Ok(false) => return ExitCode::from(status::DONE),
        Err(error) => return usage_error(&error.to_string()),
    }
    // Under the lock of an outer run, CMD has to stay where that run waits for it.
    let detaches = options.ci && !(options.reenter && nesting::may_reenter(&options.acquire));
    if detaches && distrilock_client::job::is_under_closing_run() {
        output::message(
            "warning: at a cancel, the outer run with -o releases its lock before this command has stopped; remove -o",
        );
    }
    let ended = if mode == Mode::Elect {
        launcher::elect(arguments)
    } else if options.no_fork {
        return no_fork::main(&plan);
    } else if detaches {
        ci::step::main(arguments, options.term_signal())
    } else {
        launcher::main(arguments)
    };
    ended.unwrap_or_else(|error| ExitCode::from(output::report(&error, options.busy_status())))
}

fn usage_error(text: &str) -> ExitCode {
    output::complain(text);
    ExitCode::from(status::USAGE)
}

/// Whether `--only-on` lets CMD run on this host. If it does not, this reports the skip.
fn runs_here(options: &RunOptions) -> Result<bool, UsageError> {
    if options.only_on.is_empty() {
        return Ok(true);
    }
    for warning in never_matching(entries(&options.only_on)) {
        output::message(&format!("--only-on: {warning}"));
    }
    let host = Host::local();
    let runs_here = is_listed(&host, &options.only_on)?;
    if !runs_here {
        let judged = host.judge(entries(&options.only_on));
        let why = match judged {
            HostMatch::OtherDomain(entry) => {
                format!("this host, {host}, is not in the list of --only-on, where {entry} {ONLY_THE_DOMAIN_DIFFERS}")
            }
            _ => format!("this host, {}, is not in the list of --only-on", host_name()),
        };
        other_host::report(options, &why, matches!(judged, HostMatch::OtherDomain(_)));
        other_host::log(options, &why);
    }
    Ok(runs_here)
}
