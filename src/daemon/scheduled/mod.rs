//! Scheduled jobs: what the lock directory remembers of their runs, for `--once-per` and `ls`.
//!
//! - `records` has the files. `storage` reads and writes a stamp while the name is locked.
//! - `runs` reads them for clients that do not hold the lock, and `runs_read` is what it has read.

pub(crate) mod records;
pub(crate) mod runs;
pub(crate) mod runs_read;
