//! The member `reserved` of a lock in the replies to `peek` and `list`.
//!
//! A request for several locks takes them one by one. While it waits for the next, it has
//! *reserved* those that it has. Its session is listed among their holders, since it keeps others
//! out and older clients do not know `reserved`. This member says which holders are of that kind.
//!
//! This is unrelated to a [`Pause`](super::settings::Pause) that is called a reservation.

use serde::{Deserialize, Serialize};

/// A lock that a request for several has gathered while it waits for another. Nobody works under
/// it yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reservation {
    /// The session, as among the holders.
    pub session: String,
    /// The host of its daemon, if that is another one than the one that was asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The process of its daemon, in the same case.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_pid: Option<u32>,
    /// The lock that the request waits for, if whoever asked may see it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
}

impl Reservation {
    /// A reservation by a session of the daemon that was asked.
    #[must_use]
    pub fn new(session: String, waits_for: Option<String>) -> Self {
        Self { session, node: None, node_pid: None, waits_for }
    }
}
