//! Tells a deadlock from a cycle among independent tasks that share a client: the latter ends by
//! itself (docs/internals/decisions/0046).

use std::sync::Arc;
use std::time::Duration;

use crate::driver::shared::{Handle, Shared};
use crate::time::boottime::BootTime;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Op, Peeked, RequestObject};

/// A cycle that lasts this long is a deadlock.
const DEADLOCK_AFTER: Duration = Duration::from_secs(10);

/// The first pause before a refused request is repeated, and the longest.
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];

/// What an acquire has noted at its first refusal for a cycle.
pub(crate) struct Cycle {
    since: BootTime,
    /// Later grants cannot be the caller's, since it has been waiting.
    grants: Vec<(u64, Vec<LockName>)>,
    pause: Duration,
}

impl Cycle {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        shared.with(|session, since| Self { since, grants: session.grants(), pause: PAUSES[0] })
    }

    /// Whether the time is over, and somebody may be waiting for a lock that was held throughout.
    pub(crate) async fn has_lasted(&mut self, handle: &Handle) -> bool {
        if BootTime::now() < self.since + DEADLOCK_AFTER {
            return false;
        }
        handle.shared.with(|session, _| self.grants.retain(|(key, _)| session.watch(*key).is_some()));
        for (_, names) in &self.grants {
            for name in names {
                if waiters(handle, name).await != Some(0) {
                    return true;
                }
            }
        }
        false
    }

    /// Waits before the next request, but not beyond `left` or the end of the connection.
    pub(crate) async fn pause(&mut self, shared: &Arc<Shared>, left: Option<Duration>) {
        let pause = self.pause.min(left.unwrap_or(Duration::MAX));
        self.pause = (2 * self.pause).min(PAUSES[1]);
        let changed = shared.changed.notified();
        if shared.with(|session, _| session.ended().is_none()) {
            tokio::select! {
                () = shared.sleep(pause) => {}
                () = changed => {}
            }
        }
    }
}

/// A daemon that knows jobs also finds cycles across daemons, so their waiters count.
async fn waiters(handle: &Handle, name: &LockName) -> Option<usize> {
    let peek = Op::Peek { lock: name.clone(), all: handle.knows_jobs };
    let reply = handle.shared.with(|session, now| session.ask(now, &RequestObject::from(&peek)));
    let peeked: Peeked = serde_json::from_slice(&reply.await.ok()?.ok()?).ok()?;
    Some(peeked.waiters.saturating_add(peeked.waiters_elsewhere))
}
