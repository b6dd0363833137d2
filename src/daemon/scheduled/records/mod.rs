//! The records of a name's runs. They are two small files in `.distrilock/`, and other releases
//! read both.
//!
//! - The stamp says when the last run began. `stamp` reads and writes it; `stamp_text` is its
//!   format.
//! - The end file (`run_end`) says how the latest run went, and when each job last ran (`by_job`).

pub(crate) mod by_job;
pub(crate) mod run_end;
pub(crate) mod stamp;
pub(crate) mod stamp_text;
