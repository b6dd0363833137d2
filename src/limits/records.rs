//! Limits on *records*: the small files in the lock directory that keep a name's last run (its
//! *stamp*), the periods that it has served, or its sequence number. Clients choose the names, so
//! the number of records has to be bounded:
//!
//! | from this many on | what happens |
//! |---|---|
//! | [`STAMPS_TALLIED`] | their number is kept in a file |
//! | [`STAMPS_MANY`] | a new record deletes year-old ones, on a local file system |
//! | [`RECORDS_CROWDED_FROM`] | finished runs are deleted sooner, and on file servers too |
//! | [`RECORDS_WARNING_FROM`] | the daemon reports a problem |
//! | [`STAMPS_MAX`] | new names are refused |
//!
//! Each kind of record is counted separately. `daemon::storage::daemon_dir::room` deletes them.

/// Records of one kind in a lock directory. This leaves room for 44 new names a day during
/// [`STAMP_KEPT_MS`].
pub(crate) const STAMPS_MAX: usize = 16_384;

/// From this many records of one kind on, the daemon reports a problem. At the rate above, three
/// months are left then.
pub(crate) const RECORDS_WARNING_FROM: usize = STAMPS_MAX / 4 * 3;

/// How many of the periods or keys that a job has served are remembered: those of a quarter's
/// nights, or of as many releases.
pub(crate) const KEYS_KEPT: usize = 100;

/// The size of the file with the served keys of one name: room for [`KEYS_KEPT`] of the longest
/// keys.
pub(crate) const KEY_FILE_BYTES_MAX: usize = 32 * 1024;

/// From this many stamps on, their number is kept in a file. Counting fewer is just as fast.
pub(crate) const STAMPS_TALLIED: usize = 256;

/// From this many records on, creating one deletes year-old ones, on a local file system.
pub(crate) const STAMPS_MANY: usize = 4096;

/// How old a record has to be before it is deleted, in milliseconds: a year, the longest time that
/// `--once-per` takes, and a day. A run that has stated a longer period is kept for that period.
pub(crate) const STAMP_KEPT_MS: u64 = 366 * 86_400_000;

/// From this many records on, runs are deleted after [`FINISHED_RUN_KEPT_MS`], and records are
/// deleted on network file systems too. A sixteenth more may come before the next count
/// (`daemon::storage::daemon_dir::tally`), and that is still below [`RECORDS_WARNING_FROM`].
pub(crate) const RECORDS_CROWDED_FROM: usize = 11_000;

/// In a crowded directory, a run is kept for three of its periods, but at least for this many
/// milliseconds: more than any calendar period. That leaves room for 300 new names a day.
/// `Retention::keeps` has the exceptions.
pub(crate) const FINISHED_RUN_KEPT_MS: u64 = 35 * 86_400_000;

/// On a file server, making room for a new record has two steps: finding old records, and deleting
/// them. Each step stops once it has taken this many milliseconds, since the new run waits.
pub(crate) const EXPIRY_STEP_MS: u64 = 250;

/// About how many records are examined in a search for old ones. The run that waits for the search
/// is delayed by some milliseconds, and on a file server by a fraction of a second.
pub(crate) const STAMPS_SCANNED_MAX: usize = 512;

/// How many old stamps one search deletes: more than are created, so that their number falls.
pub(crate) const STAMPS_DELETED_AT_ONCE: usize = 8;

/// For how long the runs of jobs that were read are shown on pages, in milliseconds. Each is a file
/// of its own, and there may be thousands on a file server.
pub(crate) const RUNS_FRESH_MS: u64 = 10_000;

/// For how long the metrics use such a reading, in milliseconds for each name that it has. Scrapes
/// then make a daemon read a hundred names a second at most.
pub(crate) const RUNS_FRESH_MS_PER_NAME: u64 = 10;

/// For how long an old reading of the runs is still shown on pages while the next one takes long,
/// in milliseconds. The metrics accept an older one (`Runs::for_scrape`).
pub(crate) const RUNS_STALE_MS: u64 = 60_000;

/// After reading all runs, the next such reading waits for as long as that took, but at most this
/// many milliseconds: well below `BOARD_WAIT_MS_MAX`, after which the storage seems to hang.
pub(crate) const RUNS_PAUSE_MS_MAX: u64 = 250;

/// Queries about runs that wait to be read: this many by name, and as many by pattern. Only a hung
/// lock directory lets so many pile up. A further one by name is not read, and one by pattern gets
/// the reading of all runs (`daemon::scheduled::runs`).
pub(crate) const RUNS_QUERIES_MAX: usize = 65_536;

/// Readings of the runs that match patterns, which are kept for the next pages of their lists.
pub(crate) const RUNS_READINGS_MAX: usize = 16;

/// Jobs whose failure to be recorded is remembered. One is enough to show the problem.
pub(crate) const UNWRITTEN_RECORDS_MAX: usize = 64;

/// For how long such a failure is a problem at most, in milliseconds: until a daily check has come.
pub(crate) const UNWRITTEN_RECORD_SHOWN_MS: u64 = 25 * 60 * 60 * 1000;
