//! Why a descriptor cannot carry a lock, or is not known to have one.

use std::io;
use std::os::fd::RawFd;

use crate::cli::error::VerbError;
use crate::cli::options::invocation::DISTRILOCK;
use crate::cli::status;

#[derive(Debug, thiserror::Error)]
pub(in crate::cli::verbs::lock::detached) enum DescriptorError {
    #[error(
        "descriptor {0} is not open in this command, as behind sudo, or in ksh without {0}>&{0} on this line; open it first, as in: exec {0}</dev/null"
    )]
    NotOpen(RawFd),
    #[error("descriptor {number} cannot carry a lock: {why}; give the lock a name, and use: exec {number}</dev/null")]
    Unfit { number: RawFd, why: Unfit },
    #[error(
        "descriptor {number} cannot carry a lock: {why}; in place of /dev/null, open a file on a local disk, as in: exec \
         {number}>FILE"
    )]
    NullUnfit { number: RawFd, why: Unfit },
    #[error("descriptor {0} cannot carry a lock: {why}", why = Unfit::NotShown)]
    NotShown(RawFd),
    #[error("{who}, so the work could not be stopped if the lock is lost; use: exec {DISTRILOCK} run {locks} -- CMD")]
    Unstoppable { who: &'static str, locks: String },
    #[error(
        "another user has put this lock on descriptor {0}, and only that user can take it again, verify it or release it"
    )]
    OfOtherUser(RawFd),
    #[error("descriptor {number} does not hold {names}")]
    NotHeld { number: RawFd, names: String },
    #[error("descriptor {0} holds no lock")]
    NoLock(RawFd),
    #[error(
        "descriptor {0} has lost its lock, unless it is still waiting for it or this process is in another network \
         namespace; stop the work"
    )]
    Lost(RawFd),
    #[error("the process that holds the lock does not answer: {0}; whether the lock is held is unknown")]
    NoAnswer(io::Error),
    #[error("the lock was taken by an older release, which cannot verify it")]
    OldHolder,
}

/// What is wrong with the file of a descriptor.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli::verbs::lock::detached) enum Unfit {
    #[error("it is a pipe, a socket, a terminal or a device")]
    Special,
    #[error("its file system is not known to be local, and a file server can forget who has a file open")]
    Remote,
    #[error("another program has locked its file")]
    Locked,
    #[error("/proc does not show who has it open")]
    NotShown,
    #[error("its file has no path that could name the lock")]
    NoPath,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl VerbError for DescriptorError {
    fn status(&self) -> Option<u8> {
        Some(match self {
            Self::NotOpen(_)
            | Self::Unfit { .. }
            | Self::NullUnfit { .. }
            | Self::NotShown(_)
            | Self::Unstoppable { .. } => status::REFUSED,
            Self::OfOtherUser(_) => status::DENIED,
            Self::NotHeld { .. } | Self::NoLock(_) => status::BUSY,
            Self::Lost(_) => status::LOST,
            Self::NoAnswer(_) | Self::OldHolder => status::UNREACHABLE,
        })
    }
}
