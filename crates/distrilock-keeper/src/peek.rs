//! A socket option that neither nix nor rustix offers.

use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc::{SO_PEEK_OFF, SOL_SOCKET, c_int, setsockopt, socklen_t};

/// Makes the next MSG_PEEK on a Unix socket start at the front of its queue. If `advances`, each
/// later one continues where the last has ended (SO_PEEK_OFF in socket(7), since Linux 3.4).
///
/// # Errors
/// If the descriptor is no such socket.
pub fn set_peeks_advance(socket: BorrowedFd<'_>, advances: bool) -> Result<(), Errno> {
    // An offset of -1 turns the option off: every peek then starts at the front.
    let offset: c_int = if advances { 0 } else { -1 };
    let bytes: socklen_t = c_int::BITS / 8;
    // SAFETY: The kernel only reads `offset`, which has this size and outlives the call.
    let result = unsafe { setsockopt(socket.as_raw_fd(), SOL_SOCKET, SO_PEEK_OFF, (&raw const offset).cast(), bytes) };
    Errno::result(result)?;
    Ok(())
}
