//! Limits on what sessions may hold, wait for and leave unread, so that no client can use up the
//! daemon's memory.
//!
//! A limit for all sessions together has an `_ALWAYS` limit beside it, which is each session's
//! guaranteed share. For example, a session gets its first 16 locks even if the others have used up
//! [`LOCKS_MAX`].

/// Bytes that one read takes from a socket: the largest frame.
pub(crate) const READ_BYTES_MAX: usize = distrilock_protocol::limits::FRAME_BYTES_MAX;

/// Once this many bytes wait for a client that does not read, its further requests stay in the
/// kernel's buffer.
pub(crate) const OUTBOX_BYTES_PAUSE: usize = 64 * 1024;

/// Default of `--outbox-bytes`: how many bytes answers to waiting requests, events and lists may
/// add up to before the session is closed.
pub(crate) const OUTBOX_BYTES_MAX: usize = 1024 * 1024;

/// Default of `--locks-per-session`: each costs a descriptor of the daemon.
pub(crate) const LOCKS_PER_SESSION_MAX: usize = 1024;

/// Default of `--waits-per-session`: each costs an entry in a queue.
pub(crate) const WAITS_PER_SESSION_MAX: usize = 1024;

/// Default of `--locks`: how many locks the sessions of a daemon hold or are acquiring together,
/// beyond [`LOCKS_ALWAYS`] each. Exclusive locks are bounded by descriptors already, but thousands
/// of sessions can share a lock. With the longest names, they take some 100 MB.
pub(crate) const LOCKS_MAX: usize = 262_144;

/// Locks that every session may hold or be acquiring, whatever others do.
pub(crate) const LOCKS_ALWAYS: usize = if cfg!(test) { 1 } else { 16 };

/// Default of `--waits`: how many requests of all sessions wait together, beyond [`WAITS_ALWAYS`]
/// each: enough for a few gateways that wait for many clients of their own. With the longest names
/// and ids, each takes up to 1 KiB.
pub(crate) const WAITS_MAX: usize = 2048;

/// Requests of every session that may wait, whatever others do: a job waits for one or two locks.
pub(crate) const WAITS_ALWAYS: usize = if cfg!(test) { 1 } else { 16 };

/// How many unanswered requests may wait for the storage, in all sessions together. The first
/// [`UNANSWERED_ALWAYS`] of each session do not count, nor do requests that wait for other
/// sessions. A session that would have more is not read until it has fewer.
pub(crate) const UNANSWERED_MAX: usize = 65_536;

/// Each session's guaranteed share of [`UNANSWERED_MAX`]: more than a client usually has in flight.
pub(crate) const UNANSWERED_ALWAYS: usize = if cfg!(test) { 1 } else { 64 };

/// Default of `--buffer-bytes`: how many bytes the daemon keeps for all sessions together, beyond
/// [`BUFFER_BYTES_ALWAYS`] each, because they are not a whole message yet, or because a client does
/// not read.
pub(crate) const BUFFER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Each session's guaranteed share of [`BUFFER_BYTES_MAX`]: more than most messages have.
pub(crate) const BUFFER_BYTES_ALWAYS: usize = 4096;

/// Default of `--sessions`: each costs a descriptor, and a few KiB.
pub(crate) const SESSIONS_MAX: usize = 65_536;

/// When descriptors are short or the session limit is reached, connections that have not asked
/// anything for this many milliseconds are closed: a client normally asks at once.
pub(crate) const UNUSED_AFTER_MS: u64 = 3000;

/// How many unused connections are closed at once: if one new connection waits, more will come.
pub(crate) const UNUSED_AT_ONCE: usize = 64;

/// How often the daemon scans for unused connections while it is at its session limit, in
/// milliseconds.
pub(crate) const MAKE_ROOM_EVERY_MS: u64 = 100;
