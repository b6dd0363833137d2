//! What goes into the engine and what comes out of it.

use std::sync::Arc;

use distrilock_protocol::ids::{RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::pool::{Labels, Taken};
use distrilock_protocol::want::{Mode, Run, Want};

use crate::admission::{Admission, Pass};
pub(crate) use crate::asker::Asker;
use crate::claim::{Claim, View};
use crate::fault::Fault;
use crate::pool::Pools;

/// A request about a name: who asks, and about which name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Asked {
    /// The name.
    pub name: LockName,
    /// The session.
    pub session: SessionId,
    /// Its request.
    pub request: RequestId,
}

impl Asked {
    pub(crate) fn asker(&self) -> Asker {
        Asker { session: self.session, request: self.request }
    }
}

/// What the engine takes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<F> {
    /// A session wants a name.
    Acquire {
        /// Who, and which name.
        asked: Asked,
        /// How much of it.
        want: Want,
        /// Whether the request queues if it cannot be granted at once.
        wait: bool,
    },
    /// A session wants certain members of a pool, or a name that has reservations.
    AcquireWith {
        /// Who, and which name.
        asked: Asked,
        /// How much of it.
        want: Want,
        /// Whether the request queues if it cannot be granted at once.
        wait: bool,
        /// The request's `where`.
        labels: Labels,
        /// What the reservations allow it.
        pass: Option<Box<Pass>>,
    },
    /// What the reservations of a name allow a session's request from now on.
    Pass(LockName, SessionId, Pass),
    /// The take in flight has found that other processes hold these places.
    HeldElsewhere(LockName, Vec<u32>),
    /// Another daemon says that it has released a member that belongs to this queue.
    MemberHint(LockName, u32),
    /// The pools that the settings have from now on.
    Pools(Arc<Pools>),
    /// A session gives a name back.
    Release(Asked),
    /// A session gives a name back, and wants to know whether somebody deleted the file in the
    /// meantime.
    ReleaseAndLook(Asked),
    /// A session asks whether its lock is real.
    Verify(Asked),
    /// The request that has reserved a name for a session is granted: its hold begins now.
    Confirm {
        /// The name.
        name: LockName,
        /// The session.
        session: SessionId,
    },
    /// A session asks for the stamp of a name that it holds, or writes it.
    Stamp {
        /// Who, and which name.
        asked: Asked,
        /// What the stamp is to say; `None`: only read it.
        run: Option<Run>,
    },
    /// A session asks who holds a name.
    Peek(Asked),
    /// A waiting request ends without a grant; no effect if it does not wait (any more).
    Withdraw {
        /// The waiting request.
        asked: Asked,
        /// Why it ends.
        why: Withdrawal,
    },
    /// A waiting request counts as one that came at this time, since it replaces one that did; no
    /// effect if it came earlier, or does not wait (any more).
    Advance {
        /// The waiting request.
        asked: Asked,
        /// The time, as [`Input::Now`] says it.
        since_ms: u64,
    },
    /// A waiting request joins the hold of an enclosing session, and so goes before all others; no
    /// effect if it does not wait (any more).
    Promote(Asked),
    /// A session has ended: everything it holds, waits for or asks about this name goes,
    /// unanswered.
    Leave {
        /// The name.
        name: LockName,
        /// The session that ended.
        session: SessionId,
    },
    /// The file operation of a name is complete.
    Done {
        /// The name.
        name: LockName,
        /// The file, if it is still open.
        file: Option<F>,
        /// What came of it.
        outcome: Outcome,
        /// Whether the closed file may be left behind: then this daemon has to delete it, unless
        /// somebody wants the name first.
        leaves_file: bool,
    },
    /// The file operation of a name does not come back in time: every request that waits for it is
    /// refused with this fault. The operation is still under way, and completes some day.
    Stalled {
        /// The name.
        name: LockName,
        /// The answer to the requests that wait for it.
        fault: Fault,
    },
    /// Find out whether the lock on a name is real, although nobody asks; no effect if nobody holds
    /// it.
    Probe(LockName),
    /// The storage is silent: tell every holder that its lock is certain for only this many more
    /// milliseconds.
    Suspect(u64),
    /// The storage answers again: tell every holder that its lock is held.
    Trust,
    /// The storage was silent for too long: every lock counts as lost. If the storage turns out to
    /// have kept one, it is not given up before its holders have had the time to stop.
    Silence {
        /// Why the locks are lost, for their holders.
        reason: &'static str,
        /// How long it may take until all of them have stopped, in milliseconds.
        stop_ms: u64,
    },
    /// A timer that was armed has run out. A late or repeated one is a no-op.
    Elapsed(Timer),
    /// Another daemon says that it has released a name. That is not believed: if somebody waits for
    /// the name, it is tried.
    Hint(LockName),
    /// Who waits for a name at other daemons, if anybody does: those here that came later defer.
    /// No effect unless requests here want the name.
    RemoteWaiter(LockName, Option<RemoteWaiter>),
    /// Who waits at other daemons in these queues of a pool.
    RemoteMembers(LockName, Vec<(u32, Option<RemoteWaiter>)>),
    /// What the settings of a name allow; no effect if nothing else is known of the name.
    Admission(LockName, Admission),
    /// Another daemon is gone: the names that are tried rarely are tried now.
    HintAll,
    /// The name's holder is a daemon that is going to send a wake-up. Until the next hint, the name
    /// is tried only every [`FALLBACK_MS`](crate::limits::FALLBACK_MS).
    ExpectHint(LockName),
    /// What the clock shows, in milliseconds; copied into [`Claim`]s.
    Now(u64),
    /// Descriptors are short: the file that has been idle longest goes.
    Shed,
    /// The daemon stops: waiting requests are refused, nothing is granted any more, idle files go,
    /// and the others go as soon as they are released.
    Drain,
}

impl<F> Input<F> {
    /// A session wants a name; of a pool, members with these labels.
    #[must_use]
    pub fn acquire(asked: Asked, want: Want, wait: bool, labels: Labels) -> Self {
        if labels.is_empty() {
            Self::Acquire { asked, want, wait }
        } else {
            Self::AcquireWith { asked, want, wait, labels, pass: None }
        }
    }
}

/// How far ahead the requests of a queue are, by their [`rank`](distrilock_protocol::want::rank).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Ranks {
    /// The first one.
    pub first: i64,
    /// The first one that does not want the name shared.
    pub unshared: Option<i64>,
}

impl Ranks {
    /// The first one that a later request has to wait for: shared ones enter together.
    #[must_use]
    pub fn in_the_way(self, shares: bool) -> Option<i64> {
        if shares { self.unshared } else { Some(self.first) }
    }

    /// Those of both queues together.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), unshared: self.unshared.into_iter().chain(other.unshared).min() }
    }
}

/// The first request that waits for a name at this daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct QueueHead {
    /// How far ahead it is, and those behind it.
    pub ranks: Ranks,
    /// Whether it wants the name shared.
    pub shares: bool,
    /// When it came.
    pub since_ms: u64,
}

/// The first request that waits for a name at other daemons, as far as they have said so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RemoteWaiter {
    /// How far ahead it is, and those behind it, on this daemon's clock.
    pub ranks: Ranks,
    /// By how much waiters here may overtake it right after one whose turn it was: passing a name
    /// to another daemon costs more than a short hold.
    pub slack_ms: u16,
    /// When this counts no longer.
    pub until_ms: u64,
}

/// Why a waiting request ends without a grant.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Withdrawal {
    /// Its session asked for it.
    Cancelled,
    /// Its time ran out.
    TimedOut,
    /// It waits for sessions that wait for its own; the text says which.
    Deadlock(Box<str>),
    /// The daemon grants nothing new to its session.
    Closing,
}

impl From<Withdrawal> for Answer {
    fn from(why: Withdrawal) -> Self {
        match why {
            Withdrawal::Cancelled => Self::Cancelled,
            Withdrawal::TimedOut => Self::TimedOut,
            Withdrawal::Deadlock(cycle) => Self::Deadlock(cycle),
            Withdrawal::Closing => Self::Closing,
        }
    }
}

/// An operation on a lock file; [`steps`](crate::steps) has the calls that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileOp {
    /// Lock the file that the name means now, in this mode. The given file may be locked already,
    /// and there may be none.
    Try(Mode),
    /// Try again, only for requests that wait: a refusal answers nobody, and is not checked a
    /// second time.
    Retry(Mode),
    /// A try that also takes a fence.
    TryFence(Mode),
    /// Take slots of the file that the name means now. If it `joins`, the file has slots of
    /// sessions already, and keeps them; otherwise any lock that the given file has is released
    /// first.
    Take {
        /// How many slots there are.
        of: u16,
        /// How many of them to take.
        take: u16,
        /// Whether sessions hold slots through the file.
        joins: bool,
        /// Whether to take a fence as well.
        fence: bool,
    },
    /// Take what [`Engine::plan`](crate::Engine::plan) chooses from a pool, by the steps of
    /// [`FileOp::Take`].
    TakeFromPool {
        /// Whether sessions hold a part of the pool through the file.
        joins: bool,
        /// Whether to take a fence as well.
        fence: bool,
        /// Whether the pool is so large that the calls can take many milliseconds.
        is_long: bool,
    },
    /// Give slots back; the file keeps others.
    Give {
        /// How many slots there are.
        of: u16,
        /// The place of the first one to give back.
        first: u32,
        /// How many to give back.
        count: u32,
    },
    /// Find out whether the lock that the file has in this mode is real.
    Probe(Mode),
    /// A probe that also takes a fence, if the lock is real.
    ProbeFence(Mode),
    /// A probe that also reads the stamp of the name for this session, or makes it say this, if the
    /// lock is real.
    Stamp(Mode, SessionId, Option<Run>),
    /// Unlock the file and keep it open.
    Unlock,
    /// Unlock the file, keep it open, and find out whether somebody had deleted it.
    UnlockAndLook,
    /// Remove the file if nobody else locks it; unlock and close it.
    Retire,
    /// Find out whether another process locks the file; take no lock.
    Peek,
    /// Find out how other processes have the open file, for requests that wait behind another one;
    /// take no lock.
    Look,
}

impl FileOp {
    /// Whether it may lock the file for requests that want the name.
    #[must_use]
    pub fn tries(self) -> bool {
        matches!(self, Self::Try(_) | Self::Retry(_) | Self::TryFence(_)) || self.slots().is_some()
    }

    /// For a take: how many slots there are, and how many to take. A lock file records a pool as
    /// zero slots.
    #[must_use]
    pub fn slots(self) -> Option<(u16, u16)> {
        match self {
            Self::Take { of, take, .. } => Some((of, take)),
            Self::TakeFromPool { .. } => Some((0, 0)),
            _ => None,
        }
    }

    /// Whether it is a take that keeps what sessions already hold through the file.
    #[must_use]
    pub fn joins(self) -> bool {
        matches!(self, Self::Take { joins: true, .. } | Self::TakeFromPool { joins: true, .. })
    }

    pub(crate) fn takes_fence(self) -> bool {
        matches!(self, Self::TryFence(_) | Self::ProbeFence(_))
            || matches!(self, Self::Take { fence: true, .. } | Self::TakeFromPool { fence: true, .. })
    }

    /// Whether it takes a fence, and therefore waits for the disk and for other processes that take
    /// one; or opens the file of a stamp; or makes many calls.
    #[must_use]
    pub fn may_wait(self) -> bool {
        self.takes_fence() || matches!(self, Self::Stamp(..) | Self::TakeFromPool { is_long: true, .. })
    }
}

/// What came of a file operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Try: the name's file is locked in the requested mode.
    Locked,
    /// Try: another process holds the name; the given file is unlocked.
    Refused,
    /// Try: nobody holds the name, but a process that is about to delete the file is in the way;
    /// the given file is unlocked.
    Disturbed,
    /// Try or probe with a fence: locked, or real; and the fence, or why there is none.
    Fenced(Result<u64, Fault>),
    /// Stamp: the lock is real; and how old the stamp is in milliseconds, if there is one, or why
    /// that is unknown.
    Stamped(Result<Option<u64>, Fault>),
    /// Take: these slots are locked; and the fence, or why there is none.
    Taken {
        /// As many as were asked for.
        slots: Taken,
        /// The fence, if one was asked for.
        fence: Option<Result<u64, Fault>>,
    },
    /// Try, take: another process has the name in a mode that does not go with this one. If the
    /// take joined, the file has what it had before; otherwise it has no lock.
    Disagrees(Mode),
    /// Give: the slots are free.
    Given,
    /// Probe: the lock is real.
    Real,
    /// Probe, or a take that joins: the lock is gone, or no longer protects anything.
    Lost(&'static str),
    /// Unlock, Retire: the daemon has no lock on the file any more.
    Unlocked {
        /// Whether somebody had removed it while it was locked.
        file_gone: bool,
    },
    /// Peek: whether another process locks the file.
    Peeked {
        /// Whether it does.
        locked: bool,
    },
    /// Look: in which mode, or with how many slots, another process has the name, if one has.
    Seen(Option<Mode>),
    /// The system failed the operation; a try leaves no lock behind.
    Failed(Fault),
}

/// A timer of the engine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// Contended names are due for another try.
    Retry,
    /// Contended names that have not moved for long are due for another try.
    Recheck,
    /// Try the names for which a wake-up is expected.
    Fallback,
    /// Idle files grow older.
    Linger,
    /// Those who have lost their locks in a silence have stopped.
    Stopped,
    /// What was said of a [`RemoteWaiter`] for this name may have run out.
    RemoteWaiter(LockName),
    /// A pool has work left: waiters to check against new settings, or news for other daemons.
    Pool(LockName),
    /// Waiters that a pool cannot serve may have had their time.
    Misfit(LockName),
    /// This try for a pool has waited long enough for a waiter at another daemon.
    DeferredTry(LockName, SessionId, RequestId),
    /// The daemon's turn with this name ends, or it has left the name alone for long enough.
    Quantum(LockName),
    /// Another process was in the way of a fence for this name: it is time to try again.
    Fence(LockName),
    /// A file of this name that was left behind is due to be deleted. Several daemons may have left
    /// it at the same moment, so whoever sends [`Input::Elapsed`] adds a random time to this one.
    Delete(LockName),
}

/// What the engine wants done.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<F> {
    /// Carry out a file operation; it completes with [`Input::Done`].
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
        /// Why.
        reason: &'static str,
    },
    /// Tell a session that a lock it holds is in doubt, or is no longer in doubt.
    Doubt {
        /// The name.
        name: LockName,
        /// The session that holds it.
        session: SessionId,
        /// How many milliseconds it is certain for; `None`: the doubt is over.
        valid_ms: Option<u64>,
    },
    /// Something for counts and for the history of a name, which nobody has to answer.
    Past {
        /// The name.
        name: LockName,
        /// Who held how much of the lock, or wanted it.
        claim: Claim,
        /// What happened.
        past: Past,
    },
    /// A try has shown that another process holds a name that sessions wait for: other daemons have
    /// to know of the waiter, to wake this one.
    Contended(LockName),
    /// Another request is the first that waits for a name, or none does: other daemons may be told
    /// ([`Config::tells_heads`](crate::Config)).
    QueueHead(LockName, Option<QueueHead>),
    /// Another request is the first in this queue of a pool, or none is.
    MemberHead(LockName, u32, Option<QueueHead>),
    /// Send [`Input::Elapsed`] after this many milliseconds.
    Arm(Timer, u64),
}

/// Something that happened to a session and a name, and how long it took
/// ([`Config::tells_past`](crate::Config)).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Past {
    /// The session was granted the lock.
    Granted {
        /// How long it had waited.
        waited_ms: u64,
    },
    /// The session holds the lock no longer.
    Ended {
        /// How long it held the lock.
        held_ms: u64,
        /// How long it had waited for it.
        waited_ms: u64,
        /// How that ended.
        end: HoldEnd,
    },
    /// The session waits no longer, without a grant.
    GaveUp {
        /// How long it waited.
        waited_ms: u64,
        /// Why it ended.
        why: WaitEnd,
    },
}

impl Past {
    /// A session was granted a lock.
    pub(crate) fn granted(holder: &Claim) -> Self {
        Self::Granted { waited_ms: holder.waited_ms }
    }

    /// A session holds a lock no longer.
    pub(crate) fn ended(holder: &Claim, now_ms: u64, end: HoldEnd) -> Self {
        Self::Ended { held_ms: now_ms.saturating_sub(holder.since_ms), waited_ms: holder.waited_ms, end }
    }
}

/// How a session came not to hold a lock any more.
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
    /// Its time ran out.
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
            Withdrawal::Deadlock(_) => Self::Deadlock,
            Withdrawal::Closing => Self::Closing,
        }
    }
}

/// The engine's answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// The session holds the lock.
    Granted {
        /// In which mode.
        mode: Mode,
        /// Whether it held it before it asked.
        already: bool,
        /// Which slots it has.
        slots: Taken,
        /// Its fence, if it asked for one.
        fence: Option<u64>,
    },
    /// Another session holds the name or waits for it; if one holds it, its claim.
    BusyHere(Option<Claim>),
    /// Another process holds the name.
    BusyElsewhere,
    /// As many requests wait for the name, or questions about it, as may.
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
    /// The request would wait for sessions that wait for its own; the text says which.
    Deadlock(Box<str>),
    /// The wait was cancelled.
    Cancelled,
    /// The wait took too long.
    TimedOut,
    /// The daemon stops.
    Closing,
    /// The session does not hold the lock any more.
    Released {
        /// Whether somebody had removed the lock file while it was held.
        file_gone: bool,
    },
    /// The session does not hold the lock.
    NotHeld {
        /// Whether another session of this daemon does.
        by_another: bool,
    },
    /// The session's lock is real.
    Real,
    /// The same, for a lock with slots or a fence.
    RealWith {
        /// Which slots it has.
        slots: Taken,
        /// The fence of its grant.
        fence: Option<u64>,
    },
    /// The session's lock is real, and the stamp of its name is this old in milliseconds, if there
    /// is one.
    Stamped(Option<u64>),
    /// The session's lock was not real, and is not held any more.
    Lost(&'static str),
    /// Who holds the name.
    Peeked(View),
    /// The system failed the operation.
    Storage(Fault),
}

impl Answer {
    /// The answer to an acquire of a session that now holds the lock, or did `already`.
    pub(crate) fn granted(holder: &Claim, already: bool) -> Self {
        Self::Granted { mode: holder.mode(), already, slots: holder.slots.clone(), fence: holder.fence }
    }

    /// The answer to a verify of a session whose lock is real.
    pub(crate) fn real(holder: &Claim) -> Self {
        match (holder.slots.count(), holder.fence) {
            (0, None) => Self::Real,
            (_, fence) => Self::RealWith { slots: holder.slots.clone(), fence },
        }
    }
}
