//! The sockets: listeners, TLS, HTTP with the upgrade to WebSocket, and one task for each
//! connection, which moves bytes between its socket and its
//! [`Session`](crate::daemon::session::Session).

mod accept;
mod connection;
mod hand_over;
mod handshake;
mod handshake_limit;
mod handshake_slots;
mod handshake_socket;
mod http;
mod resume;
mod stream;
mod threads;
mod tls;
mod write_batch;

pub(crate) use accept::{Endpoint, Transport, accept};
pub(crate) use hand_over::{Frozen, HandedClient, HandedConnection};
pub(crate) use handshake::Handshakes;
pub(crate) use resume::Resumed;
pub(crate) use stream::Listening;
pub(crate) use threads::SessionThreads;
pub(crate) use tls::{KernelTlsEvidence, try_kernel_tls};
