//! Keeps systemd-tmpfiles(8) from deleting old files that are in use
//! (docs/internals/lock-directory.md, "Cleaners").
//!
//! It skips a file with the sticky bit, and a directory on which somebody has a BSD lock, unless
//! its rule names that very directory (`dir_cleanup` in tmpfiles.c of systemd 252 and 257).
//!
//! | file system | lock files | `.distrilock/` |
//! |---|---|---|
//! | local | the sticky bit | a BSD lock |
//! | NFSv4 | a BSD lock on the lock directory | a BSD lock |
//! | others | nothing | nothing |
//!
//! A local lock directory gets no BSD lock: daemons lock the directory of a Unix socket
//! exclusively, and so may scripts, with flock(1). Files on a server get no sticky bit, since
//! servers differ in whether they allow it.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::sys::stat::{FileStat, Mode, fchmod};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::daemon_dir::DaemonDir;
use super::mount::Mount;
use crate::base::kept::{Kept, keep};

/// The sticky bit, S_ISVTX in inode(7).
pub(super) const STICKY: u32 = 0o1000;

/// Gives the sticky bit to a local lock file that an earlier release or another program has made.
pub(super) fn make_sticky(file: &OwnedFd, stat: &FileStat) {
    if stat.st_mode & STICKY == 0 {
        // Only the file's owner may. The lock works without the bit.
        let _ = fchmod(file, Mode::from_bits_truncate(stat.st_mode | STICKY));
    }
}

/// Takes the BSD locks, which last until this process and its keeper have ended. Returns the
/// directories that have them. This may wait for a file server.
pub(super) fn lock_directories(dir: &DaemonDir, mount: &Mount) -> Vec<BorrowedFd<'static>> {
    let open_own = || dir.create().and_then(|()| dir.readable_folder()).map(|folder| folder.descriptor);
    let opened = match mount {
        Mount::Local => vec![open_own()],
        // Linux keeps a lock on a directory of NFS to itself (nfs_dir_operations in fs/nfs/dir.c),
        // so the server learns nothing of it.
        Mount::Nfs4(_) => vec![open_own(), File::open(&dir.lock_directory)],
        // CephFS would send it to the metadata server (ceph_dir_fops in fs/ceph/dir.c), where it
        // would be lost with the host's session.
        Mount::Ceph(_) | Mount::Unknown { .. } => Vec::new(),
    };
    let mut locked = Vec::new();
    for directory in opened {
        match directory.and_then(lock) {
            Ok(directory) => locked.push(directory),
            // The daemon reports elsewhere if it cannot use its directories.
            Err(error) => tracing::info!("cannot keep systemd-tmpfiles out of the lock directory: {error}"),
        }
    }
    locked
}

fn lock(directory: File) -> io::Result<BorrowedFd<'static>> {
    let is_being_cleaned = match flock(&directory, FlockOperation::NonBlockingLockShared) {
        Ok(()) => false,
        Err(Errno::WOULDBLOCK) => true,
        Err(errno) => return Err(errno.into()),
    };
    // It is never closed: the keeper shares this process's descriptors.
    let directory: &'static File = Box::leak(Box::new(directory));
    keep(directory.as_raw_fd(), Some(Kept::Directory));
    if is_being_cleaned {
        // The start does not wait, since anybody who can read the directory can lock it.
        let wait = move || while flock(directory, FlockOperation::LockShared) == Err(Errno::INTR) {};
        std::thread::Builder::new().name("directory-lock".into()).spawn(wait)?;
    }
    Ok(directory.as_fd())
}
