//! Deals with a `distrilock run` inside another one for the same lock, as in `run a -- run a CMD`.
//! The outer run waits for the inner one to end, so the inner one must not wait for the lock.
//!
//! | the inner run has | outcome | functions |
//! |---|---|---|
//! | `--reenter` | CMD runs under the outer run's lock | [`may_reenter`], [`reenter`] |
//! | a very short `-w` | the daemon's refusal counts as a timeout | [`expired_if_limited`] |
//! | any `-w`, and a cleared environment | the same | [`expired_if_limited`] |
//! | none of these | the daemon's refusal becomes an error that names the lock | [`own_lock`] |
//!
//! The environment says which names an outer run holds, and its session ([`OuterRun`]). That is no
//! proof: processes that the outer run does not wait for inherit it too, and the same name may be
//! another lock at another daemon. So [`is_of`] checks it against the holders that a daemon lists.
//!
//! # What users see
//!
//! The daemon applies most of these rules (`daemon::locks::jobs`, `daemon::monitors::deadlocks`),
//! with the times in `limits::deadlocks`. The client's [`job`] decides who is part of a job.
//!
//! The refusal comes at once, or within a few seconds if the outer run has `-o` or `-F`, or uses
//! another daemon. With `-n`, or a `-w` of half a second or less, the lock merely counts as busy.
//! `--reenter` needs the outer run to hold NAME in a sufficient mode.
//!
//! - An inner run that can share NAME with the outer one, or wants other slots of it, goes ahead of
//!   the queue, whatever the priorities: those waiters may be waiting for the outer run. At the
//!   same daemon, it can share the lock even while that is paused.
//! - Parallel inner runs, as under `make -j`, take turns like any others.
//! - If two jobs wait for each other, such as `run a -- run b` and `run b -- run a`, one request is
//!   refused (status 65), and the message shows the cycle. Across daemons that takes 5 to 20 s, and
//!   needs their boards, the files in which they show their holders and waiters. Nobody is refused
//!   if the cycle may end by itself: if a wait in it has a limit (`-w`, or that of `--once-per`),
//!   or an outer run in it has `-o` or `-F`.
//! - A process that the outer run does not wait for is not part of its job: a service that systemd
//!   starts, or, with `-o`, a command that was started with `setsid`. With `-o`, `&` has the same
//!   effect unless the outer run itself ignores SIGINT, as it does after `&` in a script.

use std::{env, fs};

use nix::libc::O_CLOEXEC;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::environment::{LockEnvironment, OuterRun, SESSION, Verifier};
use super::guard_socket;
use super::holders::{ASK_INTERVAL, ask_until_known};
use super::plan::LockPlan;
use crate::cli::error::{CommandError, OwnLockError};
use crate::cli::options::AcquireOptions;
use crate::cli::process::awaiting::awaiting_processes;
use crate::cli::process::process_list::{self, GUARD_NAME, ProcessHandle};
use crate::cli::status;
use crate::cli::text::output::message;
use distrilock_client::{AcquireError, Client, LockName, ModeWord, RefusalCause, RequestError, SessionInfo, job};

/// Turns the refusal "an outer run holds this lock" into a timeout in two cases:
///
/// - `-w` is at most [`ASK_INTERVAL`]. Scripts use such a wait like `-n`, and at a daemon that
///   knows no outer runs it expires before `nesting_fallback` finds the cause.
/// - There is any `-w`, and the outer run was found behind a cleared environment (see
///   `cleared_environment`). Scripts rely on the status with which such a wait expires.
pub(crate) fn expired_if_limited(
    error: AcquireError,
    cause: Option<RefusalCause>,
    plan: &LockPlan<'_>,
) -> AcquireError {
    let Some(time) = plan.wait else { return error };
    match error {
        AcquireError::Deadlock { message, lock } if cause == Some(RefusalCause::HeldAround) => {
            if time <= ASK_INTERVAL || lock.as_ref().is_some_and(|lock| is_behind_cleared_environment(lock, plan)) {
                AcquireError::Timeout { message, lock }
            } else {
                AcquireError::Deadlock { message, lock }
            }
        }
        error => error,
    }
}

/// Whether outer runs hold this lock, and all of them were found behind a cleared environment.
fn is_behind_cleared_environment(lock: &LockName, plan: &LockPlan<'_>) -> bool {
    // The variables have the present name of a lock that was refused under its former one.
    let names = [lock, plan.options.names.present(lock)];
    let holds = |run: &OuterRun| names.iter().any(|name| run.holds(name.as_str()));
    OuterRun::all().iter().any(holds) && !OuterRun::inherited().iter().any(holds)
}

/// The lock of an outer run because of which the daemon has refused a request, if it has.
pub(crate) fn own_lock(
    error: &AcquireError,
    cause: Option<RefusalCause>,
    options: &AcquireOptions,
) -> Option<LockName> {
    let AcquireError::Deadlock { lock: Some(lock), .. } = error else { return None };
    // Runs of release 0.2 hold former names.
    let present = options.names.0.iter().find(|name| options.names.both(name).any(|name| name == lock));
    if cause == Some(RefusalCause::HeldAround) { Some(present.unwrap_or(lock).clone()) } else { None }
}

/// Whether a run that waits for this process holds one of the names. `--replace` would then end
/// that run, if it is at another daemon.
pub(crate) fn is_held_by_own_job(options: &AcquireOptions) -> bool {
    job::is_enclosed() && OuterRun::all().iter().any(|run| options.names.0.iter().any(|name| run.holds(name.as_str())))
}

/// Whether `holder` of the lock `name` is an outer run that keeps it until this process has ended.
pub(crate) fn is_kept_by_run(holder: &SessionInfo, name: &str) -> bool {
    // The first test spares the holders that are strangers a search of /proc.
    is_among(&OuterRun::all(), holder, name) && is_among(&runs_that_outlast_us(), holder, name)
}

/// The outer runs that are certain to keep their locks for as long as this process lives. The
/// answer for those with `-o` or `-F` can change (see [`closing_runs_wait`] and [`outlasts_us`]).
fn runs_that_outlast_us() -> Vec<OuterRun> {
    if !job::is_enclosed() {
        return Vec::new();
    }
    // An `OuterRun` does not say whether it is the one with `-o`.
    if job::is_under_closing_run() && !closing_runs_wait(&env::var(job::VARIABLE).unwrap_or_default()) {
        return Vec::new();
    }
    let mut runs = OuterRun::all();
    runs.retain(outlasts_us);
    runs
}

/// Whether each run with `-o` in this value of [`job::VARIABLE`] waits for this process. Such a run
/// keeps its locks only as long as its command lives.
pub(super) fn closing_runs_wait(entries: &str) -> bool {
    let mut guards = awaiting_processes();
    guards.retain(|process| process.is_called(GUARD_NAME));
    let pids: Vec<String> = guards.into_iter().filter_map(ProcessHandle::pid).map(|pid| pid.to_string()).collect();
    entries.split_whitespace().all(|entry| match &entry.split(':').collect::<Vec<_>>()[..] {
        [_key, pid, words @ ..] if words.contains(&"close") => pids.iter().any(|waiting| waiting == pid),
        _ => true,
    })
}

/// Whether a run without `-o` keeps its locks until this process has ended. One with `-F` does if
/// its connection is open here, or in a process that waits for this one: sudo(8) and Python's
/// `subprocess` close it only for their command.
pub(super) fn outlasts_us(run: &OuterRun) -> bool {
    let number = match &run.verifier {
        Verifier::Guard(_) => return true,
        Verifier::Descriptor(number) => number,
        Verifier::Nobody => return false,
    };
    // Above the run, the number would be that of another file.
    let is_within = |process: ProcessHandle| process.started_with(SESSION, &run.session);
    ProcessHandle::this().is_some_and(|this| has_inherited_socket(this, number))
        || awaiting_processes().into_iter().any(|process| is_within(process) && has_inherited_socket(process, number))
}

/// Whether this descriptor is a socket that the process has not opened itself. Its own are
/// close-on-exec, which the octal `flags` of proc_pid_fdinfo(5) show.
fn has_inherited_socket(process: ProcessHandle, number: &str) -> bool {
    let Ok(file) = fs::read_link(process.file(&format!("fd/{number}"))) else { return false };
    let info = process_list::read_text(process.file(&format!("fdinfo/{number}"))).unwrap_or_default();
    let flags = info.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    file.to_string_lossy().starts_with("socket:") && flags.is_some_and(|flags| flags & O_CLOEXEC == 0)
}

/// Whether a holder that waits for us has caused this refusal, and would cause it again however
/// often we ask.
pub(crate) fn is_final(error: &CommandError) -> bool {
    match error {
        CommandError::OwnLock(OwnLockError::OfRun { lock, .. }) => {
            runs_that_outlast_us().iter().any(|run| run.holds(lock.as_str()))
        }
        CommandError::OwnLock(OwnLockError::OfScript { .. }) => true,
        _ => false,
    }
}

pub(crate) fn is_among(runs: &[OuterRun], holder: &SessionInfo, name: &str) -> bool {
    runs.iter().any(|run| is_of(run, holder, name))
}

/// Whether `holder` of the lock `name` is the outer `run`: the session is the same, and its process
/// is this one or above it. If /proc does not show the ancestors, none of them counts.
pub(super) fn is_of(run: &OuterRun, holder: &SessionInfo, name: &str) -> bool {
    run.holds(name) && run.session == holder.session && holder.introduction.pid.is_some_and(job::is_above)
}

/// Whether an outer run may hold the names, so that [`reenter`] is worth a connection.
pub(crate) fn may_reenter(options: &AcquireOptions) -> bool {
    run_holding_all(options).is_some()
}

fn run_holding_all(options: &AcquireOptions) -> Option<OuterRun> {
    OuterRun::all().into_iter().find(|run| options.names.0.iter().all(|name| run.holds(name.as_str())))
}

/// If one outer run holds all the names as these options want them, returns what CMD has to know.
pub(crate) async fn reenter(
    client: &Client,
    options: &AcquireOptions,
) -> Result<Option<LockEnvironment>, RequestError> {
    let Some(run) = &run_holding_all(options) else { return Ok(None) };
    let Some(held) = held_by(run, client, options).await? else { return Ok(None) };
    // The lock may be lost although the daemon has not noticed.
    let is_real = match run.verifier.clone() {
        Verifier::Guard(address) => {
            let answer = spawn_blocking(move || guard_socket::ask(&address)).await;
            matches!(answer, Ok(Ok(answer)) if answer.status == status::DONE)
        }
        // Under `run -F` there is no guard to ask, so the daemon's answer has to do.
        Verifier::Descriptor(_) => true,
        Verifier::Nobody => false,
    };
    if !is_real {
        return Ok(None);
    }
    if options.fence && held.iter().any(|(_, holder)| holder.fence.is_none()) {
        message(
            "warning: the lock was taken without a fence, so $DISTRILOCK_FENCE is not set; add --fence to the outer run",
        );
    }
    Ok(Some(LockEnvironment::of_outer(run, &held)))
}

/// How this run holds each of the names; `None` if it does not, or otherwise than these options
/// want it.
async fn held_by(
    run: &OuterRun,
    client: &Client,
    options: &AcquireOptions,
) -> Result<Option<Vec<(String, SessionInfo)>>, RequestError> {
    let began = Instant::now();
    let mut held = Vec::new();
    for name in &options.names.0 {
        let ask = async || client.peek_everywhere(name.as_str()).await;
        let peeked = ask_until_known(began, ask, |peeked| peeked.locked && peeked.holders.is_empty()).await?;
        let holder = peeked.holders.into_iter().find(|holder| is_of(run, holder, name.as_str()));
        match holder.filter(|holder| is_enough(holder, options)) {
            Some(holder) => held.push((name.to_string(), holder)),
            None => return Ok(None),
        }
    }
    Ok(Some(held))
}

/// Whether a lock that is held like this can stand for the one that these options want. They have
/// no `--pool` or `--lease`, which `options::run` refuses with `--reenter`.
fn is_enough(holder: &SessionInfo, options: &AcquireOptions) -> bool {
    match (options.slots, &holder.mode) {
        (None, ModeWord::Exclusive) => true,
        (None, ModeWord::Shared) => options.shared,
        // A slot stands only for a slot of the same total number, and nothing else stands for a
        // slot, not even an exclusive lock.
        (slots, _) => slots.is_some() && slots == holder.slots,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each daemon numbers its own sessions, each host its processes, and a service can inherit the
    /// variables of a run that does not wait for it.
    #[test]
    fn a_holder_is_the_outer_run_only_if_everything_fits() {
        let run = OuterRun { names: vec!["x".into()], session: "s-1".into(), verifier: Verifier::Nobody };
        let is_run = |name, session: &str, pid: u32| {
            is_of(&run, &serde_json::from_value(json!({"session": session, "pid": pid})).unwrap(), name)
        };
        let above = std::process::id();
        assert!(is_run("x", "s-1", above));
        assert!(!is_run("y", "s-1", above));
        assert!(!is_run("x", "s-2", above));
        assert!(!is_run("x", "s-1", u32::MAX));
    }
}
