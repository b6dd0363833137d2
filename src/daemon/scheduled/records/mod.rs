//! The records of a name's runs. They are three small files in `.distrilock/`, and other releases
//! read them.
//!
//! - The stamp says when the last run began. `stamp` reads and writes it; `stamp_text` is its
//!   format.
//! - The end file (`run_end`) says how the latest run went, and when each job last ran (`by_job`).
//! - The key file (`keys`) says which periods and keys each job has served.
//!
//! `once` answers the op of that name from all three, and writes them.

pub(crate) mod by_job;
pub(crate) mod keys;
pub(crate) mod once;
pub(crate) mod run_end;
pub(crate) mod stamp;
pub(crate) mod stamp_text;
