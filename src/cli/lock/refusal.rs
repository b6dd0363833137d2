//! Turns a daemon's refusal of an acquire into the command's error.
//!
//! The daemon says "busy" or "timeout" whether or not somebody works under the lock. But a job may
//! be skipped silently only if somebody does. So [`explained`] peeks at the locks for the cause:
//!
//! - A pause, or the lock delay after a holder has lost the lock, gives [`CommandError::Closed`],
//!   which is always reported.
//! - A lack of room, waiters ahead, or a request that does not fit gives [`CommandError::Acquire`],
//!   with the cause appended to the daemon's message. These are found for pools and slots.
//! - Any other cause, or one that is not found in time, gives [`CommandError::Acquire`] with the
//!   daemon's message.

use std::time::Duration;

use tokio::time::timeout;

use super::details::LockDetails;
use super::plan::LockPlan;
use crate::base::timeout_scale::stretched;
use crate::cli::error::CommandError;
use crate::cli::options::AcquireOptions;
use crate::cli::text::delay;
use crate::explain::{LockRequest, LockView};
use distrilock_client::{AcquireError, CauseWord, Client, DelayWord, LockDelay, LockName, Obstacle, RefusalCause};
use distrilock_protocol::want::Mode;

const EXPLAINED_WITHIN: Duration = Duration::from_secs(3);

/// The causes of a lock delay after which the holder has lost its lock. With any other cause, the
/// holder is connected and still works, so the lock is merely busy.
pub(crate) const AFTER_LOSS: [DelayWord; 2] = [DelayWord::Crash, DelayWord::Connection];

struct BlockedLock {
    name: LockName,
    obstacle: Obstacle,
}

/// Whether a pause or a lock delay is in the way, rather than a holder or a waiter.
fn closes_lock(obstacle: &Obstacle) -> bool {
    matches!(obstacle.cause, CauseWord::Paused | CauseWord::MemberPaused | CauseWord::Delay)
}

pub(crate) async fn explained(
    client: &Client,
    plan: &LockPlan<'_>,
    mut error: AcquireError,
    cause: Option<RefusalCause>,
) -> CommandError {
    let mut closed = None;
    // If the daemon itself has named a pause, there is nothing to find out.
    if !error.is_paused()
        && let AcquireError::Busy { message, lock: refused } | AcquireError::Timeout { message, lock: refused } =
            &mut error
    {
        let names = names_to_examine(plan, refused.as_ref());
        let search = blocked_locks(client, plan.options, &names);
        let blocked = timeout(stretched(EXPLAINED_WITHIN), search).await.unwrap_or_default();
        let (mut closed_locks, busy_locks): (Vec<_>, Vec<_>) =
            blocked.into_iter().partition(|lock| closes_lock(&lock.obstacle));
        // The error has room for one closed lock. Of several, it names the last.
        closed = closed_locks.pop().or_else(|| delay_of_refusal(cause, &names));
        append_causes(message, refused.as_ref(), &busy_locks);
    }
    name_the_option(&mut error);
    let refusal = CommandError::Acquire { server: client.server().clone(), error, cause };
    match closed {
        Some(BlockedLock { name, obstacle }) => CommandError::Closed { lock: name, obstacle, refusal: refusal.into() },
        None => refusal,
    }
}

/// Appends to the daemon's message why the `refused` lock is busy. The message names only one
/// holder, which says little about a pool.
fn append_causes(message: &mut String, refused: Option<&LockName>, busy_locks: &[BlockedLock]) {
    for BlockedLock { name, obstacle } in busy_locks {
        let adds_to_message = matches!(obstacle.cause, CauseWord::Full | CauseWord::Queue | CauseWord::Mismatch);
        if adds_to_message && Some(name) == refused {
            *message = format!("{message} ({})", obstacle.why);
        }
    }
}

/// If the daemon is too old for a field of the request, names the option that has set the field.
/// `verbs::run::skip` does that for `no_wait`. After `resource`, `acquire` repeats the waiting
/// request without that field.
fn name_the_option(error: &mut AcquireError) {
    if let AcquireError::TooOld { option } = error {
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
}

/// The lock that was `refused`, or all NAMEs if the daemon has named none, and the request's pools.
fn names_to_examine(plan: &LockPlan<'_>, refused: Option<&LockName>) -> Vec<LockName> {
    let mut names = match refused {
        Some(lock) => vec![lock.clone()],
        None => plan.options.names.0.clone(),
    };
    // Examine the pools too, so that a busy NAME does not hide a paused member. That is needless
    // with `--skip-if-busy`: if its NAME is busy, the job is skipped whatever the pools do. Only
    // that option fills `plan.tried`.
    let skips_if_busy = !plan.tried.is_empty();
    if !skips_if_busy {
        let pools: Vec<_> = plan.options.pool.names().filter(|pool| !names.contains(pool)).cloned().collect();
        names.extend(pools);
    }
    names
}

async fn blocked_locks(client: &Client, options: &AcquireOptions, names: &[LockName]) -> Vec<BlockedLock> {
    let mut blocked = Vec::new();
    for name in names {
        if let Some(obstacle) = obstacle(client, options, name).await {
            blocked.push(BlockedLock { name: name.clone(), obstacle });
        }
    }
    blocked
}

/// What is in the way of one name. `None` if nothing is, if the daemon cannot be asked, or if it is
/// a lock delay whose holder still works.
async fn obstacle(client: &Client, options: &AcquireOptions, name: &LockName) -> Option<Obstacle> {
    // With `false`, a peek asks only about our daemon. With `true`, the daemon also reads what the
    // others hold, which is worth it only if another process has locked the file.
    let mut lock = LockView::from(client.peek_with_delay(name.as_str(), false).await.ok()?);
    if lock.contender {
        lock = client.peek_with_delay(name.as_str(), true).await.ok()?.into();
    }
    let delay_after_loss = lock.delay.clone().filter(|delay| AFTER_LOSS.contains(&delay.cause));
    let mut obstacle = if options.pool.is(name) {
        // A pool's answer depends on its members, which a peek does not list.
        LockDetails::fetch(client, lock).await.obstacle(&options.pool.request(name))?
    } else {
        obstacle_of_name(&lock, mode_of(options, name))?
    };
    if obstacle.cause == CauseWord::Delay {
        obstacle.why = describe_delay(&delay_after_loss?);
    }
    Some(obstacle)
}

fn obstacle_of_name(lock: &LockView, mode: Mode) -> Option<Obstacle> {
    // An exclusive request meets every pause and lock delay, even one that has kept this request
    // from the lock only through a waiter ahead of it.
    let of_exclusive = lock.obstacle_for(&LockRequest::new(Mode::Exclusive), None)?;
    if closes_lock(&of_exclusive) {
        return Some(of_exclusive);
    }
    lock.obstacle_for(&LockRequest::new(mode), None).filter(|obstacle| !closes_lock(obstacle))
}

/// The mode that `-s` and `-N` give a NAME. Any other lock counts as wanted exclusively.
fn mode_of(options: &AcquireOptions, name: &LockName) -> Mode {
    match options.slots {
        _ if !options.names.0.contains(name) => Mode::Exclusive,
        Some(slots) => Mode::Slots(slots),
        None if options.shared => Mode::Shared,
        None => Mode::Exclusive,
    }
}

fn describe_delay(lock_delay: &LockDelay) -> String {
    let proxy = delay::proxy(lock_delay).map(|proxy| format!("; {proxy}")).unwrap_or_default();
    format!("in a {}{proxy}", delay::describe(lock_delay))
}

/// Attributes the lock delay that the refusal has named to the first of the `names`. A peek misses
/// a delay that has ended since the refusal. The first name is the refused lock if the daemon has
/// named one. Otherwise it is a guess, and the error may name the wrong lock.
fn delay_of_refusal(cause: Option<RefusalCause>, names: &[LockName]) -> Option<BlockedLock> {
    let name = names.first()?;
    let delay = match cause? {
        RefusalCause::DelayAfterCrash => DelayWord::Crash,
        RefusalCause::DelayAfterBrokenConnection => DelayWord::Connection,
        _ => return None,
    };
    let reason = LockDelay::new(delay, 0).reason();
    let obstacle = Obstacle::new(CauseWord::Delay, format!("in a lock delay: {reason}"));
    Some(BlockedLock { name: name.clone(), obstacle })
}
