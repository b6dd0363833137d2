//! [`LeaseTime`]: the times of a running daemon, which follow the server's lease time.
//!
//! A server may have another lease time after its restart, and the kernel then asks for it
//! (`nfs4_setup_state_renewal` in fs/nfs/nfs4state.c). Sessions were told once, in the reply to
//! hello, how long they may take to stop. So that time stays, and the tolerated silence gives way.

use std::sync::Mutex;
use std::time::Duration;

use super::lease::Lease;
use super::timing::Timing;
use crate::base::clock::millis;
use crate::base::sync::locked;
use crate::systemd::ids;

/// For how long the last reading of the lease time counts when there is no new one, in
/// milliseconds: less than any lease that a daemon accepts with its defaults.
const READING_MS_MAX: u64 = 5000;

/// The times in force.
#[derive(Debug)]
pub(super) struct LeaseTime {
    /// The times at the start, which are never exceeded: the options are part of them.
    start: Timing,
    state: Mutex<LeaseTimeState>,
}

#[derive(Debug)]
struct LeaseTimeState {
    /// `None` if it cannot be read any more.
    lease: Option<Duration>,
    /// When it was last read, if ever.
    read_ms: Option<u64>,
    /// The longest time to stop that a session may have been told.
    stop: Duration,
    /// The last times that were safe.
    timing: Timing,
}

impl LeaseTime {
    pub(in crate::daemon::storage) fn new(start: Timing) -> Self {
        let state = LeaseTimeState { lease: Some(start.lease), read_ms: None, stop: start.stop, timing: start };
        Self { start, state: Mutex::new(state) }
    }

    pub(in crate::daemon::storage) fn timing(&self) -> Timing {
        let state = locked(&self.state);
        Timing { stop: state.stop, ..state.timing }
    }

    /// The kernel shows this lease time now, or none. If it never did, `--storage-lease` counts.
    pub(in crate::daemon::storage) fn read(&self, shown: Option<Duration>, now_ms: u64, lease: &Lease) {
        let mut state = locked(&self.state);
        if shown.is_some() {
            state.read_ms = Some(now_ms);
        } else if state.read_ms.is_none_or(|read_ms| now_ms.saturating_sub(read_ms) < READING_MS_MAX) {
            return;
        }
        let shown = shown.map(|shown| shown.min(self.start.lease));
        if std::mem::replace(&mut state.lease, shown) != shown {
            self.apply(&mut state, lease);
        }
    }

    /// The previous process has told its sessions that they may take this long to stop.
    pub(super) fn promise(&self, stop: Duration, lease: &Lease) {
        let mut state = locked(&self.state);
        if millis(stop) > millis(state.stop) {
            state.stop = stop;
            self.apply(&mut state, lease);
        }
    }

    fn apply(&self, state: &mut LeaseTimeState, lease: &Lease) {
        let timing = state.lease.and_then(|time| self.start.within(time, state.stop));
        lease.set_silence_ms(timing.map_or(0, |timing| millis(timing.silence)));
        state.timing = timing.unwrap_or(state.timing);
        match (timing, state.lease) {
            (Some(timing), _) => tracing::info!("the times follow the file server's lease: {timing}"),
            (None, Some(time)) => tracing::error!(
                MESSAGE_ID = ids::STORAGE_FAULT,
                "the file server's lease time, {} s, is too short for sessions that may take {} s to stop: all locks \
                 count as lost, and none is granted; restart the daemon, or raise the lease time",
                time.as_secs(),
                state.stop.as_secs_f64()
            ),
            (None, None) => tracing::error!(
                MESSAGE_ID = ids::STORAGE_FAULT,
                "/proc/self/mountstats does not show the file server's lease time any more: all locks count as lost, \
                 and none is granted until it does; run distrilock doctor on this host"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn started(seconds: u64) -> (LeaseTime, Lease) {
        let timing = Timing::of(s(seconds), None, None, s(45));
        (LeaseTime::new(timing), Lease::new(0, millis(timing.silence)))
    }

    /// A session that was told 10 s to stop at a lease of 90 s still stops within one of 30 s.
    #[test]
    fn a_shorter_lease_keeps_the_time_to_stop() {
        let (time, lease) = started(90);
        time.read(Some(s(90)), 0, &lease);
        assert_eq!((lease.valid_ms(0), lease.epoch()), (60_000, 0));
        time.read(Some(s(30)), 0, &lease);
        assert!((18_000..19_000).contains(&lease.valid_ms(0)), "{}", lease.valid_ms(0));
        assert_eq!((time.timing().lease, time.timing().stop), (s(30), s(10)));
        assert!(!lease.is_unbroken_since(0, 0), "earlier proofs rest on the longer lease");
        time.read(Some(s(120)), 0, &lease);
        assert_eq!(lease.valid_ms(0), 60_000);
    }

    /// No lock is believed while the lease leaves no time to stop, or cannot be read for long.
    #[test]
    fn a_lease_that_is_too_short_or_unknown() {
        let (time, lease) = started(90);
        time.read(None, 60_000, &lease);
        assert!(lease.is_relied_on(), "it was never shown, so the option counts");
        for (shown, now_ms, is_relied_on) in [
            (Some(10), 60_000, false),
            (Some(90), 61_000, true),
            (None, 65_999, true),
            (None, 66_000, false),
            (Some(90), 67_000, true),
        ] {
            time.read(shown.map(s), now_ms, &lease);
            lease.heard(now_ms);
            assert_eq!((lease.is_relied_on(), lease.valid_ms(now_ms) > 0), (is_relied_on, is_relied_on), "{now_ms}");
        }
    }

    /// Sessions that are handed over keep the time to stop that they were told.
    #[test]
    fn a_hand_over_keeps_the_time_to_stop() {
        let (time, lease) = started(30);
        time.promise(s(5), &lease);
        assert_eq!((lease.valid_ms(0), lease.epoch()), (20_000, 0));
        time.promise(s(10), &lease);
        assert!(lease.valid_ms(0) < 19_000 && time.timing().stop == s(10));
    }
}
