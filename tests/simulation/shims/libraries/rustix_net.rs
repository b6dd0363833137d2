//! `rustix::net`.

use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::path::PathBuf;

use kernel::socket;
use rustix::io::Result;
pub use rustix::net::{AddressFamily, RecvFlags, ReturnFlags, SendFlags, Shutdown, SocketFlags, SocketType};
use sim_std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use crate::rustix_files::converted;

pub struct SocketAddrUnix(PathBuf);

impl SocketAddrUnix {
    pub fn new(path: impl Into<PathBuf>) -> Result<Self> {
        Ok(Self(path.into()))
    }
}

pub fn socket_with(_: AddressFamily, _: SocketType, _: SocketFlags, _: Option<()>) -> Result<OwnedFd> {
    Ok(OwnedFd(socket::create()))
}

pub fn socketpair(_: AddressFamily, _: SocketType, _: SocketFlags, _: Option<()>) -> Result<(OwnedFd, OwnedFd)> {
    Ok(socket::pair().map(OwnedFd).into())
}

pub fn connect(fd: impl AsFd, address: &SocketAddrUnix) -> Result<()> {
    converted(socket::connect(fd.as_raw_fd(), &address.0))
}

pub fn shutdown(fd: impl AsFd, _: Shutdown) -> Result<()> {
    converted(socket::shut_down(fd.as_raw_fd()))
}

pub fn send(fd: impl AsFd, bytes: &[u8], _: SendFlags) -> Result<usize> {
    converted(socket::send(fd.as_raw_fd(), bytes, &[]))
}

pub fn recv(fd: impl AsFd, into: &mut [u8], _: RecvFlags) -> Result<(usize, usize)> {
    converted(socket::receive(fd.as_raw_fd(), into)).map(|count| (count, count))
}

pub struct SendAncillaryBuffer(Vec<RawFd>);

pub enum SendAncillaryMessage<'a> {
    ScmRights(&'a [BorrowedFd<'a>]),
}

impl SendAncillaryBuffer {
    pub fn new(_: &mut [MaybeUninit<u8>]) -> Self {
        Self(Vec::new())
    }

    pub fn push(&mut self, SendAncillaryMessage::ScmRights(rights): SendAncillaryMessage<'_>) -> bool {
        self.0.extend(rights.iter().map(AsRawFd::as_raw_fd));
        true
    }
}

pub fn sendmsg(
    fd: impl AsFd,
    bytes: &[IoSlice<'_>; 1],
    rights: &mut SendAncillaryBuffer,
    _: SendFlags,
) -> Result<usize> {
    converted(socket::send(fd.as_raw_fd(), &bytes[0], &rights.0))
}

pub struct RecvAncillaryBuffer(Vec<OwnedFd>);

#[non_exhaustive]
pub enum RecvAncillaryMessage {
    ScmRights(Vec<OwnedFd>),
}

impl RecvAncillaryBuffer {
    pub fn new(_: &mut [MaybeUninit<u8>]) -> Self {
        Self(Vec::new())
    }

    pub fn drain(&mut self) -> impl Iterator<Item = RecvAncillaryMessage> {
        std::iter::once(RecvAncillaryMessage::ScmRights(std::mem::take(&mut self.0)))
    }
}

pub struct RecvMsg {
    pub bytes: usize,
    pub flags: ReturnFlags,
}

pub fn recvmsg(
    fd: impl AsFd,
    into: &mut [IoSliceMut<'_>; 1],
    rights: &mut RecvAncillaryBuffer,
    flags: RecvFlags,
) -> Result<RecvMsg> {
    let peeks = flags.contains(RecvFlags::PEEK);
    let (bytes, received) = converted(socket::receive_message(fd.as_raw_fd(), &mut into[0], peeks))?;
    rights.0.extend(received.into_iter().map(OwnedFd));
    Ok(RecvMsg { bytes, flags: ReturnFlags::empty() })
}

pub mod sockopt {
    use super::*;

    pub fn set_socket_send_buffer_size(_: impl AsFd, _: usize) -> Result<()> {
        Ok(())
    }

    pub fn socket_type(fd: impl AsFd) -> Result<SocketType> {
        converted(socket::name(fd.as_raw_fd())).map(|_| SocketType::STREAM)
    }
}
