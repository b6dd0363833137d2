//! What systemd learns of a daemon that serves: that it lives, how many sessions and locks it has,
//! and its problems.
//!
//! The daemon pings the watchdog at half of `WatchdogSec=`. A ping proves that every thread and
//! every shard of the engine runs. Besides `READY=1` and `STOPPING=1`, the daemon sends `STATUS=`.
//! That also has the number of waiters, and the `longest turn`: the longest time for which one
//! session has kept its thread busy, if that was 1 ms or more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use distrilock_engine::Totals;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::base::clock::until_next_second;
use crate::base::spawn;
use crate::daemon::certificates::Tls;
use crate::daemon::health::Diagnosis;
use crate::daemon::server::SessionThreads;
use crate::daemon::shared::Shared;
use crate::daemon::telemetry::log::Trouble;
use crate::limits::{STALL_LOGGED_MS, STALL_SHOWN_MS};
use crate::systemd::ids;
use crate::systemd::notify::{Notifier, watchdog_interval};

/// A shortage of descriptors is over when no connection has had to wait for so many seconds. A
/// connection that waits is counted every second.
const SHORTAGE_SECONDS: u32 = 3;

/// Records can be near their limit for months, so they are recounted only after so many seconds.
const RECOUNT_SECONDS: u32 = 60;

/// Whether connections have had to wait for a free descriptor lately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Descriptors {
    Enough,
    Short,
}

/// Pings systemd's watchdog as long as the session threads run and no shard's mutex is held for
/// good. A daemon that hangs would keep its locks and answer nobody, so the pings then stop, and
/// systemd ends it. Returns at once if the unit has no watchdog.
pub(super) async fn ping_watchdog(shared: Arc<Shared>, threads: Arc<SessionThreads>, notifier: Arc<Notifier>) {
    let Some(period) = watchdog_interval() else { return };
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if timeout(period, reach_threads_and_shards(&shared, &threads)).await.is_ok() {
            notifier.watchdog();
        } else {
            tracing::error!(MESSAGE_ID = ids::ENGINE_STALLED, "a thread or a shard of the engine is stuck");
        }
    }
}

/// Completes when every session thread has locked and unlocked every shard of the engine.
async fn reach_threads_and_shards(shared: &Arc<Shared>, threads: &SessionThreads) {
    let mut checks = Vec::new();
    for runtime in threads.runtimes() {
        let shared = Arc::clone(shared);
        checks.push(spawn::task_on(runtime, async move { shared.locks.shards.reach_all() }));
    }
    for check in checks {
        // A check has no result: it only has to end.
        let _ = check.await;
    }
}

pub(super) async fn watch_certificate(tls: Arc<Tls>) {
    let mut days = interval(Duration::from_secs(24 * 3600));
    // The first tick comes at once, and the start has just logged the validity.
    days.tick().await;
    loop {
        days.tick().await;
        tls.warn_of_expiry();
    }
}

/// Keeps the line that `systemctl status` shows up to date. Once a second, it writes the log's
/// summaries, checks the daemon's health again if there is a sign of trouble, and sends systemd the
/// [`status`] if it has changed.
pub(super) async fn report_each_second(shared: Arc<Shared>, notifier: Arc<Notifier>) {
    let mut reported_status = status(&shared, Descriptors::Enough);
    let mut previous_faults = BTreeMap::new();
    let mut previous_shortages = shared.telemetry.log.count(Trouble::Exhausted);
    let mut seconds_without_shortage = SHORTAGE_SECONDS;
    let mut seconds_since_recount = 0;
    loop {
        sleep(until_next_second()).await;
        log_summaries(&shared);

        let shortages = shared.telemetry.log.count(Trouble::Exhausted);
        if shortages == previous_shortages {
            seconds_without_shortage = seconds_without_shortage.saturating_add(1);
        } else {
            seconds_without_shortage = 0;
        }
        previous_shortages = shortages;
        let descriptors =
            if seconds_without_shortage < SHORTAGE_SECONDS { Descriptors::Short } else { Descriptors::Enough };

        // The storage of a healthy daemon is checked only when somebody asks.
        let checkup = shared.health_check.latest();
        let faults = shared.telemetry.log.faults();
        let has_new_faults = faults != previous_faults;
        let was_unhealthy = checkup.storage.is_err() || checkup.survey.has_urgent_problem();
        seconds_since_recount = (seconds_since_recount + 1) % RECOUNT_SECONDS;
        let is_recount_due = seconds_since_recount == 0 && checkup.survey.too_many_records().is_some();
        // A checkup also records new fences, and notices that fallen ones have been raised.
        let lock_dir = &shared.locks.storage.lock_dir;
        let are_fences_due = lock_dir.fence_check_due_in_ms() == Some(0)
            || (seconds_since_recount == 0 && lock_dir.fences_fell_from().is_some());
        if descriptors == Descriptors::Enough && (has_new_faults || was_unhealthy || is_recount_due || are_fences_due) {
            shared.health_check.refresh();
        }
        previous_faults = faults;

        let current_status = status(&shared, descriptors);
        if current_status != reported_status {
            notifier.status(&current_status);
            reported_status = current_status;
        }
    }
}

/// Logs how many messages the rate limits have held back, so that none vanishes without a trace. It
/// also logs a long turn, since the other sessions of that thread had to wait for it.
fn log_summaries(shared: &Shared) {
    shared.telemetry.log.summarise();
    shared.telemetry.history.summarise();
    if let Some((thread, turn)) = shared.telemetry.stalls.take_lately()
        && turn.as_millis() > STALL_LOGGED_MS
    {
        shared.telemetry.log.long_turn(thread, turn);
    }
}

/// Returns the line for systemd's `STATUS=`.
pub(super) fn status(shared: &Shared, descriptors: Descriptors) -> String {
    let Totals { held, waiting, .. } = shared.locks.shards.totals();
    let mut status = format!("{} sessions, {held} locks, {waiting} waiting requests", shared.locks.mailboxes.count());
    let longest = shared.telemetry.stalls.longest();
    if longest.as_millis() >= STALL_SHOWN_MS {
        status += &format!(", longest turn {:.1} ms", longest.as_secs_f64() * 1000.0);
    }
    let lacks_descriptors = descriptors == Descriptors::Short;
    for problem in Diagnosis::new(shared, &shared.health_check.latest(), lacks_descriptors).problems() {
        status += ", ";
        status += problem.summary();
    }
    status
}
