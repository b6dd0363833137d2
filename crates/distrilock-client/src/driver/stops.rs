//! Remembers which daemons the program has seen shut down in order (a "stop"), for
//! [`Held::release`](crate::Held::release).
//!
//! A stop takes all locks of that daemon, on every connection. A program that sees it on one lock
//! may end the work of any other early. The release of such a lock then fails if its own connection
//! has had the `revoke` by the time of the answer.
//!
//! The knowledge is global to the process. A counter orders the stops and the connections, so that
//! a stop does not count for connections to the restarted daemon:
//!
//! | what happens | `COUNT` | `LATEST` of the daemon | `is_seen` |
//! |---|---|---|---|
//! | A and B connect, with `count_before` 0 | 0 | none | false |
//! | the program sees the stop on a lock of A | 1 | 1 | true for A and B |
//! | C connects after the restart, with `count_before` 1 | 1 | 1 | false for C |

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use distrilock_protocol::v1::Welcome;

/// Identifies a daemon, at whichever of its addresses. Two daemons of one host and one lock
/// directory count as the same. That fails no release by itself, since it also takes a `revoke`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Daemon {
    node: String,
    directory_id: Option<String>,
}

/// How often a connection has shown a stop to the program.
static COUNT: AtomicU64 = AtomicU64::new(0);

/// The count at each daemon's latest such stop.
static LATEST: Mutex<BTreeMap<Daemon, u64>> = Mutex::new(BTreeMap::new());

/// One connection's access to that knowledge.
#[derive(Debug)]
pub(crate) struct StopNotice {
    daemon: Daemon,
    /// Stops up to this count were those of earlier processes of the daemon.
    count_before: u64,
    is_recorded: AtomicBool,
}

impl StopNotice {
    /// Call this before the hello is sent, so that every stop which can concern the session is
    /// counted after `count_before`.
    pub(crate) fn new() -> Self {
        let count_before = COUNT.load(Ordering::SeqCst);
        Self { daemon: Daemon::default(), count_before, is_recorded: AtomicBool::new(false) }
    }

    pub(crate) fn set_daemon(&mut self, welcome: &Welcome) {
        self.daemon = Daemon { node: welcome.node.clone(), directory_id: welcome.directory_id.clone() };
    }

    /// Records that the program learns of the daemon's stop through this connection.
    pub(crate) fn record(&self) {
        let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        // Count each connection only once. Otherwise, reading an old lost lock again would make the
        // stop count for connections to the restarted daemon too.
        let was_recorded = self.is_recorded.swap(true, Ordering::SeqCst);
        if !was_recorded {
            let count = COUNT.fetch_add(1, Ordering::SeqCst) + 1;
            latest.insert(self.daemon.clone(), count);
        }
    }

    /// Whether the program has learnt of the daemon's stop, through any connection.
    pub(crate) fn is_seen(&self) -> bool {
        // The usual case, without the mutex: no daemon has stopped since this connection began.
        if COUNT.load(Ordering::SeqCst) == self.count_before {
            return false;
        }
        let latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
        latest.get(&self.daemon).is_some_and(|count| *count > self.count_before)
    }
}
