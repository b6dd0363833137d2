//! Limits on how the daemons of a lock directory take turns. Each daemon has a *page* in a shared
//! file, on which it says for which names its sessions wait. Names that do not fit go into its
//! *overflow file*. A *wake-up* is a message that tells another daemon to try a lock that was just
//! released. `daemon::queue` has the code, and defines *round* and *reading*.

/// The daemon stops watching for closed lock files after a whole period of this many milliseconds
/// in which no try has found a name held by another process. With many thousand names no try may be
/// due within this time; then the watch starts again later. See `queue::wake::close_watch`.
pub(crate) const CLOSE_WATCH_MS: u64 = 2000;

/// After how many milliseconds of polling a daemon asks who holds a name, so that short waits cost
/// no message; and the longest time until it asks again.
pub(crate) const HOLDER_ASKED_MS: std::ops::RangeInclusive<u64> = 100..=60_000;

/// A daemon that waits for more names than this does not ask: the questions could crowd wake-ups
/// out of a socket's buffer.
pub(crate) const HOLDERS_ASKED_MAX: usize = 64;

/// Daemons of the same directory to which a daemon is connected, in each direction: each costs two
/// descriptors.
pub(crate) const PEERS_MAX: usize = QUEUE_PAGES_MAX;

/// Messages that are admitted from all other daemons together in a period, and the period in
/// milliseconds: some 10,000 a second, so that a flood, for example of forged messages, is no busy
/// loop, and a wake-up does not wait long behind those for 1000 other names.
pub(crate) const MESSAGES_PER_PERIOD_MAX: u32 = 256;
/// See [`MESSAGES_PER_PERIOD_MAX`].
pub(crate) const MESSAGES_PERIOD_MS: u64 = 25;

/// Messages that are admitted from one daemon before it is another's turn: if [`PEERS_MAX`] daemons
/// send without pause, each has a turn about every 200 ms.
pub(crate) const MESSAGES_AT_ONCE: u32 = 8;

/// The page of a daemon in the file of the queues: some ninety names. One call usually reads all
/// pages.
pub(crate) const QUEUE_PAGE_BYTES: usize = 4096;

/// Daemons that have a page there at a time. Each locks a byte, and some file servers allow only
/// 250 locks on a file.
pub(crate) const QUEUE_PAGES_MAX: usize = 240;

/// Bytes of the overflow files of other daemons that are read, all together: 700,000 names or more.
/// Of the further daemons, only the pages count.
pub(crate) const QUEUE_OVERFLOW_BYTES_MAX: u32 = 32 * 1024 * 1024;

/// Releases for which other daemons are woken in one round of the queue. They poll for the rest.
pub(crate) const QUEUE_RELEASES_MAX: usize = 16_384;

/// On a network file system, what was read of the queues is read again before a grant to a waiter
/// if it is older than this, in milliseconds. The aim is that nobody who has waited for 2 s is
/// overtaken, which can still happen if the reading is late. docs/internals/mechanisms.md, "The
/// order of the queue", has the bounds.
pub(crate) const QUEUE_FRESH_MS: u64 = 1200;

/// How long such a grant waits for that reading, in milliseconds. For the first reading after a
/// quiet time, which has to open the file, it may wait for [`QUEUE_LATE_MS_MAX`].
pub(crate) const QUEUE_WAIT_MS_MAX: u64 = 500;

/// When the next reading of the queues is this late, in milliseconds, waiters compete without them.
pub(crate) const QUEUE_LATE_MS_MAX: u64 = 2000;

/// The engine defers to a waiter at another daemon only until a deadline, which the queue renews
/// for all names at once. This is the shortest interval between two renewals, in milliseconds. If
/// the queue hangs, waiters may defer for one interval beyond [`QUEUE_LATE_MS_MAX`].
pub(crate) const QUEUE_RENEWED_MS: u64 = 1500;
