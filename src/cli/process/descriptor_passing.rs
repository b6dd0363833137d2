//! Passes a descriptor through a Unix socket (`SCM_RIGHTS` of unix(7)), with one byte of data.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// Sends a copy of a descriptor, without waiting.
pub(crate) fn send(socket: RawFd, descriptor: RawFd, byte: u8) -> io::Result<()> {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    sendmsg::<()>(socket, &[IoSlice::new(&[byte])], &[ControlMessage::ScmRights(&[descriptor])], flags, None)?;
    Ok(())
}

/// Takes a descriptor and its byte out of the socket, without waiting.
pub(crate) fn receive(socket: impl AsFd) -> io::Result<(OwnedFd, u8)> {
    let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut room);
    let mut byte = [0];
    recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC)?;
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(mut descriptors) = message
            && let Some(descriptor) = descriptors.next()
        {
            return Ok((descriptor, byte[0]));
        }
    }
    Err(io::Error::other("no descriptor has arrived"))
}

/// A copy of an inherited descriptor, of which we know only the number. dup(2) would need unsafe
/// code for that, and opening /proc/self/fd/N makes another open file description.
pub(crate) fn copy_of(descriptor: RawFd) -> io::Result<OwnedFd> {
    let (sender, receiver) = UnixStream::pair()?;
    send(sender.as_raw_fd(), descriptor, 0)?;
    let (copy, _) = receive(receiver)?;
    Ok(copy)
}
