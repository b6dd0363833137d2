//! The lines that the library writes to standard error.

use std::io::{self, Write};

/// Writes a line to standard error. Unlike `eprintln!`, it does not panic if that is closed.
pub(crate) fn warn(text: &str) {
    let _ = io::stderr().write_all(format!("distrilock: {text}\n").as_bytes());
}
