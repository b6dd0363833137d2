//! The launcher keeps a copy of the guard's connection, and never uses it. If the guard is killed,
//! the lock therefore lasts until the launcher has ended CMD's processes. A guard that ends its
//! session shuts the connection down, which holds for all copies (shutdown(2)).

use std::io::{IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

/// Sends the copy through an inherited socket. If that fails, the lock ends with the guard.
pub(super) fn send(socket: RawFd, connection: BorrowedFd<'_>) {
    let descriptors = [connection.as_raw_fd()];
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let _ = sendmsg::<()>(socket, &[IoSlice::new(&[0])], &[ControlMessage::ScmRights(&descriptors)], flags, None);
}

/// Takes the copy out of the socket: a user may have only so many descriptors on their way
/// (unix(7), ETOOMANYREFS).
pub(super) fn receive(socket: impl AsFd) -> Option<OwnedFd> {
    let mut room = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut room);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC)
        .ok()?;
    control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    })
}
