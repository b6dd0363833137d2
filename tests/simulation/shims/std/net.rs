//! `std::net` and `std::os::unix::net`. There is no IP network.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kernel::{Errno, socket};

use crate::descriptor_type;
use crate::os::fd::{AsRawFd, OwnedFd};
pub use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

descriptor_type!(UnixListener);
descriptor_type!(UnixStream);
descriptor_type!(UnixDatagram);
descriptor_type!(IpSocket);

pub type TcpListener = IpSocket;
pub type TcpStream = IpSocket;
pub type UdpSocket = IpSocket;

pub struct UnixAddress(Option<PathBuf>);

impl UnixAddress {
    pub fn as_pathname(&self) -> Option<&Path> {
        self.0.as_deref()
    }
}

impl UnixListener {
    pub fn bind(path: impl AsRef<Path>) -> io::Result<Self> {
        let listener = Self(OwnedFd(socket::create()));
        socket::listen(listener.as_raw_fd(), path.as_ref())?;
        Ok(listener)
    }

    pub fn local_addr(&self) -> io::Result<UnixAddress> {
        Ok(UnixAddress(socket::name(self.as_raw_fd())?))
    }
}

impl UnixDatagram {
    pub fn unbound() -> io::Result<Self> {
        Ok(Self(OwnedFd(socket::create())))
    }
}

macro_rules! without_network {
    ($(fn $name:ident($($parameters:tt)*) -> $result:ty;)*) => {$(
        pub fn $name($($parameters)*) -> io::Result<$result> {
            Err(Errno::EAFNOSUPPORT.into())
        }
    )*};
}

impl IpSocket {
    without_network! {
        fn bind(_: impl Into<SocketAddr>) -> Self;
        fn local_addr(&self) -> SocketAddr;
        fn peer_addr(&self) -> SocketAddr;
        fn recv(&self, _: &mut [u8]) -> usize;
        fn send_to(&self, _: &[u8], _: SocketAddr) -> usize;
        fn set_nodelay(&self, _: bool) -> ();
        fn set_write_timeout(&self, _: Option<Duration>) -> ();
    }
}
