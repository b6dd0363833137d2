//! Reports CMD's exit status to the daemon, for the history and for a pool's `--pause-after`.
//!
//! `run` and `elect` report it; `run -F` cannot. The end of `--max-hold` counts as a failure,
//! since its status is 124 and not that of the signal that ends CMD.
//! Nothing is reported if the job lost its lock or was cancelled (HUP, INT, QUIT, TERM). Nor is a
//! job with members reported if it could not be started (69, 126, 127).

use std::future::ready;
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::base::timeout_scale::stretched;
use crate::cli::process::children::Ending;
use crate::cli::status;
use distrilock_client::Held;

/// The signals with which people and CI runners cancel a job.
pub(super) const CANCELLING: [Signal; 4] = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// The statuses of a command that could not be started: our own, and those of a shell.
const NOT_STARTED: [u8; 3] = [status::NOT_RUN, 126, 127];

/// How long a failed job keeps its members while the daemon may be pausing them. Other daemons
/// learn of a pause within 3 s (`SETTINGS_NETWORK_POLL_MS` in `limits::name_settings`).
const PAUSED_WITHIN: Duration = Duration::from_secs(5);

/// Reports the status, unless it would blame a member for what is not its fault. Whatever the
/// daemon answers, the run ends as it would have.
pub(super) async fn report(held: &Held, exit_status: u8) {
    let has_members = held.locks().iter().flat_map(|lock| &lock.share).any(|share| !share.members.is_empty());
    // The supervisor reports nothing for a cancel that it has seen. A signal that went to CMD alone
    // shows only in the status.
    let is_cancelled = CANCELLING.into_iter().any(|signal| Ending::Signal(signal).status() == exit_status);
    if is_cancelled || (has_members && NOT_STARTED.contains(&exit_status)) {
        return;
    }
    // This failure may pause the members. Wait for the answer, so that the release does not hand
    // them to the next job first.
    if has_members && exit_status != status::DONE {
        let _ = timeout(stretched(PAUSED_WITHIN), held.report(exit_status)).await;
        return;
    }
    // No other answer matters. Polling the request once sends it, so the release can follow without
    // a round trip.
    tokio::select! {
        biased;
        _ = held.report(exit_status) => {}
        () = ready(()) => {}
    }
}
