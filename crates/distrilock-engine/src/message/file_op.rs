//! [`FileOp`]: the operations on a lock file that the engine can ask for, and their [`Outcome`]s.

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::pool::Taken;
use distrilock_protocol::want::{Mode, Run};

use crate::fault::Fault;
use crate::time::Millis;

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
    /// Returns whether the operation tries to lock the file, or slots in it, for a request.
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

    /// Returns whether the operation also takes a fence (a fencing token) if it succeeds.
    pub(crate) fn takes_fence(self) -> bool {
        matches!(self, Self::TryFence(_) | Self::ProbeFence(_))
            || matches!(self, Self::Take { fence: true, .. } | Self::TakeFromPool { fence: true, .. })
    }

    /// Returns whether the operation may be slow even on a local file system. A fence waits for the
    /// disk and for other processes that take one, a stamp opens its own file, and a take from a
    /// large pool makes many calls.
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
    /// Stamp: the lock is real; and how old the stamp is, if there is one, or why that is unknown.
    Stamped(Result<Option<Millis>, Fault>),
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
