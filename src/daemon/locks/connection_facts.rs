//! [`ConnectionFacts`]: what is known of a session's connection. The [keeper](distrilock_keeper)
//! learns from here which sockets belong to holders and how long to wait for each.

use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU8, AtomicU32, AtomicU64, Ordering};

use super::direct::is_direct;
use crate::base::clock;
use crate::daemon::stop_time::ClientTiming;
use crate::daemon::storage::keeper_tag::{Kept, keep};
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::Dialect;
use distrilock_protocol::v1::Timing;

/// The value of `socket` until the session has one.
const NO_SOCKET: RawFd = -1;

/// The value of `heard_ms` until the client has sent `timing`.
const NO_TIMING: u64 = 0;

/// What is known of a session's connection. The session writes it, and anybody may read it.
#[derive(Debug)]
pub(crate) struct ConnectionFacts {
    /// When the session connected, as a moment on the monotonic clock that all processes share.
    since_ms: AtomicU64,
    locks: AtomicU32,
    /// A [`Dialect`], as its number.
    dialect: AtomicU8,
    /// A [`ConnectionKind`], as its number.
    transport: AtomicU8,
    /// The descriptor of its socket, or [`NO_SOCKET`].
    socket: AtomicI32,
    /// Its lock delay: for how many milliseconds its locks stay held if the daemon dies.
    delay_ms: AtomicU32,
    /// This and the next three fields are the parts of [`ClientTiming`]. They are valid unless this
    /// one is [`NO_TIMING`].
    heard_ms: AtomicU64,
    silence_ms: AtomicU32,
    stop_ms: AtomicU32,
    /// A [`Route`], as its number.
    route: AtomicU8,
    has_deadline: AtomicBool,
}

/// What the address in a client's `timing` shows about its connection.
#[derive(Clone, Copy)]
enum Route {
    Unknown,
    Direct,
    Proxied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionKind {
    Tcp,
    Tls,
    Unix,
    /// By WebSocket, over any of them.
    WebSocket,
}

/// All kinds, each at the index of its number.
const CONNECTION_KINDS: [ConnectionKind; 4] =
    [ConnectionKind::Tcp, ConnectionKind::Tls, ConnectionKind::Unix, ConnectionKind::WebSocket];

impl ConnectionKind {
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
            since_ms: AtomicU64::new(clock::now().0),
            locks: AtomicU32::new(0),
            dialect: AtomicU8::new(0),
            transport: AtomicU8::new(0),
            socket: AtomicI32::new(NO_SOCKET),
            delay_ms: AtomicU32::new(0),
            heard_ms: AtomicU64::new(NO_TIMING),
            silence_ms: AtomicU32::new(0),
            stop_ms: AtomicU32::new(0),
            route: AtomicU8::new(Route::Unknown as u8),
            has_deadline: AtomicBool::new(false),
        }
    }
}

impl ConnectionFacts {
    /// Records whether one of the session's waits has a time limit. Set it before the engine gets
    /// such a wait, and clear it after the engine has ended that wait.
    pub(crate) fn set_has_deadline(&self, has_deadline: bool) {
        self.has_deadline.store(has_deadline, Ordering::Release);
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.has_deadline.load(Ordering::Acquire)
    }

    pub(crate) fn set_connection_kind(&self, transport: ConnectionKind) {
        self.transport.store(transport as u8, Ordering::Relaxed);
    }

    pub(crate) fn set_connected_at(&self, since: Moment) {
        self.since_ms.store(since.0, Ordering::Relaxed);
    }

    #[must_use]
    pub(crate) fn connected_at(&self) -> Moment {
        Moment(self.since_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn set_dialect(&self, dialect: Dialect) {
        self.dialect.store(dialect as u8, Ordering::Relaxed);
    }

    /// Records the session's socket, by which the keeper knows this holder. The socket has to stay
    /// open until the session holds nothing any more. `delay` says for how long the keeper waits
    /// for it, until the client sends `timing`.
    pub(crate) fn set_socket(&self, socket: RawFd, delay: Millis) {
        self.socket.store(socket, Ordering::Relaxed);
        self.set_delay(delay);
    }

    /// Records that the session's socket has another descriptor, as when a hand-over registers a
    /// copy of it. The keeper knows a holder by that number. The old one must still be open, or its
    /// number could belong to another file by now.
    pub(crate) fn replace_socket(&self, socket: RawFd) {
        let old = self.socket.swap(socket, Ordering::Relaxed);
        // The keeper learns the new descriptor before it forgets the old one, so that it knows the
        // holder whenever the daemon dies.
        self.tell_keeper();
        keep(old, None);
    }

    /// Records the times that the client has declared with `timing`. They give its *lock delay*, at
    /// most `delay_max`: for how long its locks stay held if the connection or the daemon is lost.
    /// Returns whether the connection is direct, that is, without a proxy or NAT. Only the end of a
    /// direct one can prove that the client has stopped.
    pub(crate) fn declare(&self, timing: &Timing, delay_max: Millis) -> bool {
        let socket = self.socket.load(Ordering::Relaxed);
        // If the client names no address, the connection counts as neither direct nor proxied.
        let is_direct = timing.address.as_ref().is_some_and(|address| is_direct(socket, address));
        let is_proxied = timing.address.is_some() && !is_direct;
        self.set_timing(ClientTiming {
            silence_ms: timing.silence_ms,
            stop_ms: timing.stop_ms,
            is_direct,
            is_proxied,
            heard_at: clock::now(),
            delay_max,
        });
        is_direct
    }

    pub(crate) fn set_timing(&self, timing: ClientTiming) {
        self.silence_ms.store(timing.silence_ms, Ordering::Relaxed);
        self.stop_ms.store(timing.stop_ms, Ordering::Relaxed);
        let route = if timing.is_direct {
            Route::Direct
        } else if timing.is_proxied {
            Route::Proxied
        } else {
            Route::Unknown
        };
        self.route.store(route as u8, Ordering::Relaxed);
        // This store publishes the three above to `timing`, so it comes after them and must differ
        // from `NO_TIMING`.
        self.heard_ms.store(timing.heard_at.0.max(NO_TIMING + 1), Ordering::Release);
        let needed_delay = timing.delay(timing.stop_time());
        self.set_delay(needed_delay.min(timing.delay_max));
    }

    pub(crate) fn set_delay(&self, delay: Millis) {
        self.delay_ms.store(u32::try_from(delay.0).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.tell_keeper();
    }

    /// Returns `None` if the client has not sent `timing`.
    pub(crate) fn timing(&self) -> Option<ClientTiming> {
        let heard_ms = self.heard_ms.load(Ordering::Acquire);
        if heard_ms == NO_TIMING {
            return None;
        }
        Some(ClientTiming {
            silence_ms: self.silence_ms.load(Ordering::Relaxed),
            stop_ms: self.stop_ms.load(Ordering::Relaxed),
            is_direct: self.has_route(Route::Direct),
            is_proxied: self.has_route(Route::Proxied),
            heard_at: Moment(heard_ms),
            delay_max: self.delay(),
        })
    }

    pub(crate) fn delay(&self) -> Millis {
        Millis(self.delay_ms.load(Ordering::Relaxed).into())
    }

    /// Records that bytes of the client have just arrived. The time for which its work may go on
    /// without contact, and for which its locks must stay held, is counted from then. This does
    /// nothing for a client that has not declared that time with `timing`.
    pub(crate) fn record_input(&self) {
        if self.heard_ms.load(Ordering::Relaxed) != NO_TIMING {
            self.heard_ms.store(clock::now().0, Ordering::Relaxed);
        }
    }

    /// Stops treating the connection as *direct* (without a proxy or NAT), for example because it
    /// has broken. Its end then no longer proves that the client has stopped. If the daemon dies,
    /// the locks therefore stay held for the whole lock delay.
    pub(crate) fn distrust_route(&self) {
        self.route.store(Route::Unknown as u8, Ordering::Relaxed);
        self.tell_keeper();
    }

    /// Records how many locks the session holds. Call it before the client learns of a grant, so
    /// that the keeper waits for this holder if the daemon dies right afterwards.
    pub(crate) fn set_lock_count(&self, locks: usize) {
        self.locks.store(u32::try_from(locks).unwrap_or(u32::MAX), Ordering::Relaxed);
        self.tell_keeper();
    }

    fn has_route(&self, route: Route) -> bool {
        self.route.load(Ordering::Relaxed) == route as u8
    }

    /// Tells the keeper whether this session's socket belongs to a holder, and if so how to wait
    /// for it when the daemon dies. This makes no system call.
    fn tell_keeper(&self) {
        let delay_ms = self.delay_ms.load(Ordering::Relaxed);
        let is_direct = self.has_route(Route::Direct);
        let socket = self.socket.load(Ordering::Relaxed);
        let kept = if self.locks() > 0 { Some(Kept::Holder { delay_ms, is_direct }) } else { None };
        keep(socket, kept);
    }

    #[must_use]
    pub(crate) fn locks(&self) -> u32 {
        self.locks.load(Ordering::Relaxed)
    }

    #[must_use]
    pub(crate) fn kind(&self) -> (Dialect, ConnectionKind) {
        let dialect = usize::from(self.dialect.load(Ordering::Relaxed));
        let transport = usize::from(self.transport.load(Ordering::Relaxed));
        (Dialect::ALL[dialect], CONNECTION_KINDS[transport])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client may work on for some time after its last request. If that time were counted from
    /// its `timing`, the locks of a long job would pass on as soon as its connection broke.
    #[test]
    fn input_renews_when_a_client_was_last_heard() {
        let facts = ConnectionFacts::default();
        facts.record_input();
        assert!(facts.timing().is_none());

        facts.set_timing(ClientTiming {
            silence_ms: 20_000,
            stop_ms: 10_000,
            is_direct: false,
            is_proxied: false,
            heard_at: Moment(1),
            delay_max: Millis(60_000),
        });
        let before_input = clock::now();
        facts.record_input();
        assert!(facts.timing().unwrap().heard_at >= before_input);
    }

    /// Dialects and ways are found by their numbers.
    #[test]
    fn dialects_and_ways_are_found_by_number() {
        assert!(Dialect::ALL.iter().enumerate().all(|(index, dialect)| *dialect as usize == index));
        assert!(CONNECTION_KINDS.iter().enumerate().all(|(index, transport)| *transport as usize == index));
    }
}
