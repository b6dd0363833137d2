//! Errors that say nothing about what was asked for, but that the system has no resources for it
//! just now.
//!
//! These are EMFILE, ENFILE, ENOMEM, ENOBUFS, EAGAIN and EINTR. A caller must not take one for a
//! fact about a file, a mount or a peer.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;

/// Whether the system has no resources just now, or a signal came in between: trying again later
/// may succeed.
#[must_use]
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|errno| {
        use Errno::{EAGAIN, EINTR, EMFILE, ENFILE, ENOBUFS, ENOMEM};
        [EMFILE, ENFILE, ENOMEM, ENOBUFS, EINTR, EAGAIN].contains(&Errno::from_raw(errno))
    })
}

/// What to do about a shortage, for the end of a message. Empty for EINTR and for other errors.
#[must_use]
pub(crate) fn remedy(error: &io::Error) -> &'static str {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EMFILE | Errno::ENFILE) => "; raise LimitNOFILE= of the service, or ulimit -n",
        Some(Errno::EAGAIN) => "; raise TasksMax= and LimitNPROC= of the service, or ulimit -u",
        Some(Errno::ENOMEM | Errno::ENOBUFS) => "; raise MemoryMax= of the service, or free memory",
        _ => "",
    }
}

/// Checks that this process can open this many descriptors at once. Parts of the runtime panic
/// where they get none, so it is better to know before.
///
/// # Errors
/// If there are fewer.
pub(crate) fn check_descriptors(count: usize) -> io::Result<()> {
    // Stdin can always be copied: the standard library opens the three standard streams at the
    // start if the caller has closed them.
    let all: io::Result<Vec<OwnedFd>> = (0..count).map(|_| io::stdin().as_fd().try_clone_to_owned()).collect();
    all.map(drop)
}

/// Turns each error other than a shortage into `None`.
///
/// # Errors
/// If the error [is a shortage](is_shortage).
pub(crate) fn unless_short<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if is_shortage(&error) => Err(error),
        found => Ok(found.ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table that is full is a shortage; a file that is not there, or must not be read, is a
    /// fact.
    #[test]
    fn facts_are_no_shortage() {
        for errno in [Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM, Errno::EINTR] {
            assert!(is_shortage(&errno.into()), "{errno}");
        }
        for errno in [Errno::ENOENT, Errno::EACCES, Errno::ESTALE, Errno::EIO, Errno::EFBIG, Errno::ENOSPC] {
            assert!(!is_shortage(&errno.into()), "{errno}");
        }
        assert!(!is_shortage(&io::ErrorKind::InvalidData.into()));
    }
}
