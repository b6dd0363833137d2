//! Decides which held lock is probed when. A server can drop a single lock while the host's lease
//! holds, and only a probe of that lock shows it (decision 9).

use std::sync::Arc;
use std::time::Duration;

use crate::base::clock::millis;
use crate::daemon::locks::{Locks, Source};
use crate::limits::PROBES_PER_SECOND_MAX;
use distrilock_engine::Input;
use distrilock_protocol::name::LockName;

/// The longest sleep after which a round checks whether the probe interval has changed.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Goes through the held locks in the order of their names, a limited number in each round.
#[derive(Default)]
pub(super) struct ProbeRounds {
    last_name: Option<LockName>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Slept {
    Fully,
    UntilIntervalChanged,
}

impl ProbeRounds {
    /// Probes the next held locks, because a file server can drop a single lock without any report.
    /// The probes are limited and evenly spread over one probe interval, and this returns when that
    /// interval is over. It returns early if the interval changes with the server's lease time: a
    /// shorter lease needs its next proof sooner.
    pub(super) fn run_probe_round(&mut self, locks: &Arc<Locks>) {
        let interval = probe_interval(locks);
        let probes_max = millis(interval) * PROBES_PER_SECOND_MAX / 1000;
        let probes_max = usize::try_from(probes_max).unwrap_or(usize::MAX).max(1);
        let names = self.next_names(locks, probes_max);
        // There is a pause before each probe, and one after the last.
        let pauses = u32::try_from(names.len() + 1).unwrap_or(u32::MAX);
        let pause = interval / pauses;
        for name in names {
            if sleep_within_round(locks, pause, interval) == Slept::UntilIntervalChanged {
                return;
            }
            submit_probe(locks, &name);
        }
        sleep_within_round(locks, pause, interval);
    }

    /// Wraps around after the last name, so every lock gets its turn even if one round cannot cover
    /// them all.
    fn next_names(&mut self, locks: &Locks, count: usize) -> Vec<LockName> {
        let mut names = locks.shards.held(self.last_name.as_ref(), count);
        let reached_the_end = names.len() < count;
        if reached_the_end && let Some(last_name) = &self.last_name {
            // Those after `last_name` are in this round already.
            let from_the_start = locks.shards.held(None, count - names.len());
            names.extend(from_the_start.into_iter().filter(|name| name <= last_name));
        }
        self.last_name = names.last().cloned();
        names
    }
}

/// Verifies every held lock with the file server, without the usual pauses. This is for a server
/// that has forgotten this host, whose holders must learn of their loss at once.
pub(super) fn probe_all_held(locks: &Arc<Locks>) {
    for name in locks.shards.held(None, usize::MAX) {
        submit_probe(locks, &name);
    }
}

fn submit_probe(locks: &Arc<Locks>, name: &LockName) {
    locks.submit(name, Input::Probe(name.clone()), Source::Daemon);
}

/// The interval follows the server's lease time, and so can change while the daemon runs.
fn probe_interval(locks: &Locks) -> Duration {
    locks.storage.timing().expect("only a server that grants leases is watched").probe_every
}

/// Sleeps for `duration`, in pieces, and stops early once the probe interval differs from
/// `round_interval`, with which the round was planned. The interval follows the file server's lease
/// time, and a shorter lease must not wait for the end of a long sleep.
fn sleep_within_round(locks: &Locks, duration: Duration, round_interval: Duration) -> Slept {
    let mut left = duration;
    while !left.is_zero() {
        if probe_interval(locks) != round_interval {
            return Slept::UntilIntervalChanged;
        }
        std::thread::sleep(left.min(SLEEP_MAX));
        left = left.saturating_sub(SLEEP_MAX);
    }
    Slept::Fully
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::{Asked, RequestId};
    use distrilock_protocol::want::Want;

    #[test]
    fn every_held_lock_gets_its_turn_to_be_probed() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let locks = Locks::of_directory(directory.path(), runtime.handle());
        let session = locks.mailboxes.open().unwrap().id;
        let name = |text: &str| LockName::parse(text.as_bytes()).unwrap();
        for lock in ["a", "b", "c"].map(name) {
            let asked = Asked { name: lock.clone(), session, request: RequestId(0) };
            locks.submit(&lock, Input::Acquire { asked, want: Want::PLAIN, wait: false }, Source::Daemon);
            runtime.block_on(locks.effects_done());
        }
        let mut rounds = ProbeRounds::default();
        for expected in [["a", "b"], ["c", "a"], ["b", "c"]] {
            assert_eq!(rounds.next_names(&locks, 2), expected.map(name));
        }
        assert_eq!(rounds.next_names(&locks, 1), [name("a")]);
        assert_eq!(rounds.next_names(&locks, 9), ["b", "c", "a"].map(name));
    }
}
