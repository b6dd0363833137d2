//! Limits on the *settings of names*: pools, pauses and lists of hosts. They are stored together in
//! the lock directory. One daemon writes a change, and waits until the others, which poll for
//! changes, have confirmed it. A large change comes from the client in several parts, which are
//! *staged* until the last one. The code is in `daemon::pools`.

/// How often a daemon looks for changed settings of names on a local file system, in milliseconds.
pub(crate) const SETTINGS_POLL_MS: u64 = 1000;

/// How often a file server is polled for settings, in milliseconds: the longest interval with which
/// a change still arrives within 3 s.
pub(crate) const SETTINGS_NETWORK_POLL_MS: u64 = 2000;

/// How soon a local poll of the settings that has failed is repeated, in milliseconds.
pub(crate) const SETTINGS_RETRY_MS: u64 = 250;

/// For how long polls of the settings may fail before nothing new is granted, in milliseconds: the
/// time that a change may take to arrive.
pub(crate) const SETTINGS_FAULT_AFTER_MS: u64 = 3000;

/// After how long without an answer of the file server settings are not relied on, in milliseconds.
/// It is less than [`SETTINGS_CONFIRMED_WITHIN_MS`]: when a change has given up on a daemon that is
/// cut off, that daemon grants nothing before it has read the change.
pub(crate) const SETTINGS_STALE_MS: u64 = 5000;

/// How long a change waits for each daemon to confirm it, in milliseconds: twice the time that it
/// may take to arrive.
pub(crate) const SETTINGS_CONFIRMED_WITHIN_MS: u64 = 6000;

/// How long a change waits for the lock on the settings, in milliseconds. Each change of another
/// daemon holds it for some 10 ms.
pub(crate) const SETTINGS_LOCK_WAIT_MS: u64 = 20_000;

/// Names with settings. Each change writes all of them, and each daemon then reads them.
pub(crate) const SETTINGS_NAMES_MAX: usize = 50_000;

/// All settings together, as JSON.
pub(crate) const SETTINGS_BYTES_MAX: usize = 8 << 20;

/// The stacked pauses of one name or one member, as JSON: some hundred, which a request is compared
/// with. The first pause is never refused for its size.
pub(crate) const STACKED_PAUSES_BYTES_MAX: usize = 12 << 10;

/// Pauses that have ended, and that the settings keep in case a clock was wrong, as JSON: some
/// 1,500, which add little to a change.
pub(crate) const ENDED_PAUSES_BYTES_MAX: usize = 256 << 10;

/// How long before its beginning such a pause can be in force again, in milliseconds: the clock
/// that began it may have been ahead of the one that is right.
pub(crate) const ENDED_PAUSE_EARLY_MS: u64 = 3_600_000;

/// A *departure* is the members that one change has taken out of one pool. Each change checks this
/// many of them, so that the settings can forget the members that are free. Each check costs a file
/// server some five calls.
pub(crate) const DEPARTURES_CHECKED_MAX: usize = 64;

/// Outcomes of jobs that wait to be counted for a pool's `pause_after`: all members of four of the
/// largest pools.
pub(crate) const JOB_OUTCOMES_MAX: usize = 4 * distrilock_protocol::limits::MEMBERS_MAX;

/// Patterns that are paused. Each request on the slow path (see `daemon::locks::fast_path`) is
/// compared with all of them.
pub(crate) const PATTERNS_MAX: usize = 64;

/// Changes of the settings that are under way at one daemon, each with a thread.
pub(crate) const CONFIGURES_MAX: usize = 64;

/// Peeks at members of a pool that wait for its lock file at one daemon.
pub(crate) const MEMBER_QUERIES_MAX: usize = 256;

/// For how long after the settings have changed, or the daemon has started, newly reserved slots
/// need a recount, in milliseconds. It is ten times [`SETTINGS_CONFIRMED_WITHIN_MS`], since a
/// needless recount costs only a few calls.
pub(crate) const SIZES_MAY_DIFFER_MS: u64 = 10 * SETTINGS_CONFIRMED_WITHIN_MS;

/// Threads for such recounts, so that one slow call does not delay all others.
pub(crate) const RECOUNT_THREADS_MAX: usize = 4;

/// Recounts that may wait for these threads. Only a lock directory that hangs lets so many pile up.
pub(crate) const RECOUNTS_MAX: usize = 65_536;

/// The pause after a recount that has failed, in milliseconds. Without it, a request would spin if
/// its takes succeed and its recounts fail.
pub(crate) const RECOUNT_FAILURE_PAUSE_MS: u64 = 100;

/// Requests that one change consists of: enough for [`SETTINGS_BYTES_MAX`], even if each has only
/// half of the protocol's `FRAME_BYTES_MAX`.
pub(crate) const CONFIGURE_PARTS_MAX: u64 = 320;

/// Sessions that have sent only some parts of a change.
pub(crate) const STAGED_MAX: usize = 4;

/// For how long such parts wait for the next one, in milliseconds.
pub(crate) const STAGED_KEPT_MS: u64 = 60_000;

/// Names of one change that get a line of their own in the journal, and the steps in such a line.
pub(crate) const SETTINGS_LOGGED_MAX: usize = 100;
