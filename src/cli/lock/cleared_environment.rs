//! A run in a run, behind a program that clears the environment: sudo(8), `su -`, `env -i`. The
//! inner run finds the outer one among its ancestors, gets the variables that describe it, and
//! starts again with them. From then on it is a nested run like any other.
//!
//! A guard hands the variables out over a socket that is named after its process, since the inner
//! run may belong to a user who cannot read its /proc/PID/environ. `run -F` has no guard, so that
//! file is the only source. Only root and the same user can read it, and it is empty if CMD itself
//! is `env -i`.
//!
//! `run`, `elect`, `lock` and `wait` look for the outer run, but only with `--reenter` or if their
//! wait has no limit (`verbs::needs_outer_run`). A wait with a limit expires as if an unrelated
//! process held the lock, even if a run in between has restored the variables
//! (`nesting::expired_if_limited`). A scheduled job, whose limit is only a default, looks once it
//! has to wait ([`hidden_runs`]). The libraries do not look, and `verify` needs the variables.
//! docs/reference/scripts.md, "A run in a run", says where the outer run cannot be found.

use std::env;
use std::ffi::OsString;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use super::environment::{HELD, OF_NESTING, OuterRun};
use crate::base::timeout_scale::stretched;
use crate::cli::process::exec::become_program;
use crate::cli::process::given_signals::GivenSignals;
use crate::cli::process::local_socket;
use crate::cli::process::process_list::{GUARD_NAME, ProcessHandle};
use distrilock_client::job;

/// How long a guard may take to answer. It answers at once unless it is stopped.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// A connection waits only if the guard's queue is full. A job that has to stop cannot wait long.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(10);

/// More than the longest answer, in which `DISTRILOCK_OUTER` has up to 64 KiB.
const ANSWER_BYTES_MAX: u64 = 256 * 1024;

pub(crate) type Variables = Vec<(String, String)>;

/// Where a guard hands out its variables, as JSON (`verbs::run::inner_runs`). A caller only
/// connects and reads.
pub(crate) fn socket_name(guard: ProcessHandle) -> String {
    format!("distrilock-job/{}", guard.unique_name())
}

/// Starts this program again with the variables of the run around it, if they have been cleared.
/// Returns if there is nothing to restore, or if that fails.
pub(crate) fn restore(arguments: &[OsString]) {
    let Some(mut variables) = cleared_variables() else { return };
    variables.retain(|(name, _)| OF_NESTING.contains(&name.as_str()));
    // Without `HELD`, the restarted program would get here again, and restart for ever.
    if !variables.iter().any(|(name, _)| name == HELD) {
        return;
    }
    // Through /proc/self/exe, the process table would call us "exe".
    let (Ok(program), [first, rest @ ..]) = (env::current_exe(), arguments) else { return };
    let mut again = Command::new(program);
    again.arg0(first).args(rest).envs([OuterRun::mark_as_restored(&variables)]).envs(variables);
    let _ = become_program(&mut again, GivenSignals::of_this_process());
}

/// The runs around this process whose variables have been cleared and not restored.
#[derive(Default)]
pub(super) struct HiddenRuns {
    pub(super) runs: Vec<OuterRun>,
    /// The value that [`job::VARIABLE`] had.
    pub(super) job_entries: String,
}

pub(super) fn hidden_runs() -> HiddenRuns {
    let variables = cleared_variables().unwrap_or_default();
    let runs = OuterRun::described_by(&variables);
    let job_entries = variables.into_iter().find(|(name, _)| name == job::VARIABLE).map(|(_, value)| value);
    HiddenRuns { runs, job_entries: job_entries.unwrap_or_default() }
}

/// The variables of the run around this process. `None` if there is none, or if we have them.
fn cleared_variables() -> Option<Variables> {
    if env::var_os(HELD).is_some() || env::var_os(job::VARIABLE).is_some() {
        return None;
    }
    // The innermost run also describes those around it.
    ProcessHandle::this()?.ancestors().find_map(variables_of)
}

/// The variables that a process has given to its command, if it is a run with a lock.
fn variables_of(process: ProcessHandle) -> Option<Variables> {
    if process.is_called(GUARD_NAME) { ask_guard(process) } else { read_of_no_fork(process) }
}

/// Whether a process is a run that has its lock: its launcher, its guard, or what `run -F` has
/// become. This waits for no answer, since a guard listens only if it has a lock.
pub(crate) fn is_run_with_lock(process: ProcessHandle) -> bool {
    let has_lock = |guard: ProcessHandle| guard.is_called(GUARD_NAME) && connect_to(guard, CONNECT_TIME_MAX).is_some();
    has_lock(process) || process.children().into_iter().any(has_lock) || read_of_no_fork(process).is_some()
}

fn connect_to(guard: ProcessHandle, timeout: Duration) -> Option<UnixStream> {
    let (stream, listener) = local_socket::connect(&socket_name(guard), timeout).ok()?;
    // Anybody can listen under that name, so believe only the guard itself.
    if listener.pid() != guard.pid()?.as_raw() {
        return None;
    }
    Some(stream)
}

fn ask_guard(guard: ProcessHandle) -> Option<Variables> {
    let stream = connect_to(guard, stretched(ANSWER_TIME_MAX))?;
    let mut answer = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut answer).ok()?;
    serde_json::from_slice(&answer).ok()
}

/// Reads the variables of a process that `run -F` has become. Other processes only inherit them:
/// this one is recognized by its own PID in the first entry of [`job::VARIABLE`].
fn read_of_no_fork(process: ProcessHandle) -> Option<Variables> {
    let environment = process.environment();
    let variables = environment.iter().filter_map(|variable| variable.split_once('='));
    let (_, entries) = variables.clone().find(|(name, _)| *name == job::VARIABLE)?;
    // Spaces separate the entries, and colons their fields, of which the PID is the second.
    let pid = entries.split([':', ' ']).nth(1)?;
    if pid != process.pid()?.to_string() {
        return None;
    }
    Some(variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}
