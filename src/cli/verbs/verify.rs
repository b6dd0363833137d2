//! `distrilock verify` checks that the lock under which this process runs is still held, by the
//! very session that it was granted to. That session belongs to the guard, the process of the
//! surrounding `distrilock run` that holds the lock (`verbs::run`), so the guard is asked. If runs
//! are nested, that is the guard of the run that holds the name.
//!
//! `verify --fd` asks the holders of a descriptor instead (`verbs::lock::detached`).

use std::env;

use crate::cli::error::{CommandError, VerbError};
use crate::cli::lock::environment::{HELD, OuterRun, Verifier};
use crate::cli::lock::guard_socket::{self, AskGuardError};
use crate::cli::options::VerifyOptions;
use crate::cli::options::names::{Names, shown};
use crate::cli::status;
use crate::cli::text::output;

/// Why the lock is not held, known without asking anybody.
#[derive(Debug, thiserror::Error)]
enum NotHeldError {
    #[error(
        "this process does not run under distrilock run, or its environment was cleared, as by sudo: there is no lock to verify"
    )]
    NoRun,
    #[error("this command runs without the lock, as --run-anyway allows")]
    RunAnyway,
    #[error("{name} is not held: the distrilock run around this command holds {held}")]
    OtherName { name: String, held: String },
}

impl VerbError for NotHeldError {
    fn status(&self) -> Option<u8> {
        Some(status::BUSY)
    }
}

pub(super) fn main(options: &VerifyOptions) -> Result<u8, CommandError> {
    let runs = OuterRun::all();
    let runs_without_lock = env::var(HELD).is_ok_and(|held| held == "0");
    // Only the run that holds a lock can verify it. Without a name, the innermost run counts, even
    // if it has no lock.
    let asked = match &options.names {
        None if runs_without_lock => return Err(NotHeldError::RunAnyway.into()),
        None => vec![runs.first().ok_or(NotHeldError::NoRun)?],
        Some(names) => match runs_of(names, &runs) {
            Ok(asked) => asked,
            Err(_) if runs.is_empty() && runs_without_lock => return Err(NotHeldError::RunAnyway.into()),
            Err(_) if runs.is_empty() => return Err(NotHeldError::NoRun.into()),
            Err(name) => {
                let all: Vec<String> = runs.iter().flat_map(|run| &run.names).map(|name| shown(name)).collect();
                return Err(NotHeldError::OtherName { name: shown(name), held: all.join(",") }.into());
            }
        },
    };
    for run in asked {
        let verdict = match &run.verifier {
            Verifier::Guard(address) => guard_socket::ask(address)?,
            // `run -F` leaves no guard to ask, only the connection's descriptor.
            Verifier::Descriptor(number) => {
                let name = run.names.first().cloned().unwrap_or_default();
                return Err(AskGuardError::NoFork { descriptor: number.clone(), name }.into());
            }
            Verifier::Nobody => return Err(AskGuardError::Unset.into()),
        };
        verdict.message.lines().for_each(|line| output::message(&output::escaped(line)));
        if verdict.status != status::DONE {
            return Ok(verdict.status);
        }
    }
    Ok(status::DONE)
}

/// The runs that hold these names, each of them once.
///
/// # Errors
/// A name that none holds.
fn runs_of<'a, 'n>(names: &'n Names, runs: &'a [OuterRun]) -> Result<Vec<&'a OuterRun>, &'n str> {
    let mut asked: Vec<&OuterRun> = Vec::new();
    for name in &names.0 {
        // A run of release 0.2 has told its command the former name of a path (`options::names`).
        let holds = |run: &&OuterRun| names.both(name).any(|name| run.holds(name.as_str()));
        let run = runs.iter().find(holds).ok_or(name.as_str())?;
        if !asked.contains(&run) {
            asked.push(run);
        }
    }
    Ok(asked)
}
