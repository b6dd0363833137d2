//! [`HandshakeSocket`]: a connection during its TLS handshake. It reads whole records, and finds
//! out when the handshake has stalled.
//!
//! The client and the daemon take turns, at most three each. A handshake has *stalled* if the
//! client's turn has lasted [`HANDSHAKE_STALL_MS`], and the daemon still waits for it. A client
//! cannot prolong its turn by sending byte after byte.

use std::future::pending;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustls::ServerConnection;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::handshake_limit::Permit;
use super::handshake_slots::{HandshakeSlot, HandshakeSlots};
use super::stream::{Stream, farewell};
use super::tls::Socket;
use crate::limits::{HANDSHAKE_BYTES_USUAL, HANDSHAKE_SECONDS_MAX, HANDSHAKE_STALL_MS, LARGE_HANDSHAKES_MAX};
use crate::tls::explained;

/// The head of a record: its type, its version, and the length of the rest (RFC 8446, section 5.1).
const HEAD_BYTES: usize = 5;

/// The longest record, with what ciphers add in TLS 1.2 (RFC 5246, section 6.2.3).
const RECORD_BYTES_MAX: usize = 16 * 1024 + 2048 + HEAD_BYTES;

/// The types of records: change_cipher_spec, alert, handshake and application_data.
const RECORD_TYPES: std::ops::RangeInclusive<u8> = 20..=23;

const STALLS_AFTER: Duration = Duration::from_millis(HANDSHAKE_STALL_MS);

/// Why a connection did not come to be.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("it ended: {0}")]
    Socket(#[from] io::Error),
    #[error("what the client sent is not TLS: is the port meant, and tls:// or wss:// used?")]
    NotTls(Vec<u8>),
    #[error("{}", explained(.0))]
    Tls(#[from] rustls::Error),
    #[error("it took longer than {HANDSHAKE_SECONDS_MAX} s")]
    TooSlow,
    #[error("it had stalled, and gave way to a newer one")]
    Stalled,
    #[error("it gave way to a newer one, since the daemon is short of descriptors")]
    InReserve,
    #[error("it gave way to a newer one, since it was one of {LARGE_HANDSHAKES_MAX} unusually large ones")]
    Large,
}

pub(super) struct HandshakeSocket<'a> {
    socket: TcpStream,
    /// `None` for a connection with a descriptor of the reserve, which has a limit of its own.
    permit: Option<&'a Permit>,
    /// When the client's turn has lasted too long.
    stalls_at: Instant,
    /// The bytes of the whole records that the client has sent.
    received_bytes: usize,
    large_slots: &'a Arc<HandshakeSlots>,
    /// Taken once the client sends more than [`HANDSHAKE_BYTES_USUAL`].
    large_slot: Option<HandshakeSlot>,
}

impl<'a> HandshakeSocket<'a> {
    pub(super) fn new(
        socket: std::net::TcpStream,
        permit: Option<&'a Permit>,
        large_slots: &'a Arc<HandshakeSlots>,
    ) -> io::Result<Self> {
        socket.set_nodelay(true)?;
        let socket = TcpStream::from_std(socket)?;
        let stalls_at = Instant::now() + STALLS_AFTER;
        Ok(Self { socket, permit, stalls_at, received_bytes: 0, large_slots, large_slot: None })
    }

    pub(super) fn into_stream(self) -> TcpStream {
        self.socket
    }

    /// Reads one record, and no byte of the next.
    pub(super) async fn read_record(&mut self, record: &mut Vec<u8>) -> Result<(), HandshakeError> {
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
            if self.received_bytes + bytes > HANDSHAKE_BYTES_USUAL && self.large_slot.is_none() {
                self.large_slot = Some(self.large_slots.enter());
            }
            let read = record.len();
            if read >= HEAD_BYTES && read == bytes {
                self.received_bytes += bytes;
                return Ok(());
            }
            self.wait_for_client(Interest::READABLE).await?;
            record.resize(bytes, 0);
            let more = self.socket.try_read(&mut record[read..]);
            record.truncate(read + more.as_ref().map_or(0, |count| *count));
            match more {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
    }

    /// Sends what the daemon has to say, if anything. That begins the client's next turn.
    pub(super) async fn answer(&mut self, connection: &mut ServerConnection) -> Result<(), HandshakeError> {
        if connection.wants_write() {
            self.begin_turn();
        }
        while connection.wants_write() {
            self.wait_for_client(Interest::WRITABLE).await?;
            match connection.write_tls(&mut Socket(&self.socket)) {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Gives the client its whole time again, and counts the handshake as moving.
    pub(super) fn begin_turn(&mut self) {
        self.stalls_at = Instant::now() + STALLS_AFTER;
        if let Some(permit) = self.permit {
            permit.mark_moving();
        }
    }

    /// Whether the client has closed the connection, and has left nothing to read.
    pub(super) fn has_hung_up(&self) -> bool {
        matches!(SockRef::from(&self.socket).peek(&mut [MaybeUninit::uninit()]), Ok(0))
    }

    /// Tells the client why the handshake has failed. No newcomer has to wait for that.
    pub(super) async fn refuse(self, last_words: &[u8]) {
        self.mark_stalled();
        farewell(&Stream::Tcp(self.socket), last_words).await;
    }

    fn mark_stalled(&self) {
        if let Some(permit) = self.permit {
            permit.mark_stalled();
        }
    }

    async fn wait_for_client(&self, interest: Interest) -> Result<(), HandshakeError> {
        let ready = async {
            if let Ok(ready) = timeout_at(self.stalls_at, self.socket.ready(interest)).await {
                return ready;
            }
            // A busy runtime may not have noticed yet that the client has answered.
            if !self.is_ready(interest) {
                self.mark_stalled();
            }
            self.socket.ready(interest).await
        };
        let large_slot_lost = async {
            match &self.large_slot {
                Some(slot) => slot.lost().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = large_slot_lost => Err(HandshakeError::Large),
            ready = ready => ready.map(drop).map_err(HandshakeError::Socket),
        }
    }

    fn is_ready(&self, interest: Interest) -> bool {
        let events = if interest.is_readable() { PollFlags::POLLIN } else { PollFlags::POLLOUT };
        poll(&mut [PollFd::new(self.socket.as_fd(), events)], PollTimeout::ZERO) == Ok(1)
    }
}
