//! `who 'Pixel 7'`: a pool's member can have a name that no lock can have. Only the daemon knows
//! whether such a word is a member or a mistake, and a mistake has to remain a usage error.
//!
//! So the parser stays strict: its error and its hints are needed if the daemon says no or is away.
//! Only a line that it has refused pays for the second connection.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};

use crate::cli::lock::connect::ask;
use crate::cli::lock::details::pools_with;
use crate::cli::options::{CommandLine, Verb};
use distrilock_client::TEXT_PREFIX;

/// If `error` refuses the NAME of `who`, and the daemon knows a member of that name, returns the
/// command line as if it had `name:` before that word.
pub(in crate::cli) fn reparse(error: &clap::Error, arguments: &[OsString]) -> Option<CommandLine> {
    if error.kind() != ErrorKind::ValueValidation {
        return None;
    }
    let member = error.get(ContextKind::InvalidValue)?.to_string();
    let as_text = format!("{TEXT_PREFIX}{member}");
    let mut arguments = arguments.to_vec();
    let word = arguments.iter_mut().rfind(|word| word.to_str() == Some(member.as_str()))?;
    *word = OsString::from(&as_text);

    let line = CommandLine::parse_run_first(&arguments).ok()?;
    let Verb::Who(options) = &line.verb else { return None };
    // The word that was replaced may have been the value of an option, and not the NAME.
    if options.names.spelling() != Some(as_text.as_str()) {
        return None;
    }
    let pools = ask(&line.servers, async |client| Ok(pools_with(client, &member).await)).ok()?;
    if pools.is_empty() { None } else { Some(line) }
}
