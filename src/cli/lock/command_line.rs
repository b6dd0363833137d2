//! Reads what another process of this program has been asked to do, from its command line.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::CommandFactory;

use crate::cli::options::{AcquireOptions, CommandLine, Verb, with_pool_as_name};
use crate::cli::process::inner::HOLDER_SUBCOMMAND;
use distrilock_client::LockName;

/// Parses the contents of /proc/PID/cmdline, of a command or of its holder. Relative paths start in
/// our own working directory.
pub(crate) fn parse(command_line: &[u8]) -> Option<Verb> {
    // A NUL ends each word (proc_pid_cmdline(5)).
    let words = command_line.strip_suffix(b"\0").unwrap_or(command_line).split(|byte| *byte == 0);
    let mut arguments: Vec<OsString> = words.map(|word| OsStr::from_bytes(word).to_owned()).collect();
    if arguments.get(1).is_some_and(|word| word == HOLDER_SUBCOMMAND) {
        arguments.remove(1);
    }
    let line = CommandLine::parse_run_first(&with_pool_as_name(arguments, CommandLine::command)).ok()?;
    Some(line.verb)
}

/// All names under which a request takes locks.
pub(crate) fn locks_of(options: &AcquireOptions) -> Vec<LockName> {
    options.names.0.iter().chain(options.names.all_former()).chain(options.resources()).cloned().collect()
}
