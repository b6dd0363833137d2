//! What people read.
//!
//! - `sessions`, `delay`, `pause`, `pools`, `restrictions`, `jobs` and `incidents` describe a
//!   daemon's answers.
//! - `table` and `terminal` lay text out.
//! - `hint` guesses what a wrong command line meant, and `warnings` what a valid one did not;
//!   both recognize `programs`.
//! - `output` prints, and escapes what others wrote; `stderr` does not wait for its reader.

pub(super) mod delay;
pub(super) mod hint;
pub(super) mod incidents;
pub(super) mod jobs;
pub(super) mod output;
pub(super) mod pause;
pub(super) mod pools;
mod programs;
pub(super) mod restrictions;
pub(super) mod sessions;
pub(super) mod stderr;
pub(super) mod table;
pub(super) mod terminal;
pub(super) mod warnings;
