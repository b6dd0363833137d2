//! [`LeaseTime`] decides how the timing of a running daemon follows the server's lease time.
//!
//! A server may have another lease time after its restart, and the kernel then asks for it
//! (`nfs4_setup_state_renewal` in fs/nfs/nfs4state.c). Sessions were told once, in the reply to
//! hello, how long they may take to stop. So the stop time stays, and the tolerated silence
//! shrinks.

use std::sync::Mutex;
use std::time::Duration;

use super::lease::Lease;
use super::timing::Timing;
use crate::base::clock::{self, millis};
use crate::base::sync::locked;
use crate::systemd::ids;
use distrilock_engine::time::{Millis, Moment};

/// For how long the last reading of the lease time counts when there is no new one: less than any
/// lease that a daemon accepts with its defaults.
const READING_AGE_MAX: Millis = Millis(5000);

/// The timing that is in force.
#[derive(Debug)]
pub(super) struct LeaseTime {
    /// The timing at the start. It includes the options, so its lease and silence are never
    /// exceeded.
    start: Timing,
    state: Mutex<LeaseTimeState>,
}

#[derive(Debug)]
struct LeaseTimeState {
    /// The server's lease time, or `None` if it can no longer be read.
    lease: Option<Duration>,
    /// The moment at which the kernel last showed the lease time, if it ever did.
    read_at: Option<Moment>,
    /// The longest stop time that a session may have been told.
    stop: Duration,
    /// The last timing that was safe.
    timing: Timing,
}

impl LeaseTime {
    pub(super) fn new(start: Timing) -> Self {
        let state = LeaseTimeState { lease: Some(start.lease), read_at: None, stop: start.stop, timing: start };
        Self { start, state: Mutex::new(state) }
    }

    pub(super) fn timing(&self) -> Timing {
        let state = locked(&self.state);
        Timing { stop: state.stop, ..state.timing }
    }

    /// `shown` is the server's lease time, or `None` if the kernel shows none.
    pub(super) fn record(&self, shown: Option<Duration>, now: Moment, lease: &Lease) {
        let mut state = locked(&self.state);
        if shown.is_some() {
            state.read_at = Some(now);
        } else {
            // If the kernel has never shown a lease time, `--storage-lease` counts.
            let Some(read_at) = state.read_at else { return };
            let is_last_reading_recent = now.since(read_at) < READING_AGE_MAX;
            if is_last_reading_recent {
                return;
            }
        }
        let lease_time = shown.map(|shown| shown.min(self.start.lease));
        if state.lease != lease_time {
            state.lease = lease_time;
            self.recompute(&mut state, lease);
        }
    }

    /// The previous process has told the sessions which it handed over that their jobs may take
    /// `stop` to stop. They cannot be told again, so `lease` may have to give up on a silent server
    /// sooner.
    pub(super) fn promise(&self, stop: Duration, lease: &Lease) {
        let mut state = locked(&self.state);
        if millis(stop) > millis(state.stop) {
            state.stop = stop;
            self.recompute(&mut state, lease);
        }
    }

    /// Puts a timing in force under which holders stop before the lease expires, and logs it. If
    /// there is no such timing, `lease` tolerates no silence, so that all locks count as lost.
    fn recompute(&self, state: &mut LeaseTimeState, lease: &Lease) {
        let Some(lease_time) = state.lease else {
            lease.set_tolerated_silence(Millis::ZERO);
            tracing::error!(
                MESSAGE_ID = ids::STORAGE_FAULT,
                "/proc/self/mountstats does not show the file server's lease time any more: all locks count as lost, \
                 and none is granted until it does; run distrilock doctor on this host"
            );
            return;
        };
        let Some(timing) = self.start.within(lease_time, state.stop) else {
            lease.set_tolerated_silence(Millis::ZERO);
            tracing::error!(
                MESSAGE_ID = ids::STORAGE_FAULT,
                "the file server's lease time, {} s, is too short for sessions that may take {} s to stop: all locks \
                 count as lost, and none is granted; restart the daemon, or raise the lease time",
                lease_time.as_secs(),
                state.stop.as_secs_f64()
            );
            return;
        };
        lease.set_tolerated_silence(clock::span(timing.silence));
        state.timing = timing;
        tracing::info!("the times follow the file server's lease: {timing}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn started(seconds: u64) -> (LeaseTime, Lease) {
        let timing = Timing::new(s(seconds), None, None, s(45));
        (LeaseTime::new(timing), Lease::new(Moment(0), clock::span(timing.silence)))
    }

    /// A session that was told 10 s to stop at a lease of 90 s still stops within one of 30 s.
    #[test]
    fn a_shorter_lease_keeps_the_time_to_stop() {
        let (time, lease) = started(90);
        time.record(Some(s(90)), Moment(0), &lease);
        assert_eq!((lease.valid_for(Moment(0)).0, lease.epoch()), (60_000, 0));
        time.record(Some(s(30)), Moment(0), &lease);
        assert!((18_000..19_000).contains(&lease.valid_for(Moment(0)).0), "{}", lease.valid_for(Moment(0)).0);
        assert_eq!((time.timing().lease, time.timing().stop), (s(30), s(10)));
        assert!(!lease.is_unbroken_since(0, Moment(0)), "earlier proofs rest on the longer lease");
        time.record(Some(s(120)), Moment(0), &lease);
        assert_eq!(lease.valid_for(Moment(0)).0, 60_000);
    }

    /// No lock is believed while the lease leaves no time to stop, or cannot be read for long.
    #[test]
    fn a_lease_that_is_too_short_or_unknown() {
        let (time, lease) = started(90);
        time.record(None, Moment(60_000), &lease);
        assert!(lease.is_relied_on(), "it was never shown, so the option counts");
        for (shown, at_ms, is_relied_on) in [
            (Some(10), 60_000, false),
            (Some(90), 61_000, true),
            (None, 65_999, true),
            (None, 66_000, false),
            (Some(90), 67_000, true),
        ] {
            let now = Moment(at_ms);
            time.record(shown.map(s), now, &lease);
            lease.record_answer(now);
            assert_eq!((lease.is_relied_on(), lease.valid_for(now).0 > 0), (is_relied_on, is_relied_on), "{at_ms}");
        }
    }

    /// Sessions that are handed over keep the time to stop that they were told.
    #[test]
    fn a_hand_over_keeps_the_time_to_stop() {
        let (time, lease) = started(30);
        time.promise(s(5), &lease);
        assert_eq!((lease.valid_for(Moment(0)).0, lease.epoch()), (20_000, 0));
        time.promise(s(10), &lease);
        assert!(lease.valid_for(Moment(0)).0 < 19_000 && time.timing().stop == s(10));
    }
}
