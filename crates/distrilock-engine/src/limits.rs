//! The times and bounds by which the engine paces its tries, each with its reason.

/// How many shards the engine has. It is a few times the number of a daemon's threads, so that two
/// threads rarely want the same shard.
pub const SHARDS: usize = 16;

/// How long a daemon passes a name on among its own sessions before it lets other daemons try, in
/// milliseconds.
pub const TURN_MS: u64 = 100;

/// How often a turn is extended by [`TURN_MS`] while no other process is seen to use the file. One
/// that is not seen thus gets a chance each second, and the lock is idle for 1 % of the time.
pub(crate) const TURN_EXTENSIONS_MAX: u8 = 9;

/// How long a daemon leaves a name alone after its turn, in milliseconds. That is enough for
/// other daemons, which try again after [`RETRY_MS_MIN`] when few names are contended.
pub const YIELD_MS: u64 = 10;

/// How long a waiter waits before its next try if another process has kept it from taking a fence,
/// in milliseconds. That process is probably suspended, and each try occupies a thread.
pub(crate) const FENCE_RETRY_MS: u64 = 100;

/// How many requests the engine examines to find one that is not shared, which it reports to other
/// daemons. The search runs for each input about the name, so it has to be short.
pub(crate) const READERS_SCANNED_MAX: usize = 32;

/// The shortest delay between two tries for a name that another process holds, in milliseconds.
pub const RETRY_MS_MIN: u64 = 5;
/// The longest such delay, in milliseconds. It is reached with 44,000 contended names.
pub const RETRY_MS_MAX: u64 = 10_000;
/// How much each contended name of a shard adds to that delay, in microseconds.
///
/// All shards together thus make at most some 4,400 tries a second, which takes less than 2 % of a
/// core. With 1000 names (62 a shard), each is tried every 220 ms, and half of that is the median
/// time from a release to the grant.
pub const RETRY_US_PER_NAME: u64 = 3600;

/// Once a request has been next in line for this many milliseconds, its name is *backed off*: it is
/// tried only every [`RECHECK_MS`] or, among many names, half as often as otherwise. That adds at
/// most a 25th to the wait. Usually a wake-up or the closing of the file ends such a wait sooner.
pub const BACK_OFF_AFTER_MS: u64 = 2000;
/// The shortest delay between two tries for a backed-off name ([`BACK_OFF_AFTER_MS`]), in
/// milliseconds.
pub const RECHECK_MS: u64 = 80;

/// The delay between two tries for a name whose holder will send a wake-up, in milliseconds. These
/// tries matter only if the wake-up is lost.
pub const FALLBACK_MS: u64 = 1000;

/// Like [`RETRY_MS_MIN`], on a network file system. A few contended names are tried this often.
pub const NETWORK_RETRY_MS_MIN: u64 = 20;
/// Like [`RETRY_MS_MAX`], on a network file system.
pub const NETWORK_RETRY_MS_MAX: u64 = 2000;
/// Like [`RETRY_US_PER_NAME`], on a network file system. With 16 shards, a daemon asks the server
/// some 500 times a second, so each of a hundred names is tried five times a second. Beyond about
/// 1,000 names, [`NETWORK_RETRY_MS_MAX`] caps the delay, and the rate grows with the names.
pub const NETWORK_RETRY_US_PER_NAME: u64 = 32_000;

/// Like [`BACK_OFF_AFTER_MS`], on a network file system. Trying only every [`NETWORK_RECHECK_MS`]
/// adds at most a 25th to the wait, and spares the server five of six calls for as long as a job
/// runs.
pub const NETWORK_BACK_OFF_AFTER_MS: u64 = 5000;
/// Like [`RECHECK_MS`], on a network file system.
pub const NETWORK_RECHECK_MS: u64 = 200;

/// How far the *mark*, the lock directory's upper bound of all granted fences, is raised beyond the
/// fence that needs it. This many further fences then need one write instead of two.
pub const FENCES_AHEAD: u64 = if cfg!(test) { 2 } else { 64 };

/// After a daemon has taken this many fences of a name in a row, it reserves them in *blocks*, each
/// with a single update of the files. The fences of a name that is seldom used, or used by several
/// daemons in turn, thus have no gaps.
pub const FENCES_BEFORE_BLOCKS: u64 = if cfg!(test) { 2 } else { 8 };

/// The most fences in a block. The two writes for a block of this size take less time than its
/// grants, even on a rotating disk.
pub const BLOCK_FENCES_MAX: u64 = if cfg!(test) { 3 } else { 4096 };

/// The highest mark with which fences are still granted, so that adding to it cannot overflow. At a
/// million fences a second, no daemon comes this far in 500,000 years, so a higher mark was forged
/// or damaged.
pub const MARK_MAX: u64 = u64::MAX - FENCES_AHEAD;

/// Into how many ticks the time is divided for which a released file stays open. A file stays for
/// this many ticks, and up to one more.
pub(crate) const LINGER_TICKS: u8 = if cfg!(test) { 1 } else { 4 };

/// How many released files of a shard are deleted in one such tick. If they stay open for a minute,
/// all shards together delete some 70 files a second.
pub(crate) const RETIRED_PER_TICK_MAX: usize = 64;

/// How long the daemon waits before it tries again to delete a lock file that it had to leave
/// behind, in milliseconds. That is longer than most deletions take, so the one that was in the way
/// is over by then.
///
/// The delay doubles with each failure, up to [`DELETE_MS_MAX`]. Ten thousand files that a server
/// does not delete thus cost it ten attempts a second.
pub(crate) const DELETE_MS: u64 = 1000;
/// The first such delay if released files do not linger, which includes while the daemon stops.
pub(crate) const DELETE_MS_AT_ONCE: u64 = 50;
/// The longest delay that doubling [`DELETE_MS`] can lead to.
pub(crate) const DELETE_MS_MAX: u64 = 1_000_000;
/// With this many doublings, both [`DELETE_MS`] and [`DELETE_MS_AT_ONCE`] exceed [`DELETE_MS_MAX`].
pub(crate) const DELETE_DOUBLINGS_MAX: u8 = if cfg!(test) { 1 } else { 15 };

/// How long the daemon waits before it tries again to unlock released slots or members, in
/// milliseconds. Waiters lose little by it, and a failing file server gets few further calls.
pub(crate) const GIVE_RETRY_MS: u64 = 1000;

/// How often a *disturbed* try is repeated, every [`RETRY_MS_MIN`]. A try is disturbed if nobody
/// holds the lock, but a process is deleting its file, or keeps others from taking slots while it
/// waits for a fence.
///
/// After this many tries and [`DISTURBED_MS_MAX`], the request is refused as a failure of the
/// storage: to say that the name is held would be false. The number is small, since each try may
/// take seconds on a slow file server. It is above zero, so that a host that was suspended tries
/// more than once.
pub(crate) const DISTURBED_MAX: u8 = if cfg!(test) { 1 } else { 3 };
/// For how many milliseconds disturbed tries are repeated ([`DISTURBED_MAX`]). A fence may wait for
/// other processes for 2 s. On a network file system a deletion may take 3 s, and the calls before
/// it on a slow server as much again.
pub(crate) const DISTURBED_MS_MAX: u64 = if cfg!(test) { 0 } else { 6000 };

/// The most requests that may wait for one name. Some events concern all of them at once, as when
/// the name turns out to be held with another number of slots. Refusing this many takes 8 ms, and
/// one step should stay below 10.
pub const QUEUE_MAX: usize = 8192;

/// The most requests that may wait for one pool: two for each member of the largest pool. It can
/// exceed [`QUEUE_MAX`], because a holder in another mode refuses none of them, and new settings
/// are applied to a few at a time.
pub const POOL_QUEUE_MAX: usize = 32_768;

/// How long a request goes on waiting for a pool that has ceased to have what it wants, in
/// milliseconds. That is long enough for an operator to type the command that adds a removed
/// member's replacement.
pub const MISFIT_GRACE_MS: u64 = 30_000;

/// How long a non-waiting request for a pool is held back by a waiter at another daemon, in
/// milliseconds. That is longer than it takes to find that the daemon is dead or hangs, and half of
/// what `run -n` waits for a reply.
pub const DEFERRED_TRY_MS: u64 = 1500;

/// A pool with more members is *large*. Requests then queue for *buckets* of about this many
/// similar members, and one file operation tests about this many. That takes 5 ms if the file has
/// 10,000 locks.
pub(crate) const BUCKET_MEMBERS: usize = if cfg!(test) { 4 } else { 64 };

/// A local pool with this many members is polled only every [`FALLBACK_MS`] while nothing happens
/// in it. Each test walks the kernel's list of the file's locks, so with 10,000 held members, the
/// full rate takes 5 % of a core.
pub(crate) const QUIET_POOL_MEMBERS_MIN: usize = if cfg!(test) { 64 } else { 1024 };

/// The most waiters that one file operation (a *take*) serves with a member each. Other daemons
/// cannot take members meanwhile, so it must stay short.
pub(crate) const BATCH_MAX: usize = if cfg!(test) { 3 } else { 16 };

/// With this many members held here, the kernel's list of locks makes each take slow. Waiters that
/// come within [`POOL_TELL_MS`] of a take are then collected for the next batch.
pub(crate) const COLLECT_FROM_HELD: usize = if cfg!(test) { 2 } else { 1024 };

/// For how many milliseconds waiters that are being collected for such a batch are not announced to
/// other daemons. Daemons that knew of them would alternate with this one, and each take would
/// serve only one waiter.
pub(crate) const COLLECT_UNTOLD_MS: u64 = 25;

/// How many waiters one step checks against new settings, and how many changes of a large pool's
/// queues may await their announcement. This keeps a step near a millisecond.
pub(crate) const POOL_STEP_MAX: usize = if cfg!(test) { 4 } else { 192 };

/// How long a large pool collects changes of its queues before other daemons are told, in
/// milliseconds.
pub(crate) const POOL_TELL_MS: u64 = 2;

/// The most queries about one name, such as verify and peek, that may wait for a file operation.
/// One operation answers all of them at once, which takes a few milliseconds.
pub const QUERIES_MAX: usize = if cfg!(test) { 64 } else { 4096 };

/// The most shared requests that are granted after one file operation has proved the lock. The next
/// ones need another operation, which keeps a step below a millisecond.
pub(crate) const GRANTS_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// How many waiting requests a failure of the storage refuses at once; the next ones get another
/// try. Each costs less than a microsecond.
pub(crate) const REFUSALS_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// Up to this many holders or waiters are a plain list; beyond it they have indexes. Below it, a
/// search costs no more than an index does.
pub(crate) const SHORT_LINE_MAX: usize = if cfg!(test) { 1 } else { 64 };

/// What is added to the rank of a parked request, so that it goes behind all others.
pub(crate) const BEHIND_ALL: i64 = 1 << 60;
