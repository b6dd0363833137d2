//! Connections on their way to the next process of the daemon.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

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
use distrilock_protocol::name::LockName;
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
    /// How many bytes of input, and then of output, it has among the bytes of all connections.
    input: usize,
    output: usize,
    /// Who is at the other end of a TLS connection, whose keys the kernel has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tls: Option<Identity>,
    /// Who is at the other end of another connection, if the socket does not say it: the client has
    /// presented a token, or a proxy speaks for it. It does not do so again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    identity: Option<Identity>,
}

impl Frozen {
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

    /// Handles the notices in the mailbox. Returns whether there were any.
    pub(crate) fn read_notices(&mut self) -> bool {
        let any = !self.mailbox.is_empty() || self.session.has_work();
        if any {
            // Nobody is served meanwhile.
            let mut all = TimeSlice::endless();
            // A client whose session is over has been told everything.
            let mut unsaid = Vec::new();
            let out = if self.session.ended().is_some() { &mut unsaid } else { &mut self.output };
            for wake in [Wake::Notices, Wake::Work] {
                self.session.turn(wake, &mut &b""[..], &mut all, out);
            }
        }
        any
    }

    /// What is known of its session.
    #[must_use]
    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.mailbox
    }

    /// Its state and its socket for the next process. Its bytes are appended to those of the other
    /// connections.
    #[must_use]
    pub(crate) fn hand_over(self, bytes: &mut Vec<u8>) -> (HandedConnection, OwnedFd) {
        let Self { session, mailbox, socket, is_tls, input, output } = self;
        bytes.extend_from_slice(&input);
        bytes.extend_from_slice(&output);
        let says_more = |known: &Identity| is_tls || known.token.is_some() || known.origin == Origin::Proxy;
        let known = Some(Identity::clone(&mailbox.identity())).filter(says_more);
        let (tls, identity) = if is_tls { (known, None) } else { (None, known) };
        let (input, output) = (input.len(), output.len());
        (HandedConnection { session: session.hand_over(), input, output, tls, identity }, socket)
    }

    /// Ends it, since calls on the files of the `hung` names do not come back. Its client learns
    /// why if that can be written at once. Returns it if its session keeps other locks for a while.
    pub(crate) fn end(mut self, reason: &str, hung: &BTreeSet<LockName>) -> Option<Self> {
        let keeps_locks = self.session.end_keeping(reason, hung, &mut self.output);
        if !keeps_locks {
            self.session.leave(&mut TimeSlice::endless());
        }
        // The socket does not block: a client that does not read misses the reason.
        let _ = send(&self.socket, &std::mem::take(&mut self.output), SendFlags::NOSIGNAL);
        let _ = shutdown(&self.socket, Shutdown::Write);
        keeps_locks.then_some(self)
    }
}

#[cfg(test)]
impl Frozen {
    /// A connection whose client is gone.
    pub(crate) fn of(session: Session, mailbox: Arc<Mailbox>, output: Vec<u8>) -> Self {
        let (socket, _) = std::os::unix::net::UnixStream::pair().unwrap();
        Self { session, mailbox, socket: socket.into(), is_tls: false, input: Vec::new(), output }
    }

    /// What will be sent to its client.
    pub(crate) fn output(&self) -> &str {
        std::str::from_utf8(&self.output).unwrap()
    }
}

impl HandedConnection {
    /// Its session.
    #[must_use]
    pub(crate) fn session(&self) -> SessionId {
        self.session.id()
    }

    /// What its session says of itself, and who it verifiably is, if the socket does not say that.
    #[must_use]
    pub(crate) fn into_who(mut self) -> (Introduction, Option<String>) {
        let introduction = self.session.introduction().map(|introduction| *introduction).unwrap_or_default();
        (introduction, self.tls.or(self.identity).map(|identity| identity.to_string()))
    }

    /// How many bytes it has among those of all connections.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.input.saturating_add(self.output)
    }

    /// Opens the session's mailbox, so that notices find it.
    #[must_use]
    pub(crate) fn open(&mut self, shared: &Shared) -> Arc<Mailbox> {
        let introduction = self.session.introduction();
        let mailbox = shared.locks.mailboxes.reopen(self.session.id(), introduction);
        mailbox.set_host_names(self.session.host_names());
        mailbox
    }

    /// Makes the connection again. Its bytes are taken from the front of `bytes`, which must have
    /// enough of them.
    #[must_use]
    pub(crate) fn revive(
        self,
        shared: &Arc<Shared>,
        mailbox: Arc<Mailbox>,
        socket: OwnedFd,
        bytes: &mut &[u8],
    ) -> Frozen {
        let mut take = |count: usize| {
            let (taken, rest) = bytes.split_at(count);
            *bytes = rest;
            taken.to_vec()
        };
        let (input, output) = (take(self.input), take(self.output));
        let is_tls = self.tls.is_some();
        if let Some(identity) = self.tls.or(self.identity) {
            mailbox.identify(identity.into());
        }
        mailbox.facts.has_socket(socket.as_raw_fd(), shared.settings.default_delay_ms());
        let session = Session::taken_over(self.session, Arc::clone(shared), Arc::clone(&mailbox));
        Frozen { session, mailbox, socket, is_tls, input, output }
    }
}

/// The parts of which a connection is made again.
pub(super) struct Parts {
    pub(super) stream: Stream,
    pub(super) peer: String,
    pub(super) session: Session,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) input: Vec<u8>,
    pub(super) output: Vec<u8>,
}

impl Parts {
    /// Has the current runtime watch the socket, which takes a free descriptor for a moment. If
    /// that fails, the stream is [`Stream::Unwatched`].
    pub(super) fn watch(frozen: Frozen) -> Self {
        let Frozen { session, mailbox, socket, is_tls, input, output } = frozen;
        let accepted = |socket: OwnedFd| match is_unix(&socket) {
            true => Accepted::Unix(socket.into()),
            // If the session is over, the previous process has ended TLS. To do so again would
            // fail, as if the client were gone.
            false if is_tls && session.ended().is_none() => {
                Accepted::Tls(socket.into(), Layer::taken_over(mailbox.identity()).into())
            }
            false => Accepted::Tcp(socket.into()),
        };
        let copy = socket.try_clone().map(accepted);
        let original = accepted(socket);
        let peer = peer_of(&original);
        // The runtime closes what it cannot watch, so it gets a copy: the keeper and the next
        // process protect only holders whose sockets are open.
        let stream = match copy.and_then(|copy| Stream::new(copy, session.shared().settings.dead_after)) {
            Ok(stream) => {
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
        mailbox.identify(Identity { token: Some("ci".into()), ..Identity::default() }.into());
        let session = Session::new(id, Arc::clone(&shared), Arc::clone(&mailbox), Codec::stream());
        let (handed, socket) = Frozen::of(session, mailbox, Vec::new()).hand_over(&mut Vec::new());
        let socket = UnixStream::from(socket);
        socket.set_nonblocking(true).unwrap();

        let text = serde_json::to_string(&handed).unwrap();
        let mut handed: HandedConnection = serde_json::from_str(&text).unwrap();
        let mailbox = handed.open(&shared);
        let frozen = handed.revive(&shared, Arc::clone(&mailbox), socket.into(), &mut &b""[..]);
        let _context = runtime.enter();
        let parts = Parts::watch(frozen);
        assert!(matches!(parts.stream, Stream::Unix(_)));
        let _resumed = Connection::resume(parts);
        assert_eq!(mailbox.identity().to_string(), "token:ci");
    }
}
