//! Limits on the deadlock detector, which searches for a *cycle* of sessions that wait for each
//! other. It learns of the sessions of other daemons from their [boards](super::boards). Those lag
//! behind, so such a cycle has to last for a while before a request is refused.

use super::boards::{BOARD_EVERY_MS, BOARD_LOCKS_MAX};

/// How long the deadlock detector waits before it searches, in milliseconds: sessions that begin to
/// wait one after the other cause one search. Nobody who waits for good notices such a delay.
pub(crate) const DEADLOCK_BATCH_MS: u64 = 20;

/// After a search, the deadlock detector pauses this many times as long as the search took. So
/// searches of up to half a second take a tenth of a core.
pub(crate) const DEADLOCK_PAUSE_FACTOR: u32 = 10;

/// The longest such pause, in milliseconds. A slow search has mostly waited, and a stall of a
/// minute must not hide deadlocks for ten minutes.
pub(crate) const DEADLOCK_PAUSE_MS_MAX: u64 = 5000;

/// How often the detector looks at other daemons and at jobs while a session may be part of a
/// cycle, in milliseconds: for [`DEADLOCK_EAGER_MS`] after a wait began, and while it suspects
/// something.
pub(crate) const DEADLOCK_ROUND_MS: u64 = 250;

/// See [`DEADLOCK_ROUND_MS`]. By then the boards show what was there when the wait began.
pub(crate) const DEADLOCK_EAGER_MS: u64 = 8000;

/// How often it does so at other times while such a session exists. Each round may read all boards.
pub(crate) const DEADLOCK_IDLE_ROUND_MS: u64 = 5000;

/// How long a cycle across daemons has to stay the same: longer than a lock takes to pass from one
/// daemon to another, or a waiter at a silent daemon to be passed over.
pub(crate) const DEADLOCK_CONFIRM_MS: u64 = 4000;

/// After how long a daemon writes its board again while one of its sessions may be part of a cycle:
/// in every second round of [`BOARD_EVERY_MS`]. It lies halfway between one round and two. Other
/// daemons believe in the cycle only after two more writes.
pub(crate) const DEADLOCK_BEAT_MS: u64 = 1500;

/// How long a request may wait for a lock that an enclosing session at this daemon holds but may be
/// about to release (`Enclosing::is_certain` in `locks::jobs` is false). The request is then
/// refused as a deadlock.
pub(crate) const RELEASE_GRACE_MS: u64 = 2000;

/// How long a daemon may take to remove a released lock from its board: one round, and as much
/// again for a slow write. Until then, a request is not refused for a hold that the board shows.
pub(crate) const RELEASE_SHOWN_MS: u64 = 2 * BOARD_EVERY_MS;

/// How many searches one reading of the boards gets if requests have the same rank and their order
/// is unknown (`monitors::deadlocks::ties`). Each such request takes a few. If this many are not
/// enough, no session counts as stuck, so that reading breaks no cycle.
pub(crate) const TIE_SEARCHES_MAX: usize = 256;

/// By how many milliseconds boards can be wrong about when a request came. If a lock is held
/// shared, `monitors::deadlocks::graph` moves a waiting reader behind the first writer, if it seems
/// to be ahead of a writer at another daemon by less than this.
pub(crate) const ORDER_DOUBT_MS: i64 = 1000;

/// How many holds and waits a board shows for the search for deadlocks: as many as locks.
pub(crate) const BOARD_WAITS_MAX: usize = BOARD_LOCKS_MAX;

/// Requests that the deadlock detector refuses in one search; then it searches again. Finding each
/// takes time in proportion to the length of its cycle.
pub(crate) const DEADLOCKS_PER_SWEEP_MAX: usize = 64;

/// Names, holders and waiters that the deadlock detector reads while it keeps a shard locked: some
/// ten microseconds. One name's queue is not divided. It has at most one entry for each session:
/// with 65,536 sessions a millisecond or two.
pub(crate) const QUEUE_ENTRIES_PER_READ: usize = 256;

/// Sessions of a cycle that a refusal names: fixing a deadlock takes only the first few.
pub(crate) const CYCLE_SHOWN_MAX: usize = 8;
