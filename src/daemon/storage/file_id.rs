//! [`FileId`]: the identity of a file or directory, independent of its path.

use nix::sys::stat::FileStat;
use serde::{Deserialize, Serialize};

/// The device and the inode of a file, in that order. A hand-over writes them as an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileId(pub(crate) u64, pub(crate) u64);

impl From<&FileStat> for FileId {
    /// Takes the device and the inode from the result of stat(2).
    fn from(stat: &FileStat) -> Self {
        Self(stat.st_dev, stat.st_ino)
    }
}
