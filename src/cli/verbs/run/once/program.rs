//! Foresees whether CMD can be started on this host, so that `record` does not count a run that
//! cannot begin. It is only a forecast: the start is attempted either way, and reports the true
//! error. After a wrong "yes", `record` takes the run back. After a wrong "no", it records the run
//! only once CMD has ended.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::unistd::{AccessFlags, access};

/// How much of a script's first line Linux reads (execve(2), "Interpreter scripts").
const FIRST_LINE_BYTES_MAX: usize = 256;

/// Returns false if execvp(3) would find no such program, or not its interpreter.
pub(super) fn may_start(program: &OsStr) -> bool {
    if program.as_bytes().contains(&b'/') {
        return is_runnable(Path::new(program));
    }
    // Without PATH, each C library has its own default.
    let Some(path) = env::var_os("PATH") else { return true };
    env::split_paths(&path).any(|directory| is_runnable(&directory.join(program)))
}

/// Whether this user may execute a file, and also its interpreter if it is a script.
fn is_runnable(file: &Path) -> bool {
    if !is_executable(file) {
        return false;
    }
    let mut start = [0; FIRST_LINE_BYTES_MAX];
    // A program need not be readable.
    let Ok(length) = File::open(file).and_then(|mut opened| opened.read(&mut start)) else { return true };
    let Some(script) = start[..length].strip_prefix(b"#!") else { return true };
    let line = script.split(|byte| *byte == b'\n').next().unwrap_or_default();
    match line.split(|byte| matches!(byte, b' ' | b'\t')).find(|word| !word.is_empty()) {
        Some(interpreter) => is_executable(Path::new(OsStr::from_bytes(interpreter))),
        None => true,
    }
}

fn is_executable(file: &Path) -> bool {
    file.is_file() && access(file, AccessFlags::X_OK).is_ok()
}
