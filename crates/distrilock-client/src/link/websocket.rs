//! Text messages over WebSocket (RFC 6455), through tokio-tungstenite.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Sink, Stream};
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::handshake::client::Response;
use tokio_tungstenite::tungstenite::http::StatusCode;
use tokio_tungstenite::tungstenite::http::header::CONTENT_TYPE;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use tokio_tungstenite::{WebSocketStream, client_async_with_config};

use super::socket::Socket;
use super::state::{LinkState, MESSAGE_BYTES_MAX, READ_BYTES_MAX};
use crate::connect::address::Server;
use crate::error::{DisconnectedError, ServerError, shown};

/// The address without the zone of an IPv6 address, which means something on this host only and has
/// no place in a request (RFC 6874, section 4).
fn without_zone(address: &str) -> String {
    match (address.find('%'), address.find(']')) {
        (Some(zone), Some(end)) if zone < end && address.contains("://[") => {
            format!("{}{}", &address[..zone], &address[end..])
        }
        _ => address.to_owned(),
    }
}

#[derive(Debug)]
pub(crate) struct WebSocket {
    stream: Box<WebSocketStream<Socket>>,
    /// Whether something may wait to be sent.
    unsent: bool,
}

impl WebSocket {
    /// The handshake (RFC 6455, section 4.1).
    pub(super) async fn open(stream: Socket, server: &Server) -> Result<Self, ServerError> {
        let config = WebSocketConfig::default()
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX))
            .read_buffer_size(READ_BYTES_MAX);
        match client_async_with_config(without_zone(&server.to_string()), stream, Some(config)).await {
            Ok((stream, _)) => Ok(Self { stream: Box::new(stream), unsent: false }),
            Err(Error::Io(error)) => Err(ServerError::Io(error)),
            Err(Error::ConnectionClosed | Error::Protocol(ProtocolError::HandshakeIncomplete)) => {
                Err(ServerError::Ended(DisconnectedError::Closed))
            }
            Err(Error::Http(response)) if is_refusal(&response) => Err(not_admitted(&response)),
            Err(error) => Err(ServerError::Stranger { what: shown(&error.to_string()) }),
        }
    }

    pub(super) fn descriptor(&self) -> io::Result<OwnedFd> {
        self.stream.get_ref().as_fd().try_clone_to_owned()
    }

    pub(super) fn push(&mut self, lines: &mut Vec<u8>) -> Result<(), DisconnectedError> {
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            let text = String::from_utf8_lossy(line).into_owned();
            // A full socket is no error here: tungstenite keeps the message, without a limit.
            Pin::new(&mut *self.stream).start_send(Message::text(text)).map_err(|error| disconnected(&error))?;
            self.unsent = true;
        }
        lines.clear();
        Ok(())
    }

    pub(super) fn send(&mut self, context: &mut Context<'_>) {
        // Sending fails once the daemon has closed the connection. What it said before that can
        // still be read, and then its end.
        if self.unsent && matches!(Pin::new(&mut *self.stream).poll_flush(context), Poll::Ready(Ok(()))) {
            self.unsent = false;
        }
    }

    /// Takes every message that is there.
    pub(super) fn poll_receive(
        &mut self,
        context: &mut Context<'_>,
        take: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Poll<Result<LinkState, DisconnectedError>> {
        let mut taken = false;
        loop {
            let next = Pin::new(&mut *self.stream).poll_next(context);
            // Report progress, so that the driver makes another round and sends what these messages
            // cause.
            if taken && next.is_pending() {
                return Poll::Ready(Ok(LinkState::Open));
            }
            match ready!(next) {
                Some(Ok(Message::Text(text))) => {
                    take(text.as_bytes());
                    taken = true;
                }
                Some(Ok(Message::Binary(bytes))) => {
                    let what = format!("a binary message of {} bytes", bytes.len());
                    return Poll::Ready(Err(DisconnectedError::Garbage { what }));
                }
                // Do not read on: that would answer the close frame, and so tell the daemon that
                // the work is over.
                None | Some(Ok(Message::Close(_))) => return Poll::Ready(Ok(LinkState::Closed)),
                // The next read answers a ping.
                Some(Ok(_)) => {}
                Some(Err(error)) => return Poll::Ready(Err(disconnected(&error))),
            }
        }
    }
}

/// Whether it has a status with which a daemon refuses a correct handshake at the right address.
fn is_refusal(response: &Response) -> bool {
    [StatusCode::FORBIDDEN, StatusCode::SERVICE_UNAVAILABLE].contains(&response.status())
}

/// Passes on the daemon's explanation, which names the remedy. A proxy's page of HTML is left out.
fn not_admitted(response: &Response) -> ServerError {
    let status = response.status();
    let is_text = response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    // This is the part of the body that has come with the headers. A daemon writes both at once.
    let body = String::from_utf8_lossy(response.body().as_deref().unwrap_or_default());
    let explanation = body.trim();
    if !is_text || explanation.is_empty() {
        return ServerError::NotAdmitted { what: format!("HTTP {status}") };
    }
    ServerError::NotAdmitted { what: format!("HTTP {}: {}", status.as_u16(), shown(explanation)) }
}

fn disconnected(error: &Error) -> DisconnectedError {
    match error {
        Error::ConnectionClosed | Error::AlreadyClosed => DisconnectedError::Closed,
        // The daemon is gone without a close frame, as over TCP.
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => DisconnectedError::Closed,
        // This is how rustls reports that end: TLS's `close_notify` is missing, too.
        Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => DisconnectedError::Closed,
        Error::Io(error) => DisconnectedError::Broken { kind: error.kind(), message: error.to_string() },
        error => DisconnectedError::Garbage { what: shown(&error.to_string()) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A zone is for this host only; the rest of the address is as it was.
    #[test]
    fn zones_stay_here() {
        assert_eq!(without_zone("ws://[fe80::1%eth0]:40801/distrilock"), "ws://[fe80::1]:40801/distrilock");
        assert_eq!(without_zone("ws://db1:40801/a%20b]"), "ws://db1:40801/a%20b]");
    }
}
