//! [`FileId`]: which file or directory something is, whatever its path.

use nix::sys::stat::FileStat;
use serde::{Deserialize, Serialize};

/// The device and inode of a file. A hand-over writes it as an array of the two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileId(pub(crate) u64, pub(crate) u64);

impl From<&FileStat> for FileId {
    fn from(stat: &FileStat) -> Self {
        Self(stat.st_dev, stat.st_ino)
    }
}
