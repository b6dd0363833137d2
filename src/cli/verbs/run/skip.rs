//! `--skip-if-busy`: the job's own names are only tried, and its resources are waited for.
//!
//! All requests take their locks in the order of the names, so that none waits for another in a
//! cycle. If a resource comes before a NAME, the run must therefore wait without that NAME. It
//! takes a *marker* first instead: a lock that later runs try, and that nobody waits for
//! (docs/internals/decisions/0036).
//!
//! | NAME, resource | checked to be free | tried | waited for |
//! |---|---|---|---|
//! | `backup`, `tape` | the marker of `backup` | `backup` | `tape` |
//! | `upload`, `tape` | `upload` | the marker of `upload` | `tape`, then `upload` |
//!
//! The job is skipped if a lock that is checked or tried is busy. The first row checks the marker
//! because a run of the same NAME with other resources may be waiting as in the second row.
//!
//! The marker is `NAME.skip-if-busy`. If the access rules do not allow that name, a run of the
//! second row ends with status 77, and one of the first row goes on without the check.
//!
//! A run without `--skip-if-busy` does not try the marker, so it can still take NAME meanwhile, and
//! this run then waits for it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::blocked::BlockedError;
use crate::base::checksum::fnv1a;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::{AcquiredLock, acquire};
use crate::cli::lock::plan::LockPlan;
use crate::cli::lock::time_limit::TimeLimit;
use crate::cli::lock::{refusal, script_holders};
use crate::cli::options::RunOptions;
use distrilock_client::{AcquireError, Client, LockName, WithCause};
use distrilock_protocol::name::NAME_BYTES_MAX;

/// What the name of a marker ends with. Rules that allow `build*` allow the marker of `build`.
const MARKER_SUFFIX: &str = ".skip-if-busy";

/// How long a run waits for the end of a lock delay, unless `-w` says so, and how often it tries.
/// Both are choices. A delay can last longer, and the run then fails with the delay as its error.
const DELAY_WAIT_MAX: Duration = Duration::from_secs(300);
const DELAY_INTERVAL: Duration = Duration::from_secs(1);

/// Acquires the locks. The error is a busy lock if the job is skipped. A lock delay does not mean
/// that the job is running, so the run waits for its end.
pub(super) async fn obtain(plan: LockPlan<'_>, run: &RunOptions) -> Result<AcquiredLock, CommandError> {
    let options = plan.options;
    script_holders::await_releases(&options.names.0);
    // A path with a link in it is also held under its former name (`options::names`). It needs
    // only one marker, since its present name is the same however the path is written.
    let names: &[_] = &Vec::from_iter(options.names.0.iter().chain(options.names.all_former()).cloned());
    let markers: &[_] = &Vec::from_iter(options.names.0.iter().map(marker));
    // Without resources there is nothing to wait for. The request cannot travel with the hello,
    // since `check_free` comes first.
    let plan = LockPlan { nonblock: options.resources().next().is_none(), pipelines: false, ..plan };
    // These are the two rows of the module's table.
    let names_come_first = options.resources().all(|resource| names.iter().all(|name| name < resource));
    let (plan, checked) = if names_come_first {
        (LockPlan { tried: names, ..plan }, markers)
    } else {
        (LockPlan { tried: markers, markers, ..plan }, names)
    };
    let began = Instant::now();
    let mut wait = plan.wait;
    loop {
        let in_delay = match attempt(&LockPlan { wait, ..plan.clone() }, checked, run).await {
            // A lock that is closed and not paused is in a lock delay.
            Err(error) if error.is_closed() && !error.is_paused() => error,
            done => return done,
        };
        let time_max = plan.wait.unwrap_or(DELAY_WAIT_MAX);
        let Some(left) = time_max.checked_sub(began.elapsed() + DELAY_INTERVAL) else { return Err(in_delay) };
        // `-w` is for all attempts together.
        if wait.is_some() {
            wait = Some(left);
        }
        sleep(DELAY_INTERVAL).await;
    }
}

/// Acquires the locks once. A busy resource blocks the job, while a busy name or marker skips it.
async fn attempt(plan: &LockPlan<'_>, checked: &[LockName], run: &RunOptions) -> Result<AcquiredLock, CommandError> {
    let acquired = plan.obtain_by(async |client, limit| {
        check_free(&client, checked, plan, &limit).await?;
        acquire(client, plan, &limit).await
    });
    acquired.await.map_err(|error| match &error {
        // A pause or a lock delay, which the caller deals with.
        _ if error.is_closed() => error,
        // What is busy is not a resource, so the job is running already: a skip.
        CommandError::Acquire { error: AcquireError::Busy { lock, .. }, .. }
            if plan.options.resources().all(|resource| Some(resource) != lock.as_ref()) =>
        {
            error
        }
        // Name the option that the user has typed, instead of the protocol's field.
        CommandError::Acquire { server, error: AcquireError::TooOld { option: "no_wait" }, .. } => {
            CommandError::Acquire {
                server: server.clone(),
                error: AcquireError::TooOld { option: "--skip-if-busy" },
                cause: None,
            }
        }
        // The wait for the resources has failed.
        _ if error.is_busy() => BlockedError::new(run, &error).into(),
        _ => error,
    })
}

/// Checks that `names` are free by taking and releasing them, which needs no right beyond those of
/// the run itself. Another run that finds them busy in that moment skips the job and leaves it to
/// this one. So this first makes sure that this host may run the job at all.
async fn check_free(
    client: &Client,
    names: &[LockName],
    plan @ LockPlan { options, .. }: &LockPlan<'_>,
    limit: &TimeLimit,
) -> Result<(), CommandError> {
    let tried = async {
        for lock in options.names.0.iter().chain(options.resources()) {
            if let Some(refusal) = client.wrong_host(lock).await {
                return Err(refusal);
            }
        }
        let held = client.locks(names.iter().map(|name| plan.wanted(name))).acquire_with_cause().await?;
        let _ = held.release().await;
        Ok(())
    };
    match limit.bound(tried).await {
        Some(Err(failure @ WithCause { error: AcquireError::Busy { .. } | AcquireError::WrongHost { .. }, .. })) => {
            Err(refusal::explained(client, plan, failure.error, failure.cause).await)
        }
        // Any other failure, or no answer in time, only omits the check. If something is wrong with
        // the locks that the run takes, the request itself reports it.
        _ => Ok(()),
    }
}

/// The marker of a name. If that would be too long, a hash replaces the end of the name.
/// Commands of all releases have to derive the same marker.
fn marker(name: &LockName) -> LockName {
    let name = name.as_str();
    let text = if name.len() + MARKER_SUFFIX.len() > NAME_BYTES_MAX {
        // Leave room for the hash's 8 hexadecimal digits.
        let start = &name[..NAME_BYTES_MAX - MARKER_SUFFIX.len() - 8];
        format!("{}{:08x}{MARKER_SUFFIX}", start, fnv1a(name.as_bytes()))
    } else {
        format!("{name}{MARKER_SUFFIX}")
    };
    LockName::parse(text.as_bytes()).expect("it has only bytes of names, and fits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Commands of all releases have to agree on markers, and the longest names have their own.
    #[test]
    fn markers_are_stable_and_distinct() {
        let of = |name: &str| marker(&LockName::parse(name.as_bytes()).unwrap());
        assert_eq!(of("build").as_str(), "build.skip-if-busy");
        let long = "n".repeat(NAME_BYTES_MAX - 1);
        assert_ne!(of(&format!("{long}a")), of(&format!("{long}b")));
    }
}
