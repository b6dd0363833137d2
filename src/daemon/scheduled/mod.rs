//! Scheduled jobs: what the lock directory remembers of their runs, for `--once-per` and `ls`.
//!
//! | file | job |
//! |---|---|
//! | `records/stamp` | reads and writes when the last run under a name began |
//! | `records/stamp_text` | **format**: `stamps/NAME.run` |
//! | `records/run_end` | writes the end file and the key file |
//! | `records/end_text` | **format**: `ends/NAME.end`, how the latest run went |
//! | `records/by_job` | **format**, within the end file: when each job last ran |
//! | `records/keys` | **format**: `keys/NAME.key`, the periods and keys served |
//! | `records/incidents` | **format**, within the key file: the last failure and the last gap |
//! | `records/run_files` | reads what the three files say of a name, or of one job |
//! | `records/once/` | the steps of the op `once` on those files; `crate::due` decides |
//! | `records/damage` | says why one of those files cannot be read |
//! | `record_kinds` | lists these files and that of the sequence number |
//! | `runs` | reads the records on threads, for clients that do not hold the lock |
//! | `runs_read` | what `runs` has read |
//! | `pattern_readings` | keeps what it has read for patterns, for the next pages of their lists |
//!
//! Other releases read the formats of all three files: the stamp, the end file and the key file.
//!
//! **Callers.** The executors in `storage` read and write a stamp while the name is locked, and
//! `locks` then writes the end file, or takes the step of a `once`. `boards` owns the reader in
//! `runs`; sessions and `server::http` show its results, and `explain::job` says whether a job is
//! late.
//!
//! **What it may touch.** It writes only its records, and only for a holder of the name. Creating
//! one may delete expired records of other names (`storage::daemon_dir::room`). `records` stands as
//! low as `storage`, so it must not use `locks`.

mod pattern_readings;
pub(crate) mod record_kinds;
pub(crate) mod records;
pub(crate) mod runs;
pub(crate) mod runs_read;
