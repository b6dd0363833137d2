//! The system calls that an operation on a network file system can ask for.

use distrilock_protocol::want::{Mode, Run};

/// One system call, or a few that belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Lock the name's byte of the gate in this mode, or unlock it (`None`).
    Gate(Option<Mode>),
    /// Has the gate certainly been locked ever since this operation locked it?
    Gated,
    /// Open the name's file for reading and writing; create it if there is none.
    Open {
        /// Whether a file of this name was found dead or lost just before, so that this call has to
        /// bypass the caches.
        again: bool,
    },
    /// Open the name's file for reading and writing, if there is one.
    OpenOld,
    /// Open the name's file for reading.
    OpenToRead,
    /// Lock byte 2^61, shared.
    Anchor,
    /// Is the open file alive (yes), marked dead (no), or not linked any more (gone)?
    Alive,
    /// Lock [0, 2^61), or convert the lock that it has.
    Lock(Mode),
    /// Have locks on this file certainly been held since they were last proven?
    Recent,
    /// Read through the descriptor, past the caches: does the server still know its locks?
    Prove,
    /// Does the name mean the open file, according to the directory?
    Check,
    /// Does a lock of another process keep byte 0 from being locked in this mode?
    Held(Mode),
    /// Let another process run.
    Yield,
    /// Lock the turn: the byte that a process holds while it takes slots.
    LockTurn,
    /// Unlock the turn.
    UnlockTurn,
    /// Lock [0, 2^61) for reading, which says that somebody holds the name.
    LockHeld,
    /// Lock the byte of a number of slots for reading, unless another process has another number.
    LockNumber(u16),
    /// Of this many slots, lock this many that nobody has. Of a pool, lock what its plan chooses.
    LockSlots(u16, u16),
    /// From this place on, unlock this many.
    UnlockSlots(u32, u32),
    /// In which mode, or with how many slots, do other processes have the file?
    Uses,
    /// Take a fence: the next number, safe on the disk, while the file is locked in this mode.
    Fence(Mode),
    /// Read the stamp of the name, or make it say this.
    Stamp(Option<Run>),
    /// Lock the file from byte 1 on, exclusively; the anchor is part of it.
    LockToDelete,
    /// Does the name mean the open file, as the server answers a process that wants to create it?
    Named,
    /// Mark the file dead; the server refuses that when the lock is gone.
    MarkDead,
    /// Delete the name, from a process that is killed before the lease can expire.
    Unlink,
    /// Unlock everything but the anchor.
    Unlock,
    /// Unlock everything, and close the file.
    Close,
}

/// What comes next: a call, or the end.
pub type Next = crate::steps::call::Next<Call>;
