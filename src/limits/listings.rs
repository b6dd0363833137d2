//! Limits on listings. A reply to `list` has to fit into one message, so a long list comes in
//! pages, and the parts of each lock are cut short. A session that sends `watch` gets a *snapshot*
//! of all locks, and then its changes, in pages as well.

use distrilock_engine::limits::SHARDS;

/// Lists of which a daemon remembers where the next page begins (`daemon::boards::cursors`). Such a
/// page does not wait for a new reading of the other daemons' boards.
pub(crate) const LIST_CURSORS_MAX: usize = 256;
/// For how long it remembers that after a page, in milliseconds.
pub(crate) const LIST_CURSOR_MS: u64 = 10_000;

/// Sessions that watch at once. Each may keep a snapshot of its own in memory if its client reads
/// slowly: some MB with the most locks. A further `watch` is refused.
pub(crate) const WATCHERS_MAX: usize = 64;

/// Locks that a watching session is shown, of each shard of the engine, and in all: more than a
/// person reads.
pub(crate) const WATCH_LOCKS_PER_SHARD_MAX: usize = WATCH_LOCKS_MAX / SHARDS;
/// See [`WATCH_LOCKS_PER_SHARD_MAX`].
pub(crate) const WATCH_LOCKS_MAX: usize = 16_384;

/// Names that are compared at once between two snapshots, to find the changes for a session that
/// watches: some 100 microseconds.
pub(crate) const WATCH_NAMES_AT_ONCE: usize = 1024;

/// How many names are compared between two readings of the clock: the access rules may take long.
pub(crate) const WATCH_NAMES_PER_STEP: usize = 64;

/// For how long a page that was made for one session is shown to others who watch, in milliseconds.
/// The ages on it are too low by up to this much.
pub(crate) const WATCH_PAGE_FRESH_MS: u64 = 200;

/// Pages of a snapshot that are cached for other watchers: some 2 MB, as much as the largest
/// snapshot has.
pub(crate) const WATCH_PAGES_MAX: usize = 64;

/// A reply to `list` of this size gets no further lock. Even if the last lock's holders and waiters
/// have long names and notes, the reply stays far below `OUTBOX_BYTES_MAX`. Pages of `watch`, of
/// the history and of settings end at this size too.
pub(crate) const LIST_BYTES_ENOUGH: usize = 32 * 1024;

/// The details of one lock in a reply: room for the usual details of the 64 holders and 64 waiters
/// that are listed. With this limit and [`LIST_SETTINGS_BYTES_MAX`], a lock after a full page still
/// fits a message.
pub(crate) const LIST_DETAILS_BYTES_MAX: usize = 14 * 1024;

/// Each list in the settings of one lock in a reply: a dozen pauses, or a hundred hosts.
pub(crate) const LIST_SETTINGS_BYTES_MAX: usize = 1536;

/// The names of the members in use, of one pool in a reply: 1,024 short ones.
pub(crate) const LIST_MEMBERS_BYTES_MAX: usize = 10 * 1024;

/// Jobs on one page of `/api/v1/jobs`.
pub(crate) const JOBS_PER_PAGE_MAX: usize = 1024;

/// Sessions on one page of `/api/v1/sessions`: with the longest notes and commands, some 200 KiB.
pub(crate) const SESSIONS_PER_PAGE_MAX: usize = 256;
