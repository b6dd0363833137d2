//! The times on which exclusion over a network rests, and the inequalities that they have to
//! satisfy (docs/internals/mechanisms.md, "Timing"). With ρ as the error of clock rates:
//!
//! ```text
//! (A) client cut from daemon:  (T_c + T_k)(1 + ρ)       < T_d (1 - ρ)
//! (B) daemon cut from server:  (T_s + T_n + T_k)(1 + ρ) < T_L (1 - ρ)
//! ```

use std::time::Duration;

use crate::limits::UNLINK_MS_MAX;
use distrilock_engine::time::Millis;

/// ρ: how much the rates of two hosts' clocks may differ. A thousandth is ten times the error of
/// quartz clocks.
const RATE_ERROR: f64 = 0.001;

/// T_n: how long it may take to notify a holder once its lock counts as lost.
const NOTIFY_TIME: Duration = Duration::from_secs(1);

/// After how much silence our clients give up by themselves, unless configured otherwise.
const CLIENT_SILENCE: Duration = Duration::from_secs(20);

/// The least silence that is worth tolerating when a lease has become shorter: with less, locks
/// would be lost all the time.
const SILENCE_MIN: Duration = Duration::from_secs(2);

/// The times of one daemon on one mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// T_L: after this much silence of a host, the server may give its locks away.
    pub lease: Duration,
    /// T_s: after this much silence of the server, the daemon counts its locks as lost.
    pub silence: Duration,
    /// How often the daemon checks that the server answers.
    pub probe_every: Duration,
    /// T_k: how long a holder may take to stop its work when notified.
    pub stop: Duration,
    /// T_d: after this much silence of a peer, its session ends.
    pub dead_after: Duration,
}

/// Times with which two holders could overlap.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
#[error(
    "unsafe timing: {what} may add up to {} s, and {limit} is {} s; {remedy}",
    sum.as_secs_f64(), bound.as_secs_f64()
)]
pub struct TimingError {
    what: &'static str,
    sum: Duration,
    limit: &'static str,
    bound: Duration,
    remedy: &'static str,
}

impl Timing {
    /// Fills in the times that the options leave open, from the server's `lease`: the time after
    /// which it may give a silent host's locks away. Within it, the daemon has to give up on the
    /// server (`silence`, by default two thirds of the lease), and holders have to `stop` (a sixth,
    /// but at most 10 s). Probes of the server are a sixth of the silence apart. Only
    /// [`Self::check`] says whether the result is safe.
    #[must_use]
    pub fn new(lease: Duration, silence: Option<Duration>, stop: Option<Duration>, dead_after: Duration) -> Self {
        let silence = silence.unwrap_or(lease * 2 / 3);
        let stop = stop.unwrap_or((lease / 6).min(Duration::from_secs(10)));
        Self { lease, silence, probe_every: silence / 6, stop, dead_after }
    }

    /// Adapts this timing to a lease that may be shorter, and to holders that may take longer to
    /// stop. The silence of the server after which locks count as lost shrinks in proportion to the
    /// lease, and further until holders stop before the lease expires (inequality B of this
    /// module). Returns `None` if that leaves too little silence.
    #[must_use]
    pub fn within(&self, lease: Duration, stop: Duration) -> Option<Self> {
        if lease == self.lease && stop == self.stop {
            return Some(*self);
        }
        // (B) takes a rate error from each side, and the third keeps the inequality strict.
        let usable_lease = lease.mul_f64(1.0 - 3.0 * RATE_ERROR);
        let safe_silence_max = usable_lease.saturating_sub(NOTIFY_TIME + stop);
        let lease_ratio = lease.div_duration_f64(self.lease).min(1.0);
        let silence = self.silence.mul_f64(lease_ratio).min(safe_silence_max);
        if safe_silence_max < SILENCE_MIN.min(self.silence) {
            return None;
        }
        Some(Self::new(lease, Some(silence), Some(stop), self.dead_after))
    }

    /// Returns the least time for which locks remain certain, at any moment while the server
    /// answers. The last answer may then be two probe intervals old (see [`Self::is_silence`]).
    #[must_use]
    pub fn valid_min(&self) -> Duration {
        self.silence.saturating_sub(2 * self.probe_every)
    }

    /// Returns how long after the loss of their locks all holders have stopped: the time to notify
    /// them, and their stop time.
    #[must_use]
    pub fn stopped_after(&self) -> Duration {
        NOTIFY_TIME + self.stop
    }

    /// Returns whether a server that has not answered for this long counts as silent. One probe
    /// interval without an answer is normal, and a probe may be late by another.
    #[must_use]
    pub fn is_silence(&self, silent: Duration) -> bool {
        silent > 2 * self.probe_every
    }

    /// Checks that holders stop before their locks can be given away: when the server does not
    /// answer (B), and when a client and its daemon are cut off from each other (A).
    ///
    /// # Errors
    /// If a sum is too large. The error says which one, and what to change.
    pub fn check(&self) -> Result<(), TimingError> {
        let stopped_without_server = self.silence + self.stopped_after();
        if !is_certainly_shorter(stopped_without_server, self.lease) {
            return Err(TimingError {
                what: "--storage-silence, 1 s for the message and --stop-time",
                sum: stopped_without_server,
                limit: "the server's lease time",
                bound: self.lease,
                remedy: "lower them, or raise the lease time of the server (nfsd: rpc.nfsd -L, 90 s by default)",
            });
        }
        let stopped_without_daemon = self.client_silence() + self.stop;
        if !is_certainly_shorter(stopped_without_daemon, self.dead_after) {
            return Err(TimingError {
                what: "the silence after which clients give up and --stop-time",
                sum: stopped_without_daemon,
                limit: "--dead-after",
                bound: self.dead_after,
                remedy: "raise --dead-after, or lower --stop-time",
            });
        }
        Ok(())
    }

    /// Returns T_c: how long our clients tolerate a silent daemon before they give up their locks.
    /// They must have stopped before the daemon ends their sessions, so a short `--dead-after`
    /// makes it shorter.
    fn client_silence(&self) -> Duration {
        CLIENT_SILENCE.min(self.dead_after * 4 / 9)
    }
}

/// Returns whether `time` ends before `bound` even if it is measured by a slow clock, and `bound`
/// by a fast one on another host.
fn is_certainly_shorter(time: Duration, bound: Duration) -> bool {
    time.as_secs_f64() * (1.0 + RATE_ERROR) < bound.as_secs_f64() * (1.0 - RATE_ERROR)
}

impl std::fmt::Display for Timing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = |time: Duration| (time.as_secs_f64() * 10.0).round() / 10.0;
        write!(
            f,
            "lease {} s, silence {} s, probe every {} s, stop {} s, dead after {} s",
            seconds(self.lease),
            seconds(self.silence),
            seconds(self.probe_every),
            seconds(self.stop),
            seconds(self.dead_after)
        )
    }
}

/// Returns how long the deletion of a lock file may last, given the `silence` of the server after
/// which locks count as lost. That is well below what is then left of the lease, after which a
/// deletion could remove another host's file.
pub(super) fn unlink_time_max(silence: Millis) -> Millis {
    Millis(UNLINK_MS_MAX.min(silence.0 / 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A deletion begins just before the default silence is over, and must not take effect after
    /// the lease.
    #[test]
    fn a_deletion_ends_within_the_lease() {
        for lease_ms in [6000, 8000, 10_000, 90_000] {
            let silence = Millis(lease_ms * 2 / 3);
            assert!(silence + unlink_time_max(silence) < Millis(lease_ms), "{lease_ms}");
            assert!(unlink_time_max(silence) > Millis(1000), "{lease_ms}");
        }
    }

    /// Either clock may be off by a thousandth, so one thousandth is not enough of a margin.
    #[test]
    fn the_margin_covers_both_clocks() {
        assert!(is_certainly_shorter(Duration::from_millis(99_750), s(100)));
        assert!(!is_certainly_shorter(Duration::from_millis(99_850), s(100)));
    }

    /// The defaults are safe for every lease that servers have, down to the shortest one in a lab.
    #[test]
    fn defaults_are_safe() {
        for lease in [8, 10, 15, 30, 45, 60, 90, 120, 300] {
            Timing::new(s(lease), None, None, s(45)).check().unwrap();
        }
        let timing = Timing::new(s(90), None, None, s(45));
        assert_eq!((timing.silence, timing.probe_every, timing.stop), (s(60), s(10), s(10)));
    }

    /// What does not count as silence for a hand-over is not reported to sessions either, and
    /// leaves half of the tolerated time.
    #[test]
    fn silence_before_doubt() {
        let timing = Timing::new(s(90), None, None, s(45));
        assert!(!timing.is_silence(s(20)) && timing.is_silence(s(21)));
        assert!(timing.is_silence(timing.silence / 2));
    }

    /// Times with which a holder may still work when the server gives its lock away are refused,
    /// and the message says which.
    #[test]
    fn unsafe_times_are_refused() {
        let message = |timing: Timing| timing.check().unwrap_err().to_string();
        let slow = message(Timing::new(s(90), Some(s(85)), None, s(45)));
        assert!(slow.contains("96 s") && slow.contains("lease time is 90 s"), "{slow}");
        let short = message(Timing::new(s(5), None, None, s(45)));
        assert!(short.contains("raise the lease time"), "{short}");
        let peer = message(Timing::new(s(90), None, Some(s(10)), s(12)));
        assert!(peer.contains("--dead-after"), "{peer}");
    }

    /// Whatever a lease is shortened to, the times that follow are safe, or there are none.
    #[test]
    fn times_within_a_shorter_lease_are_safe() {
        for start in [Timing::new(s(90), None, None, s(45)), Timing::new(s(90), Some(s(83)), Some(s(5)), s(45))] {
            for lease in 0..=90 {
                match start.within(s(lease), start.stop) {
                    Some(timing) => timing.check().unwrap(),
                    None => assert!(s(lease) < start.stop + s(4), "{lease}"),
                }
            }
        }
    }
}
