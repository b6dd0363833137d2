//! Limits on connections before they become sessions and while they close: access rules, TLS
//! handshakes, HTTP requests, and the last bytes to a peer.

/// How many access rules the file may have, and how many bytes: more rules than an organisation has
/// hosts. They are read within a second.
pub(crate) const ACCESS_RULES_MAX: usize = 32_768;
/// See [`ACCESS_RULES_MAX`].
pub(crate) const ACCESS_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// How long a user's first connections on a Unix socket wait while the user's name is looked up, in
/// milliseconds. A pause lets users pass by name, so they wait only if some lock has settings. A
/// directory server that works answers sooner. After this time, requests are handled without the
/// name.
pub(crate) const USER_NAME_WAIT_MS: u64 = 1000;

/// How often to check whether a client that does not read its replies has sent FIN, in
/// milliseconds: its requests stay in the kernel's buffer, with FIN behind them.
pub(crate) const HANG_UP_CHECK_MS: u64 = 250;

/// TLS handshakes that are under way at once: as many as may wait for one lock, since cron starts
/// all hosts in the same second. Each takes up to some 30 KiB, unless it is large
/// ([`HANDSHAKE_BYTES_USUAL`]).
const HANDSHAKES_MAX: usize = 8192;

/// Returns the limit of TLS handshakes. They get at most half of the descriptors, so that a flood
/// leaves some for other listeners, and for the newcomer to which a stalled handshake gives way.
#[must_use]
pub(crate) fn handshakes_max(descriptors_max: u64) -> usize {
    usize::try_from(descriptors_max / 2).unwrap_or(usize::MAX).min(HANDSHAKES_MAX)
}

/// A handshake has stalled if its client takes this many milliseconds to answer. That is longer
/// than a round trip on Earth. A flood has to open more connections in this time than
/// [`HANDSHAKES_MAX`] to make anybody wait.
pub(crate) const HANDSHAKE_STALL_MS: u64 = 1000;

/// A handshake is *large* if its client sends more: this is enough for the longest chain that is
/// remembered ([`CERTIFICATE_CHAIN_BYTES_MAX`]), and for the other messages.
pub(crate) const HANDSHAKE_BYTES_USUAL: usize = 12 * 1024;

/// Large handshakes that are under way at once; a new one takes the place of the oldest. Each takes
/// up to 100 KiB.
pub(crate) const LARGE_HANDSHAKES_MAX: usize = 1024;

/// How long a TLS handshake may take, in seconds.
pub const HANDSHAKE_SECONDS_MAX: u64 = 10;

/// The head of an HTTP request on the WebSocket port; hyper accepts no smaller limit.
pub(crate) const HTTP_HEAD_BYTES_MAX: usize = 8192;

/// HTTP connections at one address that have not become sessions, which have a limit of their own.
/// Each takes some 10 KiB. A new one takes the place of the oldest, first of those that have not
/// sent their request.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = if cfg!(test) { 2 } else { 4096 };

/// HTTP connections at one address, and likewise TLS handshakes, while only the reserve of
/// descriptors is left (`reserve_from`): enough for monitoring. Each has its descriptor for a
/// moment.
pub(crate) const HTTP_CONNECTIONS_IN_RESERVE_MAX: usize = 4;

/// How long the head of an HTTP request may take to arrive, in seconds: a client that trickles
/// bytes is not a session yet.
pub(crate) const HTTP_HEAD_SECONDS_MAX: u64 = 10;

/// How long an HTTP connection may take for its one request, including the head and the whole
/// response, in seconds. A client that does not read the response is then disconnected.
pub(crate) const HTTP_SECONDS_MAX: u64 = 20;

/// For how many clients a daemon reports when their certificates expire, and for how many
/// authorities. Each is a series of the metrics.
pub(crate) const CERTIFICATES_MAX: usize = 500;

/// A client's chain of certificates is not remembered if it is longer. Four of RSA 4096 fit.
pub(crate) const CERTIFICATE_CHAIN_BYTES_MAX: usize = 8 * 1024;

/// How long sending the last bytes to a peer may take, in milliseconds, once its locks are
/// released.
pub(crate) const FAREWELL_MS_MAX: u64 = 2000;

/// Bytes that are read and dropped while the last bytes are on their way: an unread byte at close
/// would make the kernel send RST (RFC 1122, section 4.2.2.13), which can destroy them.
pub(crate) const FAREWELL_BYTES_MAX: usize = 256 * 1024;
