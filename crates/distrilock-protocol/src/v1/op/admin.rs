//! The administrator's ops: `kick` ends the sessions of others, and `drain` makes the daemon grant
//! nothing new.

use serde::{Deserialize, Serialize};

use super::hello::limited;
use super::timing::time;
use super::{Op, ParseError, RequestObject, missing, name};
use crate::ids::SessionId;
use crate::limits::{KICK_REASON_BYTES_MAX, MEMBER_BYTES_MAX};
use crate::name::LockName;
use crate::v1::Text;

/// What a `kick` asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kick {
    /// Whose session ends.
    pub whom: Whom,
    /// Why: the session, the journal and the history are told. It is not empty.
    pub reason: String,
    /// How long the session has to stop its work before it ends and its locks are free, in
    /// milliseconds. With `None`, it has [`KICK_AFTER_MS`](crate::limits::KICK_AFTER_MS) or the
    /// stop time of its own `timing`, whichever is longer, and one that cannot be reached has until
    /// its own deadline first. The daemon's lock delay limits both extensions.
    pub after_ms: Option<u32>,
}

/// Whom a `kick` means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whom {
    /// One session.
    Session(SessionId),
    /// The sessions that hold a lock through this daemon. If the lock is closed because a daemon
    /// has crashed, a kick with an `after_ms` of 0 ends only that delay, and no session.
    Holders(LockName),
    /// The session that has this member of a pool through this daemon.
    Member(LockName, String),
}

/// The body of the reply to `kick`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KickReply {
    /// The fields that daemons of every release send.
    #[serde(flatten)]
    pub kicked: Kicked,
    /// After how many milliseconds the locks are free at the latest, if that may be later than
    /// `after_ms`: a holder that cannot be reached has until its own deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_ms_max: Option<u64>,
    /// Whether the kick's `after_ms` may be over before a holder that cannot be reached has
    /// stopped. The next holder could then overlap with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_overlap: bool,
    /// Those of the listed sessions that enclose a job, as that of `distrilock run` does. Daemons
    /// up to 0.8 do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enclosing: Option<Vec<String>>,
}

impl KickReply {
    /// A reply with these fields.
    #[must_use]
    pub fn new(kicked: Kicked, after_ms_max: Option<u64>, may_overlap: bool) -> Self {
        Self { kicked, after_ms_max, may_overlap, enclosing: None }
    }
}

/// Whom a `kick` has told, and how long they have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kicked {
    /// The sessions that were told.
    pub sessions: Vec<String>,
    /// How many were told, if more were than are listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions_total: Option<usize>,
    /// How many milliseconds they have to stop; if their times differ, the longest.
    pub after_ms: u64,
}

/// The body of the reply to `drain`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drained {
    /// Whether the daemon grants nothing new.
    pub draining: bool,
    /// How many locks are still held through it.
    pub locks: usize,
}

impl<'a> RequestObject<'a> {
    pub(super) fn drain(&mut self) -> Op {
        // An `end` beside `summary` is left over, and the request is refused for that.
        if self.summary.take() == Some(true) {
            return Op::DrainSummary;
        }
        Op::Drain { end: self.end.take().unwrap_or_default() }
    }

    pub(super) fn kick(&mut self) -> Result<Kick, ParseError> {
        let bad = ParseError::bad_request;
        let whom = match (self.session.take(), self.lock.take()) {
            (Some(Text(session)), None) => {
                let wrong = || bad("\"session\" is no session; they are called s-1, s-2a, and so on".into());
                Whom::Session(session.parse().map_err(|_| wrong())?)
            }
            (None, Some(Text(lock))) => match limited("member", self.member.take(), MEMBER_BYTES_MAX)? {
                Some(member) => Whom::Member(name(&lock)?, member),
                None => Whom::Holders(name(&lock)?),
            },
            // `missing` adds the outer quotes: the member "session" or "lock" is missing.
            (None, None) => return Err(missing("session\" or \"lock")),
            (Some(_), Some(_)) => return Err(bad("a kick has either \"session\" or \"lock\"".into())),
        };
        let reason = limited("reason", self.reason.take(), KICK_REASON_BYTES_MAX)?;
        let reason = reason.filter(|reason| !reason.trim().is_empty()).ok_or_else(|| missing("reason"))?;
        let after_ms = self.after_ms.take().map(|after_ms| time("after_ms", Some(after_ms))).transpose()?;
        Ok(Kick { whom, reason, after_ms })
    }

    pub(super) fn of_kick(kick: &'a Kick) -> Self {
        let (session, lock, member) = match &kick.whom {
            Whom::Session(session) => (Some(Text::from(session.to_string())), None, None),
            Whom::Holders(lock) => (None, Some(Text::from(lock.as_str())), None),
            Whom::Member(pool, member) => (None, Some(Text::from(pool.as_str())), Some(Text::from(member.as_str()))),
        };
        let reason = Some(Text::from(kick.reason.as_str()));
        Self { session, lock, member, reason, after_ms: kick.after_ms.map(u64::from), ..Self::new("kick") }
    }
}
