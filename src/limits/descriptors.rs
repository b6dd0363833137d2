//! How the daemon shares out its file descriptors. Each session takes one, and so does each open
//! lock file.
//!
//! The file of a released lock *lingers*: it stays open for a while, in case the lock is acquired
//! again. When descriptors or space run out, the daemon *sheds* such files. The highest descriptors
//! are a *reserve* that new sessions do not get ([`reserve_from`]).

use std::time::Duration;

use super::connections::HTTP_CONNECTIONS_IN_RESERVE_MAX;

/// Default of `--linger` on a local file system, where opening a file again costs a few
/// microseconds.
pub(crate) const LINGER: Duration = Duration::from_secs(2);

/// Default of `--linger` on a network file system, where opening a file again costs four round
/// trips to the server.
pub(crate) const NETWORK_LINGER: Duration = Duration::from_secs(60);

/// How many descriptors of released locks are kept at most: one in this many of the descriptor
/// limit, and no more than [`LINGER_FILES_MAX`].
pub(crate) const LINGER_SHARE_OF_DESCRIPTORS: u64 = 4;
/// See [`LINGER_SHARE_OF_DESCRIPTORS`].
pub(crate) const LINGER_FILES_MAX: u64 = 4096;

/// Descriptors that are kept for lock files and for the daemon itself: one in this many of the
/// descriptor limit. Once only these are left, new connections wait, so that idle connections of a
/// stranger do not keep the sessions that live from taking locks.
pub(crate) const RESERVE_SHARE_OF_DESCRIPTORS: u64 = 8;

/// Descriptors that are kept in addition, for health checks: one in this many, and at most
/// [`WATCHERS_RESERVE_MAX`].
pub(crate) const WATCHERS_SHARE_OF_DESCRIPTORS: u64 = 64;

/// The most descriptors that are kept for health checks: enough for two listening addresses.
pub(crate) const WATCHERS_RESERVE_MAX: u64 = 2 * HTTP_CONNECTIONS_IN_RESERVE_MAX as u64;

/// The reserve begins no lower than this, if that leaves it [`RESERVE_MIN`] descriptors. An idle
/// daemon has up to 32 open, so a reserve that began there would leave none for any session.
const RESERVE_FROM_MIN: u64 = 33;

/// See [`RESERVE_FROM_MIN`].
const RESERVE_MIN: u64 = 1;

/// Returns the number of the first descriptor in the reserve, which new sessions must not use:
///
/// | `descriptors_max` | for lock files | for health checks | result |
/// |---|---|---|---|
/// | 1024 | 128 | 8 | 888 |
/// | 36 | 4 | 0 | 33, raised from 32 to [`RESERVE_FROM_MIN`] |
/// | 30 | 3 | 0 | 29, raised from 27 as far as [`RESERVE_MIN`] allows |
#[must_use]
pub(crate) fn reserve_from(descriptors_max: u64) -> u64 {
    let for_health_checks = (descriptors_max / WATCHERS_SHARE_OF_DESCRIPTORS).min(WATCHERS_RESERVE_MAX);
    let by_share = descriptors_max - descriptors_max / RESERVE_SHARE_OF_DESCRIPTORS - for_health_checks;
    let lowest = RESERVE_FROM_MIN.min(descriptors_max.saturating_sub(RESERVE_MIN));
    by_share.max(lowest)
}

/// How many released files are closed and deleted, at most, so that one file operation can be tried
/// again that has failed for lack of a descriptor, of space or of a file server's locks: each takes
/// some ten microseconds, and if that many do not help, more are unlikely to.
pub(crate) const SHEDS_PER_CALL_MAX: u32 = 16;

/// How long a thread waits for another one to delete such a file on a network file system, which
/// takes a dozen calls and a process. If that was too short, one more file goes than had to.
pub(crate) const SHED_PAUSE: Duration = Duration::from_millis(100);

/// How many descriptors a starting daemon must be able to open besides those that it has inherited.
/// With fewer it does not start, since parts of it would panic or work without what they need. An
/// idle daemon can need more than this (see `RESERVE_FROM_MIN`), so one that only just passes the
/// check may have none left for a session.
pub(crate) const START_DESCRIPTORS: usize = 22;

/// For this many descriptors the kernel's table has room from the start, if the limit allows as
/// many: it takes 2 MiB of the kernel's memory. Beyond that it grows when it has to.
pub(crate) const DESCRIPTORS_READY: u64 = 262_144;

/// With fewer descriptors than this, the daemon explains at start how to raise the limit: a session
/// with one lock takes two.
pub(crate) const DESCRIPTORS_LOW: u64 = 4096;
