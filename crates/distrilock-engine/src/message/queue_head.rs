//! What daemons tell each other about their first waiters, to keep one order (decision 33).

use crate::time::{Millis, Moment};

/// How far ahead the requests of a queue are, by their [`rank`](distrilock_protocol::want::rank).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ranks {
    /// The first one.
    pub first: i64,
    /// The first one that does not want the name shared.
    pub unshared: Option<i64>,
}

impl Ranks {
    /// Returns the rank of the first request that another one would have to wait for. A request
    /// that `shares` the name waits only for those that do not, since shared ones are granted
    /// together.
    #[must_use]
    pub fn in_the_way(self, shares: bool) -> Option<i64> {
        if shares { self.unshared } else { Some(self.first) }
    }

    /// Returns the ranks that the two queues would have if they were merged.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        let unshared = match (self.unshared, other.unshared) {
            (Some(own), Some(others)) => Some(own.min(others)),
            (only, None) | (None, only) => only,
        };
        Self { first: self.first.min(other.first), unshared }
    }
}

/// The first request that waits for a name at this daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QueueHead {
    /// How far ahead it is, and those behind it.
    pub ranks: Ranks,
    /// Whether it wants the name shared.
    pub shares: bool,
    /// The moment at which it arrived.
    pub since: Moment,
}

/// The first request that waits for a name at other daemons, as far as they have said so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RemoteWaiter {
    /// How far ahead it is, and those behind it, on this daemon's clock.
    pub ranks: Ranks,
    /// By how much waiters here may overtake it right after one whose turn it was: passing a name
    /// to another daemon costs more than a short hold.
    pub slack: Millis,
    /// The moment at which this news expires.
    pub until: Moment,
}
