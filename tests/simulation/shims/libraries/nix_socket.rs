//! `nix::sys::socket`. The daemon gets its listener from the service manager, and binds none.

use std::path::PathBuf;

use kernel::{Errno, Result, libc, socket as unix};
use nix::sys::socket::UnixCredentials;
pub use nix::sys::socket::{AddressFamily, Backlog, Shutdown, SockFlag, SockType, SockaddrLike, UnixAddr, sockopt};
use sim_std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

/// The address of a socket of any family, which is always Unix.
pub struct SockaddrStorage;

impl SockaddrStorage {
    pub fn family(&self) -> Option<AddressFamily> {
        Some(AddressFamily::Unix)
    }

    pub fn as_sockaddr_in(&self) -> Option<&std::net::SocketAddrV4> {
        None
    }

    pub fn as_sockaddr_in6(&self) -> Option<&std::net::SocketAddrV6> {
        None
    }
}

impl From<UnixAddr> for SockaddrStorage {
    fn from(_: UnixAddr) -> Self {
        Self
    }
}

impl From<std::net::SocketAddr> for SockaddrStorage {
    fn from(_: std::net::SocketAddr) -> Self {
        Self
    }
}

pub fn getsockname<T: From<UnixAddr>>(fd: RawFd) -> Result<T> {
    unix::name(fd)?.as_ref().map_or(Ok(UnixAddr::new_unnamed()), UnixAddr::new::<PathBuf>).map(T::from)
}

pub fn getpeername(_: RawFd) -> Result<SockaddrStorage> {
    Ok(SockaddrStorage)
}

pub trait SocketOption {
    type Value;
    fn value(fd: RawFd) -> Self::Value;
}

impl SocketOption for sockopt::PeerCredentials {
    type Value = UnixCredentials;

    fn value(fd: RawFd) -> UnixCredentials {
        libc::ucred { pid: 1, uid: unix::peer_uid(fd), gid: 0 }.into()
    }
}

impl SocketOption for sockopt::SocketError {
    type Value = i32;

    fn value(_: RawFd) -> i32 {
        0
    }
}

pub fn getsockopt<O: SocketOption>(socket: &impl AsFd, _: O) -> Result<O::Value> {
    Ok(O::value(socket.as_fd().as_raw_fd()))
}

pub fn setsockopt<O, V>(_: &impl AsFd, _: O, _: &V) -> Result<()> {
    Err(Errno::ENOPROTOOPT)
}

pub fn shutdown(fd: RawFd, _: Shutdown) -> Result<()> {
    unix::shut_down(fd)
}

pub fn socket(_: AddressFamily, _: SockType, _: SockFlag, _: Option<()>) -> Result<OwnedFd> {
    Err(Errno::ENOSYS)
}

pub fn bind<A>(_: RawFd, _: &A) -> Result<()> {
    Err(Errno::ENOSYS)
}

pub use bind as connect;

pub fn listen(_: &impl AsFd, _: Backlog) -> Result<()> {
    Err(Errno::ENOSYS)
}
