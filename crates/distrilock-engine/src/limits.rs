//! The times and bounds by which the engine paces its tries, each with its reason.

/// Shards of the engine: a few times the number of threads that a daemon uses, so that two threads
/// rarely want the same shard.
pub const SHARDS: usize = 16;

/// How long a daemon passes a name on among its own sessions before it lets other daemons try, in
/// milliseconds.
pub const TURN_MS: u64 = 100;

/// How long it then leaves the name alone, in milliseconds: other daemons try again after
/// [`RETRY_MS_MIN`] when few names are contended.
pub const YIELD_MS: u64 = 10;

/// How long a waiter leaves the name alone after another process was in the way of its fence, in
/// milliseconds. That process is paused, and each try occupies a thread.
pub(crate) const FENCE_RETRY_MS: u64 = 100;

/// How many requests the engine examines to find one that is not shared, which it reports to other
/// daemons. The search runs for each input about the name, so it has to be short.
pub(crate) const READERS_LOOKED_AT_MAX: usize = 32;

/// The shortest and the longest time between two tries for a name that another process holds, in
/// milliseconds, and how much each such name of a shard adds, in microseconds. All shards together
/// make at most some 4,400 tries a second, below 2 % of a core. With 1000 names (62 a shard), each
/// is tried every 220 ms; half of that is the median time from a release to the grant. The longest
/// time is reached with 44,000 names.
pub const RETRY_MS_MIN: u64 = 5;
/// See [`RETRY_MS_MIN`].
pub const RETRY_MS_MAX: u64 = 10_000;
/// See [`RETRY_MS_MIN`].
pub const RETRY_US_PER_NAME: u64 = 3600;

/// A request that has been next for this long is tried only every [`RECHECK_MS`], which adds a 25th
/// to its wait at most, and among many names half as often as otherwise. Usually a wake-up or the
/// closing of the file ends such a wait.
pub const CALM_MS: u64 = 2000;
/// See [`CALM_MS`].
pub const RECHECK_MS: u64 = 80;

/// How often a name is tried whose holder is going to send a wake-up, in case that is lost.
pub const FALLBACK_MS: u64 = 1000;

/// The shortest time between two tries on a network file system. A daemon asks the server at most
/// some 500 times a second (16 shards, 32 ms a name): a hundred names are each tried five times a
/// second, and a few names every 20 ms.
pub const NETWORK_RETRY_MS_MIN: u64 = 20;
/// See [`NETWORK_RETRY_MS_MIN`].
pub const NETWORK_RETRY_MS_MAX: u64 = 2000;
/// See [`NETWORK_RETRY_MS_MIN`].
pub const NETWORK_RETRY_US_PER_NAME: u64 = 32_000;

/// A request that has been next for this long on a network file system is tried only every
/// [`NETWORK_RECHECK_MS`]: that adds a 25th to its wait at most, and spares the server five of six
/// calls for as long as a job runs.
pub const NETWORK_CALM_MS: u64 = 5000;
/// See [`NETWORK_CALM_MS`].
pub const NETWORK_RECHECK_MS: u64 = 200;

/// How far the mark of the fences is raised beyond the fence that needs it: this many further
/// fences need one write instead of two.
pub const FENCES_AHEAD: u64 = if cfg!(test) { 2 } else { 64 };

/// After this many fences of a name in a row, a daemon reserves blocks of them. A name that is
/// seldom used, or by several daemons in turn, thus has no gaps.
pub const FENCES_BEFORE_BLOCKS: u64 = if cfg!(test) { 2 } else { 8 };

/// The most fences in a block. The two writes for a block of this size take less time than its
/// grants, even on a rotating disk.
pub const BLOCK_FENCES_MAX: u64 = if cfg!(test) { 3 } else { 4096 };

/// The highest mark above which fences are still granted: the numbers that follow it have room.
/// With a million fences a second, no daemon comes this far in 500,000 years; what stands above it
/// was forged or damaged.
pub const MARK_MAX: u64 = u64::MAX - FENCES_AHEAD;

/// A linger lasts this many ticks, and up to one more.
pub(crate) const LINGER_TICKS: u8 = if cfg!(test) { 1 } else { 4 };

/// How many files of a shard retire in a tick: all shards together delete some 70 files a second
/// with the usual linger of a minute.
pub(crate) const RETIRED_PER_TICK_MAX: usize = 64;

/// How long a file that was left behind stays before the next attempt to delete it, in
/// milliseconds: longer than most deletions take, so that the one that was in the way is over. The
/// time doubles with each failure, up to [`DELETE_MS_MAX`]: ten thousand files that a server does
/// not delete cost it ten attempts a second.
pub(crate) const DELETE_MS: u64 = 1000;
/// The first such delay if released files do not linger, which includes while the daemon stops.
pub(crate) const DELETE_MS_AT_ONCE: u64 = 50;
/// See [`DELETE_MS`].
pub(crate) const DELETE_MS_MAX: u64 = 1_000_000;
/// With this many doublings, either of the two is beyond [`DELETE_MS_MAX`].
pub(crate) const DELETE_DOUBLINGS_MAX: u8 = if cfg!(test) { 1 } else { 15 };

/// How often a try is repeated, every [`RETRY_MS_MIN`], when nobody holds the lock but a process is
/// deleting its file, or keeps its turn while it waits for a fence. After this many tries, and
/// [`DISTURBED_MS_MAX`], the request is refused as a failure of the storage: to say that the name
/// is held would be false. There are few, since each may take seconds on a slow file server; but a
/// host that was suspended tries more than once.
pub(crate) const DISTURBED_MAX: u8 = if cfg!(test) { 1 } else { 3 };
/// See [`DISTURBED_MAX`]. A fence may wait for other processes for 2 s. On a network file system a
/// deletion may take 3 s, and the calls before it on a slow server as much again.
pub(crate) const DISTURBED_MS_MAX: u64 = if cfg!(test) { 0 } else { 6000 };

/// Requests that wait for one name. Some events concern all of them at once, for example that the
/// name turns out to be held with another number of slots: refusing that many takes 8 ms, and a
/// turn should stay below 10.
pub const QUEUE_MAX: usize = 8192;

/// Requests that wait for one pool: two for each member of the largest. A holder in another mode
/// refuses none of them, and a change of the settings takes them a few at a time.
pub const POOL_QUEUE_MAX: usize = 32_768;

/// How long a request goes on waiting for a pool that has ceased to have what it wants, in
/// milliseconds: long enough to type the command that adds a rig's replacement.
pub const MISFIT_GRACE_MS: u64 = 30_000;

/// How long a try for a pool waits behind a waiter at another daemon, in milliseconds: longer than
/// it takes to find that the daemon is dead or hangs, and half of what `run -n` waits for a reply.
pub const DEFERRED_TRY_MS: u64 = 1500;

/// A pool with more members is *large*: its members queue in blocks of about this many, and a take
/// or a poll checks about this many. That is 5 ms if the file has 10,000 locks.
pub(crate) const BLOCK_MEMBERS: usize = if cfg!(test) { 4 } else { 64 };

/// How many waiters one take serves with a member each. Other daemons cannot take any meanwhile.
pub(crate) const BATCH_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// With this many members held here, the kernel's list of locks makes each take slow. Waiters that
/// come within [`POOL_TELL_MS`] of a take are then collected for the next batch.
pub(crate) const COLLECT_FROM_HELD: usize = if cfg!(test) { 2 } else { 1024 };

/// For how many milliseconds other daemons are not told of waiters that such a batch may serve.
/// Daemons that knew would take turns, with one member in each take.
pub(crate) const COLLECT_UNTOLD_MS: u64 = 25;

/// How many waiters one step checks against new settings, and how many changes of a large pool's
/// queues may be pending: a step stays near a millisecond.
pub(crate) const POOL_STEP_MAX: usize = if cfg!(test) { 4 } else { 192 };

/// How long a large pool collects such changes before other daemons are told, in milliseconds.
pub(crate) const POOL_TELL_MS: u64 = 2;

/// Questions about one name, such as verify and peek, that wait for a file operation: an operation
/// answers all of them at once, and that takes a few milliseconds.
pub const QUERIES_MAX: usize = if cfg!(test) { 64 } else { 4096 };

/// How many shared requests enter at once after a try or a probe has shown that the lock is real.
/// The next ones enter after another probe: a step stays below a millisecond.
pub(crate) const GRANTS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// How many waiting requests a failure of the storage refuses at once; the next ones get another
/// try. Each costs less than a microsecond.
pub(crate) const REFUSALS_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// Up to this many holders or waiters are a plain list; beyond it they have indexes. Below it, a
/// search costs no more than an index does.
pub(crate) const SHORT_LINE_MAX: usize = if cfg!(test) { 1 } else { 64 };

/// What is added to the rank of a parked request, so that it goes behind all others.
pub(crate) const BEHIND_ALL: i64 = 1 << 60;
