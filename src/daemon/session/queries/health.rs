//! The op `health`: what is wrong with the daemon. Another thread checks the lock directory first.

use std::sync::Arc;

use serde::Serialize;

use super::backlog::{Backlog, too_many_queries};
use crate::access::Right;
use crate::daemon::health::Diagnosis;
use crate::daemon::monitors::storage_health::Health;
use crate::daemon::session::caller::Caller;
use crate::daemon::session::refused::Refused;
use crate::daemon::shared::Shared;
use distrilock_protocol::v1::ErrorWord;

/// Starts the op `health`. Checking the lock directory can block, so another thread does it, and
/// the session replies when the returned future is ready. The request is refused if the session
/// already has too many such requests unanswered, or is being handed to the daemon's next process,
/// which would not inherit the wait.
pub(in crate::daemon::session) fn start(
    shared: &Shared,
    backlog: Backlog,
) -> Result<impl Future<Output = Health> + Send + use<>, Refused> {
    match backlog {
        Backlog::HandingOver => Err(not_checked()),
        Backlog::Full => Err(too_many_queries()),
        Backlog::HasRoom => {
            let check = Arc::clone(&shared.health_check);
            Ok(async move { check.health().await })
        }
    }
}

/// Builds the reply to `health` from `checkup`, the result of checking the lock directory. Only a
/// caller that may see all locks gets the full details. `checkup` is `None` if the session ends or
/// the daemon restarts before the check has finished, and the client then has to ask again.
pub(in crate::daemon::session) fn reply(
    caller: Caller<'_>,
    shared: &Shared,
    checkup: Option<&Health>,
) -> Result<impl Serialize + use<>, Refused> {
    let Some(checkup) = checkup else { return Err(not_checked()) };
    let may_look = caller.require(shared, Right::Look, None).is_ok();
    let lacks_descriptors = false;
    Ok(Diagnosis::of(shared, checkup, lacks_descriptors).report(may_look))
}

/// Returns the refusal for a `health` request whose session ends, or whose daemon restarts, before
/// the lock directory has been checked. There is no result to report, so the client has to ask
/// again.
fn not_checked() -> Refused {
    let message = "the session ends or the daemon restarts before the lock directory is checked; ask again";
    Refused::new(ErrorWord::Closing, message)
}
