//! What follows from a kick.

use std::time::Duration;

use distrilock_protocol::v1::{KickReply, Kicked};

/// Who was kicked, and when their locks are free. See
/// [`Client::kick_with`](crate::Client::kick_with) for an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KickOutcome {
    /// The sessions that were told, and how long they have to stop.
    pub told: Kicked,
    /// After how long their locks are free at the latest. A holder that cannot be reached may keep
    /// them for longer than it was told.
    pub free_within: Duration,
    /// Whether the kick's time may be over while a holder that cannot be reached still works. The
    /// next holder could then overlap with it.
    pub may_overlap: bool,
    /// Those of the told sessions that belong to a command such as `distrilock run`, and enclose
    /// its job. The others hold their locks themselves. `None` if the daemon does not say.
    #[doc(hidden)]
    pub enclosing: Option<Vec<String>>,
}

impl KickOutcome {
    pub(crate) fn new(reply: KickReply) -> Self {
        let free_within = Duration::from_millis(reply.after_ms_max.unwrap_or(reply.kicked.after_ms));
        Self { told: reply.kicked, free_within, may_overlap: reply.may_overlap, enclosing: reply.enclosing }
    }
}
