//! What the transports have in common.

/// The longest message that the client accepts. It equals the default of the daemon's
/// `--outbox-bytes`, which limits what the daemon buffers for one client. A longer message ends the
/// connection, whatever that option says. The daemon sends its lists in far smaller pages.
pub(super) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// How many bytes one read takes from the socket.
pub(super) const READ_BYTES_MAX: usize = 16 * 1024;

/// What a read has found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// More may come.
    Open,
    /// The daemon has closed the connection.
    Closed,
}
