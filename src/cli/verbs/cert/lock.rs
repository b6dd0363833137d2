//! [`Lock`]: makes the commands that change credentials take turns, so that none overwrites the
//! change of another.
//!
//! One lock covers an authority's directory. The access rules have their own, since `--access` can
//! name them without a directory. A command that needs both takes that of the directory first.
//!
//! A lock is a private file that exists only while it is in use. A lock on the directory itself
//! would let any user who can read it hold up a revocation.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, FlockOperation, Mode, OFlags, access, flock, open};

use super::error::CertError;
use super::files;
use crate::base::links;

/// The lock is held until this is dropped, or the process ends.
pub(super) struct Lock {
    path: PathBuf,
    /// `None` if the directory is missing or closed to this user, who then changes nothing in it.
    file: Option<File>,
}

impl Lock {
    pub(super) fn on_directory(directory: &Path) -> Result<Self, CertError> {
        Self::take(directory.join(".distrilock.lock"))
    }

    /// Waits for the lock on a file of rules, which need not exist.
    pub(super) fn on_rules(rules: &Path) -> Result<Self, CertError> {
        // All symbolic links to the rules must lead to one lock.
        Self::take(files::hidden_beside(&links::target_of(rules), ".lock"))
    }

    fn take(path: PathBuf) -> Result<Self, CertError> {
        if access(files::directory_of(&path), Access::WRITE_OK).is_err() {
            return Ok(Self { path, file: None });
        }
        let file = wait_for(&path).map_err(CertError::file("lock", &path))?;
        Ok(Self { path, file: Some(file) })
    }
}

fn wait_for(path: &Path) -> io::Result<File> {
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    loop {
        let file = File::from(open(path, flags, Mode::RUSR | Mode::WUSR)?);
        let opened = file.metadata()?;
        flock(&file, FlockOperation::LockExclusive)?;
        // The previous holder removes its file, and a lock on that one excludes nobody.
        match fs::symlink_metadata(path) {
            Ok(present) if (present.dev(), present.ino()) == (opened.dev(), opened.ino()) => return Ok(file),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // The file is still locked here. If it stays, as after a kill, the next command uses it.
        if self.file.is_some() {
            let _ = files::remove(&self.path);
        }
    }
}
