//! Finds out why a lock was refused as busy: because somebody works under it, or because it is
//! *closed*, by a pause or by the lock delay after a loss. Only in the first case may a job be
//! skipped silently.

use std::time::Duration;

use tokio::time::timeout;

use super::details::LockDetails;
use super::plan::LockPlan;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::AcquireOptions;
use crate::cli::text::delay;
use crate::explain::{LockRequest, LockView};
use distrilock_client::{AcquireError, CauseWord, Client, DelayWord, LockDelay, LockName, Obstacle};
use distrilock_protocol::want::Mode;

/// How long the daemon may take to explain a refusal.
const EXPLAINED_WITHIN: Duration = Duration::from_secs(3);

/// The causes of a lock delay after which the holder has lost its lock. With any other cause, the
/// holder is connected and still works, so the lock is merely busy.
const AFTER_LOSS: [DelayWord; 2] = [DelayWord::Crash, DelayWord::Connection];

/// The command's error for a refusal of the daemon.
pub(crate) async fn explained(client: &Client, plan: &LockPlan<'_>, mut error: AcquireError) -> CommandError {
    // The lock that is closed, and why.
    let mut closed = None;
    if !error.is_paused()
        && let AcquireError::Busy { message, lock } | AcquireError::Timeout { message, lock } = &mut error
    {
        let names = names_to_examine(plan, lock.as_ref());
        let search = obstacles(client, plan.options, &names);
        let mut reasons = Vec::new();
        for (name, obstacle) in timeout(stretched(EXPLAINED_WITHIN), search).await.unwrap_or_default() {
            match obstacle.cause {
                CauseWord::Paused | CauseWord::MemberPaused | CauseWord::Delay => closed = Some((name, obstacle)),
                // The daemon's message names one holder, which says little about a pool. So these
                // reasons are appended to it.
                CauseWord::Full | CauseWord::Queue | CauseWord::Mismatch if Some(&name) == lock.as_ref() => {
                    reasons.push(obstacle.why);
                }
                _ => {}
            }
        }
        if closed.is_none()
            && let Some(name) = names.first()
            && let Some(delay) = delay_in(message)
        {
            closed = Some((name.clone(), delay));
        }
        for why in reasons {
            *message = format!("{message} ({why})");
        }
    }
    // The daemon names a field of the request, but the user knows the option.
    if let AcquireError::TooOld { option } = &mut error {
        *option = match *option {
            "pool" => "--pool",
            "priority" => "--priority",
            "replace" => "--replace",
            "sequence" => "--sequence",
            "among" => "--member",
            "except" => "--except",
            "plus" => "--pool, repeated for one pool",
            other => other,
        };
    }
    let refusal = CommandError::Acquire { server: client.server().clone(), error };
    match closed {
        Some((lock, obstacle)) => CommandError::Closed { lock, obstacle, refusal: refusal.into() },
        None => refusal,
    }
}

/// The lock that was `refused`, or all NAMEs if the daemon has named none, and the request's pools.
fn names_to_examine(plan: &LockPlan<'_>, refused: Option<&LockName>) -> Vec<LockName> {
    let mut names = match refused {
        Some(lock) => vec![lock.clone()],
        None => plan.options.names.0.clone(),
    };
    // Examine the pools too, so that a busy NAME does not hide a paused member. `--skip-if-busy`,
    // which alone has `tried` locks, needs no such report: the busy NAME skips it anyway.
    if plan.tried.is_empty() {
        let pools: Vec<_> = plan.options.pool.names().filter(|pool| !names.contains(pool)).cloned().collect();
        names.extend(pools);
    }
    names
}

/// What is in the way of each name, except for delays whose holder still works.
async fn obstacles(client: &Client, options: &AcquireOptions, names: &[LockName]) -> Vec<(LockName, Obstacle)> {
    let mut found = Vec::new();
    for name in names {
        if let Some(obstacle) = obstacle(client, options, name).await {
            found.push((name.clone(), obstacle));
        }
    }
    found
}

/// What is in the way of one name. `None` if nothing is, or if the daemon cannot be asked.
async fn obstacle(client: &Client, options: &AcquireOptions, name: &LockName) -> Option<Obstacle> {
    let mut lock = LockView::from(client.peek_with_delay(name.as_str(), false).await.ok()?);
    // The first peek asked only our daemon. Reading the other daemons' boards is worth it only if
    // another process holds the lock.
    if lock.contender {
        lock = client.peek_with_delay(name.as_str(), true).await.ok()?.into();
    }
    let delay = lock.delay.clone().filter(|delay| AFTER_LOSS.contains(&delay.cause));
    let mut obstacle = if options.pool.is(name) {
        LockDetails::of(client, lock).await.obstacle(&options.pool.request(name))?
    } else {
        lock.obstacle_for(&LockRequest::new(Mode::Exclusive), None)?
    };
    if obstacle.cause == CauseWord::Delay {
        // A delay whose holder still works is no obstacle to report.
        let delay = delay?;
        let proxy = delay::proxy(&delay).map(|proxy| format!("; {proxy}")).unwrap_or_default();
        obstacle.why = format!("in a {}{proxy}", delay::describe(&delay));
    }
    Some(obstacle)
}

/// The delay that a refusal names. It may have ended before the daemon could be asked about it.
fn delay_in(message: &str) -> Option<Obstacle> {
    let mut reasons = AFTER_LOSS.into_iter().map(|cause| LockDelay::new(cause, 0).reason());
    let reason = reasons.find(|reason| message.ends_with(reason))?;
    Some(Obstacle::new(CauseWord::Delay, format!("in a lock delay: {reason}")))
}
