//! What the health checks ask of a lock directory. None of it touches a lock file.

use std::io;

use nix::unistd::{AccessFlags, access};
use rustix::fs::statvfs;

use super::lock_directory::Files;
use distrilock_engine::fault::Fault;

impl Files {
    /// Checks that lock files may be created. This may wait for a file server.
    pub(crate) fn check_writable(&self) -> io::Result<()> {
        Ok(access(self.directory(), AccessFlags::W_OK | AccessFlags::X_OK)?)
    }

    /// Whether no block is left. Empty files can usually still be created then. This may wait for a
    /// file server.
    pub(crate) fn is_full(&self) -> bool {
        statvfs(self.directory()).is_ok_and(|found| found.f_blocks > 0 && found.f_bavail == 0)
    }

    /// For how many more milliseconds this daemon withholds every name after a crash.
    pub(crate) fn all_withheld_ms(&self) -> Option<u64> {
        self.withheld.now().filter(|(names, _)| names.all).map(|(_, left_ms)| left_ms)
    }

    /// The damage that the latest raise of the fence mark has found.
    pub(crate) fn fence_fault(&self) -> Option<Fault> {
        self.mark.damage()
    }
}
