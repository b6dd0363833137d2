//! The sockets: listeners, TLS, HTTP with the upgrade to WebSocket, and one task for each
//! connection, which moves bytes between its socket and its [`Session`](crate::session::Session).

mod accept;
mod connection;
mod hand_over;
mod handshake;
mod handshake_slots;
mod http;
mod stream;
mod threads;
mod tls;
mod write_batch;

pub use accept::{Endpoint, Transport, accept, resume};
pub use hand_over::{Frozen, HandedConnection};
pub use handshake::Handshakes;
pub use stream::Listening;
pub use threads::SessionThreads;
pub use tls::{KernelTlsEvidence, try_kernel_tls};
