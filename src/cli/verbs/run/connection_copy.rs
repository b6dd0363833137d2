//! Copies of the guard's connection, which keep the lock if the guard is killed. The launcher has
//! one until it has ended CMD's processes. Those processes inherit another copy, so that they keep
//! the lock as under flock(1) if the launcher is killed as well. Whoever ends the session shuts the
//! connection down, which holds for all copies (shutdown(2)).
//!
//! CMD's copy is usually descriptor 100. Any process that has it can release the lock or record a
//! run under it, but has none of the user's other rights. sudo(8) closes it. In some cases, such as
//! with `-o`, there is no such copy: `Guard::restrict_for_job` in `guard` lists them.

use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

use nix::sys::socket::{self, MsgFlags, Shutdown};

use crate::cli::process::descriptor_passing;
use crate::cli::process::exec::inheritable_copy;
use distrilock_client::{Client, Server};

/// CMD's copy gets the first free descriptor from 100 on, or from 10 on if that fails under a low
/// `ulimit -n`. Scripts use 3 to 9 without asking, and so do protocols like that of
/// sd_listen_fds(3).
const JOB_COPY_FROM: [RawFd; 2] = [100, 10];

/// The launcher's copy.
pub(super) struct ConnectionCopy {
    connection: OwnedFd,
    /// Whether to send `bye` before closing. A daemon with a lock delay waits for that. The
    /// launcher can send it only on a plain socket, since it lacks the guard's TLS or WebSocket
    /// state. Without it, the lock stays closed for the delay, unless the daemon knows that the
    /// connection is direct (`daemon::session::delay`).
    says_bye: bool,
}

impl ConnectionCopy {
    /// Ends the session in place of a guard that was killed, once nothing of CMD is left.
    pub(super) fn end(self) {
        let connection = self.connection.as_raw_fd();
        // Errors mean that the connection has ended.
        if self.says_bye {
            let _ = socket::send(connection, b"{\"op\":\"bye\"}\n", MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
        }
        // Unread bytes turn close(2) into a reset, which the daemon takes for a broken connection.
        let _ = socket::shutdown(connection, Shutdown::Write);
        let _ = socket::recv(connection, &mut [0; 16 * 1024], MsgFlags::MSG_DONTWAIT);
    }
}

/// A copy that the next program inherits, out of the way of the descriptors that it uses. Without
/// one, the lock ends with guard and launcher.
pub(super) fn for_job(client: &Client) -> Option<OwnedFd> {
    JOB_COPY_FROM.into_iter().find_map(|from| inheritable_copy(client.connection(), from).ok())
}

/// Sends the launcher's copy through an inherited socket. If that fails, the lock ends with the
/// guard.
pub(super) fn send(socket: RawFd, client: &Client) {
    let says_bye = client.lock_delay().is_some() && matches!(client.server(), Server::Tcp(_) | Server::Unix(_));
    let _ = descriptor_passing::send(socket, client.connection().as_raw_fd(), u8::from(says_bye));
}

/// Receives the launcher's copy. It should not stay in the socket's queue, since a user may have
/// only so many descriptors in flight (unix(7), ETOOMANYREFS).
pub(super) fn receive(socket: impl AsFd) -> Option<ConnectionCopy> {
    let (connection, says_bye) = descriptor_passing::receive(socket).ok()?;
    Some(ConnectionCopy { connection, says_bye: says_bye == 1 })
}
