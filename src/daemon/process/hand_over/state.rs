//! The state that one process of the daemon leaves to the next, in JSON.

use serde::{Deserialize, Serialize};

use super::give_up::Deadlines;
use super::handed_lock::HandedLock;
use crate::daemon::server::HandedConnection;
use crate::daemon::storage::network::lease::HandedLease;
use crate::daemon::storage::{FileId, HandedFile};
use crate::systemd::store::StoreError;

/// The version of [`State`]; no other is understood. It rises when a member is added that must not
/// be ignored.
pub(super) const VERSION: u32 = 1;

/// The version on CephFS, where earlier releases lock other ranges: neither they nor this one can
/// continue with the locks of the other.
pub(super) const VERSION_ON_CEPH: u32 = 2;

/// What goes to the next process, apart from descriptors and bytes. The bytes of the connections
/// follow it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) version: u32,
    /// The lock directory, by device and inode.
    pub(super) directory: FileId,
    pub(super) next_session: u64,
    /// How often sessions were handed over before this time; older daemons do not say.
    #[serde(default)]
    pub(super) hand_overs: u64,
    /// When the file server was last heard, and in which epoch.
    pub(super) contact: Option<HandedLease>,
    /// On a file server: the longest time to stop that the sessions were told. Older daemons do not
    /// say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) stop_ms: Option<u64>,
    /// In the order of their sockets, which come first.
    pub(super) connections: Vec<HandedConnection>,
    /// In the order of their files, as far as they have one.
    pub(super) locks: Vec<HandedLock<HandedFile>>,
    /// When all of this is given up if no process takes it; older daemons do not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) deadlines: Option<Deadlines>,
    /// The name of the board that shows the locks meanwhile, which the next process removes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) board: Option<String>,
}

impl State {
    /// Splits what was left into the text of the state and the bytes of the connections.
    pub(super) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.split_first_chunk::<8>()?;
        rest.split_at_checked(usize::try_from(u64::from_le_bytes(*length)).ok()?)
    }

    pub(super) fn holds_locks(&self) -> bool {
        self.locks.iter().any(|lock| lock.locked.is_some())
    }
}

/// The part of [`State`] that every version has.
#[derive(Deserialize)]
pub(super) struct Version {
    pub(super) version: u32,
}

/// Why what was left cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableError {
    #[error("it is of version {0}, and this daemon understands version {VERSION}")]
    Version(u32),
    #[error("it cannot be read: {0}")]
    State(#[from] serde_json::Error),
    #[error("its descriptors or bytes do not match its description of them")]
    Count,
    #[error("its locks are in another directory")]
    Directory,
    #[error("its locks on CephFS are those of an earlier release, and exclude nobody here")]
    Release,
    #[error("a process that could not start has given it up")]
    GivenUp,
    #[error(transparent)]
    Store(#[from] StoreError),
}
