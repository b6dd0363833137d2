//! A socket option that neither nix nor rustix offers.

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc::{SO_PEEK_OFF, SOL_SOCKET, c_int, setsockopt, socklen_t};

/// Where a read with MSG_PEEK starts in the queue of a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeekMode {
    /// Each continues where the last has ended.
    Advancing,
    /// Each starts at the front, as on a new socket.
    FromFront,
}

/// Makes the next MSG_PEEK on a Unix socket start at the front of its queue, and sets where later
/// ones start (SO_PEEK_OFF in socket(7), since Linux 3.4). With [`PeekMode::Advancing`], a process
/// can read all queued messages and still leave them in the queue. A restarting daemon reads its
/// predecessor's descriptors this way, so that no lock is freed if it dies meanwhile.
///
/// # Errors
/// If the descriptor is no such socket.
pub fn set_peek_mode(socket: BorrowedFd<'_>, mode: PeekMode) -> Result<(), Errno> {
    let offset: c_int = match mode {
        PeekMode::Advancing => 0,
        // An offset of -1 turns the option off.
        PeekMode::FromFront => -1,
    };
    let bytes: socklen_t = c_int::BITS / 8;
    // SAFETY: The kernel only reads `offset`, which has this size and outlives the call.
    let result = unsafe { setsockopt(socket.as_raw_fd(), SOL_SOCKET, SO_PEEK_OFF, (&raw const offset).cast(), bytes) };
    Errno::result(result)?;
    Ok(())
}
