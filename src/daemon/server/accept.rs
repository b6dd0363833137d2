//! Listeners: the task of each accepts connections and hands them to the session threads.

use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use super::connection::{Connection, Opened};
use super::handshake::{Handshakes, NewConnection};
use super::handshake_slots::DescriptorPool;
use super::http::{self, Site, Upgraded};
use super::stream::{Accepted, Listening, Stream, farewell};
use super::threads::SessionThreads;
use crate::base::sync::locked;
use crate::daemon::locks::mailbox::TooManySessionsError;
use crate::daemon::shared::Shared;
use crate::daemon::storage::reserve_descriptor;
use distrilock_protocol::{Codec, v1};
use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};

/// What the connections of a listener speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    /// Bytes, over TCP or a Unix socket.
    Stream,
    /// HTTP, which may be upgraded to WebSocket.
    WebSocket,
}

/// The shortest pause when a connection cannot be accepted for lack of descriptors or memory. Each
/// next one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(10);

const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The longest pause for HTTP: a health check may have to wait for two, and times out soon.
const HTTP_PAUSE_MAX: Duration = Duration::from_millis(200);

/// A listener, and what its connections begin with.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// The listener.
    pub listening: Listening,
    /// What its connections speak.
    pub transport: Transport,
    /// If they speak it over TLS.
    pub handshakes: Option<Arc<Handshakes>>,
}

/// Accepts connections for ever.
pub(crate) async fn accept(shared: Arc<Shared>, threads: Arc<SessionThreads>, endpoint: Endpoint) {
    let acceptor = Acceptor {
        site: Arc::new(Site::new(Arc::clone(&shared))),
        spare: Arc::new(Spare::new(endpoint.transport)),
        handshakes: endpoint.handshakes,
        transport: endpoint.transport,
        threads,
    };
    let pause_max = if acceptor.transport == Transport::WebSocket { HTTP_PAUSE_MAX } else { PAUSE_MAX };
    let mut pause = PAUSE_MIN;
    loop {
        match acceptor.next_connection(&shared, &endpoint.listening).await {
            Ok((accepted, peer, pool)) => {
                pause = PAUSE_MIN;
                acceptor.welcome(&shared, accepted, peer, pool).await;
                if pool == DescriptorPool::Reserve {
                    // To look for room takes some milliseconds where there are many sessions.
                    tokio::time::sleep(PAUSE_MIN).await;
                }
            }
            // The connection was gone before it was accepted (accept(2)).
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if exhausted(&error) {
                    shared.telemetry.log.exhausted(&error)
                } else {
                    shared.telemetry.log.accept_failed(&error)
                }
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(pause_max);
                if endpoint.listening.has_caller() {
                    acceptor.site.slots_in_reserve.give_up_silent();
                }
                acceptor.spare.refill();
            }
        }
    }
}

/// What happens to the connections of a listener.
struct Acceptor {
    transport: Transport,
    handshakes: Option<Arc<Handshakes>>,
    site: Arc<Site>,
    spare: Arc<Spare>,
    threads: Arc<SessionThreads>,
}

impl Acceptor {
    /// Waits for a connection, and returns it with its peer's address and its kind of descriptor.
    async fn next_connection(
        &self,
        shared: &Arc<Shared>,
        listening: &Listening,
    ) -> io::Result<(Accepted, String, DescriptorPool)> {
        let (accepted, peer, pool) = loop {
            match listening.accept().await {
                Ok((accepted, peer)) => {
                    // The connection that had the spare descriptor may have closed it just now, on
                    // another thread. This one then has its low number, although there is no room.
                    self.spare.refill();
                    if self.spare.is_missing() {
                        break (accepted, peer, DescriptorPool::Reserve);
                    }
                    let (accepted, pool) = room_for(shared, accepted).await;
                    break (accepted, peer, pool);
                }
                Err(error) if exhausted(&error) => {
                    if let Some((accepted, peer)) = self.handle_shortage(shared, listening, error).await? {
                        break (accepted, peer, DescriptorPool::Reserve);
                    }
                }
                Err(error) => return Err(error),
            }
        };
        // Only HTTP is served from the reserve. A session would keep its descriptor for too long.
        if pool == DescriptorPool::Reserve && self.transport == Transport::Stream {
            return Ok((await_room(shared, accepted).await, peer, DescriptorPool::Usual));
        }
        Ok((accepted, peer, pool))
    }

    /// Frees a descriptor after accept(2) has failed with `error` for lack of one. Returns the
    /// connection that has got the spare descriptor, or `None` if the caller has to accept again.
    /// Fails with `error` if nothing can be freed.
    async fn handle_shortage(
        &self,
        shared: &Shared,
        listening: &Listening,
        error: io::Error,
    ) -> io::Result<Option<(Accepted, String)>> {
        // Released lock files are closed before a session has to wait.
        if shared.locks.shed() {
            file_closes(shared).await;
            return Ok(None);
        }
        self.spare.accept(listening, error).await.transpose()
    }

    /// Passes a connection on. With TLS, this waits until there is room for its handshake.
    async fn welcome(&self, shared: &Arc<Shared>, accepted: Accepted, peer: String, pool: DescriptorPool) {
        let transport = self.transport;
        let threads = Arc::clone(&self.threads);
        let setup = ConnectionSetup { shared: Arc::clone(shared), site: Arc::clone(&self.site), transport, pool };
        let refill = Refill(Arc::clone(&self.spare));
        match (&self.handshakes, accepted) {
            (Some(handshakes), Accepted::Tcp(socket)) => {
                let pending = threads.announce();
                let is_http = transport == Transport::WebSocket;
                let arrival = NewConnection { socket, peer: peer.clone(), is_http, pool, shared: Arc::clone(shared) };
                let pass_on = move |accepted| {
                    threads.spawn(serve(setup, accepted, peer, refill));
                    drop(pending);
                };
                handshakes.begin(arrival, pass_on).await;
            }
            (_, accepted) => threads.spawn(serve(setup, accepted, peer, refill)),
        }
    }
}

/// Finds a descriptor for a connection that is not one of the reserve. Released lock files and
/// unused sessions are closed for that.
async fn room_for(shared: &Arc<Shared>, accepted: Accepted) -> (Accepted, DescriptorPool) {
    if !shared.in_reserve(accepted.as_fd()) {
        return (accepted, DescriptorPool::Usual);
    }
    loop {
        // A copy gets the lowest number that is free now. The connection goes on with it: otherwise
        // the next one would get that number, and the reserve would shrink.
        match accepted.copy() {
            Ok(copy) if !shared.in_reserve(copy.as_fd()) => return (copy, DescriptorPool::Usual),
            _ if shared.locks.shed() => file_closes(shared).await,
            // They take a moment to go.
            _ if shared.locks.mailboxes.close_unused() => tokio::time::sleep(PAUSE_MIN).await,
            _ => {
                shared.telemetry.log.exhausted(&"what is left is kept for lock files");
                return (accepted, DescriptorPool::Reserve);
            }
        }
    }
}

/// Waits until there is room for a connection. Further ones stay in the kernel's queue meanwhile.
async fn await_room(shared: &Arc<Shared>, mut accepted: Accepted) -> Accepted {
    let mut pause = PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        match room_for(shared, accepted).await {
            (accepted, DescriptorPool::Usual) => return accepted,
            (back, DescriptorPool::Reserve) => accepted = back,
        }
    }
}

/// A descriptor that a listener for HTTP gives up when there is none left: whoever asks for the
/// daemon's health then is accepted and gets an answer.
#[derive(Debug)]
struct Spare {
    kept: Mutex<Option<OwnedFd>>,
    transport: Transport,
}

impl Spare {
    fn new(transport: Transport) -> Self {
        let spare = Self { kept: Mutex::default(), transport };
        spare.refill();
        spare
    }

    fn is_missing(&self) -> bool {
        self.transport == Transport::WebSocket && locked(&self.kept).is_none()
    }

    fn refill(&self) {
        let mut kept = locked(&self.kept);
        if kept.is_none() && self.transport == Transport::WebSocket {
            // Any descriptor would do. Without one, the next connection that ends tries again.
            *kept = UnixDatagram::unbound().ok().map(OwnedFd::from);
            if kept.is_some() {
                reserve_descriptor(None);
            }
        }
    }

    /// Accepts a connection with the spare descriptor, if one waits: the kernel reports that there
    /// is no descriptor even if there is no connection. That the listeners share a thread and the
    /// lock files leave this descriptor alone keeps it from being lost.
    async fn accept(&self, listening: &Listening, error: io::Error) -> Option<io::Result<(Accepted, String)>> {
        let Some(spare) = locked(&self.kept).take() else { return Some(Err(error)) };
        reserve_descriptor(Some(spare.as_fd()));
        drop(spare);
        let accepted = poll_fn(|context| Poll::Ready(pin!(listening.accept()).poll(context))).await;
        match &accepted {
            Poll::Ready(Ok(_)) => reserve_descriptor(None),
            _ => self.refill(),
        }
        match accepted {
            Poll::Ready(accepted) => Some(accepted),
            Poll::Pending => None,
        }
    }
}

/// Fills the place of the spare descriptor again when a connection has ended or become a session.
struct Refill(Arc<Spare>);

impl Drop for Refill {
    fn drop(&mut self) {
        self.0.refill();
    }
}

/// A released lock file is about to be closed. On a network file system that takes a moment, and it
/// would be of no use to close all of them meanwhile.
async fn file_closes(shared: &Shared) {
    if shared.locks.storage.lock_dir.network().is_some() {
        tokio::time::sleep(PAUSE_MIN).await;
    }
}

fn exhausted(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOBUFS | ENOMEM))
}

struct ConnectionSetup {
    shared: Arc<Shared>,
    site: Arc<Site>,
    transport: Transport,
    pool: DescriptorPool,
}

/// Makes a session of a connection, or says why there is none.
async fn serve(setup: ConnectionSetup, accepted: Accepted, peer: String, _refill: Refill) -> Option<Connection> {
    let shared = Arc::clone(&setup.shared);
    // The large future is made by the thread that runs it, and is soon freed. In a burst, the
    // thread that accepts would make thousands, and leave holes between the tasks that last.
    let established = Box::pin(establish(setup, accepted, peer.clone())).await;
    established.unwrap_or_else(|error| {
        if exhausted(&error) {
            shared.telemetry.log.exhausted(&error);
        }
        tracing::debug!(PEER = peer, "connection of {peer} ended before it was a session: {error}");
        None
    })
}

async fn establish(setup: ConnectionSetup, accepted: Accepted, peer: String) -> io::Result<Option<Connection>> {
    let ConnectionSetup { shared, site, transport, pool } = setup;
    let stream = Stream::new(accepted, shared.settings.dead_after)?;
    let (stream, codec, first, who) = match transport {
        Transport::Stream => {
            let who = stream.identity();
            (stream, Codec::stream(), Vec::new(), who)
        }
        Transport::WebSocket => match http::serve(&site, stream, pool).await? {
            Some(Upgraded { stream, first, who }) => (stream, Codec::websocket(), first, who),
            None => return Ok(None),
        },
    };
    match shared.locks.mailboxes.open() {
        Ok(mailbox) => {
            mailbox.mailbox.set_identity(who);
            Ok(Some(Connection::open(shared, Opened { stream, peer, codec, first, mailbox })))
        }
        // The last place has been taken since the upgrade, and the connection is closed.
        Err(_) if transport == Transport::WebSocket => Ok(None),
        Err(too_many) => {
            shared.telemetry.log.turned_away(too_many.sessions_max, &too_many);
            turn_away(stream, too_many).await;
            Ok(None)
        }
    }
}

/// Answers a connection that may not become a session.
async fn turn_away(stream: Stream, too_many: TooManySessionsError) {
    let message = too_many.to_string();
    let reply = v1::Reply::no(None, v1::Refusal::new(v1::ErrorWord::Limit, &*message));
    let mut line = Vec::new();
    Codec::stream().send_v1(&reply, &mut line);
    farewell(&stream, &line).await;
}
