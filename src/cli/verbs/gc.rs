//! `distrilock gc`: deletes the unused lock files in a directory.
//!
//! It first waits for the holders of a daemon that was killed with its keeper. It leaves records of
//! runs and sequence numbers alone, and refuses (status 65) a directory that has files but no
//! `.distrilock`.

use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::GcOptions;
use crate::cli::status;
use crate::cli::text::output;
use crate::doctor::{self, CollectError};

/// Collects, and prints what was deleted or would be.
pub(super) fn main(options: GcOptions) -> Result<u8, CommandError> {
    let report = doctor::collect(options.directory, options.idle, options.dry_run)?;
    output::print(&report)?;
    Ok(status::DONE)
}

impl VerbError for CollectError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::OldMount { .. } | Self::NoLockDirectory { .. } => status::REFUSED,
            _ => status::SYSTEM,
        })
    }
}
