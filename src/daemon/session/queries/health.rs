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

/// `checkup` is `None` if the session ends or the daemon restarts before the check has finished.
pub(in crate::daemon::session) fn reply(
    caller: Caller<'_>,
    shared: &Shared,
    checkup: Option<&Health>,
) -> Result<impl Serialize + use<>, Refused> {
    let Some(checkup) = checkup else { return Err(not_checked()) };
    let may_look = caller.require(shared, Right::Look, None).is_ok();
    let lacks_descriptors = false;
    Ok(Diagnosis::new(shared, checkup, lacks_descriptors).report(may_look))
}

fn not_checked() -> Refused {
    let message = "the session ends or the daemon restarts before the lock directory is checked; ask again";
    Refused::new(ErrorWord::Closing, message)
}
