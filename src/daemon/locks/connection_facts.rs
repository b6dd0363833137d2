//! [`ConnectionFacts`]: what is known of a session's connection.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU32, AtomicU64, Ordering};

use crate::base::clock::now_ms;
use crate::base::direct::is_direct;
use crate::base::kept::{Kept, keep};
use crate::daemon::stop_time::ClientTiming;
use distrilock_protocol::Dialect;
use distrilock_protocol::v1::Timing;

/// What is known of a session's connection. The session writes it, and anybody may read it.
#[derive(Debug)]
pub(crate) struct ConnectionFacts {
    /// When it connected, on the clock that all processes share.
    since_ms: AtomicU64,
    locks: AtomicU32,
    dialect: AtomicU8,
    transport: AtomicU8,
    /// The number of its socket, or -1.
    socket: AtomicI32,
    /// Its lock delay if the daemon dies, in milliseconds.
    delay_ms: AtomicU32,
    /// The parts of [`ClientTiming`]; `heard_ms` is 0 unless the client has sent `timing`.
    heard_ms: AtomicU64,
    silence_ms: AtomicU32,
    stop_ms: AtomicU32,
    route: AtomicU8,
    /// Whether one of its waits has a time limit.
    has_deadline: AtomicBool,
}

/// What the address in a client's `timing` shows about its connection.
#[derive(Clone, Copy)]
enum Route {
    Unknown,
    Direct,
    Proxied,
}

/// How a session is connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionKind {
    /// By TCP.
    Tcp,
    /// By TCP with TLS.
    Tls,
    /// By a Unix socket.
    Unix,
    /// By WebSocket, over any of them.
    WebSocket,
}

/// All of them, each in the place of its number.
const CONNECTION_KINDS: [ConnectionKind; 4] =
    [ConnectionKind::Tcp, ConnectionKind::Tls, ConnectionKind::Unix, ConnectionKind::WebSocket];

impl ConnectionKind {
    /// The word for lists and metrics.
    #[must_use]
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Unix => "unix",
            Self::WebSocket => "websocket",
        }
    }
}

impl Default for ConnectionFacts {
    fn default() -> Self {
        Self {
            since_ms: AtomicU64::new(now_ms()),
            locks: AtomicU32::new(0),
            dialect: AtomicU8::new(0),
            transport: AtomicU8::new(0),
            socket: AtomicI32::new(-1),
            delay_ms: AtomicU32::new(0),
            heard_ms: AtomicU64::new(0),
            silence_ms: AtomicU32::new(0),
            stop_ms: AtomicU32::new(0),
            route: AtomicU8::new(Route::Unknown as u8),
            has_deadline: AtomicBool::new(false),
        }
    }
}

impl ConnectionFacts {
    /// It is set before the engine has such a wait, and cleared after the engine has ended it.
    pub(crate) fn set_has_deadline(&self, has_deadline: bool) {
        self.has_deadline.store(has_deadline, Ordering::Release);
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.has_deadline.load(Ordering::Acquire)
    }

    /// The session is connected in this way.
    pub(crate) fn connected(&self, transport: ConnectionKind) {
        self.transport.store(transport as u8, Ordering::Relaxed);
    }

    /// The previous process knows when it connected.
    pub(crate) fn connected_at(&self, since_ms: u64) {
        self.since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// When it connected, in milliseconds on the clock that all processes share.
    #[must_use]
    pub(crate) fn since_ms(&self) -> u64 {
        self.since_ms.load(Ordering::Relaxed)
    }

    /// The session's client speaks this.
    pub(crate) fn speaks(&self, dialect: Dialect) {
        self.dialect.store(dialect as u8, Ordering::Relaxed);
    }

    /// This is the session's socket, which stays open until the session holds nothing any more.
    /// Until its client sends `timing`, it has this lock delay if the daemon dies.
    pub(crate) fn has_socket(&self, socket: RawFd, delay_ms: u64) {
        self.socket.store(socket, Ordering::Relaxed);
        self.set_delay(delay_ms);
    }

    /// The session's socket has another number from now on. The old one must still be open.
    pub(crate) fn replace_socket(&self, socket: RawFd) {
        let old = self.socket.swap(socket, Ordering::Relaxed);
        // In this order, so that the keeper knows the holder at every moment.
        self.tell_keeper();
        keep(old, None);
    }

    /// The client has sent `timing`. Returns whether its connection is direct.
    pub(crate) fn declare(&self, timing: &Timing, delay_max_ms: u64) -> bool {
        let socket = self.socket.load(Ordering::Relaxed);
        let is_direct = timing.address.as_ref().is_some_and(|address| is_direct(socket, address));
        let (silence_ms, stop_ms) = (timing.silence_ms, timing.stop_ms);
        let is_proxied = timing.address.is_some() && !is_direct;
        self.set_timing(ClientTiming { silence_ms, stop_ms, is_direct, is_proxied, heard_ms: now_ms(), delay_max_ms });
        is_direct
    }

    /// The client has these times.
    pub(crate) fn set_timing(&self, timing: ClientTiming) {
        self.silence_ms.store(timing.silence_ms, Ordering::Relaxed);
        self.stop_ms.store(timing.stop_ms, Ordering::Relaxed);
        let route = match (timing.is_direct, timing.is_proxied) {
            (true, _) => Route::Direct,
            (false, true) => Route::Proxied,
            (false, false) => Route::Unknown,
        };
        self.route.store(route as u8, Ordering::Relaxed);
        self.heard_ms.store(timing.heard_ms.max(1), Ordering::Release);
        self.set_delay(timing.delay_ms(timing.stop_ms.into()).min(timing.delay_max_ms));
    }

    /// It has this lock delay if the daemon dies, in milliseconds.
    pub(crate) fn set_delay(&self, delay_ms: u64) {
        self.delay_ms.store(u32::try_from(delay_ms).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.tell_keeper();
    }

    /// The client's times, if it has sent `timing`.
    pub(crate) fn timing(&self) -> Option<ClientTiming> {
        let heard_ms = self.heard_ms.load(Ordering::Acquire);
        (heard_ms > 0).then(|| ClientTiming {
            silence_ms: self.silence_ms.load(Ordering::Relaxed),
            stop_ms: self.stop_ms.load(Ordering::Relaxed),
            is_direct: self.has_route(Route::Direct),
            is_proxied: self.has_route(Route::Proxied),
            heard_ms,
            delay_max_ms: self.delay_ms(),
        })
    }

    /// Its lock delay if the daemon dies, in milliseconds.
    pub(crate) fn delay_ms(&self) -> u64 {
        self.delay_ms.load(Ordering::Relaxed).into()
    }

    /// Bytes of the client have arrived.
    pub(crate) fn heard(&self) {
        if self.heard_ms.load(Ordering::Relaxed) > 0 {
            self.heard_ms.store(now_ms(), Ordering::Relaxed);
        }
    }

    /// The end of the connection says nothing of the client any more.
    pub(crate) fn is_no_longer_direct(&self) {
        self.route.store(Route::Unknown as u8, Ordering::Relaxed);
        self.tell_keeper();
    }

    /// The session holds so many locks. This has to be said before its client learns of a grant.
    pub(crate) fn holds(&self, locks: usize) {
        self.locks.store(u32::try_from(locks).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.tell_keeper();
    }

    fn has_route(&self, route: Route) -> bool {
        self.route.load(Ordering::Relaxed) == route as u8
    }

    fn tell_keeper(&self) {
        let (delay_ms, is_direct) = (self.delay_ms.load(Ordering::Relaxed), self.has_route(Route::Direct));
        keep(self.socket.load(Ordering::Relaxed), (self.locks() > 0).then_some(Kept::Holder { delay_ms, is_direct }));
    }

    /// How many locks it holds.
    #[must_use]
    pub(crate) fn locks(&self) -> u32 {
        self.locks.load(Ordering::Relaxed)
    }

    /// What it speaks, and how it is connected.
    #[must_use]
    pub(crate) fn kind(&self) -> (Dialect, ConnectionKind) {
        let index = |index: &AtomicU8| usize::from(index.load(Ordering::Relaxed));
        (Dialect::ALL[index(&self.dialect)], CONNECTION_KINDS[index(&self.transport)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dialects and ways are found by their numbers.
    #[test]
    fn in_order() {
        assert!(Dialect::ALL.iter().enumerate().all(|(index, dialect)| *dialect as usize == index));
        assert!(CONNECTION_KINDS.iter().enumerate().all(|(index, transport)| *transport as usize == index));
    }
}
