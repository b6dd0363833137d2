//! [`Deadlines`]: how long a hand-over waits for the next process, and when its locks may be freed
//! if none takes it over. The field names are a format: a daemon of another release reads them.

use serde::{Deserialize, Serialize};

use crate::base::clock::millis;
use crate::daemon::stop_time::ClientTiming;
use crate::settings::Settings;

/// When a hand-over is given up, and when its locks are free. Moments are on this host's monotonic
/// clock (`now_ms`), which all its processes share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deadlines {
    /// The moment until which the sessions wait for a process that can start.
    pub(super) hang_up_at_ms: u64,
    /// The moment by which all holders that have a deadline of their own have stopped, even if they
    /// hear nothing.
    stopped_at_ms: u64,
    /// The duration that the other holders have to stop, once their connections have ended.
    stop_ms: u64,
}

/// What is known of how a holder stops.
#[derive(Clone, Copy, Debug)]
pub(super) enum Holder {
    /// It has a deadline of its own.
    Timed(ClientTiming),
    /// It has not named a deadline, and may work until its connection ends.
    Untimed,
    /// Its session is ending, and keeps its locks until this moment.
    Ending { until_ms: u64 },
}

impl Deadlines {
    /// Computes the deadlines for `holders` that hear nothing from the daemon from the moment
    /// `silent_from_ms` on. The slowest holder sets each deadline for all.
    pub(super) fn new(settings: &Settings, silent_from_ms: u64, holders: impl IntoIterator<Item = Holder>) -> Self {
        let mut all = Self::default();
        for holder in holders {
            let Self { hang_up_at_ms, stopped_at_ms, stop_ms } = Self::of_holder(settings, silent_from_ms, holder);
            all.hang_up_at_ms = all.hang_up_at_ms.max(hang_up_at_ms);
            all.stopped_at_ms = all.stopped_at_ms.max(stopped_at_ms);
            all.stop_ms = all.stop_ms.max(stop_ms);
        }
        all
    }

    /// Computes the deadlines that one holder needs if it hears nothing from the moment
    /// `silent_from_ms` on. A field that does not apply to it is 0.
    fn of_holder(settings: &Settings, silent_from_ms: u64, holder: Holder) -> Self {
        let dead_at_ms = silent_from_ms.saturating_add(millis(settings.dead_after));
        match holder {
            Holder::Timed(timing) => {
                let lock_delay_ends_ms = silent_from_ms.saturating_add(timing.delay_max_ms);
                let stopped_at_ms = timing.stopped_at_ms(timing.stop_ms.into()).min(lock_delay_ends_ms);
                // The session waits until the holder's own deadline, when it begins to stop. A
                // shorter lock delay does not cut the time for the restart short.
                let hang_up_at_ms = timing.stopped_at_ms(0).min(dead_at_ms);
                Self { hang_up_at_ms, stopped_at_ms, stop_ms: 0 }
            }
            Holder::Untimed => {
                Self { hang_up_at_ms: dead_at_ms, stopped_at_ms: 0, stop_ms: settings.default_delay_ms() }
            }
            Holder::Ending { until_ms } => Self { hang_up_at_ms: until_ms, stopped_at_ms: until_ms, stop_ms: 0 },
        }
    }

    /// Returns the moment at which all holders have had their time to stop, if their connections
    /// end at the moment `hung_up_ms`.
    pub(super) fn free_at_ms(self, hung_up_ms: u64) -> u64 {
        self.stopped_at_ms.max(hung_up_ms.saturating_add(self.stop_ms))
    }

    /// Returns the moment at which the locks are free if no process manages to start.
    pub(super) fn latest_ms(self) -> u64 {
        self.free_at_ms(self.hang_up_at_ms)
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
