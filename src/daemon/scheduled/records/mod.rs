//! The records of a name's runs. They are three small files in `.distrilock/`, and other releases
//! read them.
//!
//! - The stamp says when the last run began. `stamp` reads and writes it; `stamp_text` is its
//!   format.
//! - The end file says how the latest run went, and when each job last ran (`by_job`). `run_end`
//!   writes it; `end_text` is its format.
//! - The key file (`keys`) says which periods and keys each job has served. It also has the
//!   last failure and the last gap (`incidents`).
//!
//! `run_files` reads all three together. `once` answers the op of that name, and writes them.

pub(crate) mod by_job;
pub(crate) mod damage;
pub(crate) mod end_text;
mod incidents;
pub(crate) mod keys;
pub(crate) mod once;
pub(crate) mod run_end;
pub(crate) mod run_files;
pub(crate) mod stamp;
pub(crate) mod stamp_text;
