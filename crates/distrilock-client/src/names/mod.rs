//! Names of users, groups and hosts. Not part of the library's interface; the programs of the same
//! repository share it.
//!
//! glibc looks names up with modules of the system that it loads when they are needed
//! (nsswitch.conf(5)). A program that contains glibc itself, for systems that have another version
//! or none, would load modules that were built for the system's, and may crash. So it reads the
//! files that every system has, and asks getent(1), where there is one, for the rest. Hosts
//! that are still unknown are looked up in DNS, by the part of glibc that needs no module.

#[cfg(all(target_env = "gnu", any(test, target_feature = "crt-static")))]
mod dns;
mod entries;
#[cfg(all(target_env = "gnu", any(test, target_feature = "crt-static")))]
mod files;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::connect::address::host_and_port_of;
pub use entries::{Group, User};

#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
use files as source;
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
use system as source;

/// The user with this name, if there is one.
///
/// # Errors
/// If the system cannot say: it may have to ask a directory server.
pub fn user(name: &str) -> io::Result<Option<User>> {
    source::user(name)
}

/// The user with this number, if there is one.
///
/// # Errors
/// As for [`user`].
pub fn user_of(uid: u32) -> io::Result<Option<User>> {
    source::user_of(uid)
}

/// The home directory of the account that this process runs as, if the system knows one.
pub(crate) fn own_home() -> Option<PathBuf> {
    source::home_of(nix::unistd::Uid::effective().as_raw()).ok().flatten()
}

/// The group with this name, if there is one.
///
/// # Errors
/// As for [`user`].
pub fn group(name: &str) -> io::Result<Option<Group>> {
    source::group(name)
}

/// The group with this number, if there is one.
///
/// # Errors
/// As for [`user`].
pub fn group_of(gid: u32) -> io::Result<Option<Group>> {
    source::group_of(gid)
}

/// The addresses of a host and port, written as `HOST:PORT`. It may take long.
///
/// # Errors
/// If there is none.
pub fn addresses(host_and_port: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host_and_port.parse() {
        return Ok(vec![address]);
    }
    let bad = || io::Error::new(io::ErrorKind::InvalidInput, format!("{host_and_port:?} is not HOST:PORT"));
    let (host, port) = host_and_port_of(host_and_port).ok_or_else(bad)?;
    source::addresses(host, port)
}

/// As the system's library does it.
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
mod system {
    use std::io;
    use std::net::{SocketAddr, ToSocketAddrs};
    use std::path::PathBuf;

    use nix::unistd::{self, Gid, Uid};

    use super::entries::{Group, User};
    use super::existing;

    pub(super) fn user(name: &str) -> io::Result<Option<User>> {
        Ok(existing(unistd::User::from_name(name))?.map(account))
    }

    pub(super) fn user_of(uid: u32) -> io::Result<Option<User>> {
        Ok(existing(unistd::User::from_uid(Uid::from_raw(uid)))?.map(account))
    }

    pub(super) fn home_of(uid: u32) -> io::Result<Option<PathBuf>> {
        Ok(existing(unistd::User::from_uid(Uid::from_raw(uid)))?.map(|user| user.dir))
    }

    fn account(user: unistd::User) -> User {
        User { name: user.name, uid: user.uid.as_raw(), gid: user.gid.as_raw() }
    }

    pub(super) fn group(name: &str) -> io::Result<Option<Group>> {
        Ok(existing(unistd::Group::from_name(name))?.map(entry))
    }

    pub(super) fn group_of(gid: u32) -> io::Result<Option<Group>> {
        Ok(existing(unistd::Group::from_gid(Gid::from_raw(gid)))?.map(entry))
    }

    fn entry(group: unistd::Group) -> Group {
        Group { gid: group.gid.as_raw(), members: group.mem }
    }

    pub(super) fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        (host, port).to_socket_addrs().map(Iterator::collect)
    }
}

/// What the system's library has found. Some of its errors mean that there is nothing
/// (getpwnam(3)).
#[cfg(any(test, not(all(target_env = "gnu", target_feature = "crt-static"))))]
fn existing<T>(found: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    use nix::errno::Errno;
    match found {
        Err(Errno::ENOENT | Errno::ESRCH | Errno::EBADF | Errno::EPERM) => Ok(None),
        found => found.map_err(io::Error::from),
    }
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    /// A directory server that does not answer does not say that somebody is unknown.
    #[test]
    fn errors_are_not_absence() {
        assert_eq!(existing(Ok(Some(7))).unwrap(), Some(7));
        assert_eq!(existing::<u32>(Err(Errno::ENOENT)).unwrap(), None);
        assert!(existing::<u32>(Err(Errno::ETIMEDOUT)).is_err());
    }
}
