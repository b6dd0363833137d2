//! TLS handshakes: from an accepted socket to one that a session can use.
//!
//! They have a thread of their own, because each computes for up to a millisecond: however many
//! arrive, sessions do not wait for them. Their number is limited (`handshake_limit`). Beyond that,
//! the listener stops accepting, and newcomers wait in the kernel's backlog.
//!
//! Records are read one by one and never beyond the last one of the handshake. What follows is the
//! session's, and the kernel decrypts it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use rustls::ServerConnection;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Mutex;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::handshake_limit::{HandshakeLimit, Permit};
use super::handshake_slots::{DescriptorPool, HandshakeSlot, HandshakeSlots};
use super::handshake_socket::{HandshakeError, HandshakeSocket};
use super::stream::{Accepted, is_local};
use super::tls::Layer;
use crate::access::Identity;
use crate::base::spawn;
use crate::daemon::certificates::Tls;
use crate::daemon::shared::Shared;
use crate::limits::{HANDSHAKE_SECONDS_MAX, HTTP_CONNECTIONS_IN_RESERVE_MAX, LARGE_HANDSHAKES_MAX, handshakes_max};
use crate::tls::name_of;
use distrilock_protocol::{Codec, v1};

#[derive(Debug)]
pub(crate) struct Handshakes {
    tls: Arc<Tls>,
    thread: Handle,
    limit: Arc<HandshakeLimit>,
    /// For connections that have a descriptor of those for lock files.
    slots_in_reserve: Arc<HandshakeSlots>,
    /// For handshakes that take unusually much memory. They count against `limit` too.
    large_slots: Arc<HandshakeSlots>,
    /// The queue of clients whose first message has arrived. See [`Self::wait_for_turn`].
    first_answers: Mutex<()>,
}

/// The limit that a handshake counts against.
enum Place {
    Usual(Permit),
    Reserve(HandshakeSlot),
}

impl Place {
    fn permit(&self) -> Option<&Permit> {
        match self {
            Self::Usual(permit) => Some(permit),
            Self::Reserve(_) => None,
        }
    }

    /// Completes when a newer connection has got the place.
    async fn lost(&self) -> HandshakeError {
        match self {
            Self::Usual(permit) => {
                permit.lost().await;
                HandshakeError::Stalled
            }
            Self::Reserve(slot) => {
                slot.lost().await;
                HandshakeError::InReserve
            }
        }
    }
}

/// A connection before its handshake.
pub(super) struct NewConnection {
    pub(super) socket: std::net::TcpStream,
    /// The peer, for logs.
    pub(super) peer: String,
    /// Whether it will speak HTTP.
    pub(super) is_http: bool,
    pub(super) pool: DescriptorPool,
    pub(super) shared: Arc<Shared>,
}

impl Handshakes {
    /// Starts the thread.
    ///
    /// # Errors
    /// If the system refuses it.
    pub(crate) fn start(tls: Arc<Tls>) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let thread = runtime.handle().clone();
        let serve = move || runtime.block_on(std::future::pending::<()>());
        spawn::thread("handshakes", serve)?;
        let (descriptors_max, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
        Ok(Self {
            tls,
            thread,
            limit: HandshakeLimit::new(handshakes_max(descriptors_max)),
            slots_in_reserve: HandshakeSlots::new(HTTP_CONNECTIONS_IN_RESERVE_MAX),
            large_slots: HandshakeSlots::new(LARGE_HANDSHAKES_MAX),
            first_answers: Mutex::new(()),
        })
    }

    /// Waits until there is room for a handshake, and starts it on the thread. That passes the
    /// connection on if it succeeds.
    pub(super) async fn begin(
        self: &Arc<Self>,
        arrival: NewConnection,
        pass_on: impl FnOnce(Accepted) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let place = match arrival.pool {
            DescriptorPool::Usual => Place::Usual(self.limit.enter().await),
            DescriptorPool::Reserve => Place::Reserve(self.slots_in_reserve.enter()),
        };
        spawn::task_on(&self.thread, async move {
            let NewConnection { socket, peer, is_http, pool: _, shared } = arrival;
            let done = tokio::select! {
                biased;
                error = place.lost() => Err(error),
                done = this.attend(socket, place.permit(), is_http) => done,
            };
            match done {
                Ok(accepted) => pass_on(accepted),
                // Scanners and health checks come and go.
                Err(HandshakeError::Socket(error)) => {
                    tracing::debug!(PEER = peer, "the TLS handshake with {peer} ended: {error}");
                }
                Err(error) => shared.telemetry.log.tls_failed(&peer, &error),
            }
        });
    }

    /// Does a handshake within its time. The wait for its turn does not count.
    async fn attend(
        &self,
        socket: std::net::TcpStream,
        permit: Option<&Permit>,
        is_http: bool,
    ) -> Result<Accepted, HandshakeError> {
        let mut deadline = Instant::now() + Duration::from_secs(HANDSHAKE_SECONDS_MAX);
        let mut socket = HandshakeSocket::new(socket, permit, &self.large_slots)?;
        let mut record = Vec::new();
        let read = timeout_at(deadline, socket.read_record(&mut record)).await;
        match read.unwrap_or(Err(HandshakeError::TooSlow)) {
            Err(HandshakeError::NotTls(first)) => {
                socket.refuse(&answer_to_plain_text(&first, is_http)).await;
                return Err(HandshakeError::NotTls(first));
            }
            read => read?,
        }
        let queued = Instant::now();
        socket.begin_turn();
        self.wait_for_turn(&socket).await?;
        deadline += queued.elapsed();
        // The box keeps the state of TLS out of the tasks that have not got this far.
        let handshake = Box::pin(shake_hands(&self.tls, socket, record, is_http));
        timeout_at(deadline, handshake).await.unwrap_or(Err(HandshakeError::TooSlow))
    }

    /// Lets one handshake begin to compute in each round of the runtime, in the order of arrival.
    /// Those that have begun thus end first. If the daemon answered all first messages of a burst
    /// before anything else, every client would wait for nearly all of it, and might time out.
    async fn wait_for_turn(&self, socket: &HandshakeSocket<'_>) -> io::Result<()> {
        let _turn = match self.first_answers.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                let turn = self.first_answers.lock().await;
                // Work for a client that has given up would make the next ones give up too.
                if socket.has_hung_up() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                turn
            }
        };
        yield_now().await;
        Ok(())
    }
}

/// Does the rest of a handshake whose first `record` has been read.
async fn shake_hands(
    tls: &Tls,
    mut socket: HandshakeSocket<'_>,
    mut record: Vec<u8>,
    is_http: bool,
) -> Result<Accepted, HandshakeError> {
    let config = if is_http { tls.for_websockets() } else { tls.for_streams() };
    let mut connection = ServerConnection::new(config.for_client(&record))?;
    loop {
        if let Err(error) = feed(&mut connection, &record) {
            let mut alert = Vec::new();
            while connection.wants_write() && connection.write_tls(&mut alert).is_ok() {}
            socket.refuse(&alert).await;
            return Err(error);
        }
        socket.answer(&mut connection).await?;
        if !connection.is_handshaking() {
            break;
        }
        socket.read_record(&mut record).await?;
    }
    let socket = socket.into_stream();
    let chain = connection.peer_certificates().unwrap_or_default();
    let name = chain.first().and_then(name_of);
    if let Some(name) = &name {
        tls.note_client(&name.text, chain);
    }
    let (name, is_host) = name.map_or((None, false), |name| (Some(name.text), name.is_of_host));
    let identity = Identity::of_tls_peer(is_local(&socket), name, is_host, tls.track(chain, &config));
    let layer = Layer::new(identity, connection, &socket)?;
    Ok(Accepted::Tls(socket.into_std()?, layer.into()))
}

fn feed(connection: &mut ServerConnection, mut record: &[u8]) -> Result<(), HandshakeError> {
    while !record.is_empty() {
        if connection.read_tls(&mut record)? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        connection.process_new_packets()?;
    }
    Ok(())
}

/// What a client learns that did not begin with TLS, if it can be expected to understand it.
fn answer_to_plain_text(first: &[u8], is_http: bool) -> Vec<u8> {
    if !first.first().is_some_and(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace()) {
        return Vec::new();
    }
    if is_http {
        let text = "this port speaks TLS: use https:// or wss://\n";
        let head = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n";
        return format!("{head}Content-Length: {}\r\n\r\n{text}", text.len()).into_bytes();
    }
    let message = "this port speaks TLS: connect with tls://, or to the port for tcp://";
    let mut line = Vec::new();
    Codec::stream().send_v1(&v1::Reply::no(None, v1::Refusal::new(v1::ErrorWord::BadRequest, message)), &mut line);
    line
}
