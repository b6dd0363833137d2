//! One queue for all daemons of a directory (decision 33). Each daemon whose sessions wait has a
//! page in one file, on which it publishes when its first waiter for each name came. Only the
//! daemon that is next tries the lock, and rewrites its page as a heartbeat. The others poll, less
//! often the further back they are. A daemon that releases a name wakes those that the pages show
//! to be next, if it can reach them. One thread reads and writes the file, in rounds.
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
const AGAIN_MS: u64 = 3000;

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
    // On a network file system other daemons cannot be detected.
    state.queue.state().is_active = is_network;
    let main_thread = tokio::runtime::Handle::current();
    let serve = move || {
        let _entered = main_thread.enter();
        run(&Daemon { locks, state, socket, pulse: RefCell::default() }, &blank);
    };
    spawn::thread("queue", serve).map(drop)
}

fn run(daemon: &Daemon, blank: &QueuePage) {
    let (locks, queue) = (&daemon.locks, &daemon.state.queue);
    let forget = |begun_ms| {
        let reading = queue.state().nothing_read(begun_ms);
        daemon.learn(reading);
    };
    let open = || {
        let file = QueueFile::open(&locks.storage.lock_dir)?;
        daemon.state.server_clock.expire();
        // A new exchange only reports the waiters that it finds.
        forget(0);
        let heads = queue.state().shown();
        io::Result::Ok(Exchange::new(daemon, file, blank.clone(), &heads))
    };
    let (mut exchange, mut again_ms, mut has_lacked_page) = (None::<Exchange<_, QueueFile<'_>>>, None, false);
    let mut earliest = Instant::now();
    loop {
        let (work, begun, mut next_ms) = (queue.begin_round(earliest), Instant::now(), None);
        if again_ms.is_none_or(|again_ms| now_ms() >= again_ms) {
            let round = || {
                let mut open = exchange.take().filter(|it| it.table.file.is_valid()).map_or_else(open, Ok)?;
                Ok((open.round(&work)?, open))
            };
            match locks.with_room(round) {
                // The page is free without that, but takes longer to find.
                Ok((None, mut idle)) => _ = idle.give_back(),
                Ok((due_ms, open)) => (exchange, next_ms, again_ms) = (Some(open), due_ms, None),
                Err(error) if again_ms.replace(now_ms() + AGAIN_MS).is_none() => report(&error),
                Err(_) => {}
            }
        }
        let lacks_page = exchange.as_ref().is_some_and(|it| it.lacks_page);
        if lacks_page && !std::mem::replace(&mut has_lacked_page, true) {
            report(&format_args!("more than {QUEUE_PAGES_MAX} daemons need a page there, and take turns"));
        }
        queue.competes.store(lacks_page || again_ms.is_some(), Ordering::Relaxed);
        if exchange.is_none() {
            // After a failure no grant waits for a reading.
            forget(again_ms.unwrap_or_default());
            next_ms = again_ms.filter(|_| daemon.is_replaceable() || queue.state().has_shown());
        }
        queue.state().end_round(next_ms);
        earliest = Instant::now() + begun.elapsed().min(PAUSE_MAX);
    }
}

fn report(cause: &dyn std::fmt::Display) {
    tracing::warn!(
        "waiters here compete with those at other daemons, whoever came first: cannot use .distrilock/queue* in the \
         lock directory: {cause}"
    );
}
