//! A connection to a daemon, as messages: lines over TCP and Unix sockets, text messages over
//! WebSocket. A message that comes in may have at most `state::MESSAGE_BYTES_MAX` bytes. Errors
//! quote no message: it may contain the token, which only the session can hide.

mod lines;
mod socket;
mod state;
#[cfg(feature = "websocket")]
mod websocket;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use crate::connect::address::Server;
use crate::error::{DisconnectedError, ServerError};
use crate::names;
#[cfg(feature = "tls")]
use crate::tls::TlsFiles;
use lines::Lines;
use socket::Socket;
pub(crate) use state::LinkState;
#[cfg(feature = "websocket")]
use websocket::WebSocket;

/// An open connection, over whichever transport.
#[derive(Debug)]
pub(crate) enum Link {
    Lines(Lines),
    #[cfg(feature = "websocket")]
    WebSocket(WebSocket),
}

impl Link {
    /// Connects, and does the handshake if the transport has one. The caller enforces the time
    /// limit `within`; here it is only divided among the host's addresses.
    ///
    /// # Cancel safety
    /// Dropping the future closes what it has opened.
    pub(crate) async fn open(
        server: &Server,
        within: Duration,
        #[cfg(feature = "tls")] tls: &TlsFiles,
    ) -> Result<Self, ServerError> {
        match server {
            Server::Tcp(host) => Ok(Self::Lines(Lines::new(Socket::Tcp(connect(host, within).await?)))),
            Server::Unix(path) => {
                let stream = UnixStream::connect(path).await.map_err(ServerError::Io)?;
                Ok(Self::Lines(Lines::new(Socket::Unix(stream))))
            }
            #[cfg(feature = "tls")]
            Server::Tls(host) => {
                // The last argument is the protocol's name for ALPN (RFC 7301).
                let stream = tls.handshake(|| connect(host, within), host, "distrilock").await?;
                Ok(Self::Lines(Lines::new(Socket::Tls(stream))))
            }
            #[cfg(feature = "websocket")]
            Server::WebSocket { host, .. } => {
                let socket = Socket::Tcp(connect(host, within).await?);
                Ok(Self::WebSocket(WebSocket::open(socket, server).await?))
            }
            #[cfg(all(feature = "websocket", feature = "tls"))]
            Server::SecureWebSocket(address) => {
                let host = address.split('/').next().unwrap_or(address);
                let socket = Socket::Tls(tls.handshake(|| connect(host, within), host, "http/1.1").await?);
                Ok(Self::WebSocket(WebSocket::open(socket, server).await?))
            }
            #[cfg(not(feature = "websocket"))]
            Server::WebSocket { .. } | Server::SecureWebSocket(_) => Err(ServerError::NoWebSocket),
            #[cfg(not(feature = "tls"))]
            Server::Tls(_) => Err(ServerError::NoTls),
            #[cfg(all(feature = "websocket", not(feature = "tls")))]
            Server::SecureWebSocket(_) => Err(ServerError::NoTls),
        }
    }

    /// Another descriptor of the same connection.
    pub(crate) fn descriptor(&self) -> io::Result<OwnedFd> {
        match self {
            Self::Lines(lines) => lines.descriptor(),
            #[cfg(feature = "websocket")]
            Self::WebSocket(socket) => socket.descriptor(),
        }
    }

    /// Takes lines to be sent, and empties `lines`. [`poll_io`](Self::poll_io) sends them.
    pub(crate) fn push(&mut self, lines: &mut Vec<u8>) -> Result<(), DisconnectedError> {
        match self {
            Self::Lines(link) => {
                link.push(lines);
                Ok(())
            }
            #[cfg(feature = "websocket")]
            Self::WebSocket(socket) => socket.push(lines),
        }
    }

    /// Sends what the socket takes, and hands each message that it gives to `take`.
    pub(crate) fn poll_io(
        &mut self,
        context: &mut Context<'_>,
        take: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Poll<Result<LinkState, DisconnectedError>> {
        self.send(context);
        match self {
            Self::Lines(lines) => lines.poll_receive(context, take),
            #[cfg(feature = "websocket")]
            Self::WebSocket(socket) => socket.poll_receive(context, take),
        }
    }

    fn send(&mut self, context: &mut Context<'_>) {
        match self {
            Self::Lines(lines) => lines.send(context),
            #[cfg(feature = "websocket")]
            Self::WebSocket(socket) => socket.send(context),
        }
    }

    /// Sends a last line if the socket takes it at once. No task has to run for that: the program
    /// may be about to exit.
    pub(crate) fn end_with(mut self, mut line: Vec<u8>) {
        if self.push(&mut line).is_ok() {
            // Poll once, by hand. Without `unconstrained`, tokio would refuse the write inside a
            // task that has used up its budget.
            let sent = unconstrained(poll_fn(|context| {
                self.send(context);
                Poll::Ready(())
            }));
            let _ = pin!(sent).poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

async fn connect(host: &str, within: Duration) -> Result<TcpStream, ServerError> {
    let began = Instant::now();
    let addresses = resolve(host).await.map_err(ServerError::Io)?;
    let stream = connect_to_any(&addresses, began, within).await?;
    stream.set_nodelay(true).map_err(ServerError::Io)?;
    Ok(stream)
}

/// Tries one address after another. Each gets an equal share of the time that is left, so one that
/// does not answer leaves time for the others. The error is that of the last address.
async fn connect_to_any(addresses: &[SocketAddr], began: Instant, within: Duration) -> Result<TcpStream, ServerError> {
    let mut failure = ServerError::Io(io::Error::other("the host has no address"));
    for (tried, address) in (0_u32..).zip(addresses) {
        let left = u32::try_from(addresses.len()).unwrap_or(u32::MAX) - tried;
        let share = within.saturating_sub(began.elapsed()) / left;
        failure = match timeout(share, async { unless_self_connected(TcpStream::connect(*address).await?) }).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => ServerError::Io(error),
            Err(_) => ServerError::TimedOut { after: within },
        };
    }
    Err(failure)
}

/// If nothing listens on a port of this host, the kernel may choose that port as the source, and
/// connect the socket to itself (RFC 9293, section 3.5). That counts as a refusal.
fn unless_self_connected(stream: TcpStream) -> io::Result<TcpStream> {
    if !matches!((stream.local_addr(), stream.peer_addr()), (Ok(own), Ok(peer)) if own == peer) {
        return Ok(stream);
    }
    // A reset leaves no TIME_WAIT, which would keep the daemon from its port for a minute.
    let _ = setsockopt(&stream, sockopt::Linger, &linger { l_onoff: 1, l_linger: 0 });
    Err(Errno::ECONNREFUSED.into())
}

/// The addresses of a host and port. Names are looked up in a thread of their own, since
/// getaddrinfo(3) blocks. (Tokio's lookup panics where the system refuses it a thread.)
async fn resolve(host: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let (found, addresses) = oneshot::channel();
    let host = host.to_owned();
    // If nobody waits for the addresses any more, they are not needed.
    let look_up = move || drop(found.send(names::addresses(&host)));
    thread::Builder::new().name("resolve".into()).spawn(look_up).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start a thread to look the name up: {error}; raise ulimit -u"))
    })?;
    addresses.await.expect("the thread sends what it has found")
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// A socket that is connected to itself counts as refused, and leaves the port free.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_connection_to_itself_is_refused() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.47:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let error = unless_self_connected(socket.connect(address).await.unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let began = Instant::now();
        // A child of another test has the socket until it executes its program.
        distrilock_testing::eventually("the port is free", || std::net::TcpListener::bind(address).is_ok());
        assert!(began.elapsed() < Duration::from_secs(50), "it was in TIME_WAIT");
    }

    /// A host has two addresses, and nothing answers at the first: there is time left for the
    /// second.
    #[tokio::test]
    async fn an_address_that_does_not_answer() {
        let any_port = "127.0.0.1:0".parse().unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(any_port).unwrap();
        let deaf = socket.listen(0).unwrap();
        // The kernel drops attempts to connect when its queue is full.
        let _queued = TcpStream::connect(deaf.local_addr().unwrap()).await.unwrap();
        let server = TcpListener::bind(any_port).await.unwrap();
        let addresses = [deaf.local_addr().unwrap(), server.local_addr().unwrap()];
        let stream = connect_to_any(&addresses, Instant::now(), Duration::from_secs(2)).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
    }
}
