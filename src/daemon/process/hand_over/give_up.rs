//! A hand-over that is given up: the next process does not start, or cannot use what was left. The
//! locks must not stay in the store for ever, and must not be free while their holders work.
//!
//! ```text
//! handed over ──▶ hung up: sessions end, locks stay closed ──▶ cleared: locks are free
//! ```
//!
//! The store says which step was reached, so that one process after the other can go on: systemd
//! starts a service that fails again and again, and passes it the store each time.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::state::State;
use crate::base::clock::{millis, now_ms};
use crate::daemon::history::recorder::history_event::{HistoryEvent, Orphan};
use crate::daemon::stop_time::ClientTiming;
use crate::daemon::telemetry::Telemetry;
use crate::daemon::telemetry::description::Description;
use crate::settings::Settings;
use crate::systemd::ids;
use crate::systemd::store::{Contents, Store};
use distrilock_engine::Handed;

/// When a hand-over is given up, and its locks are free. Moments are on this host's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deadlines {
    /// Until when the sessions wait for a process that starts.
    hang_up_at_ms: u64,
    /// When all holders that have a deadline of their own have stopped, even if they hear nothing.
    stopped_at_ms: u64,
    /// How long the other holders have once their connections have ended.
    stop_ms: u64,
}

/// What is known of how a holder stops.
#[derive(Clone, Copy, Debug)]
pub(super) enum Holder {
    /// It has a deadline of its own.
    Timed(ClientTiming),
    /// It has not said, and may work until its connection ends.
    Untimed,
    /// Its session is ending, and keeps its locks until this moment.
    Ending { until_ms: u64 },
}

impl Deadlines {
    /// For these holders, who hear nothing from this moment on.
    pub(super) fn new(settings: &Settings, at_ms: u64, holders: impl IntoIterator<Item = Holder>) -> Self {
        let dead_at_ms = at_ms.saturating_add(millis(settings.dead_after));
        let mut all = Self::default();
        for holder in holders {
            let (hang_up_at_ms, stopped_at_ms, stop_ms) = match holder {
                Holder::Timed(timing) => {
                    let delay_over_ms = at_ms.saturating_add(timing.delay_max_ms);
                    let stopped_at_ms = timing.stopped_at_ms(timing.stop_ms.into()).min(delay_over_ms);
                    // A shorter lock delay does not cut the time for the restart short.
                    (timing.stopped_at_ms(0).min(dead_at_ms), stopped_at_ms, 0)
                }
                Holder::Untimed => (dead_at_ms, 0, settings.default_delay_ms()),
                Holder::Ending { until_ms } => (until_ms, until_ms, 0),
            };
            all.hang_up_at_ms = all.hang_up_at_ms.max(hang_up_at_ms);
            all.stopped_at_ms = all.stopped_at_ms.max(stopped_at_ms);
            all.stop_ms = all.stop_ms.max(stop_ms);
        }
        all
    }

    /// When the locks are free if the connections end at this moment.
    pub(super) fn free_at_ms(self, hung_up_ms: u64) -> u64 {
        self.stopped_at_ms.max(hung_up_ms.saturating_add(self.stop_ms))
    }

    /// When the locks are free if no process starts.
    pub(super) fn latest_ms(self) -> u64 {
        self.free_at_ms(self.hang_up_at_ms)
    }
}

/// What a process has handed over, as far as this one can read it.
struct Handing {
    state: Option<State>,
    /// `None`: no lock is held.
    deadlines: Option<Deadlines>,
}

impl Handing {
    fn read(settings: &Settings, bytes: &[u8], age_ms: u64) -> Self {
        let state: Option<State> = State::split(bytes).and_then(|(text, _)| serde_json::from_slice(text).ok());
        // What cannot be read may have locks. Earlier releases leave no deadlines.
        let may_hold = state.as_ref().is_none_or(State::holds_locks);
        let assumed = || Deadlines::new(settings, now_ms().saturating_sub(age_ms), [Holder::Untimed]);
        let deadlines = may_hold.then(|| state.as_ref().and_then(|state| state.deadlines).unwrap_or_else(assumed));
        Self { state, deadlines }
    }

    /// Ends the sessions. Returns when their locks are free.
    fn hang_up(self, store: &Store, telemetry: &Telemetry) -> u64 {
        let free_at_ms = self.deadlines.unwrap_or_default().free_at_ms(now_ms());
        if let Err(error) = store.hang_up(free_at_ms) {
            tracing::warn!("cannot end all sessions of the previous process before their locks are free: {error}");
        }
        self.state.into_iter().for_each(|state| report(telemetry, state));
        free_at_ms
    }
}

/// Notes that this process tries to start. If one has tried before and has left the store as it
/// was, that start has failed, even if the process was killed before it could say so.
pub(in crate::daemon::process) fn note_start(store: &Store, settings: &Settings) {
    if store.note_start() {
        after_failed_start(store, settings);
    }
}

/// Takes the steps that are due. It never waits: the next process may be one that can start.
pub(in crate::daemon::process) fn after_failed_start(store: &Store, settings: &Settings) {
    let free_at_ms = match store.look() {
        Ok(Contents::Nothing) => return,
        Ok(Contents::HungUp { free_at_ms }) => free_at_ms,
        Ok(Contents::Left { bytes, age_ms }) => {
            let handing = Handing::read(settings, &bytes, age_ms);
            if handing.deadlines.is_none_or(|deadlines| now_ms() < deadlines.hang_up_at_ms) {
                return;
            }
            let free_at_ms = handing.hang_up(store, &Telemetry::new(settings));
            tracing::error!(
                MESSAGE_ID = ids::HAND_OVER_FAILED,
                "the sessions of the previous process have ended, since no process has started in time; their locks \
                 are free in {} s",
                seconds_until(free_at_ms)
            );
            free_at_ms
        }
        Err(error) => return tracing::warn!("the locks of the previous process may stay closed: {error}"),
    };
    if now_ms() >= free_at_ms {
        free(store);
    }
}

/// Ends the sessions in the store, which this process cannot continue, and empties the store when
/// their holders have had their time to stop. That may take as long as the lock delay.
pub(super) fn now(store: &Store, settings: &Settings, telemetry: &Telemetry, why: &dyn std::fmt::Display) {
    let free_at_ms = match store.look() {
        Ok(Contents::Left { bytes, age_ms }) => Handing::read(settings, &bytes, age_ms).hang_up(store, telemetry),
        Ok(Contents::HungUp { free_at_ms }) => free_at_ms,
        Ok(Contents::Nothing) => 0,
        Err(_) => Handing::read(settings, &[], 0).hang_up(store, telemetry),
    };
    let free = match seconds_until(free_at_ms) {
        0 => "are free".to_owned(),
        seconds => format!("are free in {seconds} s, when this process goes on"),
    };
    tracing::error!(
        MESSAGE_ID = ids::HAND_OVER_FAILED,
        "the sessions of the previous process have ended, and their locks {free}: what it left cannot be used: {why}"
    );
    std::thread::sleep(Duration::from_millis(free_at_ms.saturating_sub(now_ms())));
    store.clear();
}

fn free(store: &Store) {
    store.clear();
    tracing::warn!(
        MESSAGE_ID = ids::HAND_OVER_FAILED,
        "the locks of the previous process are free: their holders have had their time to stop"
    );
}

fn seconds_until(at_ms: u64) -> u64 {
    at_ms.saturating_sub(now_ms()).div_ceil(1000)
}

/// Adds the holds of a hand-over that was given up just now to the history.
pub(super) fn report(telemetry: &Telemetry, state: State) {
    let sessions: BTreeMap<_, _> =
        state.connections.into_iter().map(|connection| (connection.session(), connection.into_who())).collect();
    for Handed { name, holders, .. } in state.locks.into_iter().map(Handed::from) {
        for holder in holders {
            let (introduction, identity) = sessions.get(&holder.session).cloned().unwrap_or_default();
            telemetry.history.record_orphan(HistoryEvent {
                introduction: Some(introduction.into()),
                identity,
                held_ms: Some(now_ms().saturating_sub(holder.since_ms)),
                ended: Some("the restart of its daemon failed".to_owned()),
                orphan: Some(Orphan { node: None, ago_ms: 0 }),
                ..HistoryEvent::ongoing(name.clone(), holder, true, Description::default())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    /// Holders with a deadline of their own have stopped by it, whenever their connections end. The
    /// others get their stop time after that end. `--lock-delay` bounds both.
    #[test]
    fn when_locks_are_free() {
        let timed_up_to = |delay_max_ms| {
            Holder::Timed(ClientTiming {
                silence_ms: 20_000,
                stop_ms: 7000,
                is_direct: true,
                is_proxied: false,
                heard_ms: 1000,
                delay_max_ms,
            })
        };
        let timed = timed_up_to(45_000);
        let times = |delay: &str, holders: &[Holder]| {
            let settings = Settings::parse_from(["distrilockd", "--lock-delay", delay]);
            let deadlines = Deadlines::new(&settings, 1000, holders.iter().copied());
            [deadlines.hang_up_at_ms, deadlines.latest_ms(), deadlines.free_at_ms(2000), deadlines.free_at_ms(90_000)]
        };
        assert_eq!(times("45", &[timed]), [21_040, 28_054, 28_054, 90_000]);
        assert_eq!(times("45", &[Holder::Untimed]), [46_000, 56_000, 12_000, 100_000]);
        assert_eq!(times("45", &[timed, Holder::Untimed]), [46_000, 56_000, 28_054, 100_000]);
        assert_eq!(times("45", &[timed, Holder::Ending { until_ms: 30_000 }]), [30_000, 30_000, 30_000, 90_000]);
        assert_eq!(times("5", &[timed_up_to(5000)]), [21_040, 21_040, 6000, 90_000]);
        assert_eq!(times("0", &[Holder::Untimed]), [46_000, 46_000, 2000, 90_000]);
    }
}
