//! What systemd learns of a daemon that serves: that it lives, how many sessions and locks it has,
//! and its problems.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::base::clock::until_next_second;
use crate::daemon::health::Diagnosis;
use crate::daemon::monitors::survey::Survey;
use crate::daemon::server::SessionThreads;
use crate::daemon::shared::Shared;
use crate::daemon::telemetry::log::Trouble;
use crate::limits::{STALL_LOGGED_MS, STALL_SHOWN_MS};
use crate::systemd::ids;
use crate::systemd::notify::{Notifier, watchdog_interval};
use crate::tls::Tls;

/// Pings systemd's watchdog as long as the session threads run and no shard is stuck.
pub(super) async fn ping(shared: Arc<Shared>, threads: Arc<SessionThreads>, notifier: Arc<Notifier>) {
    let Some(period) = watchdog_interval() else { return };
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let checks = threads.runtimes().map(|runtime| {
            let shared = Arc::clone(&shared);
            runtime.spawn(async move { shared.locks.shards.reach_all() })
        });
        let checked = async {
            for check in checks.collect::<Vec<_>>() {
                let _ = check.await;
            }
        };
        if timeout(period, checked).await.is_ok() {
            notifier.watchdog();
        } else {
            tracing::error!(MESSAGE_ID = ids::ENGINE_STALLED, "a thread or a shard of the engine is stuck");
        }
    }
}

/// Warns once a day of a certificate that runs out.
pub(super) async fn watch_certificate(tls: Arc<Tls>) {
    let mut days = interval(Duration::from_secs(24 * 3600));
    // The first tick comes at once, and the start has said it.
    days.tick().await;
    loop {
        days.tick().await;
        tls.log_validity(true);
    }
}

/// A shortage of descriptors is over when no connection has had to wait for so many seconds. One
/// that waits is counted every second.
const SHORTAGE_TICKS: u32 = 3;

/// Reports to systemd how many sessions and locks there are, when that changes, at most once a
/// second, and logs the number of messages that were held back and when a session has kept its
/// thread for long.
pub(super) async fn report(shared: Arc<Shared>, notifier: Arc<Notifier>) {
    let (mut reported, mut faults) = (status(&shared, false), BTreeMap::new());
    let (mut shortages, mut calm_ticks) = (shared.telemetry.log.count(Trouble::Exhausted), SHORTAGE_TICKS);
    loop {
        sleep(until_next_second()).await;
        shared.telemetry.log.summarise();
        shared.telemetry.history.summarise();
        if let Some((thread, turn)) = shared.telemetry.stalls.take_lately()
            && turn.as_millis() > STALL_LOGGED_MS
        {
            shared.telemetry.log.long_turn(thread, turn);
        }
        let until_now = shared.telemetry.log.count(Trouble::Exhausted);
        calm_ticks = if until_now == shortages { calm_ticks.saturating_add(1) } else { 0 };
        shortages = until_now;
        // The storage of a healthy daemon is checked only when somebody asks.
        let (checkup, faults_before) = (shared.health_check.latest(), faults);
        faults = shared.telemetry.log.faults();
        let is_short = calm_ticks < SHORTAGE_TICKS;
        if !is_short && (faults != faults_before || checkup.storage.is_err() || checkup.survey != Survey::default()) {
            shared.health_check.refresh();
        }
        let now = status(&shared, is_short);
        if now != reported {
            notifier.status(&now);
            reported = now;
        }
    }
}

pub(super) fn status(shared: &Shared, lacks_descriptors: bool) -> String {
    let (held, waiting) = shared.locks.shards.count();
    let mut status = format!("{} sessions, {held} locks, {waiting} waiting requests", shared.locks.mailboxes.count());
    let longest = shared.telemetry.stalls.longest();
    if longest.as_millis() >= STALL_SHOWN_MS {
        status += &format!(", longest turn {:.1} ms", longest.as_secs_f64() * 1000.0);
    }
    for problem in Diagnosis::of(shared, &shared.health_check.latest(), lacks_descriptors).problems() {
        status = status + ", " + problem.summary();
    }
    status
}
