//! Plain file locks with which `distrilock doctor` tests a file system. They take a path instead of
//! a lock name, make none of the daemon's checks, and are never granted to a session.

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

/// Locks a whole file exclusively until the result is dropped, and creates it if it is missing.
/// Returns `None` if another process has locked it.
///
/// # Errors
/// If the file cannot be opened or locked.
pub(crate) fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let file = open_or_create(path)?;
    let is_locked = ofd_lock::set(&file, Some(Mode::Exclusive), ALL)?;
    if !is_locked {
        return Ok(None);
    }
    Ok(Some(file))
}

/// Locks a whole file like [`try_lock`], but blocks while another process has locked it.
/// `distrilock doctor` measures with this how soon the file system wakes a waiter.
///
/// # Errors
/// If the file cannot be opened or locked.
pub(crate) fn lock_waiting(path: &Path) -> io::Result<File> {
    let file = open_or_create(path)?;
    ofd_lock::set_waiting(&file, Mode::Exclusive, ALL)?;
    Ok(file)
}

fn open_or_create(path: &Path) -> io::Result<File> {
    let flags = open_flags_for(path)?;
    safe_options(flags).write(true).create(true).truncate(false).open(path)
}

/// Returns the flags with which a daemon would open a file at `path`. On NFS they decline a
/// delegation, under which a lock would stay on this host and prove nothing about the server.
///
/// # Errors
/// If the mount cannot be examined because the system is short of resources.
fn open_flags_for(path: &Path) -> io::Result<OFlag> {
    let Some(directory) = path.parent() else { return Ok(OFlag::empty()) };
    match Mount::under(directory) {
        Ok(mount) => Ok(mount.open_flags()),
        Err(MountError::Unreadable(error)) if is_shortage(&error) => Err(error),
        // The doctor reports what is wrong with the mount in a finding of its own.
        Err(_) => Ok(OFlag::empty()),
    }
}

/// Tests for `distrilock doctor` whether a daemon could open an existing lock file: opens it as
/// daemons do, and closes it.
///
/// # Errors
/// If it cannot be opened to read and write.
pub(crate) fn open(path: &Path, mount: &Mount) -> io::Result<()> {
    // The mount's flags decline an NFS delegation, which would outlive this descriptor and cover
    // the locks of this host's daemon.
    safe_options(mount.open_flags()).write(true).open(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The doctor learns why a file cannot be opened, and its test creates none.
    #[test]
    fn only_an_existing_file_is_opened() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("n.lck");
        assert_eq!(open(&path, &Mount::Local).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert!(!path.exists());
        File::create(&path).unwrap();
        open(&path, &Mount::Local).unwrap();
    }
}
