//! Locks with which the doctor tries out a file system: no names, no checks.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::fcntl::OFlag;

use super::daemon_dir::safe_options;
use super::mount::{Mount, MountError};
use super::ofd_lock;
use super::ranges::ALL;
use crate::base::shortage::is_shortage;
use distrilock_engine::Mode;

/// Locks a file, and creates it if there is none; dropping the returned file unlocks it. Returns
/// `None` if another process has locked it.
///
/// # Errors
/// If the file cannot be opened or locked.
pub(crate) fn lock(path: &Path, wait: bool) -> io::Result<Option<File>> {
    // Otherwise the lock might stay on this host, and prove nothing of the server.
    let mount = match path.parent().map(Mount::under) {
        Some(Err(MountError::Unreadable(error))) if is_shortage(&error) => return Err(error),
        // What is wrong with the mount is another finding.
        mount => mount.and_then(Result::ok),
    };
    let flags = mount.map_or(OFlag::empty(), |mount| mount.open_flags());
    let file = safe_options(flags).write(true).create(true).truncate(false).open(path)?;
    let locked = if wait {
        ofd_lock::set_waiting(&file, Mode::Exclusive, ALL).map(|()| true)
    } else {
        ofd_lock::set(&file, Some(Mode::Exclusive), ALL)
    };
    Ok(locked?.then_some(file))
}

/// Opens a lock file as daemons do, and closes it.
///
/// # Errors
/// If it cannot be opened to read and write.
pub(crate) fn open(path: &Path, mount: &Mount) -> io::Result<()> {
    // A delegation would outlive this descriptor, and cover the daemon's locks.
    safe_options(mount.open_flags()).write(true).open(path).map(drop)
}
