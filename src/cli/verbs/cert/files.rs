//! Writes credentials, so that nobody else can read a secret at any moment.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use nix::sys::stat::{Mode, umask};
use nix::unistd::Uid;
use rustix::fs::{FlockOperation, flock};

use super::error::CertError;
use crate::cli::text::output::escaped;
use distrilock_client::names;

/// The group that the daemon's key belongs to.
pub(super) const GROUP: &str = "distrilock";

/// Who may read a file besides its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Nobody,
    /// The daemon, which does not run as root.
    Daemon,
}

/// From now on, new files and directories are for their owner alone.
pub(super) fn keep_private() {
    umask(Mode::from_bits_truncate(0o077));
}

/// Creates a directory, and those above it, that the daemon and other users can search.
pub(super) fn create_public_directory(path: &Path) -> Result<(), CertError> {
    let before = umask(Mode::from_bits_truncate(0o022));
    let created = fs::create_dir_all(path);
    umask(before);
    created.map_err(CertError::file("create", path))
}

/// Creates a directory for its owner alone, and keeps it locked until the result is dropped.
pub(super) fn lock_private_directory(path: &Path) -> Result<File, CertError> {
    fs::create_dir_all(path).map_err(CertError::file("create", path))?;
    let directory = File::open(path).map_err(CertError::file("open", path))?;
    flock(&directory, FlockOperation::LockExclusive).map_err(io::Error::from).map_err(CertError::file("lock", path))?;
    Ok(directory)
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, CertError> {
    fs::read(path).map_err(CertError::file("read", path))
}

/// Writes a file that its owner can read, and at most the daemon besides.
pub(super) fn write(path: &Path, text: &str, readers: Readers) -> Result<(), CertError> {
    replace(path, text.as_bytes(), |new| {
        if readers == Readers::Daemon
            && Uid::effective().is_root()
            && let Some(group) = names::group(GROUP)?
        {
            chown(new, None, Some(group.gid))?;
            fs::set_permissions(new, Permissions::from_mode(0o640))?;
        }
        Ok(())
    })
}

pub(super) fn write_public(path: &Path, contents: impl AsRef<[u8]>) -> Result<(), CertError> {
    write_with_mode(path, contents, 0o644)
}

pub(super) fn write_with_mode(path: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), CertError> {
    replace(path, contents.as_ref(), |new| fs::set_permissions(new, Permissions::from_mode(mode)))
}

/// Changes a file's text, and keeps its owner, its mode and the symbolic links to it.
pub(super) fn rewrite(path: &Path, text: &str) -> Result<(), CertError> {
    let path = path.canonicalize().map_err(CertError::file("find", path))?;
    replace(&path, text.as_bytes(), |new| {
        let old = fs::metadata(&path)?;
        chown(new, Some(old.uid()), Some(old.gid()))?;
        fs::set_permissions(new, old.permissions())
    })
}

/// Replaces a file at once: a daemon that reads it finds the old one or the new one.
fn replace(path: &Path, contents: &[u8], prepare: impl FnOnce(&Path) -> io::Result<()>) -> Result<(), CertError> {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = Path::new(&new);
    let written = fs::write(new, contents).and_then(|()| prepare(new)).and_then(|()| fs::rename(new, path));
    written.map_err(CertError::file("write", path))
}

pub(super) fn shown(path: &Path) -> String {
    escaped(&path.display().to_string())
}
