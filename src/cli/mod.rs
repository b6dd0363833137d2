//! The command, `distrilock`: what users put before their own commands. It talks to daemons through
//! [`distrilock_client`]; this module decides about processes and about what people read.
//!
//! - `verbs` has a module for each verb.
//! - `lock` is how they acquire a lock, and what they learn about locks.
//! - `process` deals with the kernel and the service manager.
//! - `text` is what people read.
//! - `error` is why the command ends early.
//! - `options` is the command line, with the types of its values.
//! - `status` has the exit statuses.
//!
//! Each uses only those below it.

mod error;
mod lock;
mod options;
mod process;
mod status;
mod text;
mod verbs;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::CommandFactory;
use clap::error::ErrorKind;

use options::{CommandLine, with_pool_as_name};
use process::given_signals;
use text::terminal::is_dumb;
use text::{hint, output, stderr};

pub(crate) fn main() -> ExitCode {
    let status = act();
    stderr::finish();
    status
}

fn act() -> ExitCode {
    if let Err(errno) = given_signals::begin() {
        output::message(&format!("cannot block a signal: {errno}"));
        return ExitCode::from(status::SYSTEM);
    }
    // `doctor` and `gc` start this program again, for one lock or one deletion.
    if let Some(status) = crate::doctor::run_as_helper() {
        return status;
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(status) = verbs::run_as_helper(&arguments) {
        return ExitCode::from(status);
    }
    let arguments = with_pool_as_name(arguments, CommandLine::command);
    match CommandLine::parse_run_first(&arguments) {
        Ok(line) => verbs::main(line, &arguments),
        // Parsing again spares all other runs the cost of preparing the help.
        Err(error)
            if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand) =>
        {
            let is_long = arguments.iter().any(|word| word == "--help");
            let help = if is_long { CommandLine::with_grouped_verbs() } else { CommandLine::with_short_help() };
            print_help_or_error(help.try_get_matches_from(&arguments).err().unwrap_or(error), &arguments)
        }
        // `who` also takes the name of a pool's member, which need not be valid as a lock's name.
        Err(error) => match verbs::who_member::reparse(&error, &arguments) {
            Some(line) => verbs::main(line, &arguments),
            None => print_help_or_error(error, &arguments),
        },
    }
}

/// clap's own exit status for a wrong command line would be 2.
fn print_help_or_error(mut error: clap::Error, arguments: &[OsString]) -> ExitCode {
    let hint = hint::hint(&mut error, arguments);
    // A failed write is ignored, since the reader may be gone.
    let _ = if !is_dumb() {
        error.print()
    } else if error.use_stderr() {
        // clap would use colours all the same, if CI is set or TERM is empty.
        write!(io::stderr(), "{}", error.render())
    } else {
        output::write(&error.render().to_string())
    };
    if let Some(hint) = hint {
        output::complain(&hint);
    }
    ExitCode::from(if error.use_stderr() { status::USAGE } else { status::DONE })
}
