//! [`Connections`]: this daemon's connections to the others of a local lock directory.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rustix::net::{SendFlags, send};
use tokio::net::UnixStream;

use super::peer_sockets::number_of;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::PEERS_MAX;

/// The connections, by the names of their sockets.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    streams: Mutex<HashMap<String, Connection>>,
    /// When [`Self::send_rarely`] was last called.
    sent_ms: AtomicU64,
}

/// The number in a socket's name, if it has one, and the stream.
type Connection = (Option<u64>, Arc<UnixStream>);

impl Connections {
    /// Whether a socket has no connection yet, and there is room for one.
    pub(super) fn lack(&self, socket: &str) -> bool {
        let connections = locked(&self.streams);
        connections.len() < PEERS_MAX && !connections.contains_key(socket)
    }

    pub(super) fn insert(&self, socket: &str, stream: Arc<UnixStream>) {
        locked(&self.streams).insert(socket.to_owned(), (number_of(socket), stream));
    }

    pub(super) fn remove(&self, socket: &str) {
        locked(&self.streams).remove(socket);
    }

    /// Sends a line to all, but only one in a millisecond, so that a burst fills no socket. Returns
    /// whether it has gone to anybody.
    pub(crate) fn send_rarely(&self, line: &str) -> bool {
        let now_ms = now_ms();
        let sends = self.sent_ms.swap(now_ms, Ordering::Relaxed) != now_ms && !locked(&self.streams).is_empty();
        if sends {
            self.send(None, line);
        }
        sends
    }

    /// Sends lines to the daemon with this nonce, or to all: the sockets of release 0.3 have other
    /// names. What a daemon has no room for is lost.
    pub(crate) fn send(&self, nonce: Option<u64>, lines: &str) {
        let (connections, wanted) = (locked(&self.streams), nonce.map(|nonce| nonce & u64::from(u32::MAX)));
        let is_known = wanted.is_some() && connections.values().any(|(number, _)| wanted == *number);
        for (_, stream) in connections.values().filter(|(number, _)| !is_known || wanted == *number) {
            let _ = send(stream, lines.as_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}
