//! The Unix socket of a daemon that a user has started by hand.
//!
//! It is in a directory that nobody else can use: `distrilock` in the user's runtime directory
//! (<https://specifications.freedesktop.org/basedir-spec/latest/>), or otherwise one in /tmp.
//! Containers may share these directories with the host, and have a daemon of their own. So the
//! socket's name includes the network namespace, and it leads to the same daemon as 127.0.0.1 does.

use std::env;
use std::fs::{DirBuilder, metadata, symlink_metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::unistd::Uid;

/// The permission bits of the group and of others.
const OF_OTHERS: u32 = 0o077;

/// The socket, if this user has a private directory for it. Another user's directory could contain
/// the socket of that user's daemon.
pub(crate) fn path() -> Option<PathBuf> {
    let directory = folder();
    if is_private(&directory) { Some(directory.join(name())) } else { None }
}

/// Creates the directory if it is not there, and returns the place for the socket.
///
/// # Errors
/// If the directory cannot be created, or does not belong to this user alone.
pub fn prepare() -> io::Result<PathBuf> {
    let directory = folder();
    match DirBuilder::new().mode(0o700).create(&directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ if is_private(&directory) => Ok(directory.join(name())),
        _ => Err(io::Error::other("others can use that folder")),
    }
}

/// The socket's directory. After su(1), `XDG_RUNTIME_DIR` may still be that of the previous user,
/// so it counts only if it names a directory of this one.
#[must_use]
pub fn folder() -> PathBuf {
    directory_in(env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from))
}

/// The socket's name in its directory, with the number of the network namespace (namespaces(7)).
/// The number is 0 where /proc does not show it.
fn name() -> String {
    let network = metadata("/proc/self/ns/net").map_or(0, |found| found.ino());
    format!("distrilock-{network}.sock")
}

fn directory_in(runtime: Option<PathBuf>) -> PathBuf {
    match runtime.filter(|runtime| runtime.is_absolute() && is_own(runtime)) {
        Some(runtime) => runtime.join("distrilock"),
        None => format!("/tmp/distrilock-{}", Uid::effective()).into(),
    }
}

fn is_own(directory: &Path) -> bool {
    directory.metadata().is_ok_and(|found| found.is_dir() && found.uid() == Uid::effective().as_raw())
}

/// Whether it is a directory that only this user can use. In /tmp, anybody can create anything, so
/// a symbolic link is not followed.
fn is_private(directory: &Path) -> bool {
    symlink_metadata(directory)
        .is_ok_and(|found| found.is_dir() && found.uid() == Uid::effective().as_raw() && found.mode() & OF_OTHERS == 0)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    /// Without a runtime directory of this user, the socket is in /tmp.
    #[test]
    fn the_socket_is_in_tmp_without_a_runtime_directory() {
        let runtime = tempfile::tempdir().unwrap().keep();
        assert_eq!(directory_in(Some(runtime.clone())), runtime.join("distrilock"));
        fs::remove_dir(&runtime).unwrap();
        let elsewhere = PathBuf::from(format!("/tmp/distrilock-{}", Uid::effective()));
        for unfit in [None, Some(runtime), Some("".into()), Some("run".into())] {
            assert_eq!(directory_in(unfit), elsewhere);
        }
    }

    /// A directory that others can use, or that a link leads to, is not trusted.
    #[test]
    fn only_a_private_directory_is_trusted() {
        let base = tempfile::tempdir().unwrap();
        let (directory, link) = (base.path().join("directory"), base.path().join("link"));
        assert!(!is_private(&directory));
        DirBuilder::new().mode(0o700).create(&directory).unwrap();
        assert!(is_private(&directory));
        symlink(&directory, &link).unwrap();
        assert!(!is_private(&link));
        for mode in [0o710, 0o701, 0o755, 0o777] {
            fs::set_permissions(&directory, Permissions::from_mode(mode)).unwrap();
            assert!(!is_private(&directory), "{mode:o}");
        }
    }
}
