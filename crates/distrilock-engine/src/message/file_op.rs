//! [`FileOp`]: the operations on a lock file that the engine can ask for, and their [`Outcome`]s.

use distrilock_protocol::ids::SessionId;
use distrilock_protocol::pool::Taken;
use distrilock_protocol::want::{Mode, Run};

use crate::fault::Fault;
use crate::time::Millis;

/// An operation on a lock file; [`steps`](crate::steps) has the calls that it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FileOp {
    /// Lock the file that the name currently refers to, in this mode, without blocking. The engine
    /// may pass no open file, or one that is locked already.
    Try(Mode),
    /// Like [`Self::Try`], when all requests are willing to wait. If the lock is refused, no
    /// request is answered, so the refusal is not checked a second time.
    Retry(Mode),
    /// Like [`Self::Try`], and also take a fence under the lock.
    TryFence(Mode),
    /// A *take*: lock slots in the file that the name currently refers to. If it `joins`, sessions
    /// here already hold slots through the open file, and those stay locked. Otherwise any lock
    /// that the open file has is released first.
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
    /// Unlock one range of slots or members. The file keeps its other locks.
    Give {
        /// How many slots there are.
        of: u16,
        /// The place of the first one to give back.
        first: u32,
        /// How many to give back.
        count: u32,
    },
    /// A *probe*: verify the lock that the file has in this mode. A lock is no longer *real* if its
    /// file was deleted or replaced, or if a file server has dropped it.
    Probe(Mode),
    /// A probe that also takes a fence, if the lock is real.
    ProbeFence(Mode),
    /// A probe that then, if the lock is real, reads the name's stamp for this session. If there is
    /// a run, it writes that into the stamp.
    Stamp(Mode, SessionId, Option<Run>),
    /// Unlock the file and keep it open.
    Unlock,
    /// Unlock the file, keep it open, and find out whether somebody had deleted it.
    UnlockAndCheckFile,
    /// Remove the file if nobody else locks it; unlock and close it.
    Retire,
    /// Find out whether another process locks the file; take no lock.
    Peek,
    /// Find out in which mode other processes hold the open file, without taking a lock. A try
    /// shows that only for the first waiter's mode, and requests behind it may have to be refused.
    CheckMode,
}

impl FileOp {
    /// Returns whether the operation tries to lock the file, or slots in it, for a request. Such an
    /// operation can lead to a grant, so the checks that must precede a grant apply to it.
    #[must_use]
    pub fn tries(self) -> bool {
        matches!(self, Self::Try(_) | Self::Retry(_) | Self::TryFence(_)) || self.slots().is_some()
    }

    /// If the operation locks slots or a part of a pool, returns how many slots there are, and how
    /// many to take. For a pool both are zero, which is how a lock file records a pool. The steps
    /// that lock slots get their numbers from this, and so serve both kinds of name.
    #[must_use]
    pub fn slots(self) -> Option<(u16, u16)> {
        match self {
            Self::Take { of, take, .. } => Some((of, take)),
            Self::TakeFromPool { .. } => Some((0, 0)),
            _ => None,
        }
    }

    /// Returns whether the operation locks further slots or members while sessions here already
    /// hold some through the same file. It must then keep those locked, whatever its outcome (I2).
    #[must_use]
    pub fn joins(self) -> bool {
        matches!(self, Self::Take { joins: true, .. } | Self::TakeFromPool { joins: true, .. })
    }

    /// Returns whether the operation leaves the locks of this daemon's holders in place. No other
    /// may run while a session holds the name (I2).
    pub(crate) fn keeps_lock(self) -> bool {
        self.joins() || matches!(self, Self::Probe(_) | Self::ProbeFence(_) | Self::Stamp(..) | Self::Give { .. })
    }

    /// Returns whether the operation also takes a fence if it succeeds. That may have to wait for
    /// the disk or for another process, even on a local file system.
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

/// The result of a file operation. Each case names the operations that can have it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Try: the name's file is locked in the requested mode.
    Locked,
    /// Try: another process holds the name; the given file is unlocked.
    Refused,
    /// Try: nobody holds the name, but a process that is about to delete the file is in the way;
    /// the given file is unlocked.
    Disturbed,
    /// TryFence, ProbeFence: the file is locked. The value is the fence, or why none could be
    /// taken.
    Fenced(Result<u64, Fault>),
    /// Stamp: the lock is real. The value is the stamp's age if there is a stamp, or why it could
    /// not be read or written.
    Stamped(Result<Option<Millis>, Fault>),
    /// Take: these slots, or this part of a pool, are locked.
    Taken {
        /// As many as were asked for.
        slots: Taken,
        /// If a fence was asked for: the fence, or why none could be taken.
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
    /// CheckMode: the mode in which another process holds the name, if any does.
    Seen(Option<Mode>),
    /// The system failed the operation; a try leaves no lock behind.
    Failed(Fault),
}
