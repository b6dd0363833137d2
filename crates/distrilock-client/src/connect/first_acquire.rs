//! Connecting and acquiring in one round trip (docs/internals/decisions/0046).

use std::time::Duration;

use tokio::time::Instant;

use super::address::Server;
use crate::acquire::held::Held;
use crate::acquire::wanted::{AcquireRequest, Wanted, wait_of};
use crate::client::Client;
use crate::connect::Builder;
use crate::error::{AcquireError, ConnectError};
use distrilock_protocol::v1::Wait;

/// What [`Builder::connect_and_acquire`] asks for; see there for an example.
#[derive(Clone, Debug)]
#[must_use = "nothing is requested before `connect_and_acquire`"]
pub struct FirstAcquire {
    wanted: Vec<Wanted>,
    /// The longest wait. Zero means a single try, and [`Duration::MAX`] no limit.
    limit: Duration,
    fence: bool,
    priority: i8,
}

impl FirstAcquire {
    /// Tries these locks once, all or none. See [`Builder::connect_and_acquire`] for an example.
    pub fn new(locks: impl IntoIterator<Item = impl Into<Wanted>>) -> Self {
        Self { wanted: locks.into_iter().map(Into::into).collect(), limit: Duration::ZERO, fence: false, priority: 0 }
    }

    /// Waits without limit. See [`Builder::connect_and_acquire`] for an example.
    pub fn wait(self) -> Self {
        self.wait_at_most(Duration::MAX)
    }

    /// Waits at most this long, counted from the start of connecting. See
    /// [`Builder::connect_and_acquire_blocking`] for an example.
    pub fn wait_at_most(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// Asks for a fence. See [`Acquire::fence`](crate::Acquire::fence) for an example.
    pub fn fence(self) -> Self {
        Self { fence: true, ..self }
    }

    /// Sets the priority. See [`Acquire::replace`](crate::Acquire::replace) for an example.
    pub fn priority(self, priority: i8) -> Self {
        Self { priority, ..self }
    }

    /// Acquires on a client that took this long to connect.
    pub(crate) async fn acquire(self, client: &Client, elapsed: Duration) -> Result<Held, AcquireError> {
        let left = match wait_of(self.limit) {
            // Keep at least a millisecond, since zero would turn the wait into a try.
            Wait::Millis(_) => self.limit.saturating_sub(elapsed).max(Duration::from_millis(1)),
            Wait::No | Wait::NoLimit => self.limit,
        };
        let mut acquire = client.locks(self.wanted).priority(self.priority).wait_at_most(left);
        if self.fence {
            acquire = acquire.fence();
        }
        acquire.acquire().await
    }
}

impl Builder {
    /// Connects and acquires in one round trip, where [`connect`](Self::connect) and an acquire
    /// take two. The connection lasts as long as the [`Held`]. To take many locks one after the
    /// other, keep a [`Client`] instead.
    ///
    /// Three cases still take two round trips: a daemon up to 0.4, times that have to be shortened
    /// to fit the daemon's, and [`without_lock_delay`](Self::without_lock_delay).
    ///
    /// # Errors
    /// The outer error says why no server was reached, the inner one why the locks were refused.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection, and leaves no lock behind.
    ///
    /// ```
    /// use distrilock_client::{Client, FirstAcquire};
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let daemon = distrilock_testing::InProcess::start();
    /// # let servers = daemon.servers();
    /// let first = FirstAcquire::new(["nightly"]).wait();
    /// let held = Client::builder().connect_and_acquire(&servers, first).await??;
    /// # Ok(()) }
    /// ```
    pub async fn connect_and_acquire(
        self,
        servers: &[Server],
        first: FirstAcquire,
    ) -> Result<Result<Held, AcquireError>, ConnectError> {
        let began = Instant::now();
        let client = self.pipelining(&first).connect(servers).await?;
        Ok(first.acquire(&client, began.elapsed()).await)
    }

    /// Sends this request with the hello. The client's first acquire takes its answer if it asks
    /// for the same, and otherwise withdraws it (see `acquire/pipelined.rs`). Not part of the
    /// library's interface.
    #[doc(hidden)]
    pub fn pipelining(mut self, first: &FirstAcquire) -> Self {
        // An invalid request is not pipelined. The client's first acquire then reports the mistake.
        let asked = AcquireRequest::new(&first.wanted, wait_of(first.limit), first.fence);
        let asked = asked.and_then(|asked| asked.queued(first.priority, None));
        self.first_acquire = asked.ok().map(|asked| (asked, Instant::now()));
        self
    }
}
