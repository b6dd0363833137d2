//! Empty files in `.distrilock/` by which `kick --after 0` ends a name's delay after a crash. Each
//! is called after the file of the dead daemon or its keeper, its *owner*, so it can never end a
//! later delay.

use std::collections::HashSet;
use std::path::Path;

use rustix::fs::CWD;

use super::daemon_dir::{self, KICKED_PREFIX};
use super::roster::table::Key;
use distrilock_protocol::name::LockName;

pub(super) fn file_name(owner: &str, name: &LockName) -> String {
    of_key(owner, Key::of(name))
}

fn of_key(owner: &str, Key(key): Key) -> String {
    format!("{KICKED_PREFIX}{owner}-{key:016x}")
}

/// The keys of an owner's markers in `folder`, which is `.distrilock/`.
pub(super) fn keys(folder: &Path, owner: &str) -> HashSet<Key> {
    let prefix = format!("{KICKED_PREFIX}{owner}-");
    let key = |name: String| u64::from_str_radix(name.strip_prefix(&prefix)?, 16).ok().map(Key);
    let names = daemon_dir::refresh(CWD, folder).and_then(|()| daemon_dir::names_in(folder, |_| true));
    names.into_iter().flatten().flatten().filter_map(key).collect()
}

pub(super) fn remove_all(folder: &Path, owner: &str) {
    keys(folder, owner).into_iter().for_each(|key| daemon_dir::remove(&folder.join(of_key(owner, key))));
}
