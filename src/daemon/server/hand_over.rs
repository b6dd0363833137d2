//! Connections on their way to the next process of the daemon.
//!
//! ```text
//! old process:   Connection -> Frozen -> HandedConnection, socket, bytes
//! next process:  HandedConnection, socket, bytes -> Frozen -> Parts -> Connection
//! ```

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use distrilock_engine::time::Millis;
use nix::sys::socket::{AddressFamily, SockaddrLike, SockaddrStorage, getsockname};
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use serde::{Deserialize, Serialize};

use super::stream::{Accepted, Stream, peer_of};
use super::tls::Layer;
use crate::access::{Identity, Origin};
use crate::base::time_slice::TimeSlice;
use crate::daemon::locks::mailbox::Mailbox;
use crate::daemon::session::{HandedSession, Session, Wake};
use crate::daemon::shared::Shared;
use distrilock_engine::SessionId;
use distrilock_protocol::v1::Introduction;

/// A connection that is no longer served. Its socket belongs to no runtime.
#[derive(Debug)]
pub(crate) struct Frozen {
    /// Its session.
    pub session: Session,
    mailbox: Arc<Mailbox>,
    socket: OwnedFd,
    /// Whether the kernel encrypts what is written to the socket.
    is_tls: bool,
    /// Bytes that have arrived and were not handled yet.
    input: Vec<u8>,
    /// Bytes that the socket has not taken yet.
    output: Vec<u8>,
}

/// The state of a connection, apart from its descriptor and its bytes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HandedConnection {
    session: HandedSession,
    /// How many bytes of unhandled input it has among the bytes of all connections.
    #[serde(rename = "input")]
    input_bytes: usize,
    /// How many bytes of unsent output follow these.
    #[serde(rename = "output")]
    output_bytes: usize,
    /// Who is at the other end of a TLS connection, whose keys the kernel has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tls: Option<Identity>,
    /// Who is at the other end of another connection, if the socket does not say it: the client has
    /// presented a token, or a proxy speaks for it. The client does not repeat that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct HandedClient {
    /// What it says of itself.
    pub(crate) introduction: Introduction,
    /// Who it verifiably is, if the socket does not say that.
    pub(crate) identity: Option<String>,
}

impl Frozen {
    /// Freezes a connection: takes its socket out of the runtime, and keeps its session and bytes.
    ///
    /// # Errors
    /// If the runtime cannot give the socket up.
    pub(super) fn new(
        stream: Stream,
        session: Session,
        mailbox: Arc<Mailbox>,
        input: Vec<u8>,
        output: Vec<u8>,
    ) -> std::io::Result<Self> {
        let is_tls = matches!(stream, Stream::Tls(..));
        Ok(Self { socket: stream.into_socket()?, is_tls, session, mailbox, input, output })
    }

    /// Lets the session handle the notices in its mailbox and its unfinished work. Replies are
    /// added to the output, which the next process sends. Returns whether there was anything to do.
    pub(crate) fn read_notices(&mut self) -> bool {
        if self.mailbox.is_empty() && !self.session.has_work() {
            return false;
        }
        // No other session is being served, so this one need not yield.
        let mut slice = TimeSlice::endless();
        // A client whose session is over has been told everything.
        let mut discarded = Vec::new();
        let out = if self.session.ended().is_some() { &mut discarded } else { &mut self.output };
        for wake in [Wake::Notices, Wake::Work] {
            self.session.turn(wake, &mut &b""[..], &mut slice, out);
        }
        true
    }

    #[must_use]
    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.mailbox
    }

    /// Returns the connection's state and its socket for the next process. Its unhandled input and
    /// unsent output are appended to `bytes`.
    #[must_use]
    pub(crate) fn hand_over(self, bytes: &mut Vec<u8>) -> (HandedConnection, OwnedFd) {
        let Self { session, mailbox, socket, is_tls, input, output } = self;
        bytes.extend_from_slice(&input);
        bytes.extend_from_slice(&output);
        let client = Identity::clone(&mailbox.identity());
        let mut tls = None;
        let mut identity = None;
        // In all other cases, the next process learns the identity from the socket.
        if is_tls {
            tls = Some(client);
        } else if client.token.is_some() || client.origin == Origin::Proxy {
            identity = Some(client);
        }
        let session = session.hand_over();
        let handed = HandedConnection { session, input_bytes: input.len(), output_bytes: output.len(), tls, identity };
        (handed, socket)
    }

    /// Ends the session, because a call on one of its lock files does not return. Its client learns
    /// the `reason` if that can be written at once.
    ///
    /// Returns the connection if the session keeps locks until its client has stopped working. It
    /// then still has to be handed over.
    pub(crate) fn end(mut self, reason: &str) -> Option<Self> {
        let keeps_locks = self.session.end_keeping(reason, &mut self.output);
        if !keeps_locks {
            self.session.leave(&mut TimeSlice::endless());
        }
        // The socket does not block: a client that does not read misses the reason.
        let _ = send(&self.socket, &std::mem::take(&mut self.output), SendFlags::NOSIGNAL);
        // This fails only if the connection has ended already.
        let _ = shutdown(&self.socket, Shutdown::Write);
        if keeps_locks { Some(self) } else { None }
    }
}

#[cfg(test)]
impl Frozen {
    /// A connection whose client is gone.
    pub(crate) fn without_client(session: Session, mailbox: Arc<Mailbox>, output: Vec<u8>) -> Self {
        let (socket, _) = std::os::unix::net::UnixStream::pair().unwrap();
        Self { session, mailbox, socket: socket.into(), is_tls: false, input: Vec::new(), output }
    }

    /// What will be sent to its client.
    pub(crate) fn output(&self) -> &str {
        std::str::from_utf8(&self.output).unwrap()
    }
}

impl HandedConnection {
    #[must_use]
    pub(crate) fn session(&self) -> SessionId {
        self.session.id()
    }

    /// Returns who its client is, for the history of a hand-over that has failed.
    #[must_use]
    pub(crate) fn into_client(mut self) -> HandedClient {
        let introduction = match self.session.introduction() {
            Some(introduction) => *introduction,
            None => Introduction::default(),
        };
        let identity = self.tls.or(self.identity);
        HandedClient { introduction, identity: identity.map(|identity| identity.to_string()) }
    }

    /// Returns how many of the bytes of all connections belong to this one.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.input_bytes.saturating_add(self.output_bytes)
    }

    /// Opens the session's mailbox in this process, under its old number, so that notices find it.
    #[must_use]
    pub(crate) fn open_mailbox(&mut self, shared: &Shared) -> Arc<Mailbox> {
        let introduction = self.session.introduction();
        let mailbox = shared.locks.mailboxes.reopen(self.session.id(), introduction);
        mailbox.set_host_names(self.session.host_names());
        mailbox
    }

    /// Rebuilds the connection and its session in this process. Its input and output are taken from
    /// the front of `bytes`, which must have at least [`Self::bytes`] of them.
    #[must_use]
    pub(crate) fn revive(
        self,
        shared: &Arc<Shared>,
        mailbox: Arc<Mailbox>,
        socket: OwnedFd,
        bytes: &mut &[u8],
    ) -> Frozen {
        let input = take_front(bytes, self.input_bytes);
        let output = take_front(bytes, self.output_bytes);
        let is_tls = self.tls.is_some();
        if let Some(mut identity) = self.tls.or(self.identity) {
            // This comes before the session is served, since it may have been revoked meanwhile.
            if let Some(tls) = shared.tls.get() {
                identity.chain = tls.track_inherited(identity.chain.take(), identity.certificate.as_deref());
            }
            mailbox.set_identity(identity.into());
        }
        mailbox.facts.set_socket(socket.as_raw_fd(), Millis(shared.settings.default_delay_ms()));
        let session = Session::taken_over(self.session, Arc::clone(shared), Arc::clone(&mailbox));
        Frozen { session, mailbox, socket, is_tls, input, output }
    }
}

fn take_front(bytes: &mut &[u8], count: usize) -> Vec<u8> {
    let (front, rest) = bytes.split_at(count);
    *bytes = rest;
    front.to_vec()
}

/// A connection of the previous process, ready to be served again.
pub(super) struct Parts {
    pub(super) stream: Stream,
    pub(super) peer: String,
    pub(super) session: Session,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) input: Vec<u8>,
    pub(super) output: Vec<u8>,
}

impl Parts {
    /// Registers the socket of a frozen connection with the current runtime, which needs a free
    /// descriptor for a moment. If that fails, the stream is [`Stream::Unwatched`].
    pub(super) fn watch(frozen: Frozen) -> Self {
        let Frozen { session, mailbox, socket, is_tls, input, output } = frozen;
        let with_transport = |socket: OwnedFd| {
            if is_unix(&socket) {
                Accepted::Unix(socket.into())
            } else if is_tls && session.ended().is_none() {
                Accepted::Tls(socket.into(), Layer::taken_over(mailbox.identity()).into())
            } else {
                // This includes TLS whose session is over: the previous process has ended TLS, and
                // ending it again would fail as if the client were gone.
                Accepted::Tcp(socket.into())
            }
        };
        // The runtime closes a socket that it cannot watch, so it gets a copy: the keeper and the
        // next process protect only holders whose sockets are open.
        let copy = socket.try_clone().map(with_transport);
        let original = with_transport(socket);
        let peer = peer_of(&original);
        let watched = copy.and_then(|copy| Stream::new(copy, session.shared().settings.dead_after));
        let stream = match watched {
            Ok(stream) => {
                // The copy takes the place of the original, which is closed on return.
                mailbox.facts.replace_socket(stream.as_fd().as_raw_fd());
                stream
            }
            Err(error) => {
                session.shared().telemetry.log.not_handed_over(&error);
                Stream::Unwatched(original)
            }
        };
        Self { stream, peer, session, mailbox, input, output }
    }
}

/// A socket whose address cannot be read counts as TCP.
fn is_unix(socket: &OwnedFd) -> bool {
    let address = getsockname::<SockaddrStorage>(socket.as_raw_fd());
    address.is_ok_and(|address| address.family() == Some(AddressFamily::Unix))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::daemon::locks::mailbox::OpenedMailbox;
    use crate::daemon::server::connection::Connection;
    use distrilock_protocol::Codec;

    /// A client has presented a token over a connection without TLS. It does not do so again: the
    /// next process knows it all the same.
    #[test]
    fn a_token_is_handed_over() {
        let directory = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shared = Shared::of_directory(directory.path(), runtime.handle());
        let OpenedMailbox { id, mailbox } = shared.locks.mailboxes.open().unwrap();
        mailbox.set_identity(Identity { token: Some("ci".into()), ..Identity::default() }.into());
        let session = Session::new(id, Arc::clone(&shared), Arc::clone(&mailbox), Codec::stream());
        let (handed, socket) = Frozen::without_client(session, mailbox, Vec::new()).hand_over(&mut Vec::new());
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(true).unwrap();

        let text = serde_json::to_string(&handed).unwrap();
        let mut handed: HandedConnection = serde_json::from_str(&text).unwrap();
        let mailbox = handed.open_mailbox(&shared);
        let frozen = handed.revive(&shared, Arc::clone(&mailbox), socket.into(), &mut &b""[..]);
        let _context = runtime.enter();
        let parts = Parts::watch(frozen);
        assert!(matches!(parts.stream, Stream::Unix(_)));
        let _resumed = Connection::resume(parts);
        assert_eq!(mailbox.identity().to_string(), "token:ci");
    }
}
