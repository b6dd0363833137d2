//! The system calls that an operation on a local file system can ask for. The daemon's
//! `storage::ranges` says which bytes they lock, and `CallResult` says what they can return.

use distrilock_protocol::want::{Mode, Run};

/// One system call, or two that belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Open the name's file for reading and writing; create it if there is none.
    Open,
    /// Open the name's file for reading.
    OpenToRead,
    /// Lock the whole file, or convert the lock that it has.
    Lock(Mode),
    /// Lock the turn: the byte that a process holds while it takes slots.
    LockTurn,
    /// Unlock the turn.
    UnlockTurn,
    /// Lock, for reading, the range that all holders of slots share. It includes byte 0, which says
    /// that the name is held. Unlike `Lock(Shared)`, it leaves the turn and the slots to others.
    LockHeld,
    /// Lock the byte of a number of slots for reading, unless another process has another number.
    /// This makes all holders agree on how many slots the name has.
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
    /// Lock the file from byte 1 on, exclusively. That keeps holders out without making the name
    /// look held.
    LockToDelete,
    /// Does the name mean the open file?
    Check,
    /// Does any name mean the open file? (Cheaper than [`Call::Check`].)
    Linked,
    /// Does a lock of another process keep byte 0 from being locked in this mode?
    Held(Mode),
    /// Let another process run.
    Yield,
    /// Delete the name.
    Unlink,
    /// Release all locks on the file.
    Unlock,
    /// Close the file.
    Close,
}

/// What comes next: a call, or the end.
pub type Next = crate::steps::call::Next<Call>;
