//! Ends the lock delay of a broken connection, by sending `stopped` over a new one.
//!
//! When a connection breaks, the daemon keeps its locks closed for a while, since the holder may
//! still work. A holder that has stopped can say so with its session's secret stop key, and spare
//! the next one that wait (docs/reference/protocol.md, "stopped").

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::connect::Builder;
use crate::error::RequestError;
use distrilock_protocol::v1::{Done, Op, RequestObject};

/// The pause between attempts while a proxy restarts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Client {
    /// Frees all locks of this session if its connection has broken, so **all work under them must
    /// have stopped**. It does nothing while the program has a [`Held`](crate::Held). If it fails
    /// or takes too long, the delay expires by itself. Not part of the library's interface.
    #[doc(hidden)]
    pub async fn end_own_delay(self, within: Duration) {
        // There is a key only if everything has been released, and the daemon may not know that:
        // the connection has broken, or has ended behind a proxy.
        let Some(keyed) = self.handle.shared.with(|session, _| session.stop_key()) else { return };
        // Connecting again reads the TLS files again, which could block if one is a pipe.
        #[cfg(feature = "tls")]
        if self.server().is_encrypted() && !self.info.redial.has_regular_files() {
            return;
        }
        let is_direct = keyed.reply.direct;
        let stopped = Op::Stopped(keyed.stop_key);
        let attempts = async {
            loop {
                let is_answered = self.send_on_new_connection(&stopped).await;
                // Only a proxy is worth another attempt. Without one, a failure means that the
                // daemon itself is gone or out of reach.
                if is_answered || is_direct {
                    break;
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        let _ = timeout(within, attempts).await;
    }

    /// Returns whether a daemon has answered the request. A refusal counts too, since the same key
    /// would be refused again.
    async fn send_on_new_connection(&self, op: &Op) -> bool {
        let Ok(client) = Box::pin(Builder::connect_again(&self.info.redial)).await else { return false };
        !matches!(client.ask::<Done>(&RequestObject::from(op)).await, Err(RequestError::Disconnected(_)))
    }
}
