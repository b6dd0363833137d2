//! Kick markers: empty files in `.distrilock/` by which `kick --after 0` ends a name's delay after
//! a crash. A marker's name contains that of its *owner*: the dead daemon's list of names, or its
//! keeper's file. Owners have unique names, so a marker can never end the delay of a later crash.

use std::collections::HashSet;
use std::path::Path;

use rustix::fs::CWD;

use super::daemon_dir::{self, KICKED_PREFIX};
use super::roster::table::Key;
use distrilock_protocol::name::LockName;

pub(super) fn file_name(owner: &str, name: &LockName) -> String {
    file_name_of_key(owner, Key::from_name(name))
}

fn file_name_of_key(owner: &str, Key(key): Key) -> String {
    format!("{KICKED_PREFIX}{owner}-{key:016x}")
}

/// Returns the keys of `owner`'s markers in `folder`, which is `.distrilock/`. Whatever cannot be
/// listed is left out, which only prolongs a wait.
pub(super) fn keys(folder: &Path, owner: &str) -> HashSet<Key> {
    let prefix = format!("{KICKED_PREFIX}{owner}-");
    // Another host may have just created a marker, which a cached listing would lack.
    if daemon_dir::refresh(CWD, folder).is_err() {
        return HashSet::new();
    }
    let Ok(file_names) = daemon_dir::names_in(folder, |_| true) else {
        return HashSet::new();
    };
    file_names.flatten().filter_map(|file_name| key_in(&file_name, &prefix)).collect()
}

fn key_in(file_name: &str, prefix: &str) -> Option<Key> {
    let digits = file_name.strip_prefix(prefix)?;
    u64::from_str_radix(digits, 16).ok().map(Key)
}

/// The markers mean nothing once the whole wait is over.
pub(super) fn remove_all(folder: &Path, owner: &str) {
    for key in keys(folder, owner) {
        daemon_dir::remove(&folder.join(file_name_of_key(owner, key)));
    }
}
