//! Empty files in `.distrilock/` by which `kick --after 0` ends a name's delay after a crash. Each
//! is called after the file of the dead daemon or its keeper, its *owner*, so it can never end a
//! later delay.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use rustix::fs::{CWD, OFlags};

use super::daemon_dir::{self, KICKED_PREFIX};
use super::roster::table::Key;
use crate::limits::FOLDER_ENTRIES_MAX;
use distrilock_protocol::name::LockName;

pub(super) fn file_name(owner: &str, name: &LockName) -> String {
    of_key(owner, Key::of(name))
}

fn of_key(owner: &str, Key(key): Key) -> String {
    format!("{KICKED_PREFIX}{owner}-{key:016x}")
}

/// Whether the lock directory has the marker for a name.
pub(super) fn exists(directory: &Path, owner: &str, name: &LockName, flags: OFlags) -> bool {
    daemon_dir::open_to_read(directory, &file_name(owner, name), flags).is_ok()
}

/// The keys of an owner's markers in `folder`, which is `.distrilock/`.
pub(super) fn keys(folder: &Path, owner: &str) -> HashSet<Key> {
    let prefix = format!("{KICKED_PREFIX}{owner}-");
    let key = |entry: fs::DirEntry| u64::from_str_radix(entry.file_name().to_str()?.strip_prefix(&prefix)?, 16).ok();
    let entries = daemon_dir::refresh(CWD, folder).and_then(|()| fs::read_dir(folder));
    entries.into_iter().flatten().take(FOLDER_ENTRIES_MAX).flatten().filter_map(key).map(Key).collect()
}

pub(super) fn remove_all(folder: &Path, owner: &str) {
    keys(folder, owner).into_iter().for_each(|key| daemon_dir::remove(&folder.join(of_key(owner, key))));
}
