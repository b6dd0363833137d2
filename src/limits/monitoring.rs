//! Limits on health checks, metrics and the log, so that neither monitoring nor a noisy client
//! overloads the storage, Prometheus or journald.

/// Pools that have metrics, and pauses: each adds series that Prometheus keeps for every daemon.
/// Further ones get no series, and no problem reports that.
pub(crate) const METRIC_NAMES_MAX: usize = 4096;

/// Scheduled jobs that have metrics by name. Clients choose these names, some a new one each day.
/// Beyond this, only a job that needs attention has its state; `STAMPS_MAX` limits those.
pub(crate) const METRIC_JOBS_MAX: usize = 4096;

/// For how long the result of a check of the storage is reused, in milliseconds: each check creates
/// a file and removes it (`daemon::monitors::storage_health`).
pub(crate) const CHECKUP_EVERY_MS: u64 = 1000;

/// How long a caller waits for that check, in milliseconds: well below the 10 s after which
/// monitoring systems give up.
pub(crate) const CHECKUP_WAIT_MS_MAX: u64 = 2000;

/// For how long a survey of the lock directory (`daemon::monitors::survey`) is reused on a network
/// file system, in milliseconds: it takes several calls for each daemon.
pub(crate) const SURVEY_EVERY_MS: u64 = 30_000;

/// How many characters the details of a daemon's problem have at most, so that all problems fit
/// into one message.
pub(crate) const PROBLEM_DETAILS_CHARS_MAX: usize = 600;

/// The period of the budgets below, in milliseconds.
pub(crate) const LOG_PERIOD_MS: u64 = 60_000;

/// Lines a minute about one kind of thing that clients or other daemons do, such as breaking the
/// protocol: enough to see who and how. journald drops what a service logs beyond 10,000 lines in
/// 30 s, lost locks among it.
pub(crate) const LINES_PER_MINUTE_MAX: u32 = 10;

/// Lines a minute about locks that were lost: each may matter, but a client that may write into the
/// lock directory can lose as many of its own as it likes.
pub(crate) const LOSSES_PER_MINUTE_MAX: u32 = 100;
