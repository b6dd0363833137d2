//! The real `server`, without TLS and HTTP.

#[path = "../../../../src/daemon/server/accept.rs"]
mod accept;
#[path = "../../../../src/daemon/server/connection/mod.rs"]
mod connection;
#[path = "../../../../src/daemon/server/hand_over.rs"]
mod hand_over;
#[path = "../../../../src/daemon/server/handshake_slots.rs"]
mod handshake_slots;
#[path = "../../../../src/daemon/server/resume.rs"]
mod resume;
#[path = "../../../../src/daemon/server/stream.rs"]
mod stream;
#[path = "../../../../src/daemon/server/threads.rs"]
mod threads;
#[path = "../../../../src/daemon/server/write_batch.rs"]
mod write_batch;

use std::io;
use std::sync::Arc;

use crate::access::Identity;
use crate::daemon::shared::Shared;
pub(crate) use accept::{Endpoint, Transport, accept};
pub(crate) use hand_over::{Frozen, HandedClient, HandedConnection};
pub(crate) use handshake::Handshakes;
use handshake_slots::{DescriptorPool, HandshakeSlots};
pub(crate) use resume::Resumed;
pub(crate) use stream::{Listening, Stream};
pub(crate) use threads::SessionThreads;
pub(crate) use tls::{KernelTlsEvidence, try_kernel_tls};

mod tls {
    use super::*;
    use tokio::net::TcpStream;

    pub(crate) enum KernelTlsEvidence {
        Records,
        Module(io::Error),
    }

    not_simulated! { fn try_kernel_tls(_: &std::net::TcpListener) -> io::Result<KernelTlsEvidence>; }

    #[derive(Debug)]
    pub struct Layer;

    impl Layer {
        not_simulated! {
            fn taken_over(_: Arc<Identity>) -> Self;
            fn identity(&self) -> &Arc<Identity>;
            fn can_be_handed_over(&self) -> bool;
            fn has_news(&self) -> bool;
            fn try_read(&self, _: &TcpStream, _: &mut [u8]) -> io::Result<usize>;
            fn try_write(&self, _: &TcpStream, _: &[u8]) -> io::Result<usize>;
            fn send_close_notify(&self, _: &TcpStream) -> ();
        }
    }
}

mod handshake {
    use super::*;

    pub(crate) struct NewConnection {
        pub(super) socket: std::net::TcpStream,
        pub(super) peer: String,
        pub(super) is_http: bool,
        pub(super) pool: DescriptorPool,
        pub(super) shared: Arc<Shared>,
    }

    #[derive(Debug)]
    pub struct Handshakes;

    impl Handshakes {
        not_simulated! { fn start(_: Arc<crate::daemon::certificates::Tls>) -> io::Result<Self>; }

        pub(super) async fn begin(&self, _: NewConnection, _: impl FnOnce(stream::Accepted)) {}
    }
}

mod http {
    use super::*;

    #[derive(Debug)]
    pub(super) struct Site {
        pub(super) slots_in_reserve: Arc<HandshakeSlots>,
    }

    impl Site {
        pub(super) fn new(_: Arc<Shared>) -> Self {
            Self { slots_in_reserve: HandshakeSlots::new(0) }
        }
    }

    pub(super) struct Upgraded {
        pub(super) stream: Stream,
        pub(super) first: Vec<u8>,
        pub(super) who: Arc<Identity>,
    }

    pub(super) async fn serve(_: &Site, _: Stream, _: DescriptorPool) -> io::Result<Option<Upgraded>> {
        Ok(None)
    }
}
