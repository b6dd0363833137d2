//! [`Row`]: a line of the history, from the journal or from the lock directory.

use distrilock_client::HistoryEvent;

/// A hold, or a wait without a grant. Times are microseconds since 1970 on this host's clock.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) lock: String,
    pub(super) session: String,
    pub(super) holder: String,
    pub(super) peer: Option<String>,
    pub(super) mode: Option<String>,
    /// The unit that logged it, according to journald.
    pub(super) unit: String,
    pub(super) host: Option<String>,
    pub(super) is_hold: bool,
    pub(super) from_us: Option<i64>,
    pub(super) to_us: Option<i64>,
    /// When it ended, or was last known to continue.
    pub(super) at_us: i64,
    pub(super) held_ms: Option<u64>,
    pub(super) waited_ms: Option<u64>,
    pub(super) ended: Option<String>,
    /// Whether a later process logged it, since its own could not.
    pub(super) is_late: bool,
    /// Its event in the lock directory, which has more details.
    pub(super) recorded: Option<Box<HistoryEvent>>,
}
