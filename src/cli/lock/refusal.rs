//! Tells a lock that is busy because somebody works under it from one that is closed although
//! nobody does. Only the former may skip a job in silence.

use std::time::Duration;

use tokio::time::timeout;

use super::account::Account;
use crate::account::{LockRequest, LockView};
use crate::cli::error::CommandError;
use crate::cli::options::AcquireOptions;
use crate::cli::text::delay;
use distrilock_client::{AcquireError, CauseWord, Client, DelayWord, LockDelay, LockName, Obstacle};
use distrilock_protocol::want::Mode;

/// How long the daemon may take to explain a refusal.
const EXPLAINED_WITHIN: Duration = Duration::from_secs(3);

/// The delays whose holder has lost its lock. In the others, it is connected and still works.
const AFTER_LOSS: [DelayWord; 2] = [DelayWord::Crash, DelayWord::Connection];

/// The command's error for a refusal of the daemon.
pub(crate) async fn explained(client: &Client, options: &AcquireOptions, error: AcquireError) -> CommandError {
    let closed = match &error {
        AcquireError::Busy { message, lock } | AcquireError::Timeout { message, lock } if !error.is_paused() => {
            let names = lock.as_ref().map_or(&options.names.0[..], std::slice::from_ref);
            let found = timeout(EXPLAINED_WITHIN, first_closed(client, options, names)).await.ok().flatten();
            found.or_else(|| Some((names.first()?.clone(), delay_in(message)?)))
        }
        _ => None,
    };
    let refusal = CommandError::Acquire { server: client.server().clone(), error };
    match closed {
        Some((lock, obstacle)) => CommandError::Closed { lock, obstacle, refusal: refusal.into() },
        None => refusal,
    }
}

async fn first_closed(client: &Client, options: &AcquireOptions, names: &[LockName]) -> Option<(LockName, Obstacle)> {
    for name in names {
        let mut lock = LockView::from(client.peek_with_delay(name.as_str(), false).await.ok()?);
        // Only then is it worth a reading of the other daemons' boards.
        if lock.contender {
            lock = client.peek_with_delay(name.as_str(), true).await.ok()?.into();
        }
        let account = Account::of(client, lock).await;
        let request = if options.pool.is(name) { options.pool.request() } else { LockRequest::new(Mode::Exclusive) };
        let Some(mut obstacle) = account.obstacle(&request) else { continue };
        match (&obstacle.cause, &account.lock.delay) {
            (CauseWord::Delay, Some(delay)) if AFTER_LOSS.contains(&delay.cause) => {
                obstacle.why = format!("in a {}", delay::describe(delay));
            }
            (CauseWord::Paused | CauseWord::MemberPaused, _) => {}
            _ => continue,
        }
        return Some((name.clone(), obstacle));
    }
    None
}

/// The delay that a refusal names. It may have ended before the daemon could be asked about it.
fn delay_in(message: &str) -> Option<Obstacle> {
    let mut reasons = AFTER_LOSS.into_iter().map(|cause| LockDelay::new(cause, 0).reason());
    let reason = reasons.find(|reason| message.ends_with(reason))?;
    Some(Obstacle::new(CauseWord::Delay, format!("in a lock delay: {reason}")))
}
