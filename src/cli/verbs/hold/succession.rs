//! From one holder to the next. A holder that ends as it should releases the lock after its
//! services have stopped. One that vanishes (its daemon was killed, its host lost power, it lost
//! the lock) may leave services that are still being stopped. So a holder leaves a mark that it
//! takes back only at a proper end, and the next one that finds the mark first waits as long as
//! stopping may take.
//!
//! The mark is the stamp of the name, which only a holder can write and which outlives daemons
//! (docs/internals/decisions/0023). Its age says what it is: as old as a stamp can be means that
//! somebody holds the lock, or vanished with it.

use std::time::Duration;

use tokio::time::sleep;

use crate::base::clock::millis;
use crate::cli::error::CommandError;
use crate::cli::lock::acquire::AcquiredLock;
use crate::cli::lock::stop_time;
use crate::cli::options::HoldOptions;
use crate::cli::text::output::{duration, message};

/// The age of the mark of a holder that has not ended properly: the oldest that a stamp can be
/// given.
const HELD_AGE: Duration = Duration::from_millis(u32::MAX as u64);

/// A mark that is younger was left by a proper end. Half of the age above, so that a clock may
/// jump by weeks.
const ENDED_AGE_MAX: Duration = Duration::from_millis(u32::MAX as u64 / 2);

/// Marks the lock as held. If the last holder vanished, waits until its services must have ended.
pub(super) async fn begin(
    lock: &AcquiredLock,
    options: &HoldOptions,
    status: impl Fn(&str),
) -> Result<(), CommandError> {
    if ended_properly(lock, options).await? {
        return Ok(());
    }
    let time = stop_time::most(options.kill_after);
    let why = if is_alone(options) { "did not release it" } else { "may have vanished" };
    let time_text = duration(millis(time));
    let text = format!("the lock is ours, but the last holder {why}: its services may need {time_text} to end");
    status(&text);
    message(&text);
    sleep(time).await;
    Ok(())
}

/// Whether the last holder ended properly, as far as that is known; marks the lock as held.
async fn ended_properly(lock: &AcquiredLock, options: &HoldOptions) -> Result<bool, CommandError> {
    let last = lock.held.last_run().await.map_err(CommandError::record(&lock.client))?;
    lock.held.record_run(HELD_AGE, None).await.map_err(CommandError::record(&lock.client))?;
    Ok(is_alone(options) && last.is_none_or(|age| age <= ENDED_AGE_MAX))
}

/// Says that nothing of this holder is left.
pub(super) async fn end(lock: &AcquiredLock, options: &HoldOptions) {
    if is_alone(options) {
        // Without it, the next holder only waits for nothing.
        let _ = lock.held.record_run(Duration::ZERO, None).await;
    }
}

/// Whether no other holder writes over the mark. Where there are several at a time, or several
/// marks, none of them is ever taken back, and each holder waits.
fn is_alone(options: &HoldOptions) -> bool {
    let acquire = &options.acquire;
    !acquire.shared
        && acquire.slots.is_none()
        && acquire.pool.is_empty()
        && acquire.leases.is_empty()
        && acquire.names.0.len() == 1
}
