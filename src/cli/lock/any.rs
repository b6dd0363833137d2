//! `--any`: the first of several names that is free, or else the one that comes first.
//!
//! A run whose names are all for other hosts exits with status 1.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use super::plan::LockPlan;
use crate::base::timeout_scale::stretched;
use crate::cli::options::AcquireOptions;
use distrilock_client::{AcquireError, Client, Held, LockName};

/// How long a daemon may take to let a request join other holders, before the next name is asked
/// for as well.
const JOINS_WITHIN: Duration = Duration::from_millis(250);

type Acquired = Result<Held, AcquireError>;

/// How to ask for one name.
#[derive(Clone, Copy)]
pub(super) enum RequestKind {
    /// Wait as long as the plan allows, which may be not at all.
    Wait,
    Try,
}

/// Acquires one of the names through `acquire`. A run that may wait avoids tries, since they pass
/// the waiters at other daemons. It queues for one name after the other until it has one: dropping
/// the other requests ends their waits, and releases what came at the same time.
pub(super) async fn one_of<F: Future<Output = Acquired>>(
    client: &Client,
    plan @ LockPlan { options, .. }: &LockPlan<'_>,
    acquire: impl Fn(&LockName, RequestKind) -> F,
) -> Acquired {
    let mut requests = Vec::new();
    // What to report if no name can be acquired.
    let mut refusal = None;
    let mut is_limited = false;
    // Ask for the next name only when the last request has been refused, or has queued.
    'names: for name in &options.names.0 {
        requests.push(Box::pin(acquire(name, RequestKind::Wait)));
        // Requests are sent when they are first polled, so this one precedes the peek.
        let mut queued = std::pin::pin!(has_queued(client, options, name));
        while !requests.is_empty() {
            tokio::select! {
                biased;
                ended = next_ended(&mut requests) => match ended {
                    Err(error @ (AcquireError::Busy { .. } | AcquireError::Timeout { .. } | AcquireError::Deadlock { .. })) => {
                        refusal = Some(error);
                    }
                    // Any other refusal says more than this one.
                    Err(error @ AcquireError::WrongHost { .. }) => refusal = refusal.or(Some(error)),
                    Err(AcquireError::Limit { .. }) if plan.waits() => {
                        is_limited = true;
                        break 'names;
                    }
                    done => return done,
                },
                () = &mut queued, if plan.waits() => break,
            }
        }
    }
    // A limit on waits or on locks must not cost the run a name that is free.
    if is_limited {
        requests.clear();
        for name in &options.names.0 {
            match acquire(name, RequestKind::Try).await {
                Err(AcquireError::Busy { .. } | AcquireError::WrongHost { .. }) => {}
                done => return done,
            }
        }
        requests.extend(options.names.0.iter().map(|name| Box::pin(acquire(name, RequestKind::Wait))));
    }
    // Now we wait in all queues, and the first grant wins.
    while !requests.is_empty() {
        match next_ended(&mut requests).await {
            Ok(held) => return Ok(held),
            Err(error) => refusal = Some(error),
        }
    }
    Err(refusal.expect("there is at least one name"))
}

/// Takes out the first request that has ended, in their order.
async fn next_ended(requests: &mut Vec<Pin<Box<impl Future<Output = Acquired>>>>) -> Acquired {
    poll_fn(|cx| {
        for index in 0..requests.len() {
            if let Poll::Ready(ended) = requests[index].as_mut().poll(cx) {
                drop(requests.remove(index));
                return Poll::Ready(ended);
            }
        }
        Poll::Pending
    })
    .await
}

/// Returns when a request that was just sent would have been granted if the name were free. A
/// daemon answers a peek after the try that is under way, unless its own sessions hold the name.
async fn has_queued(client: &Client, options: &AcquireOptions, name: &LockName) {
    let Ok(peeked) = client.peek(name.as_str()).await else { return };
    let holders = peeked.holders_total.unwrap_or(peeked.holders.len());
    let has_room = options.shared || options.slots.is_some_and(|slots| holders < usize::from(slots));
    if holders > 0 && has_room && peeked.place == Some(1) {
        tokio::time::sleep(stretched(JOINS_WITHIN)).await;
    }
}
