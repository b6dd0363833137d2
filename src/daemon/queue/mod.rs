//! One queue for all daemons of a directory (decision 33). Each daemon whose sessions wait has a
//! page in one file, on which it publishes when its first waiter for each name came. Only the
//! daemon that is next tries the lock, and rewrites its page as a heartbeat. The others poll, less
//! often the further back they are. A daemon that releases a name wakes those that the pages show
//! to be next, if it can reach them. One thread reads and writes the file, in rounds.
//!
//! A name's *head* is its first waiter at one daemon. A head's *rank* is the time of its arrival,
//! less a head start for its priority. Between daemons, a name is known by its *key*, a hash. The
//! *line* for a key is the list of the other daemons' heads, the lowest rank first. A *reading* is
//! one read of the file, which shows all pages.
//!
//! | file | job |
//! |---|---|
//! | `page` | **format that other releases read**: what a daemon says on its page |
//! | `overflow`, `news_log` | **formats**: the first waiters and the replacements that do not fit on a page |
//! | `page_table`, `queue_file` | **formats**: the division into pages; the files and the locks of page owners |
//! | `exchange`, `host` | one round, and what it needs from the daemon |
//! | `backoff` | how often the file is read and written |
//! | `state`, `shared` | where the engine's threads and the rounds meet |
//! | `own_heads`, `other_daemons` | the first waiters of this daemon, and what the others say |
//! | `supersede` | requests that replace older ones, to and from other daemons |
//! | `peer_state` | what `locks` sees of all this |
//! | `wake/` | wake-ups; their messages and socket names are **formats** too |
//! | `simulation/` | a seeded test with many daemons |
//!
//! **Callers.** `locks` calls in only through its trait `Peers`. `shared` owns the `PeerState`,
//! which other features use too, and `process` starts the wake-ups.
//!
//! **What it may touch.** It writes its own files and sockets, and submits only advisory inputs to
//! the engine (`ADVISORY_INPUTS` in tests/tidy/direction.rs). If it fails or hangs, waiters compete
//! for the lock on the file, which alone decides who holds a name.
//!
//! # Times
//!
//! Arrivals are compared in whole milliseconds. On NFS that is by the file server's clock, with an
//! error of a few round trips; on CephFS by each host's own clock; and in a local directory by the
//! host's boot clock, even in a time namespace. A daemon that hung keeps the places of its waiters.
//!
//! On NFS and CephFS, a grant waits up to 0.5 s for a fresh reading of the queue, or 2 s if it is
//! the daemon's first after a quiet time. If the file server takes longer, the daemon's own waiters
//! may overtake. The daemon that is next polls the file server every 32 ms, and every 200 ms once
//! it has been next for 5 s. Daemons further back poll at intervals of up to 5 s while the queue is
//! not moving.
//!
//! docs/internals/mechanisms.md, "The order of the queue", has the bounds that follow.

mod backoff;
mod exchange;
mod host;
mod news_log;
mod other_daemons;
mod overflow;
mod own_heads;
mod page;
mod page_table;
pub(crate) mod peer_state;
pub(crate) mod queue_file;
pub(crate) mod shared;
#[cfg(test)]
mod simulation;
mod state;
mod supersede;
pub(crate) mod wake;

use std::cell::RefCell;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::base::clock::now_ms;
use crate::base::spawn;
use crate::daemon::locks::Locks;
use crate::limits::QUEUE_PAGES_MAX;
use exchange::{Exchange, Host};
use host::Daemon;
use page::QueuePage;
use peer_state::PeerState;
use queue_file::QueueFile;
use state::QueueConfig;
use wake::datagrams;

/// How long the file is left alone after a failure, in milliseconds.
const RETRY_AFTER_MS: u64 = 3000;

/// The pause after a round is as long as the round, up to this, so that changes are collected.
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// Starts the threads, before there are sessions. `socket` is for wake-ups between hosts.
///
/// # Errors
/// If the system refuses a thread.
pub(crate) fn start(locks: Arc<Locks>, state: Arc<PeerState>, socket: Option<UdpSocket>) -> io::Result<()> {
    let is_network = locks.storage.lock_dir.network().is_some();
    let mut blank = QueuePage { id: state.nonce.0, ..QueuePage::default() };
    let socket = socket.map(Arc::new);
    if let Some(socket) = &socket {
        // Each release may have to wake another host.
        locks.consult_peers();
        state.queue.wakes_hosts.store(true, Ordering::Relaxed);
        blank.wake = Some(socket.local_addr()?);
        datagrams::listen(Arc::clone(&locks), Arc::clone(&state), Arc::clone(socket))?;
    }
    state.queue.state().config = match (is_network, &socket) {
        (false, _) => QueueConfig::LOCAL,
        (true, None) => QueueConfig::NETWORK,
        (true, Some(_)) => QueueConfig::NETWORK_WOKEN,
    };
    // There are no rounds until the queue is active. In a local directory it becomes so at the
    // first sign of another process, such as a connection. A network file system gives no such
    // sign, so there it is active from the start.
    state.queue.state().is_active = is_network;
    let main_thread = tokio::runtime::Handle::current();
    let serve = move || {
        let _entered = main_thread.enter();
        run(&Daemon { locks, state, socket, pulse: RefCell::default() }, &blank);
    };
    spawn::thread("queue", serve).map(drop)
}

/// This daemon's use of the real queue file.
type OpenExchange<'a> = Exchange<&'a Daemon, QueueFile<'a>>;

/// Runs rounds until the daemon ends. The file is open only while it is needed and works.
fn run(daemon: &Daemon, blank: &QueuePage) {
    let queue = &daemon.state.queue;
    let mut exchange: Option<OpenExchange<'_>> = None;
    // After a failure: when to use the file again.
    let mut retry_at_ms: Option<u64> = None;
    let mut has_reported_lack_of_page = false;
    let mut earliest = Instant::now();
    loop {
        let work = queue.begin_round(earliest);
        let begun = Instant::now();
        let mut next_ms = None;
        if retry_at_ms.is_none_or(|retry_at_ms| now_ms() >= retry_at_ms) {
            let round = || {
                let mut open = reuse_or_open(daemon, blank, exchange.take())?;
                let due_ms = open.round(&work)?;
                Ok((due_ms, open))
            };
            match daemon.locks.with_room(round) {
                // The file is no longer needed. `retry_at_ms` stays as it is: after a failure, only
                // a round that has not read the file gets here, which does not show that the file
                // works again.
                Ok((None, mut idle)) => {
                    // If this fails, closing the file still frees the page, which then only takes
                    // longer to find.
                    let _ = idle.give_back();
                }
                Ok((Some(due_ms), open)) => {
                    exchange = Some(open);
                    next_ms = Some(due_ms);
                    retry_at_ms = None;
                }
                Err(error) => {
                    let is_first_failure = retry_at_ms.is_none();
                    retry_at_ms = Some(now_ms() + RETRY_AFTER_MS);
                    if is_first_failure {
                        report(&error);
                    }
                }
            }
        }

        let lacks_page = exchange.as_ref().is_some_and(|open| open.lacks_page);
        if lacks_page && !has_reported_lack_of_page {
            has_reported_lack_of_page = true;
            report(&format_args!("more than {QUEUE_PAGES_MAX} daemons need a page there, and take turns"));
        }
        // Without a page or a working file, the other daemons cannot see the waiters here.
        queue.competes.store(lacks_page || retry_at_ms.is_some(), Ordering::Relaxed);
        if exchange.is_none() {
            // With the file closed, nothing is known of remote waiters. After a failure, this is
            // dated at the retry, so that no grant waits for a reading until then. Otherwise it is
            // dated 0, which is too old for a grant to rely on.
            forget_remote_waiters(daemon, retry_at_ms.unwrap_or_default());
            // Schedule the retry only if the file is needed: to hear of newer requests that replace
            // one here, or to publish waiters. Otherwise the next request for a round retries.
            if retry_at_ms.is_some() && (daemon.is_replaceable() || queue.state().has_shown()) {
                next_ms = retry_at_ms;
            }
        }
        queue.state().end_round(next_ms);
        earliest = Instant::now() + begun.elapsed().min(PAUSE_MAX);
    }
}

/// Returns the `previous` exchange if its file is still valid, and otherwise opens the file.
fn reuse_or_open<'a>(
    daemon: &'a Daemon,
    blank: &QueuePage,
    previous: Option<OpenExchange<'a>>,
) -> io::Result<OpenExchange<'a>> {
    if let Some(valid) = previous.filter(|open| open.table.file.is_valid()) {
        return Ok(valid);
    }
    let file = QueueFile::open(&daemon.locks.storage.lock_dir)?;
    daemon.state.server_clock.expire();
    // A new exchange reports only the waiters that it finds, and not those that have left.
    forget_remote_waiters(daemon, 0);
    let heads = daemon.state.queue.state().shown();
    Ok(Exchange::new(daemon, file, blank.clone(), &heads))
}

/// Tells the engine that nobody waits elsewhere, as if a reading at the monotonic moment `read_ms`
/// had shown that. `Queue::await_reading` compares that moment with the present: with 0 it asks for
/// a real reading, and with a moment in the future it does not.
fn forget_remote_waiters(daemon: &Daemon, read_ms: u64) {
    let reading = daemon.state.queue.state().nothing_read(read_ms);
    daemon.learn(reading);
}

/// Logs that the queue cannot be used.
fn report(cause: &dyn std::fmt::Display) {
    tracing::warn!(
        "waiters here compete with those at other daemons, whoever came first: cannot use .distrilock/queue* in the \
         lock directory: {cause}"
    );
}
