//! How much work is done in one piece. Many sessions share a thread, and many locks share the mutex
//! of one *shard* of the engine, so everybody else waits while a piece lasts. A *turn* is the time
//! for which one connection has its thread.

/// Names that are copied from a shard at once when the settings of names have changed.
pub(crate) const SWEPT_AT_ONCE: usize = 1024;

/// Requests of a connection that are handled in a row before the thread's other connections have
/// their turn.
pub(crate) const REQUESTS_PER_TURN_MAX: usize = 64;

/// The length of a *time slice*, in microseconds. Once work in a row has taken this long, others
/// have their turn before it goes on: some hundred requests, and little enough that a thread with a
/// thousand busy connections still looks at each of them every second.
pub(crate) const SLICE_US: u64 = 1000;

/// How many of a session's locks are checked against new access rules between two readings of the
/// clock.
pub(crate) const CHECKED_AT_ONCE: usize = if cfg!(test) { 2 } else { 64 };

/// How many of a session's notices (what the engine or the daemon has posted to its mailbox) are
/// handled between two readings of the clock.
pub(crate) const NOTICES_AT_ONCE: usize = 16;

/// This many of the engine's effects for one input run without a break, and further ones until a
/// time slice is over. The rest is left to the main thread (`daemon::locks::effects`).
pub(crate) const EFFECTS_AT_ONCE: usize = 8;

/// Names or sessions that are examined in a shard at once when all are scanned, as for STATUS= or
/// the history: some hundred microseconds. The shard is unlocked between two batches, so a request
/// does not wait for the whole scan.
pub(crate) const COUNTED_AT_ONCE: usize = if cfg!(test) { 10 } else { 4096 };

/// Names that are read from a shard at once when names of all shards are listed in order: twice as
/// many as each shard has of a full reply, on average.
pub(crate) const NAMES_AT_ONCE: usize = 32;

/// A session with more requests than this under way keeps indexes of them. Below it, a search costs
/// no more than an index does.
pub(crate) const FEW_REQUESTS_MAX: usize = if cfg!(test) { 2 } else { 16 };

/// A turn of a session that is at least this long, in milliseconds, shows in STATUS=: as long as a
/// time slice, and some hundred times what a request takes.
pub(crate) const STALL_SHOWN_MS: u128 = 1;

/// A turn of a session that is longer than this, in milliseconds, is logged: people notice the
/// pause.
pub(crate) const STALL_LOGGED_MS: u128 = 50;
