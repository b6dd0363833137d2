//! TLS handshakes: from an accepted socket to one that a session can use.
//!
//! They have a thread of their own, because each computes for up to a millisecond: however many
//! arrive, sessions do not wait for them. Their number is limited, and none can hold the others up:
//! the oldest one gives way to the next.
//!
//! Records are read one by one and never beyond the last one of the handshake. What follows is the
//! session's, and the kernel decrypts it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

use super::handshake_slots::{DescriptorPool, HandshakeSlot, HandshakeSlots};
use super::stream::{Accepted, Stream, farewell, is_local};
use super::tls::{Layer, Socket};
use crate::access::Identity;
use crate::base::spawn;
use crate::daemon::certificates::Tls;
use crate::daemon::shared::Shared;
use crate::limits::{HANDSHAKE_SECONDS_MAX, HANDSHAKES_MAX, HTTP_CONNECTIONS_IN_RESERVE_MAX};
use crate::tls::{explained, name_of};
use distrilock_protocol::{Codec, v1};

/// The head of a record: its type, its version, and the length of the rest (RFC 8446, section 5.1).
const HEAD_BYTES: usize = 5;

/// The longest record, with what ciphers add in TLS 1.2 (RFC 5246, section 6.2.3).
const RECORD_BYTES_MAX: usize = 16 * 1024 + 2048 + HEAD_BYTES;

/// The types of records: change_cipher_spec, alert, handshake and application_data.
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=23;

/// Why a connection did not come to be.
#[derive(Debug, thiserror::Error)]
enum HandshakeError {
    #[error("it ended: {0}")]
    Socket(#[from] io::Error),
    #[error("what the client sent is not TLS: is the port meant, and tls:// or wss:// used?")]
    NotTls(Vec<u8>),
    #[error("{}", explained(.0))]
    Tls(#[from] rustls::Error),
    #[error("it took longer than {HANDSHAKE_SECONDS_MAX} s")]
    TooSlow,
    #[error("it gave way to newer ones, since {HANDSHAKES_MAX} others were not complete either")]
    GaveWay,
}

#[derive(Debug)]
pub(crate) struct Handshakes {
    tls: Arc<Tls>,
    thread: Handle,
    slots: Arc<HandshakeSlots>,
    /// For connections that have a descriptor of those for lock files.
    slots_in_reserve: Arc<HandshakeSlots>,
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
        let slots_in_reserve = HandshakeSlots::new(HTTP_CONNECTIONS_IN_RESERVE_MAX);
        Ok(Self { tls, thread, slots: HandshakeSlots::new(HANDSHAKES_MAX), slots_in_reserve })
    }

    /// Does the handshake with a client, and passes the connection on if it succeeds.
    pub(super) fn begin(self: &Arc<Self>, arrival: NewConnection, pass_on: impl FnOnce(Accepted) + Send + 'static) {
        let this = Arc::clone(self);
        let slot = match arrival.pool {
            DescriptorPool::Usual => self.slots.enter(),
            DescriptorPool::Reserve => self.slots_in_reserve.enter(),
        };
        spawn::task_on(&self.thread, async move {
            let NewConnection { socket, peer, is_http, pool: _, shared } = arrival;
            match this.attend(&slot, socket, is_http).await {
                Ok(accepted) => pass_on(accepted),
                // Scanners and health checks come and go.
                Err(HandshakeError::Socket(error)) => {
                    tracing::debug!(PEER = peer, "the TLS handshake with {peer} ended: {error}");
                }
                Err(error) => shared.telemetry.log.tls_failed(&peer, &error),
            }
        });
    }

    /// Does a handshake within its time, as long as there are not too many newer ones.
    async fn attend(
        &self,
        slot: &HandshakeSlot,
        socket: std::net::TcpStream,
        is_http: bool,
    ) -> Result<Accepted, HandshakeError> {
        let config = if is_http { self.tls.for_websockets() } else { self.tls.for_streams() };
        let handshake =
            timeout(Duration::from_secs(HANDSHAKE_SECONDS_MAX), shake_hands(&self.tls, socket, config, is_http));
        tokio::select! {
            biased;
            () = slot.lost() => Err(HandshakeError::GaveWay),
            done = handshake => done.unwrap_or(Err(HandshakeError::TooSlow)),
        }
    }
}

async fn shake_hands(
    tls: &Tls,
    socket: std::net::TcpStream,
    config: Arc<ServerConfig>,
    is_http: bool,
) -> Result<Accepted, HandshakeError> {
    socket.set_nodelay(true)?;
    let socket = TcpStream::from_std(socket)?;
    let mut record = Vec::new();
    match read_record(&socket, &mut record).await {
        Err(HandshakeError::NotTls(first)) => {
            farewell(&Stream::Tcp(socket), &answer_to_plain_text(&first, is_http)).await;
            return Err(HandshakeError::NotTls(first));
        }
        read => read?,
    }
    let mut connection = ServerConnection::new(Arc::clone(&config))?;
    loop {
        if let Err(error) = feed(&mut connection, &record) {
            let mut alert = Vec::new();
            while connection.wants_write() && connection.write_tls(&mut alert).is_ok() {}
            farewell(&Stream::Tcp(socket), &alert).await;
            return Err(error);
        }
        while connection.wants_write() {
            socket.writable().await?;
            match connection.write_tls(&mut Socket(&socket)) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        if !connection.is_handshaking() {
            break;
        }
        read_record(&socket, &mut record).await?;
    }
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

/// Reads one record, and no byte of the next.
async fn read_record(socket: &TcpStream, record: &mut Vec<u8>) -> Result<(), HandshakeError> {
    record.clear();
    loop {
        let bytes = match record[..] {
            [kind, ..] if !RECORD_TYPES.contains(&kind) => return Err(HandshakeError::NotTls(record.clone())),
            [_, _, _, high, low, ..] => HEAD_BYTES + usize::from(u16::from_be_bytes([high, low])),
            _ => HEAD_BYTES,
        };
        if bytes > RECORD_BYTES_MAX {
            return Err(HandshakeError::NotTls(Vec::new()));
        }
        let read = record.len();
        if read >= HEAD_BYTES && read == bytes {
            return Ok(());
        }
        socket.readable().await?;
        record.resize(bytes, 0);
        let more = socket.try_read(&mut record[read..]);
        record.truncate(read + more.as_ref().map_or(0, |count| *count));
        match more {
            Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
            _ => {}
        }
    }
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
