//! Lock files on their way to the next process of the daemon. Their locks go along, since they
//! belong to the open file (`ofd_lock`): nobody sees a lock free in between.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::stat::fstat;
use serde::{Deserialize, Serialize};

use super::cleaners::make_sticky;
use super::file_id::FileId;
use super::lock_directory::Files;
use super::lock_file::{LockedSlots, OpenFile};
use super::network::backend::Backend;
use crate::base::kept::KeptUntilDropped;
use distrilock_engine::Mode;
use distrilock_protocol::name::LockName;

/// What the next process has to know of an open file, apart from its descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandedFile {
    #[serde(rename = "identity")]
    id: FileId,
    slots: Box<[u16]>,
    epoch: u64,
    lost: bool,
}

impl OpenFile {
    /// Takes it apart for the next process.
    #[must_use]
    pub(crate) fn hand_over(self) -> (HandedFile, OwnedFd) {
        // The next process goes on above the block, whichever release it is of.
        let Self {
            kept,
            descriptor,
            path: _,
            id,
            locked: _,
            slots,
            epoch,
            lost,
            low: _,
            locked_ms: _,
            block: _,
            listing,
        } = self;
        // If the hand-over fails, the keeper and the roster still have to know it.
        std::mem::forget((kept, listing));
        (HandedFile { id, slots: slots.as_slice().into(), epoch, lost }, descriptor)
    }
}

impl Files {
    /// Puts an open file of the previous process together again. Returns `None` if the descriptor
    /// is another file's.
    #[must_use]
    pub(crate) fn take_over(
        &self,
        name: &LockName,
        handed: HandedFile,
        locked: Option<Mode>,
        descriptor: OwnedFd,
    ) -> Option<OpenFile> {
        let HandedFile { id, slots, epoch, lost } = handed;
        let stat = fstat(&descriptor).ok()?;
        if FileId::from(&stat) != id {
            return None;
        }
        // The previous process may have been of an earlier release.
        if self.network().is_none() {
            make_sticky(&descriptor, &stat);
        }
        let path = self.c_path(name);
        let low = self.network().is_some_and(|network| network.backend() == Backend::Ceph);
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
            low,
            locked_ms: 0,
            block: None,
            listing: None,
        };
        file.publish_lock();
        if file.is_locked() {
            self.list_unwritten(name, &mut file);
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
        assert_eq!(handed.id, FileId(1, 2));
        assert_eq!(serde_json::to_string(&handed).unwrap(), text);
    }
}
