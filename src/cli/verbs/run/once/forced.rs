//! The two ways in which `--force` can have another effect than its user expects.
//!
//! - A run serves the period in which it begins. If it is meant to repeat an earlier one that has
//!   failed, it takes the place of the job's next run ([`warn_if_failure_is_earlier`]).
//! - `--force` does not reach a call of the same job inside CMD. That call is skipped, and CMD
//!   succeeds without having done the work ([`has_skipped_inner_run`]).

use distrilock_client::{Client, shell};
use distrilock_protocol::v1::OnceStep;
use tokio::time::timeout;

use super::schedule::{SHOW_TIME_MAX, Schedule};
use super::steps::{Steps, while_answering};
use crate::base::timeout_scale::stretched;
use crate::cli::status;
use crate::cli::text::output::{escaped, message};
use crate::due::Serves;

/// Warns a forced run for an unserved period if the latest run has failed, and was for another one.
/// Call this under the locks, before the session is restricted. The run goes on in any case.
pub(super) async fn warn_if_failure_is_earlier(client: &Client, schedule: &Schedule) {
    let Serves::Calendar(period) = &schedule.serves else { return };
    let Ok(Some(failed_key)) = timeout(stretched(SHOW_TIME_MAX), key_of_failed_run(client, schedule)).await else {
        return;
    };
    if failed_key == period.key {
        return;
    }
    let success = if schedule.run.success && !schedule.run.join { "-success" } else { "" };
    message(&escaped(&format!(
        "warning: {}: the run that failed was for {failed_key}, but this one counts for {}; if that period's own run \
         is still to come, it will be skipped unless you force it too; to repeat only the failed run, replace the \
         job's period with --once-for{success} {} --late-after {}",
        schedule.shown_names,
        period.key,
        shell::word(&failed_key),
        late_after(schedule),
    )));
}

/// Returns the period or key of the latest run, if that has failed under each of the job's names.
async fn key_of_failed_run(client: &Client, schedule: &Schedule) -> Option<String> {
    let mut key = None;
    for name in &schedule.names {
        let lock = client.look_at_job(name.as_str()).await.ok()??;
        // We have the lock, so a run without a status was cut off.
        if lock.inner.attempt?.status == Some(status::DONE) {
            return None;
        }
        key = Some(lock.schedule?.key?);
    }
    key
}

/// The value of `--late-after` with which a run for a key leaves the job's alert as it is.
fn late_after(schedule: &Schedule) -> String {
    if schedule.run.never_late {
        return "never".to_owned();
    }
    let period_ms = schedule.serves.period_ms();
    let minutes = schedule.run.late_after_ms.unwrap_or(period_ms + period_ms / 8).div_ceil(60_000);
    if minutes.is_multiple_of(60) { format!("{}h", minutes / 60) } else { format!("{minutes}m") }
}

/// Whether the daemon has skipped a call of the job inside this run. If it does not say so, as
/// daemons up to 0.8 never do, CMD's success stands.
pub(super) async fn has_skipped_inner_run(client: &Client, steps: &Steps) -> bool {
    // The session is restricted by now, so it may not send `look`.
    let check = steps.take(client, OnceStep::Check { waited_ms: 0 });
    let Some(Ok(replies)) = while_answering(client, check).await else { return false };
    replies.iter().any(|reply| reply.inner_skipped)
}
