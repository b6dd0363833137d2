//! The calls that run a function: once for a period or a key, or while the program leads. Their
//! steps need no runtime, so the blocking client takes the same ones.

pub(crate) mod lead;
pub(crate) mod once;
pub(crate) mod scheduled_job;

use std::io::{self, Write};

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is closed.
fn warn(text: &str) {
    let _ = io::stderr().write_all(format!("distrilock: {text}\n").as_bytes());
}
