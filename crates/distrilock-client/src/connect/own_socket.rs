//! The Unix socket of a daemon that a user has started by hand. It is in a folder that nobody else
//! can write to: the user's runtime folder
//! (<https://specifications.freedesktop.org/basedir-spec/latest/>), or, where there is none, one in
//! /tmp. Containers may share these folders with the host, and have a daemon of their own. So the
//! name of the socket has the network of its daemon: the socket leads to the same daemon as
//! 127.0.0.1 does.

use std::env;
use std::fs::{DirBuilder, metadata, symlink_metadata};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::unistd::Uid;

/// What others than the owner may not have: any permission.
const OF_OTHERS: u32 = 0o077;

/// The socket, if this user's folder for it is there. A folder of somebody else could have the
/// socket of somebody else's daemon.
pub(crate) fn path() -> Option<PathBuf> {
    let folder = folder();
    is_private(&folder).then(|| folder.join(name()))
}

/// Creates the folder if it is not there, and returns the place for the socket.
///
/// # Errors
/// If the folder cannot be created, or does not belong to this user alone.
pub fn prepare() -> io::Result<PathBuf> {
    let folder = folder();
    match DirBuilder::new().mode(0o700).create(&folder) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ if is_private(&folder) => Ok(folder.join(name())),
        _ => Err(io::Error::other("others can use that folder")),
    }
}

/// Where the socket is. Who became another user with su(1) may still have the variable of the
/// previous one.
#[must_use]
pub fn folder() -> PathBuf {
    folder_in(env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from))
}

/// The socket's name in its folder, with the number of the network namespace (namespaces(7)).
fn name() -> String {
    let network = metadata("/proc/self/ns/net").map_or(0, |found| found.ino());
    format!("distrilock-{network}.sock")
}

fn folder_in(runtime: Option<PathBuf>) -> PathBuf {
    match runtime.filter(|runtime| runtime.is_absolute() && is_own(runtime)) {
        Some(runtime) => runtime.join("distrilock"),
        None => format!("/tmp/distrilock-{}", Uid::effective()).into(),
    }
}

fn is_own(folder: &Path) -> bool {
    folder.metadata().is_ok_and(|found| found.is_dir() && found.uid() == Uid::effective().as_raw())
}

/// Whether it is a folder that only this user can use. In /tmp, anybody can create anything.
fn is_private(folder: &Path) -> bool {
    symlink_metadata(folder)
        .is_ok_and(|found| found.is_dir() && found.uid() == Uid::effective().as_raw() && found.mode() & OF_OTHERS == 0)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    /// Without a runtime folder of this user, the socket is in /tmp.
    #[test]
    fn places() {
        let runtime = tempfile::tempdir().unwrap().keep();
        assert_eq!(folder_in(Some(runtime.clone())), runtime.join("distrilock"));
        fs::remove_dir(&runtime).unwrap();
        let elsewhere = PathBuf::from(format!("/tmp/distrilock-{}", Uid::effective()));
        for unfit in [None, Some(runtime), Some("".into()), Some("run".into())] {
            assert_eq!(folder_in(unfit), elsewhere);
        }
    }

    /// A folder that others can use, or that a link leads to, is not trusted.
    #[test]
    fn private_folders() {
        let base = tempfile::tempdir().unwrap();
        let (folder, link) = (base.path().join("folder"), base.path().join("link"));
        assert!(!is_private(&folder));
        DirBuilder::new().mode(0o700).create(&folder).unwrap();
        assert!(is_private(&folder));
        symlink(&folder, &link).unwrap();
        assert!(!is_private(&link));
        for mode in [0o710, 0o701, 0o755, 0o777] {
            fs::set_permissions(&folder, Permissions::from_mode(mode)).unwrap();
            assert!(!is_private(&folder), "{mode:o}");
        }
    }
}
