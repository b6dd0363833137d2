//! Passes open lock files to the next process of the daemon. Their locks go along, since a lock
//! belongs to the open file and not to the process (`ofd_lock`). No other daemon can find a lock
//! free in between.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::stat::fstat;
use serde::{Deserialize, Serialize};

use super::cleaners::make_sticky;
use super::file_id::FileId;
use super::lock_directory::LockDirectory;
use super::lock_file::{LockedSlots, OpenFile};
use super::network::backend::Backend;
use super::roster;
use crate::daemon::storage::keeper_tag::KeptUntilDropped;
use distrilock_engine::Mode;
use distrilock_engine::time::Moment;
use distrilock_protocol::name::LockName;

/// What the next process has to know about an open file, apart from its descriptor. The fields are
/// those of [`OpenFile`]. Other releases read and write this form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandedFile {
    #[serde(rename = "identity")]
    id: FileId,
    slots: Box<[u16]>,
    epoch: u64,
    lost: bool,
}

impl OpenFile {
    /// The file stays open and keeps its locks.
    #[must_use]
    pub(crate) fn hand_over(self) -> (HandedFile, OwnedFd) {
        // The fences that this process has reserved are not handed over. The file contains the
        // highest of them, so the next process continues above them, whichever release it is.
        let Self {
            kept,
            descriptor,
            path: _,
            id,
            locked: _,
            slots,
            epoch,
            lost,
            is_on_ceph: _,
            locked_at: _,
            extras: _,
            listing,
        } = self;
        // These two protect the holders if this process dies: the keeper keeps the file locked, and
        // the roster shows its name to other daemons. Dropping them would end that, and the
        // hand-over may still fail.
        std::mem::forget(kept);
        std::mem::forget(listing);
        let handed = HandedFile { id, slots: slots.as_slice().into(), epoch, lost };
        (handed, descriptor)
    }
}

impl LockDirectory {
    /// Rebuilds an open lock file from the state and the descriptor that the previous process has
    /// handed over. `locked` is the mode in which that process had locked it.
    ///
    /// Returns `None`, and closes the descriptor, unless it is certain that the descriptor belongs
    /// to the file that the state describes.
    #[must_use]
    pub(crate) fn take_over(
        &self,
        name: &LockName,
        handed: HandedFile,
        locked: Option<Mode>,
        descriptor: OwnedFd,
    ) -> Option<OpenFile> {
        let HandedFile { id, slots, epoch, lost } = handed;
        // A descriptor that cannot be identified is treated like that of another file.
        let Ok(stat) = fstat(&descriptor) else { return None };
        if FileId::from(&stat) != id {
            return None;
        }
        // The sticky bit keeps systemd-tmpfiles from deleting a local lock file. The previous
        // process may have been of a release that did not set it.
        if self.network().is_none() {
            make_sticky(&descriptor, &stat);
        }

        let path = self.c_path(name);
        let is_on_ceph = self.network().is_some_and(|network| network.backend() == Backend::Ceph);
        let kept = KeptUntilDropped(descriptor.as_raw_fd());
        let mut file = OpenFile {
            kept,
            descriptor,
            path,
            id,
            locked,
            slots: LockedSlots::new(slots.into()),
            epoch,
            lost,
            is_on_ceph,
            locked_at: Moment::BOOT,
            extras: None,
            listing: None,
        };
        // The holders keep working, and need protection in case this process dies. So its keeper
        // has to know the file, and other daemons have to find the name in the roster.
        file.publish_lock();
        if file.is_locked() {
            roster::list_unwritten(self, name, &mut file);
        }
        Some(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Processes of other versions read what goes over, and write it.
    #[test]
    fn the_form_stays() {
        let text = r#"{"identity":[1,2],"slots":[3],"epoch":4,"lost":false}"#;
        let handed: HandedFile = serde_json::from_str(text).unwrap();
        assert_eq!(handed.id, FileId { device: 1, inode: 2 });
        assert_eq!(serde_json::to_string(&handed).unwrap(), text);
    }
}
