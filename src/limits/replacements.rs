//! Limits on requests that replace older ones for the same lock (`--replace`, `--sequence`). The
//! older request may wait at another daemon, so daemons tell each other of new ones, and record the
//! newest in the lock directory.

/// The place of a replaced waiter also goes to a request that comes up to this long after the one
/// that has replaced it, in milliseconds. That one may be replaced in turn before it has learned of
/// its place, which takes two rounds of news between daemons.
pub(crate) const PLACE_PASSED_ON_MS: u64 = 3000;

/// For how long other daemons can learn of a request that replaces older ones, in milliseconds:
/// many times as long as they need.
pub(crate) const NEWER_KEPT_MS: u64 = 10_000;

/// How many such requests are kept for them: 64 requests with as many names as one can have.
/// Each round of the queue looks at all of them.
pub(crate) const NEWER_KEPT_MAX: usize = 4096;

/// The longest description of who has sent one: enough for a user, a host and a process.
pub(crate) const NEWER_BY_BYTES_MAX: usize = 96;

/// Threads that read and write the records of the newest requests, while there is work for them.
pub(crate) const NEWEST_THREADS_MAX: usize = 4;

/// Tasks that may wait for these threads. Only a lock directory that hangs lets so many pile up.
pub(crate) const NEWEST_TASKS_MAX: usize = 65_536;

/// How often the recorded sequence numbers are read for requests that wait, in milliseconds.
pub(crate) const SEQUENCE_POLL_MS: u64 = 2000;

/// How long a new request may hold off replacing others until it is known not to be refused, in
/// milliseconds: its first try, and a search for deadlocks, take a small part of that.
pub(crate) const ARRIVAL_WAIT_MS_MAX: u64 = 500;

/// How long a daemon waits for another one that writes the same record, in milliseconds.
pub(crate) const RECORD_WAIT_MS_MAX: u64 = 2000;

/// The pages of the table of granted requests that replace others, and the entries of each. The
/// file is sparse, 4 MiB at most, and an entry lasts until some 16,000 other names have had one.
pub(crate) const ARRIVAL_PAGES: u64 = 1024;

/// See [`ARRIVAL_PAGES`].
pub(crate) const ARRIVALS_PER_PAGE: usize = 16;
