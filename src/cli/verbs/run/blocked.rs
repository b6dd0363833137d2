//! [`BlockedError`]: a job was due, but could not run. Unlike a skip, that is never silent.

use crate::cli::error::{CommandError, VerbError};
use crate::cli::options::RunOptions;

/// CMD should have run, and a lock was not acquired: the wait for it has expired, it is paused or
/// in a lock delay, or this host may not use a resource of the job.
#[derive(Debug, thiserror::Error)]
#[error("the job {names} was not run: {why}")]
pub(super) struct BlockedError {
    names: String,
    why: String,
    status: u8,
}

impl BlockedError {
    pub(super) fn new(options: &RunOptions, busy: &CommandError) -> Self {
        Self { names: options.acquire.names.typed(), why: busy.to_string(), status: options.blocked_status() }
    }
}

impl VerbError for BlockedError {
    fn status(&self) -> Option<u8> {
        Some(self.status)
    }
}
