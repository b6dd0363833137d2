//! [`Answer`]: what the engine replies to a request.

use distrilock_protocol::pool::Taken;
use distrilock_protocol::want::Mode;

use super::input::{DeadlockKind, Withdrawal};
use crate::claim::{Claim, View};
use crate::fault::Fault;
use crate::time::Millis;

/// The engine's answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The session holds the lock.
    Granted {
        /// The mode in which it holds the lock.
        mode: Mode,
        /// Whether it held it before it asked.
        already: bool,
        /// Which slots it has.
        slots: Taken,
        /// Its fence, if it asked for one.
        fence: Option<u64>,
    },
    /// Another session of this daemon holds the name or waits for it. The claim is that of a
    /// holder, if there is one.
    BusyHere(Option<Claim>),
    /// Another process holds the name.
    BusyElsewhere,
    /// The limit of requests that wait for the name, or of questions about it, is reached.
    QueueFull,
    /// The session holds the lock in another mode, or holds another number of its slots.
    Mismatch,
    /// The pool cannot grant the request even if nobody holds any of it; the text says why.
    Misfit(Box<str>),
    /// The name is held in a mode, or with a number of slots, that does not go with the request.
    Disagrees {
        /// How it is held.
        held: Mode,
        /// How the request wanted it.
        asked: Mode,
    },
    /// The request is part of a deadlock, which the text describes.
    Deadlock(Box<str>, DeadlockKind),
    /// The wait was cancelled.
    Cancelled,
    /// The wait took too long.
    TimedOut,
    /// The daemon is stopping, or grants nothing new to this session.
    Closing,
    /// The session has released the lock.
    Released {
        /// Whether somebody had removed the lock file while it was held.
        file_gone: bool,
    },
    /// The session does not hold the lock.
    NotHeld {
        /// Whether another session of this daemon does.
        by_another: bool,
    },
    /// The session's lock is *real*: a file operation has just shown that it is still held.
    Real,
    /// Like [`Self::Real`], for a lock with slots or a fence.
    RealWith {
        /// Which slots it has.
        slots: Taken,
        /// The fence of its grant.
        fence: Option<u64>,
    },
    /// The session's lock is real. The value is the age of the name's stamp, if it has one.
    Stamped(Option<Millis>),
    /// The session's lock has turned out to be lost, for this reason. It is no holder any more.
    Lost(&'static str),
    /// The answer to a peek: who holds the name, and who waits for it.
    Peeked(View),
    /// The system failed the operation.
    Storage(Fault),
}

impl Answer {
    pub(crate) fn granted(holder: &Claim) -> Self {
        Self::Granted { mode: holder.mode(), already: false, slots: holder.slots.clone(), fence: holder.fence }
    }

    pub(crate) fn granted_again(holder: &Claim) -> Self {
        Self::Granted { mode: holder.mode(), already: true, slots: holder.slots.clone(), fence: holder.fence }
    }

    pub(crate) fn real(holder: &Claim) -> Self {
        let is_plain = holder.slots.count() == 0 && holder.fence.is_none();
        if is_plain { Self::Real } else { Self::RealWith { slots: holder.slots.clone(), fence: holder.fence } }
    }
}

impl From<Withdrawal> for Answer {
    fn from(why: Withdrawal) -> Self {
        match why {
            Withdrawal::Cancelled => Self::Cancelled,
            Withdrawal::TimedOut => Self::TimedOut,
            Withdrawal::Deadlock(cycle, kind) => Self::Deadlock(cycle, kind),
            Withdrawal::Closing => Self::Closing,
        }
    }
}
