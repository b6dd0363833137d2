//! Ends a limited wait at a daemon that is frozen. The daemon's own answer is better than ours, and
//! may be late because its file server is slow. So only a daemon that does not answer a heartbeat
//! either is given up.

use std::sync::Arc;
use std::time::Duration;

use crate::driver::shared::Shared;
use crate::error::AcquireError;

/// The silence is counted in steps, so that a pause of this program is not blamed on the daemon:
/// however long the pause is, it uses up only one step.
const STEP: Duration = Duration::from_millis(350);

/// The daemon is given up after this many steps in a row without a reply. That allows for one lost
/// packet (a second, RFC 6298), and still ends less than two seconds after the limit.
const SILENT_STEPS_MAX: u32 = 4;

/// Ends when `limit` is over and the daemon is silent.
pub(crate) async fn exceeded(shared: &Arc<Shared>, limit: Duration) -> AcquireError {
    // The extra step leaves time for the daemon's own refusal to arrive.
    shared.sleep(limit.saturating_add(STEP)).await;
    // Sends a heartbeat unless one is under way, and returns how many replies have come so far.
    let probe = || shared.with(|session, now| session.probe(now));
    let mut replies_before = probe();
    let mut silent_steps = 0;
    while silent_steps < SILENT_STEPS_MAX {
        shared.sleep(STEP).await;
        let replies = probe();
        silent_steps = if replies == replies_before { silent_steps + 1 } else { 0 };
        replies_before = replies;
    }
    let message = format!(
        "the lock was not granted within {} ms, and the daemon does not answer; look at it (systemctl status \
         distrilock) and at the network",
        limit.as_millis()
    );
    AcquireError::Timeout { message, lock: None }
}
