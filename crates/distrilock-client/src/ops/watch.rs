//! Watching: all locks of a daemon, and from then on what changes.

use std::sync::Arc;

use crate::driver::shared::Handle;
use crate::error::RequestError;
use distrilock_protocol::v1::{Changes, ChangesWithDelays};

/// What changes among the locks; [`Client::watch`](crate::Client::watch) begins it.
///
/// ```
/// use distrilock_client::Client;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let daemon = distrilock_testing::InProcess::start();
/// # let servers = daemon.servers();
/// let (holder, watcher) = (Client::connect(&servers).await?, Client::connect(&servers).await?);
/// let mut changes = watcher.watch().await?;
/// let first = changes.next().await?;
/// assert!(first.reset && first.locks.is_empty());
/// let held = holder.lock("nightly").acquire().await?;
/// // A lock is shown once it has been held for a second.
/// assert_eq!(changes.next().await?.locks[0].lock, "nightly");
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Watch {
    handle: Arc<Handle>,
    /// A clone of the session's `watchers`. While it exists, the session keeps the changes that
    /// arrive, and sends heartbeats.
    _share: Arc<()>,
}

impl Watch {
    pub(crate) fn new(handle: Arc<Handle>, share: Arc<()>) -> Self {
        Self { handle, _share: share }
    }

    /// Waits until something has changed since the last call, and returns all of it. The first
    /// time, these are all locks.
    ///
    /// # Errors
    /// If the connection has ended.
    ///
    /// # Cancel safety
    /// If the future is dropped, the next call returns what it would have returned.
    pub async fn next(&mut self) -> Result<Changes, RequestError> {
        self.next_with_delays().await.map(Changes::from)
    }

    /// The same, and each lock with its lock delay. A lock counts as changed when its delay begins.
    ///
    /// # Errors
    /// If the connection has ended.
    ///
    /// # Cancel safety
    /// As for [`next`](Self::next).
    pub async fn next_with_delays(&mut self) -> Result<ChangesWithDelays, RequestError> {
        let shared = &self.handle.shared;
        loop {
            // Subscribe first, so that a change right after the check is not missed.
            let changed = shared.changed.notified();
            let (changes, ended) = shared.with(|session, _| (session.take_changes(), session.ended().cloned()));
            match (changes, ended) {
                (Some(changes), _) => return Ok(changes),
                (None, Some(why)) => return Err(RequestError::Disconnected(why)),
                (None, None) => changed.await,
            }
        }
    }
}
