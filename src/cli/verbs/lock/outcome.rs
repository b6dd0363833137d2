//! What all forms of `distrilock lock` do with a grant, a refusal or a loss.

use std::time::Duration;

use serde_json::Value;

use super::json;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::options::LockOptions;
use crate::cli::text::output;
use distrilock_client::{DisconnectedError, LostError};

/// Says why the lock was not acquired or not kept, and returns the exit status.
pub(super) fn report(options: &LockOptions, ended: Result<u8, CommandError>) -> Result<u8, CommandError> {
    let busy = options.acquire.busy_status();
    // A loss has already been printed, by `json::lost`.
    if options.json
        && let Err(error) = &ended
        && !matches!(error, CommandError::Lost { .. })
    {
        print(&json::not_held(error, &options.acquire.names))?;
    }
    match ended {
        // A lock that is merely busy gets no message, only its status.
        Err(error) if error.is_busy() && !error.is_closed() && !options.acquire.verbose => Ok(busy),
        Err(error) => Ok(output::report(&error, busy)),
        done => done,
    }
}

/// How long the daemon may still keep the lock after a loss, if we keep the connection open. That
/// is the time that the work has to stop. `has_former` says that the lock is also held under a
/// former name (see `options::names`), which `locks()` does not list.
pub(super) fn time_to_stop(lock: &AcquiredLock, has_former: bool, lost: &LostError) -> Duration {
    match lost {
        LostError::Revoked { after, .. } | LostError::Replaced { after, .. } => *after,
        // Only our own clock reports this loss, so the daemon may still be holding the lock for us.
        LostError::Unproven | LostError::Disconnected(DisconnectedError::Silent { .. }) => lock.client.stop_within(),
        // A daemon with a lock delay keeps the lock closed for a time after a connection has
        // broken.
        LostError::Disconnected(_) if lock.client.lock_delay().is_some() => lock.client.stop_within(),
        // One lock is lost, but the session's other locks are still held.
        LostError::Told { .. } if has_former || lock.held.locks().len() > 1 => lock.client.stop_within(),
        _ => Duration::ZERO,
    }
}

pub(super) fn print(object: &Value) -> Result<(), CommandError> {
    output::write(&output::json_line(object)).map_err(CommandError::system("write to stdout, so the lock is released"))
}
