//! `--any`: takes the first of several names that is free or, if none is, the first to be granted.
//!
//! [`one_of`] works in three steps:
//!
//! 1. It asks for one name after the other, and leaves each request that has to wait in its queue.
//! 2. If one of the daemon's limits refuses a request, it drops all of them, tries each name, and
//!    then queues for all names again.
//! 3. It waits until one of the queued requests is granted.
//!
//! If the settings of all names list only other hosts, the error is `WrongHost`. A run then exits
//! with the status for a busy lock, 1 by default (`no_fork::report_not_acquired`).

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use super::plan::LockPlan;
use crate::base::timeout_scale::stretched;
use crate::cli::options::AcquireOptions;
use distrilock_client::{AcquireError, Client, Held, LockName, WithCause};

/// How long a daemon may take to let a request share a lock with its holders, or take a free slot.
/// After that, the next name is asked for as well.
const JOINS_WITHIN: Duration = Duration::from_millis(250);

type Acquired = Result<Held, WithCause<AcquireError>>;

#[derive(Clone, Copy)]
pub(super) enum RequestKind {
    /// Wait as long as the plan allows, which may be not at all.
    Wait,
    Try,
}

/// Acquires one of the names through `acquire`. A run that may wait avoids tries, since a try would
/// jump ahead of the waiters at other daemons. Returning drops the other requests, which ends their
/// waits and releases any lock that was granted at the same time.
pub(super) async fn one_of<F: Future<Output = Acquired>>(
    client: &Client,
    plan @ LockPlan { options, .. }: &LockPlan<'_>,
    acquire: impl Fn(&LockName, RequestKind) -> F,
) -> Acquired {
    let mut requests = Vec::new();
    // What to report if no name can be acquired.
    let mut refusal = None;
    let mut is_limited = false;
    // Step 1. Ask for the next name only when all requests so far have been refused, or the last
    // one has queued.
    'names: for name in &options.names.0 {
        requests.push(Box::pin(acquire(name, RequestKind::Wait)));
        // Requests are sent when they are first polled, so this one precedes the peek.
        let mut queued = std::pin::pin!(until_queued(client, options, name));
        while !requests.is_empty() {
            tokio::select! {
                biased;
                ended = next_ended(&mut requests) => match ended {
                    // These refusals concern one name, so another name may still be granted.
                    Err(failure @ WithCause {
                        error: AcquireError::Busy { .. } | AcquireError::Timeout { .. } | AcquireError::Deadlock { .. },
                        ..
                    }) => refusal = Some(failure),
                    // Report this only if no name has had another refusal, which would say more.
                    Err(failure @ WithCause { error: AcquireError::WrongHost { .. }, .. }) => {
                        refusal = refusal.or(Some(failure));
                    }
                    Err(WithCause { error: AcquireError::Limit { .. }, .. }) if plan.waits() => {
                        is_limited = true;
                        break 'names;
                    }
                    // A grant, or an error that ends the whole search.
                    done => return done,
                },
                () = &mut queued, if plan.waits() => break,
            }
        }
    }
    // Step 2. A limit on waits or on locks must not cost the run a name that is free, so here it
    // does try, and may overtake waiters at other daemons. Our own requests count against the
    // limit, so they are dropped first, and lose their places in the queues.
    if is_limited {
        requests.clear();
        for name in &options.names.0 {
            match acquire(name, RequestKind::Try).await {
                Err(WithCause { error: AcquireError::Busy { .. } | AcquireError::WrongHost { .. }, .. }) => {}
                done => return done,
            }
        }
        // No name is free. Queue for all of them: those beyond the limit are refused again, and the
        // rest wait.
        requests.extend(options.names.0.iter().map(|name| Box::pin(acquire(name, RequestKind::Wait))));
    }
    // Step 3. The first grant wins. Unlike in step 1, no error ends the search, since every other
    // request is already made and may still be granted. If none is, the last error is reported.
    while !requests.is_empty() {
        match next_ended(&mut requests).await {
            Ok(held) => return Ok(held),
            Err(error) => refusal = Some(error),
        }
    }
    Err(refusal.expect("there is at least one name"))
}

/// Waits until a request ends, removes it, and returns its result. If several have ended, the one
/// for the earliest name comes first.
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

/// Waits until the request that was just sent for `name` would have been granted if the name were
/// free. A request that is still open after that is waiting in the queue.
///
/// The protocol does not announce that, so a peek serves as a barrier: the daemon answers it only
/// after its try of the lock file, unless its own sessions hold the name. If the peek fails, this
/// returns at once, so a later name may be granted although this one is free.
async fn until_queued(client: &Client, options: &AcquireOptions, name: &LockName) {
    let Ok(peeked) = client.peek(name.as_str()).await else { return };
    let holders = peeked.holders_total.unwrap_or(peeked.holders.len());
    let has_room = options.shared || options.slots.is_some_and(|slots| holders < usize::from(slots));
    // If the daemon's own sessions hold the name, the peek was no barrier. If we are first in the
    // queue and can hold the lock beside them, our grant may still be on its way.
    if holders > 0 && has_room && peeked.place == Some(1) {
        tokio::time::sleep(stretched(JOINS_WITHIN)).await;
    }
}
