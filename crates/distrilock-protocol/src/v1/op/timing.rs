//! `timing`: a client says how long its work may go on once it no longer hears the daemon, and so
//! asks for a *lock delay*: if its connection breaks, its locks are granted to nobody else until
//! that time is over (docs/concepts/safety.md).

use serde::{Deserialize, Serialize};

use super::hello::{Token, limited};
use super::{ParseError, RequestObject, missing};
use crate::limits::{KICK_AFTER_MS_MAX, TIMING_ADDRESS_BYTES_MAX};
use crate::v1::Text;

/// What a `timing` says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timing {
    /// The longest silence that the client tolerates, in milliseconds.
    pub silence_ms: u32,
    /// How long its program takes to stop, in milliseconds.
    pub stop_ms: u32,
    /// Its own end of a TCP connection, `IP:PORT`, or the Unix socket that it connected to,
    /// `unix:INODE:MTIME`. A client that says this closes its socket only when its work has
    /// stopped. On a [direct](TimingReply::direct) connection, the daemon can then skip the lock
    /// delay. If the reply to `hello` has `both_ends`, a space and the other end may follow
    /// `IP:PORT`.
    pub address: Option<String>,
}

impl Timing {
    /// A request with these fields.
    #[must_use]
    pub fn new(silence_ms: u32, stop_ms: u32, address: Option<String>) -> Self {
        Self { silence_ms, stop_ms, address }
    }

    /// Whether a client would use these times unchanged at a daemon whose reply to `hello` has this
    /// `dead_after_ms`. `lease` is that reply's `stop_ms` and `valid_ms_min`, which it has if the
    /// locks depend on a file server's lease. A daemon agrees to a `timing` only if this holds.
    #[must_use]
    pub fn fits(&self, dead_after_ms: u64, lease: Option<(u64, u64)>) -> bool {
        let stop_ms = u64::from(self.stop_ms);
        // The client must have stopped before the daemon gives it up, even if the rates of their
        // clocks differ by one part in a thousand. With a lease, the time that it needs beyond what
        // the daemon assumes may use up at most half of `valid_ms_min`. Both conditions mirror
        // `Timing::fit` in the client library, whose tests compare the two.
        u64::from(self.silence_ms) + stop_ms < dead_after_ms.saturating_mul(999) / 1001
            && lease.is_none_or(|(assumed_ms, valid_ms_min)| stop_ms <= assumed_ms.saturating_add(valid_ms_min / 2))
    }
}

/// The body of the reply to `timing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TimingReply {
    /// Whether the daemon sees the address that the client has named: no proxy is between them.
    pub direct: bool,
}

impl TimingReply {
    /// A reply with this field.
    #[must_use]
    pub fn new(direct: bool) -> Self {
        Self { direct }
    }
}

/// The reply to `timing`, with the session's stop key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyedTimingReply {
    /// The fields that every release sends.
    #[serde(flatten)]
    pub reply: TimingReply,
    /// The secret with which `stopped` ends this session from another connection.
    pub stop_key: Token,
    /// Whether the daemon accepts an acquire with `if_agreed` from now on. That needs times that
    /// [fit](Timing::fits), and a session that has said `hello` and was refused nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub agreed: bool,
}

impl KeyedTimingReply {
    /// A reply with these fields.
    #[must_use]
    pub fn new(direct: bool, stop_key: Token) -> Self {
        Self { reply: TimingReply::new(direct), stop_key, agreed: false }
    }
}

impl<'a> RequestObject<'a> {
    pub(super) fn timing(&mut self) -> Result<Timing, ParseError> {
        Ok(Timing {
            silence_ms: time("silence_ms", self.silence_ms.take())?,
            stop_ms: time("stop_ms", self.stop_ms.take())?,
            address: limited("address", self.address.take(), TIMING_ADDRESS_BYTES_MAX)?,
        })
    }

    pub(super) fn of_timing(timing: &'a Timing) -> Self {
        Self {
            silence_ms: Some(timing.silence_ms.into()),
            stop_ms: Some(timing.stop_ms.into()),
            address: timing.address.as_deref().map(Text::from),
            ..Self::new("timing")
        }
    }
}

/// A time of at most a day, which has to be there.
pub(super) fn time(member: &str, ms: Option<u64>) -> Result<u32, ParseError> {
    let ms = ms.ok_or_else(|| missing(member))?;
    let too_long = || ParseError::bad_request(format!("\"{member}\" is {ms}; it can be 0 to {KICK_AFTER_MS_MAX}"));
    u32::try_from(ms).ok().filter(|ms| *ms <= KICK_AFTER_MS_MAX).ok_or_else(too_long)
}
