//! [`Effect`]: everything that the engine can ask its caller to do.

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;

use super::answer::Answer;
use super::file_op::FileOp;
use super::input::Withdrawal;
use super::queue_head::QueueHead;
use super::timer::Timer;
use crate::claim::Claim;
use crate::time::{Millis, Moment};

/// Something that the engine asks its caller to do. The engine does no I/O itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<F> {
    /// Carry out a file operation; it completes with [`Input::Done`].
    ///
    /// [`Input::Done`]: crate::Input::Done
    File {
        /// The name.
        name: LockName,
        /// The operation.
        op: FileOp,
        /// The name's open file, if there is one.
        file: Option<F>,
    },
    /// Answer a request.
    Answer {
        /// The name that it was about.
        name: LockName,
        /// The session that asked.
        session: SessionId,
        /// Its request.
        request: RequestId,
        /// The answer.
        answer: Answer,
    },
    /// Tell a session that it has lost a lock.
    Lost {
        /// The name.
        name: LockName,
        /// The session that held it.
        session: SessionId,
        /// Why the lock is lost, as a message for the client.
        reason: &'static str,
    },
    /// Tell a session that a lock it holds is in doubt, or is no longer in doubt.
    Doubt {
        /// The name.
        name: LockName,
        /// The session that holds it.
        session: SessionId,
        /// For how much longer the lock is certain to be held. `None` means that the doubt is over.
        valid_for: Option<Millis>,
    },
    /// Record a grant, or the end of a hold or a wait, in the metrics and the history.
    Event {
        /// The name.
        name: LockName,
        /// The session, and what it held or wanted.
        claim: Claim,
        /// What happened.
        event: LockEvent,
    },
    /// A try has shown that another process holds a name that sessions wait for: other daemons have
    /// to know of the waiter, to wake this one.
    Contended(LockName),
    /// The first waiter for a name has changed; `None` means that nobody waits any more. Tell the
    /// other daemons, so that their later requests let it go first
    /// ([`Config::emits_heads`](crate::Config)).
    QueueHead(LockName, Option<QueueHead>),
    /// Like [`Self::QueueHead`], for one of a pool's queues. Each member and each bucket of members
    /// has a queue, which this number identifies.
    MemberHead(LockName, u32, Option<QueueHead>),
    /// Send [`Input::Elapsed`] after this delay.
    ///
    /// [`Input::Elapsed`]: crate::Input::Elapsed
    Arm(Timer, Millis),
}

/// Something that happened to a session and a name, and how long it took
/// ([`Config::emits_events`](crate::Config)).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockEvent {
    /// The session was granted the lock.
    Granted {
        /// How long it had waited.
        waited: Millis,
    },
    /// The session holds the lock no longer.
    Ended {
        /// How long it held the lock.
        held_for: Millis,
        /// How long it had waited for it.
        waited: Millis,
        /// How that ended.
        end: HoldEnd,
    },
    /// The session waits no longer, without a grant.
    GaveUp {
        /// How long it waited.
        waited: Millis,
        /// Why it ended.
        why: WaitEnd,
    },
}

impl LockEvent {
    pub(crate) fn granted(holder: &Claim) -> Self {
        Self::Granted { waited: holder.waited }
    }

    pub(crate) fn ended(holder: &Claim, now: Moment, end: HoldEnd) -> Self {
        Self::Ended { held_for: now.since(holder.since), waited: holder.waited, end }
    }
}

/// How a hold has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HoldEnd {
    /// It released the lock.
    Released,
    /// The session ended.
    SessionEnded,
    /// The lock is lost, for this reason.
    Lost(&'static str),
}

/// How a wait ended without a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WaitEnd {
    /// Its timeout has expired.
    TimedOut,
    /// Its session cancelled it.
    Cancelled,
    /// It was part of a deadlock.
    Deadlock,
    /// Its session ended.
    SessionEnded,
    /// The daemon grants nothing new to its session.
    Closing,
}

impl From<&Withdrawal> for WaitEnd {
    fn from(why: &Withdrawal) -> Self {
        match why {
            Withdrawal::Cancelled => Self::Cancelled,
            Withdrawal::TimedOut => Self::TimedOut,
            Withdrawal::Deadlock(..) => Self::Deadlock,
            Withdrawal::Closing => Self::Closing,
        }
    }
}
