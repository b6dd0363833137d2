//! [`Connections`]: this daemon's connections to the others of a local lock directory.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use rustix::net::{SendFlags, send};
use tokio::net::UnixStream;

use crate::base::sync::locked;
use crate::limits::PEERS_MAX;
use crate::storage::peer_sockets::number_of;

/// The connections, by the names of their sockets.
#[derive(Debug, Default)]
pub(crate) struct Connections(Mutex<HashMap<String, Connection>>);

/// The number in a socket's name, if it has one, and the stream.
type Connection = (Option<u64>, Arc<UnixStream>);

impl Connections {
    /// Whether a socket has no connection yet, and there is room for one.
    pub(super) fn lack(&self, socket: &str) -> bool {
        let connections = locked(&self.0);
        connections.len() < PEERS_MAX && !connections.contains_key(socket)
    }

    pub(super) fn insert(&self, socket: &str, stream: Arc<UnixStream>) {
        locked(&self.0).insert(socket.to_owned(), (number_of(socket), stream));
    }

    pub(super) fn remove(&self, socket: &str) {
        locked(&self.0).remove(socket);
    }

    /// Sends lines to the daemon with this nonce, or to all: the sockets of release 0.3 have other
    /// names. What a daemon has no room for is lost.
    pub(crate) fn send(&self, nonce: Option<u64>, lines: &str) {
        let (connections, wanted) = (locked(&self.0), nonce.map(|nonce| nonce & u64::from(u32::MAX)));
        let is_known = wanted.is_some() && connections.values().any(|(number, _)| wanted == *number);
        for (_, stream) in connections.values().filter(|(number, _)| !is_known || wanted == *number) {
            let _ = send(stream, lines.as_bytes(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}
