//! The deadlock detector: a thread that searches for sessions which keep each other waiting for
//! good, and refuses a request of each such cycle (docs/internals/decisions/0020).
//!
//! No search runs on a request's path. A session that may have closed a cycle only calls
//! [`Deadlocks::request_search`]. The detector has two jobs:
//!
//! - A *search* ([`Deadlocks::break_local_cycles`]) finds cycles among this daemon's sessions. It
//!   reads all queues, a few hundred entries at a time, and runs [`distrilock_engine::deadlock`] on
//!   them. A deadlock does not change. So the queues are read a second time, and a session that has
//!   changed meanwhile is not stuck.
//! - A *review* ([`Deadlocks::review`]) also reads the boards of the other daemons. Those are late,
//!   so it acts only on [`Suspicions`] that have lasted (docs/internals/decisions/0035). Reviews
//!   begin after a search, and repeat while any session here may be part of a cycle.
//!
//! A session *encloses* another that runs within its job, as when one `distrilock run` starts
//! another. The outer one then waits for the inner one to end, which can close a cycle too.

mod cycles;
mod graph;
mod readers;
mod suspicions;
mod ties;

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::access::{Access, Identity};
use crate::base::clock::now_ms;
use crate::base::duty_cycle::DutyCycle;
use crate::base::spawn;
use crate::daemon::locks::jobs::Enclosing;
use crate::daemon::locks::{Locks, Source};
use crate::daemon::views::remote::RemoteLocks;
use crate::daemon::views::waits::{Party, Waits};
use crate::limits::{
    BOARD_AFTER_MS, DEADLOCK_BATCH_MS, DEADLOCK_EAGER_MS, DEADLOCK_IDLE_ROUND_MS, DEADLOCK_PAUSE_FACTOR,
    DEADLOCK_PAUSE_MS_MAX, DEADLOCK_ROUND_MS, DEADLOCKS_PER_SWEEP_MAX,
};
use cycles::{Enclosed, describe, nesting, session_label, victims};
use distrilock_engine::deadlock::{Deadlock, Queue, changed, only, stuck};
use distrilock_engine::pool::Pools;
use distrilock_engine::{Asked, Input, Mode, SessionId, Withdrawal};
use distrilock_protocol::name::LockName;
use readers::{InnerReaders, Move};
use suspicions::{Evidence, Remedy, Suspicions};

/// How long the detector sleeps after a search.
const DUTY_CYCLE: DutyCycle = DutyCycle {
    factor: DEADLOCK_PAUSE_FACTOR,
    shortest: Duration::ZERO,
    longest: Duration::from_millis(DEADLOCK_PAUSE_MS_MAX),
};

/// The time between two reviews while a deadlock is likely.
const EAGER_INTERVAL: Duration = Duration::from_millis(DEADLOCK_ROUND_MS);

/// The deadlock detector's thread, and the flags by which sessions signal it.
#[derive(Debug)]
pub(crate) struct Deadlocks {
    locks: Arc<Locks>,
    access: Arc<Access>,
    /// A session may have closed a cycle since the detector last began to read.
    wanted: AtomicBool,
    /// The detector has taken note of that, and has not refused everything that it finds yet.
    searching: AtomicBool,
    /// The daemon ends.
    ended: AtomicBool,
    detector: OnceLock<Thread>,
}

impl Deadlocks {
    /// `access` says what a session may learn of the others.
    pub(crate) fn new(locks: Arc<Locks>, access: Arc<Access>) -> Self {
        Self {
            locks,
            access,
            wanted: AtomicBool::new(false),
            searching: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            detector: OnceLock::new(),
        }
    }

    /// Starts the detector, before there are sessions. `boards` returns the latest reading of the
    /// other daemons' boards, and requests a new one. `page` returns this daemon's page in the
    /// queue of all daemons, which orders requests of the same rank.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(crate) fn start(
        self: &Arc<Self>,
        boards: impl Fn() -> Arc<RemoteLocks> + Send + 'static,
        page: impl Fn() -> Option<usize> + Send + 'static,
    ) -> io::Result<()> {
        let own = Arc::clone(self);
        let detector = spawn::thread("deadlocks", move || own.watch(&boards, &page))?;
        self.detector.set(detector).expect("the daemon starts only once");
        Ok(())
    }

    /// Asks for a search, because a session may have closed a cycle.
    ///
    /// The detector reads the flag before it locks the shards, and a session has locked its shard
    /// before it reads the flag. So a session that finds the flag set is seen by the detector.
    pub(crate) fn request_search(&self) {
        // The load spares the hot path a write while a search is already wanted.
        if self.wanted.load(Ordering::Relaxed) {
            return;
        }
        let was_wanted = self.wanted.swap(true, Ordering::SeqCst);
        if !was_wanted {
            self.wake();
        }
    }

    /// Whether a search has been requested and has not finished, so that a request that waits now
    /// may be about to be refused. A review, and the search that follows it, do not count.
    pub(crate) fn is_searching(&self) -> bool {
        self.wanted.load(Ordering::SeqCst) || self.searching.load(Ordering::SeqCst)
    }

    /// No request is refused any more: the daemon ends.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Some(detector) = self.detector.get() {
            detector.unpark();
        }
    }

    /// The detector's thread. It searches when a session asks for that, and reviews periodically
    /// while any session here is [entangled](Party::is_entangled).
    fn watch(&self, boards: &dyn Fn() -> Arc<RemoteLocks>, page: &dyn Fn() -> Option<usize>) {
        let mut suspicions = Suspicions::default();
        // When the next review is due; `None` if none is planned.
        let mut review_at: Option<Instant> = None;
        let mut last_requested_ms = 0;
        while !self.ended.load(Ordering::SeqCst) {
            if self.wanted.load(Ordering::SeqCst) {
                let begun = self.run_requested_search();
                let soon = begun + EAGER_INTERVAL;
                review_at = Some(review_at.map_or(soon, |planned| planned.min(soon)));
                last_requested_ms = now_ms();
                thread::sleep(DUTY_CYCLE.after(begun.elapsed()));
            } else {
                match review_at {
                    Some(due) => thread::park_timeout(due.saturating_duration_since(Instant::now())),
                    None => thread::park(),
                }
            }

            let begun = Instant::now();
            if review_at.is_none_or(|due| due > begun) {
                continue;
            }
            let is_entangled = !self.ended.load(Ordering::SeqCst) && self.review(&mut suspicions, boards, page());
            if is_entangled {
                // A session that holds nothing asks for no search. But its priority can put it
                // ahead of a waiter that holds something, and so close a cycle.
                self.break_local_cycles();
            }
            let interval = review_interval(&suspicions, last_requested_ms);
            review_at = None;
            if is_entangled {
                review_at = Some(Instant::now() + interval.max(DUTY_CYCLE.after(begun.elapsed())));
            }
        }
    }

    /// Serves [`Self::request_search`]. Returns when the search itself began.
    fn run_requested_search(&self) -> Instant {
        // One search serves all requests that come meanwhile.
        thread::sleep(Duration::from_millis(DEADLOCK_BATCH_MS));
        // In this order, `is_searching` stays true throughout.
        self.searching.store(true, Ordering::SeqCst);
        self.wanted.store(false, Ordering::SeqCst);
        let begun = Instant::now();
        self.break_local_cycles();
        self.searching.store(false, Ordering::SeqCst);
        begun
    }

    /// Searches once for deadlocks among the sessions of this daemon, and refuses a request of
    /// each, unless one of the [`InnerReaders`] can end it. If there may be more, it asks for
    /// another search.
    fn break_local_cycles(&self) {
        let mut before = self.locks.shards.queues(|_| {});
        let enclosed = self.enclosed(&before);
        // The pools are read between the two readings of the queues. So what is the same in both
        // was true together with these pools.
        let wants_pool = |queue: &&Queue| queue.waiters.iter().any(|waiter| waiter.mode == Mode::POOL);
        let pools = self.pools(before.iter().filter(wants_pool).map(|queue| &queue.name));
        let suspects = stuck(&before, &pools, &nesting(&enclosed, |_| true));
        if suspects.is_empty() {
            return;
        }
        only(&mut before, &suspects);
        // The sessions whose waits have a time limit. They are looked up between the two readings,
        // so that a wait whose limit ends meanwhile counts as changed.
        let limited: BTreeSet<_> =
            suspects.iter().copied().filter(|it| self.locks.mailboxes.has_deadline(*it)).collect();
        let after = self.locks.shards.queues(|queues| only(queues, &suspects));
        // These sessions have done something between the two readings, so they are not stuck.
        let moving = changed(&before, &after);

        let readers = InnerReaders::new(&before, &enclosed);
        let Victims { found, may_hide_others } = choose_victims(&before, &pools, &enclosed, &moving, &limited);
        let mut may_be_more = !moving.is_empty() || found.len() == DEADLOCKS_PER_SWEEP_MAX || may_hide_others;

        let label_of =
            |session: SessionId| session_label(self.locks.mailboxes.description(session).name(), &session.to_string());
        for Deadlock { victim, cycle, .. } in found {
            if let Some(reader) = readers.move_that_ends(&cycle) {
                self.move_up(reader);
                // The search has assumed that the victim goes on, and it may be in another cycle.
                may_be_more = true;
                continue;
            }
            let why = describe(&cycle, &self.access, &self.identity(victim.session), label_of);
            self.withdraw(victim, why);
        }
        if may_be_more {
            self.request_search();
        }
    }

    /// For each session that waits in these queues: the enclosing sessions that are certain to keep
    /// their locks until it has ended, if there are any.
    fn enclosed(&self, queues: &[Queue]) -> Enclosed {
        let mut enclosed = Enclosed::new();
        for waiter in queues.iter().flat_map(|queue| &queue.waiters) {
            let mut enclosing = self.enclosing(waiter.session);
            enclosing.retain(|outer| outer.is_certain);
            if !enclosing.is_empty() {
                enclosed.insert(waiter.session, enclosing);
            }
        }
        enclosed
    }

    /// Compares the suspicions with what all daemons show now, and acts on those that are
    /// confirmed. Returns whether a session here may still be part of a cycle.
    fn review(&self, suspicions: &mut Suspicions, boards: &dyn Fn() -> Arc<RemoteLocks>, page: Option<usize>) -> bool {
        let own = Waits::read(&self.locks, page);
        let now_ms = now_ms();
        let needs_boards = own.sessions.iter().any(|party| party.is_entangled() && self.needs_boards(party, now_ms));
        let (remote_waits, read, read_age_ms) = if needs_boards {
            // Keep only the waits, and drop the reading at once: the thread of the boards blocks
            // until nobody refers to its previous reading.
            let remote = boards();
            (Arc::clone(&remote.waits), remote.read, remote.age_ms())
        } else {
            (Arc::default(), None, 0)
        };
        let parties = remote_waits.iter().flat_map(|board| &board.waits.sessions).chain(&own.sessions);
        let waits_for_pools = parties.flat_map(|party| &party.waits).filter(|wait| wait.mode == Mode::POOL);
        let pools = self.pools(waits_for_pools.map(|wait| &wait.lock));
        let settings = self.locks.name_settings.current();
        let evidence = Evidence {
            own: &own,
            boards: &remote_waits,
            pools: &pools,
            is_paused: &|lock| settings.pause(lock).is_some(),
            read,
            read_age_ms,
            now_ms,
            access: &self.access,
            identity: &|session| self.identity(session),
        };
        for remedy in suspicions.review(&evidence) {
            match remedy {
                Remedy::Refuse(asked, why) => self.withdraw(asked, why),
                Remedy::Promote(asked) => self.locks.submit(&asked.name.clone(), Input::Promote(asked), Source::Daemon),
            }
        }
        own.sessions.iter().any(|party| party.is_entangled())
    }

    /// Whether the boards have to be read for a session. A short wait is not worth that, unless a
    /// session that encloses it may be at another daemon.
    fn needs_boards(&self, party: &Party, now_ms: u64) -> bool {
        if party.waits.iter().any(|wait| wait.since_ms + BOARD_AFTER_MS <= now_ms) {
            return true;
        }
        party.job.as_ref().is_some_and(|job| job.within.len() > self.enclosing(party.session).len())
    }

    fn pools<'a>(&self, names: impl Iterator<Item = &'a LockName>) -> Pools {
        let pool = |name: &LockName| Some((name.clone(), self.locks.shards.pool(name)?));
        BTreeSet::from_iter(names).into_iter().filter_map(pool).collect()
    }

    fn enclosing(&self, session: SessionId) -> Vec<Enclosing> {
        self.locks.jobs.enclosing(session, &self.locks.mailboxes)
    }

    fn identity(&self, session: SessionId) -> Identity {
        self.locks.mailboxes.description(session).identity.as_deref().cloned().unwrap_or_default()
    }

    fn move_up(&self, Move { asked, from, to }: Move) {
        self.locks.telemetry.history.marks.inherits_after(&asked.name, asked.session, from.0);
        self.locks.submit(&asked.name.clone(), Input::Advance { asked, since: to }, Source::Daemon);
    }

    fn withdraw(&self, asked: Asked, why: Withdrawal) {
        if !self.ended.load(Ordering::SeqCst) {
            self.locks.submit(&asked.name.clone(), Input::Withdraw { asked, why }, Source::Daemon);
        }
    }
}

struct Victims {
    found: Vec<Deadlock>,
    /// Whether some kinds of cycle may not have been searched for, because others were found first.
    may_hide_others: bool,
}

/// Finds the deadlocks to break. Sessions in `moving` are not stuck, and those in `limited` wait
/// with a time limit. Whether such a limit counts depends on the cycle:
///
/// - A cycle of plain holds and waits is broken in spite of time limits.
/// - A cycle through an enclosing session is left alone if a time limit will end it, since a
///   refusal would cost a job its run.
///
/// docs/reference/protocol.md promises both, under "Cycles".
fn choose_victims(
    queues: &[Queue],
    pools: &Pools,
    enclosed: &Enclosed,
    moving: &BTreeSet<SessionId>,
    limited: &BTreeSet<SessionId>,
) -> Victims {
    let mut found = Vec::new();
    // Plain cycles first. Without time limits, the search below finds them as well.
    if !limited.is_empty() {
        found = victims(queues.to_vec(), pools, &Enclosed::new(), moving);
    }
    if found.is_empty() {
        found = victims(queues.to_vec(), pools, enclosed, &(moving | limited));
    }
    // Like this function, `victims` skips its second search if its first finds anything. That
    // second one is for sessions that claim to be within one of another identity.
    let has_strangers = enclosed.values().flatten().any(|outer| !outer.is_same_identity);
    let may_hide_others = (has_strangers || !limited.is_empty()) && !found.is_empty();
    Victims { found, may_hide_others }
}

fn review_interval(suspicions: &Suspicions, last_requested_ms: u64) -> Duration {
    let is_eager = !suspicions.is_empty() || now_ms() < last_requested_ms + DEADLOCK_EAGER_MS;
    if is_eager { EAGER_INTERVAL } else { Duration::from_millis(DEADLOCK_IDLE_ROUND_MS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A search can last as long as the storage hangs, or as the process is stopped.
    #[test]
    fn a_stall_does_not_put_the_detector_to_sleep() {
        assert_eq!(DUTY_CYCLE.after(Duration::from_millis(100)), Duration::from_secs(1));
        assert!(DUTY_CYCLE.after(Duration::from_secs(3600)) <= Duration::from_millis(DEADLOCK_IDLE_ROUND_MS));
    }
}
