//! [`Revocation`]: why a session has to end, and until when it keeps its locks.

use std::fmt;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::base::clock::now_ms;

/// The times of a client that has asked for a lock delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientTiming {
    /// The longest silence that it tolerates, in milliseconds.
    pub silence_ms: u32,
    /// How long its program takes to stop, in milliseconds.
    pub stop_ms: u32,
    /// No proxy is in between, and the client closes only when its work has stopped.
    pub is_direct: bool,
    /// The client has named an address, and the daemon sees a different one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_proxied: bool,
    /// When its last bytes arrived, on the clock that all processes share. It counts the silence
    /// from a request that it sent no later.
    pub heard_ms: u64,
    /// The lock delay that it has been granted at most, in milliseconds. It is 0 in a hand-over
    /// from a release up to 0.5.
    #[serde(default)]
    pub delay_max_ms: u64,
}

impl ClientTiming {
    /// How long its work may go on after the daemon last heard it, if it takes `stop_ms` to stop.
    /// The rate of each clock may be off by 0.1 % (docs/internals/mechanisms.md, "Timing").
    #[must_use]
    pub(crate) fn delay_ms(&self, stop_ms: u64) -> u64 {
        let ms = u64::from(self.silence_ms) + stop_ms;
        ms + ms.div_ceil(500)
    }

    /// When it has stopped at the latest, if nothing reaches it any more.
    #[must_use]
    pub(crate) fn stopped_at_ms(&self, stop_ms: u64) -> u64 {
        self.heard_ms + self.delay_ms(stop_ms)
    }
}

/// Why a session has to end, as far as that decides how long it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// Somebody has named a time, which counts whatever the holder needs. Earlier releases know
    /// nothing else.
    #[default]
    NamedTime,
    /// A kick without a time, or an access rule: the holder gets its stop time at least.
    Order,
    /// A newer request replaces one of the session, which has named its stop time itself.
    Replacement,
    /// The daemon stops.
    Stop,
    /// The connection is gone, and the client cannot be told.
    Connection,
}

/// The end of a session. The session has some time to stop its work, and keeps its locks until
/// then. Moments are in milliseconds on the clock that all processes share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revocation {
    /// Who has ordered it.
    pub by: String,
    /// Why.
    pub reason: String,
    /// When the session ends, as its client is told.
    until_ms: u64,
    /// Whether a newer request replaces one of the session.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// What decides how long the session has.
    #[serde(default)]
    pub cause: Cause,
    /// A kick or a stop has come on top of a replacement, which is therefore extended no more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_final: bool,
    /// How long the client may take to stop, from when it learns of this.
    #[serde(default)]
    stop_ms: u64,
    /// When it has stopped even if it never learns of this; 0 if nobody waits for that.
    #[serde(default)]
    stopped_ms: u64,
    /// The proxy or NAT that the broken connection came through.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
    /// It may take back time that an earlier revocation has given. That is decided when it arrives,
    /// so it is not handed over.
    #[serde(skip)]
    overrules: bool,
}

impl Revocation {
    /// The end of a session, that many milliseconds from now.
    #[must_use]
    pub(crate) fn new(cause: Cause, by: String, reason: String, after_ms: u64) -> Self {
        let (until_ms, replaced) = (now_ms().saturating_add(after_ms), cause == Cause::Replacement);
        Self {
            by,
            reason,
            until_ms,
            replaced,
            cause,
            is_final: false,
            stop_ms: after_ms,
            stopped_ms: 0,
            proxy: None,
            overrules: false,
        }
    }

    /// The same, but able to end an earlier revocation sooner. That is for a kick, and for the
    /// holder's own word that it has stopped.
    #[must_use]
    pub(crate) fn overruling(self) -> Self {
        Self { overrules: true, ..self }
    }

    /// Whether it takes the place of an earlier one. The client may rely on the time that it was
    /// told, so nothing that happens by itself shortens it.
    #[must_use]
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.overrules && self.end_ms() < earlier.end_ms()
    }

    /// One that nobody has ordered.
    #[must_use]
    pub(crate) fn of_daemon(cause: Cause, reason: &str, after_ms: u64) -> Self {
        Self::new(cause, "the daemon".into(), reason.into(), after_ms)
    }

    /// Extends the times for a client, which may not be reached, and then works until its own
    /// deadline. That is waited for up to `delay_max_ms`, or the delay that it has been granted.
    #[must_use]
    pub(crate) fn fitted(&self, timing: Option<ClientTiming>, delay_max_ms: u64) -> Self {
        let mut fitted = self.clone();
        let Some(timing) = timing.filter(|_| self.cause != Cause::NamedTime) else { return fitted };
        let delay_max_ms = delay_max_ms.max(timing.delay_max_ms);
        if self.cause == Cause::Order {
            fitted.stop_ms = self.stop_ms.max(u64::from(timing.stop_ms).min(delay_max_ms));
            fitted.until_ms += fitted.stop_ms - self.stop_ms;
        }
        fitted.stopped_ms = timing.stopped_at_ms(fitted.stop_ms).min(now_ms() + delay_max_ms);
        fitted
    }

    /// Returns the revocation as it stands once the client has said that it is stopping.
    #[must_use]
    pub(crate) fn acknowledged(&self) -> Self {
        Self { stopped_ms: self.stopped_ms.min(now_ms() + self.stop_ms), ..self.clone() }
    }

    /// When the session ends, as its client is told.
    #[must_use]
    pub(crate) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    /// How long the client is told that it still has, in milliseconds.
    #[must_use]
    pub(crate) fn left_ms(&self) -> u64 {
        self.until_ms.saturating_sub(now_ms())
    }

    /// Whether the holder may put the end off. Nobody has asked for a newer job to start beside an
    /// older one, so a replacement waits for work that cannot be killed.
    #[must_use]
    pub(crate) fn may_be_extended(&self) -> bool {
        self.cause == Cause::Replacement && !self.is_final
    }

    /// Returns the revocation as it stands once the client has said that its work still goes on.
    /// It then has as long as if its connection had broken just now.
    #[must_use]
    pub(crate) fn extended(&self, timing: Option<ClientTiming>) -> Self {
        let mut extended = self.clone();
        if self.may_be_extended() {
            let more_ms = timing.map_or(self.stop_ms, |timing| timing.delay_ms(self.stop_ms));
            extended.stopped_ms = now_ms() + more_ms;
        }
        extended
    }

    /// The same, but its holder can put the end off no more.
    #[must_use]
    pub(crate) fn made_final(&self) -> Self {
        Self { is_final: true, ..self.clone() }
    }

    /// How long the client had when it began, in milliseconds.
    #[must_use]
    pub(crate) fn stop_ms(&self) -> u64 {
        self.stop_ms
    }

    /// When the session ends.
    #[must_use]
    pub(crate) fn end_ms(&self) -> u64 {
        self.until_ms.max(self.stopped_ms)
    }

    /// When the session ends, as an `Instant`. Calls may differ by up to a millisecond.
    #[must_use]
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.end_ms().saturating_sub(now_ms()))
    }
}

impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ended the session: {}", self.by, self.reason)
    }
}

/// Why a session keeps its locks although its work has to stop, and until when at the latest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Delay {
    /// Why.
    pub cause: DelayCause,
    /// In milliseconds on the clock that all processes share.
    pub until_ms: u64,
    /// The proxy or NAT that the broken connection came through.
    pub proxy: Option<String>,
}

/// Why a session's locks are delayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DelayCause {
    /// Its connection broke.
    Connection,
    /// It has been told to stop.
    Revoked,
}

impl From<&Revocation> for Delay {
    fn from(revocation: &Revocation) -> Self {
        let cause = if revocation.cause == Cause::Connection { DelayCause::Connection } else { DelayCause::Revoked };
        Self { cause, until_ms: revocation.end_ms(), proxy: revocation.proxy.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Within how many seconds from now the session ends.
    fn seconds(revocation: &Revocation) -> u64 {
        revocation.end_ms().saturating_sub(revocation.until_ms - revocation.stop_ms).div_ceil(10_000) * 10
    }

    /// A holder that may be unreachable has until its own deadline, unless somebody has named a
    /// time, it has acknowledged, or the daemon's limit is shorter.
    #[test]
    fn an_unreachable_holder_has_until_its_own_deadline() {
        let timing = ClientTiming {
            silence_ms: 200_000,
            stop_ms: 45_000,
            is_direct: false,
            is_proxied: false,
            heard_ms: now_ms(),
            delay_max_ms: 0,
        };
        let fitted = |cause, max_ms| Revocation::of_daemon(cause, "", 5_000).fitted(Some(timing), max_ms);
        assert_eq!(seconds(&fitted(Cause::NamedTime, 900_000)), 10);
        assert_eq!(seconds(&fitted(Cause::Order, 900_000)), 250);
        assert_eq!(seconds(&fitted(Cause::Order, 900_000).acknowledged()), 50);
        assert_eq!(seconds(&fitted(Cause::Order, 95_000)), 100);
        assert_eq!(seconds(&fitted(Cause::Order, 0)), 10);
        assert_eq!(seconds(&fitted(Cause::Replacement, 900_000)), 210);
        assert_eq!(seconds(&Revocation::of_daemon(Cause::Order, "", 5_000).fitted(None, 900_000)), 10);
    }
}
