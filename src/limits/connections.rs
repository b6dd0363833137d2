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

/// TLS handshakes that are under way at once; a new one takes the place of the oldest. Each takes
/// some 20 KiB, and up to 100 if the client sends as much as it may. They take a few milliseconds
/// in a network, so that this many mean a flood, in which most will never end.
pub(crate) const HANDSHAKES_MAX: usize = 1024;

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
