//! Limits on the *history*: who held or waited for which lock. A daemon logs these events, and
//! appends them as lines to its own files (*segments*) in the lock directory. `distrilock history`
//! shows those of all daemons. The code is in `daemon::history`.

/// A *skip* is a request that was refused because the lock's settings do not list its host. The
/// history records one for each lock and host in this many milliseconds.
pub(crate) const HISTORY_SKIP_EVERY_MS: u64 = 60 * 60 * 1000;

/// How many skips a daemon records in that time, which leaves most of the history's room to holds.
pub(crate) const HISTORY_SKIPS_MAX: usize = 1024;

/// A hold or wait that lasts this long, in milliseconds, is recorded in the lock directory, and
/// logged under the default `--audit locks`. A hot lock, which thousands take in turn each second,
/// then adds nothing to either.
pub(crate) const HISTORY_FROM_MS: u64 = 1000;

/// Log lines a minute for each of five kinds of events: grants, ends of holds, ends of waits, ends
/// of sessions, and revocations. The lines of two minutes can come at once, at the end of one and
/// the beginning of the next: 9,000 of the 10,000 that journald accepts from a service in 30 s. The
/// rest is for everything else.
pub(crate) const HISTORY_PER_MINUTE_MAX: u32 = 900;

/// Default of `--history-bytes`: the history of all daemons in the lock directory. A hold takes two
/// lines of some 300 bytes, so this is a week with ten holds a minute.
pub(crate) const HISTORY_BYTES: u64 = 64 * 1024 * 1024;
/// The values of `--history-bytes` other than 0. There is an upper bound because a daemon that is
/// asked for the whole history keeps an index of it in memory.
pub(crate) const HISTORY_BYTES_RANGE: std::ops::RangeInclusive<u64> = 256 * 1024..=1024 * 1024 * 1024;

/// Files of the history. Each process that records anything leaves one, and a reader opens all.
pub(crate) const HISTORY_SEGMENTS_MAX: usize = 4096;
/// A smaller segment counts as this large against `--history-bytes`: a block of most file systems.
pub(crate) const HISTORY_SEGMENT_BYTES_MIN: u64 = 4096;
/// A line of a segment. The longest texts and 1,024 slots fit, and a reply with such a line fits a
/// frame of the protocol.
pub(crate) const HISTORY_LINE_BYTES_MAX: usize = 32 * 1024;

/// A daemon writes to the history no more often than this, in milliseconds.
pub(crate) const HISTORY_EVERY_MS: u64 = 1000;
/// How soon a failed write is repeated, in milliseconds. A query first waits until the daemon has
/// written its latest events, but no longer than this.
pub(crate) const HISTORY_RETRY_MS: u64 = 5000;
/// How often a daemon scans for daemons whose release writes no history, in milliseconds. It
/// records a gap for each of them.
pub(crate) const HISTORY_RELEASES_EVERY_MS: u64 = 600_000;

/// Ends of holds and waits that are kept for the next write. The history has a gap for the others.
pub(crate) const HISTORY_BACKLOG_MAX: usize = 4096;
/// Holds and waits of a daemon that are in the history while they go on. Further ones are recorded
/// only when they end.
pub(crate) const HISTORY_OPEN_MAX: usize = 4096;

/// Failed or replaced jobs of less than a second that a daemon records in a minute. A script that
/// retries in a loop then takes no more room than one whose jobs last a second.
pub(crate) const HISTORY_SHORT_PER_MINUTE_MAX: u32 = 120;
/// Pauses and changes of settings that wait to be written: all members of the largest pool can be
/// paused and resumed twice.
pub(crate) const HISTORY_CHANGES_MAX: usize = 65_536;
/// The names of members in one line of the history, which leaves half of it to the other texts.
pub(crate) const HISTORY_LINE_MEMBERS_BYTES_MAX: usize = HISTORY_LINE_BYTES_MAX / 2;
/// Ends of pauses that one write records only because the pauses have left the settings, as when
/// they expire. Every daemon notices these, and all their copies must not push the holds out.
/// Further ones are dropped.
pub(crate) const HISTORY_NOTICED_MAX: usize = 256;
/// An event in a reply, which has to fit a frame. Names of members beyond it are left out.
pub(crate) const HISTORY_EVENT_BYTES_MAX: usize = 56 * 1024;

/// For how long the holds of a segment that was closed because it was full, or for a restart, count
/// as going on, in milliseconds. That is enough for a restart and for the first write to the next
/// segment. A new pause that the reading daemon's settings lack counts as going on for as long,
/// and an empty segment as one that is being created.
pub(crate) const HISTORY_CONTINUED_MS: u64 = 30_000;

/// Queries of the history that wait in a daemon.
pub(crate) const HISTORY_QUERIES_MAX: usize = 256;
/// How long each may wait, in milliseconds: less than an HTTP request may take.
pub(crate) const HISTORY_ANSWER_MS_MAX: u64 = 15_000;
/// For how long after the last one the daemon keeps in memory what it has read, in milliseconds.
pub(crate) const HISTORY_READ_KEPT_MS: u64 = 20_000;
/// A page of the history over HTTP, where each page costs a connection: about a millisecond of a
/// session thread.
pub(crate) const HISTORY_HTTP_PAGE_BYTES: usize = 512 * 1024;
/// Users in the summary of a name.
pub(crate) const HISTORY_USERS_MAX: usize = 5;

/// Ends of holds, and of waits that got no grant, that the daemon keeps in memory for people who
/// look at a lock. With the longest texts of their sessions, these take 5 MB.
pub(crate) const RECENT_ENDS_MAX: usize = 4096;

/// How many of them can be of one lock: a day of an hourly job, and some more.
pub(crate) const RECENT_ENDS_PER_LOCK_MAX: usize = 32;
