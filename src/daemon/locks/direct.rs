//! Whether a client is at the other end of a socket itself, with no proxy in between.

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;

use nix::sys::socket::{SockaddrStorage, UnixAddr, getpeername, getsockname};

/// Whether the `address` of a `timing` (docs/reference/protocol.md, section 3) is what the daemon
/// sees of the connection. If that cannot be told, it is not.
#[must_use]
pub(crate) fn is_direct(socket: RawFd, address: &str) -> bool {
    match address.strip_prefix("unix:") {
        Some(file) => socket_file(socket).is_some_and(|own| own == file),
        None => is_direct_tcp(socket, address) == Some(true),
    }
}

fn is_direct_tcp(socket: RawFd, address: &str) -> Option<bool> {
    let parse = |text: &str| text.parse().ok().map(canonical);
    let peer = ip_address(&getpeername(socket).ok()?)?;
    let own = ip_address(&getsockname(socket).ok()?)?;
    let (client, dialed) = match address.split_once(' ') {
        Some((client, dialed)) => (parse(client)?, parse(dialed)?),
        None => (parse(address)?, own),
    };
    // Only a proxy on the client's host has the client's address without forging it. An address
    // elsewhere is translated packet by packet, like that of a Kubernetes service, so a FIN is
    // still the client's own.
    let is_on_client_host = dialed.ip().is_loopback() || dialed.ip() == client.ip();
    Some(client == peer && (dialed == own || !is_on_client_host))
}

fn ip_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from(*v4));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6))).map(canonical)
}

/// Drops the zone, and turns an IPv4-mapped address into IPv4.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

/// Unlike its path, the inode and the time of a socket's file are the same in a container that has
/// it mounted.
fn socket_file(socket: RawFd) -> Option<String> {
    let file = std::fs::metadata(getsockname::<UnixAddr>(socket).ok()?.path()?).ok()?;
    Some(format!("{}:{}", file.ino(), file.mtime()))
}
