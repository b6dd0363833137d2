//! `distrilock sequence`: the highest `--sequence` with which a lock has been granted, and a way to
//! forget it.
//!
//! `--reset` works while the lock is held. A run with `--replace` and a higher number that still
//! holds or waits goes on replacing lower ones. `cli::lock::plan` has the rules for `--sequence`
//! and `--replace`, and `daemon::sequence` keeps the number.

use crate::cli::error::CommandError;
use crate::cli::options::SequenceOptions;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::options::names::{Names, shown};
use crate::cli::status;
use crate::cli::text::output::{escaped, message, print};
use distrilock_client::{AcquireError, Client, ErrorWord, LockName, RequestError, shell};

pub(super) async fn main(client: &Client, options: &SequenceOptions) -> Result<u8, CommandError> {
    for name in &options.names.0 {
        let answer = if options.reset {
            client.reset_sequence(name.as_str()).await
        } else {
            client.sequence(name.as_str()).await
        };
        let highest = answer.map_err(|error| failure(client, error))?;
        let text = match (highest.sequence.zip(highest.by), options.reset) {
            (Some((sequence, by)), false) => format!("{sequence}, by {by}"),
            (Some((sequence, _)), true) => format!("reset; the number was {sequence}"),
            (None, _) => "no sequence number is recorded".to_owned(),
        };
        print(&format!("{}\n", escaped(&format!("{}: {text}", shown(name.as_str())))))?;
        if highest.sequence.is_none() {
            warn_of_no_record(options, name);
        }
    }
    Ok(status::DONE)
}

/// A name without a record may not be the one that was meant.
fn warn_of_no_record(options: &SequenceOptions, name: &LockName) {
    let path = options.names.doubtful_path().filter(|path| Names::one(path).is_ok_and(|names| names.0.contains(name)));
    let warning = match path {
        Some(path) => format!(
            "{path} is taken as a path; if it is a name: {DISTRILOCK} sequence {}{}",
            if options.reset { "--reset " } else { "" },
            shell::word(&format!("name:{path}"))
        ),
        None if options.reset => {
            format!("nothing was reset, unless the record was damaged; check the name {}", shown(name.as_str()))
        }
        None => return,
    };
    message(&escaped(&format!("warning: {warning}")));
}

/// A daemon that does not know the request is too old for sequence numbers. One that knows it
/// knows all its fields, so a `bad_request` has another cause.
fn failure(client: &Client, error: RequestError) -> CommandError {
    match error {
        RequestError::Refused { word: ErrorWord::UnknownOp, .. } => CommandError::Acquire {
            server: client.server().clone(),
            error: AcquireError::TooOld { option: "--sequence" },
            cause: None,
        },
        error => CommandError::request(client)(error),
    }
}
