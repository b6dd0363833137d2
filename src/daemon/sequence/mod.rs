//! [`Newest`]: keeps a request from being granted after a newer one (decision 37). Sessions have
//! their requests checked against the records in the lock directory (`check`), when they arrive and
//! under the lock, and get a [`Verdict`]. A verdict can only refuse what the engine has granted.
//!
//! The file calls may block, so threads make them, which exist only while there are tasks.

mod check;
pub(super) mod records;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::base::worker::Worker;
use crate::daemon::locks::Locks;
use crate::daemon::locks::mailbox::Verdict;
use crate::daemon::queue::peer_state::PeerState;
use crate::limits::{ARRIVAL_WAIT_MS_MAX, NEWEST_TASKS_MAX, NEWEST_THREADS_MAX, SEQUENCE_POLL_MS};
use crate::settings::Settings;
pub(crate) use check::{Age, Candidate};
use check::{Checker, outdated};
use distrilock_engine::{RequestId, SessionId};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::ErrorWord;
use records::Sequence;

/// A session, and its request.
type Asker = (SessionId, RequestId);

/// The pause between two polls is at least this many times as long as a poll.
const REST_FACTOR: u32 = 10;

/// See the module.
#[derive(Debug)]
pub(crate) struct Newest {
    locks: Arc<Locks>,
    peers: Arc<PeerState>,
    /// How long a session waits for a verdict.
    timeout: Duration,
    timers: Handle,
    worker: Arc<Worker<()>>,
    waiting: Mutex<Waiting>,
}

/// The waiting requests that have a number.
#[derive(Debug, Default)]
struct Waiting {
    numbers: BTreeSet<(LockName, u64, Asker)>,
    is_polled: bool,
}

impl Newest {
    pub(crate) fn new(locks: Arc<Locks>, peers: Arc<PeerState>, settings: &Settings, timers: Handle) -> Self {
        Self {
            locks,
            peers,
            timeout: settings.storage_timeout,
            timers,
            worker: Worker::new("newest", NEWEST_THREADS_MAX, NEWEST_TASKS_MAX, Some(Duration::ZERO)),
            waiting: Mutex::default(),
        }
    }

    /// Whether a verdict may be on its way.
    pub(crate) fn is_busy(&self) -> bool {
        self.worker.is_busy()
    }

    /// Checks a request that has just come. The verdict follows the answers that are under way:
    /// while `is_undecided`, it is held back for a moment.
    pub(crate) fn check_arrival(
        self: &Arc<Self>,
        asker: Asker,
        candidate: Candidate,
        is_undecided: impl Fn() -> bool + Send + 'static,
    ) {
        let end_ms = now_ms() + ARRIVAL_WAIT_MS_MAX;
        self.ask(asker, candidate.first_lock(), move |newest| {
            let verdict = newest.checker().arrival(&candidate);
            while matches!(verdict, Verdict::MayWait(_)) && is_undecided() && now_ms() < end_ms {
                std::thread::sleep(Duration::from_millis(1));
            }
            verdict
        });
    }

    /// Checks a request that the engine has granted all of its locks, and records it.
    pub(crate) fn check_grant(self: &Arc<Self>, asker: Asker, candidate: Candidate) {
        self.ask(asker, candidate.first_lock(), move |newest| {
            let verdict = newest.checker().grant(&candidate);
            if let (Verdict::MayHold, Age::Number(sequence)) = (&verdict, &candidate.age) {
                let recorded = Sequence { sequence: *sequence, by: candidate.by.clone() };
                candidate.own.iter().for_each(|lock| newest.refuse_lower(lock, &recorded));
            }
            verdict
        });
    }

    /// Reads the number of a lock, and resets it if asked to.
    pub(crate) fn look(self: &Arc<Self>, asker: Asker, lock: LockName, reset: bool) {
        self.ask(asker, lock.clone(), move |newest| newest.checker().look(&lock, reset));
    }

    /// A request is refused when a higher number is recorded, until [`Self::unwatch`].
    pub(crate) fn watch(self: &Arc<Self>, asker: Asker, candidate: &Candidate) {
        let Age::Number(sequence) = candidate.age else { return };
        let mut waiting = locked(&self.waiting);
        waiting.numbers.extend(candidate.own.iter().map(|lock| (lock.clone(), sequence, asker)));
        if !std::mem::replace(&mut waiting.is_polled, true) {
            self.timers.spawn(Arc::clone(self).poll());
        }
    }

    /// The request does not wait any more.
    pub(crate) fn unwatch(&self, asker: Asker, candidate: &Candidate) {
        let Age::Number(sequence) = candidate.age else { return };
        let mut waiting = locked(&self.waiting);
        candidate.own.iter().for_each(|lock| _ = waiting.numbers.remove(&(lock.clone(), sequence, asker)));
    }

    /// Reads the number of each name once in a while, however many wait for it.
    async fn poll(self: Arc<Self>) {
        let mut rest = Duration::ZERO;
        loop {
            sleep(rest.max(Duration::from_millis(SEQUENCE_POLL_MS))).await;
            let (begun, mut last) = (Instant::now(), None);
            while let Some(lock) = self.next_watched(last.take()) {
                let newest = Arc::clone(&self);
                last = Some(lock.clone());
                let read = self.worker.run(move || {
                    // What cannot be read now is read under the lock.
                    if let Ok(Some(recorded)) = newest.locks.storage.files.sequence(&lock) {
                        newest.refuse_lower(&lock, &recorded);
                    }
                });
                if let Ok(read) = read {
                    let _ = read.await;
                }
            }
            rest = begun.elapsed().min(self.timeout) * REST_FACTOR;
            let mut waiting = locked(&self.waiting);
            waiting.is_polled = !waiting.numbers.is_empty();
            if !waiting.is_polled {
                return;
            }
        }
    }

    fn next_watched(&self, after: Option<LockName>) -> Option<LockName> {
        let numbers = &locked(&self.waiting).numbers;
        let next = match after {
            // No request has this number.
            Some(lock) => numbers.range((lock, u64::MAX, (SessionId(0), RequestId(0)))..).next(),
            None => numbers.first(),
        };
        next.map(|(lock, ..)| lock.clone())
    }

    fn refuse_lower(&self, lock: &LockName, recorded: &Sequence) {
        let from = |sequence| (lock.clone(), sequence, (SessionId(0), RequestId(0)));
        let lower: Vec<_> = locked(&self.waiting).numbers.range(from(0)..from(recorded.sequence)).cloned().collect();
        for (_, sequence, (session, request)) in lower {
            self.locks.tell_verdict(session, request, outdated(lock, sequence, recorded));
        }
    }

    fn checker(&self) -> Checker<'_> {
        Checker { locks: &self.locks, clock: &self.peers.server_clock }
    }

    /// Has a thread find a verdict. The session gets one in time whatever becomes of that, and
    /// ignores a second one.
    fn ask(
        self: &Arc<Self>,
        (session, request): Asker,
        lock: LockName,
        find: impl FnOnce(&Self) -> Verdict + Send + 'static,
    ) {
        let newest = Arc::clone(self);
        // The thread posts the verdict itself: a hand-over expects it once `is_busy` is false.
        let posted = self.worker.run(move || newest.locks.tell_verdict(session, request, find(&newest))).ok();
        let (locks, limit) = (Arc::clone(&self.locks), self.timeout);
        self.timers.spawn(async move {
            // The timeout cancels the job, since a refused request must not be recorded.
            if timeout(limit, async { posted?.await.ok() }).await != Ok(Some(())) {
                let message = format!(
                    "the lock directory did not say in time whether a newer request has had the lock {lock}: check its \
                     disk or its file server, and try again"
                );
                locks.tell_verdict(session, request, Verdict::Refused(lock, ErrorWord::Storage, message));
            }
        });
    }
}
