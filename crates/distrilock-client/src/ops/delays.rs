//! Peeks and lists that also show [lock delays](crate::LockDelay). Each falls back to a simpler
//! request if the daemon is too old for the full one, which it then refuses as `bad_request`.
//! If that leaves only this daemon's sessions, the result does not say so.

use super::list_requests::ListRequest;
use crate::client::Client;
use crate::error::RequestError;
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Listed, Op, Peeked, RequestObject, WithDelay};

impl Client {
    /// Asks like [`peek`](Self::peek) or, with `everywhere`, like
    /// [`peek_everywhere`](Self::peek_everywhere), and also whether a lock delay keeps the lock
    /// closed.
    ///
    /// # Errors
    /// If the daemon refuses, or the connection has ended.
    ///
    /// ```
    /// use distrilock_client::Client;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let client = Client::connect(&servers).await?;
    /// let held = client.lock("nightly").acquire().await?;
    /// let peeked = client.peek_with_delay("nightly", true).await?;
    /// assert!(peeked.locked && peeked.delay.is_none());
    /// assert_eq!(client.list_with_delays(true).await?[0].delay, None);
    /// # Ok(()) }
    /// ```
    pub async fn peek_with_delay(&self, name: &str, everywhere: bool) -> Result<WithDelay<Peeked>, RequestError> {
        let lock = LockName::parse(name.as_bytes())?;
        match self.ask(&RequestObject::from(&Op::Peek { lock: lock.clone(), all: everywhere })).await {
            Err(error) if everywhere && error.may_be_unknown_field() => {
                self.ask(&RequestObject::from(&Op::Peek { lock, all: false })).await
            }
            peeked => peeked,
        }
    }

    /// Lists like [`list`](Self::list) or, with `everywhere`, like
    /// [`list_with_runs`](Self::list_with_runs), and each lock with its lock delay. See
    /// [`peek_with_delay`](Self::peek_with_delay) for an example.
    ///
    /// # Errors
    /// As for [`list_everywhere`](Self::list_everywhere).
    pub async fn list_with_delays(&self, everywhere: bool) -> Result<Vec<WithDelay<Listed>>, RequestError> {
        let request = if everywhere { ListRequest::WithRuns } else { ListRequest::ThisDaemon };
        self.list_or_simpler(request).await
    }

    /// Lists like [`list_everywhere`](Self::list_everywhere), and each lock with its lock delay and
    /// its reservations. See [`peek_with_delay`](Self::peek_with_delay) for an example.
    ///
    /// # Errors
    /// As for [`list_everywhere`](Self::list_everywhere).
    pub async fn list_everywhere_with_delays(&self) -> Result<Vec<WithDelay<Listed>>, RequestError> {
        self.list_or_simpler(ListRequest::AllDaemons).await
    }
}
