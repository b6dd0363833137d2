//! The deadlock detector: a thread that looks for sessions which keep each other waiting for good,
//! and refuses a request of each such cycle (docs/internals/decisions/0020).
//!
//! No request waits for it. A session that may have closed a cycle only calls
//! [`Deadlocks::request_search`]. The detector waits briefly for further such calls, reads all
//! queues, a few hundred entries at a time, and runs the search of [`distrilock_engine::deadlock`].
//! A deadlock does not change. So the queues are read a second time, and a session that has changed
//! meanwhile is not stuck. Afterwards the detector sleeps for a multiple of the time that it took.
//!
//! While a session may be part of a cycle, the detector repeats the search, looks at what other
//! daemons show, and decides what has lasted (`lasting`; docs/internals/decisions/0035).

mod cycles;
mod graph;
mod lasting;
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
    BOARD_AFTER_MS, DEADLOCK_BATCH_MS, DEADLOCK_CALM_ROUND_MS, DEADLOCK_EAGER_MS, DEADLOCK_REST_FACTOR,
    DEADLOCK_REST_MS_MAX, DEADLOCK_ROUND_MS, DEADLOCKS_PER_SWEEP_MAX,
};
use cycles::{Enclosed, called, describe, nesting, victims};
use distrilock_engine::deadlock::{Deadlock, Queue, changed, only, stuck};
use distrilock_engine::pool::Pools;
use distrilock_engine::{Asked, Input, Mode, SessionId, Withdrawal};
use distrilock_protocol::name::LockName;
use lasting::{Evidence, Lasting, Verdict};

/// How long the detector rests after a search.
const DUTY_CYCLE: DutyCycle = DutyCycle {
    factor: DEADLOCK_REST_FACTOR,
    shortest: Duration::ZERO,
    longest: Duration::from_millis(DEADLOCK_REST_MS_MAX),
};

/// The detector, and what sessions say to it.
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
    /// Of these locks. `access` says what a session may learn of the others.
    pub(crate) fn new(locks: Arc<Locks>, access: Arc<Access>) -> Self {
        let (wanted, ended) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { locks, access, wanted, searching: AtomicBool::new(false), ended, detector: OnceLock::new() }
    }

    /// Starts the detector, before there are sessions. `boards` returns what other daemons show,
    /// and has that read again. `page` returns this daemon's page in the queue of all daemons.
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

    /// A session may have closed a cycle.
    ///
    /// The detector reads the flag before it locks the shards, and a session has locked its shard
    /// before it looks at the flag. So a session that finds the flag set is seen by the detector.
    pub(crate) fn request_search(&self) {
        if !self.wanted.load(Ordering::Relaxed) && !self.wanted.swap(true, Ordering::SeqCst) {
            self.wake();
        }
    }

    /// Whether a request that waits now may be about to be refused.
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

    fn watch(&self, boards: &dyn Fn() -> Arc<RemoteLocks>, page: &dyn Fn() -> Option<usize>) {
        let mut lasting = Lasting::default();
        // When to look at what lasts, and when a session last asked for a search.
        let (mut due, mut asked_ms): (Option<Instant>, u64) = (None, 0);
        let round = Duration::from_millis(DEADLOCK_ROUND_MS);
        while !self.ended.load(Ordering::SeqCst) {
            if self.wanted.load(Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(DEADLOCK_BATCH_MS));
                self.searching.store(true, Ordering::SeqCst);
                self.wanted.store(false, Ordering::SeqCst);
                let begun = Instant::now();
                if self.refuse() {
                    self.request_search();
                }
                self.searching.store(false, Ordering::SeqCst);
                (due, asked_ms) = (due.into_iter().chain([begun + round]).min(), now_ms());
                thread::sleep(DUTY_CYCLE.after(begun.elapsed()));
            } else {
                match due {
                    Some(due) => thread::park_timeout(due.saturating_duration_since(Instant::now())),
                    None => thread::park(),
                }
            }
            let begun = Instant::now();
            if due.is_some_and(|due| due <= begun) {
                let is_entangled = !self.ended.load(Ordering::SeqCst) && self.judge(&mut lasting, boards, page());
                // A session that holds nothing asks for no search, but may overtake one that does.
                if is_entangled && self.refuse() {
                    self.request_search();
                }
                let is_eager = lasting.suspects() || now_ms() < asked_ms + DEADLOCK_EAGER_MS;
                let pause = if is_eager { round } else { Duration::from_millis(DEADLOCK_CALM_ROUND_MS) };
                due = is_entangled.then(|| Instant::now() + pause.max(DUTY_CYCLE.after(begun.elapsed())));
            }
        }
    }

    /// Looks for deadlocks at this daemon once, and refuses a request of each. Returns whether
    /// there may be more.
    fn refuse(&self) -> bool {
        let mut before = self.locks.shards.queues(|_| {});
        let enclosed = self.enclosed(&before);
        // Between the two readings: what is the same in both was true together with these pools.
        let wants_pool = |queue: &&Queue| queue.waiters.iter().any(|waiter| waiter.mode == Mode::POOL);
        let pools = self.pools(before.iter().filter(wants_pool).map(|queue| &queue.name));
        let suspects = stuck(&before, &pools, &nesting(&enclosed, |_| true));
        if suspects.is_empty() {
            return false;
        }
        only(&mut before, &suspects);
        // Between the two readings, so that a wait whose limit ends meanwhile counts as changed.
        let limited: BTreeSet<_> =
            suspects.iter().copied().filter(|it| self.locks.mailboxes.has_deadline(*it)).collect();
        let after = self.locks.shards.queues(|queues| only(queues, &suspects));
        let moving = changed(&before, &after);
        // A time limit ends a cycle of jobs. A cycle of sessions alone is refused in spite of it.
        let mut found =
            if limited.is_empty() { Vec::new() } else { victims(before.clone(), &pools, &Enclosed::new(), &moving) };
        if found.is_empty() {
            found = victims(before, &pools, &enclosed, &(&moving | &limited));
        }
        // Some cycles are looked for only when there are no others.
        let has_strangers = enclosed.values().flatten().any(|outer| !outer.is_same_identity);
        let may_hide = (has_strangers || !limited.is_empty()) && !found.is_empty();
        let more = !moving.is_empty() || found.len() == DEADLOCKS_PER_SWEEP_MAX || may_hide;
        let called =
            |session: SessionId| called(self.locks.mailboxes.description(session).name(), &session.to_string());
        for Deadlock { victim, cycle, .. } in found {
            let message = describe(&cycle, &self.access, &self.identity(victim.session), called);
            self.withdraw(victim, message);
        }
        more
    }

    /// The sessions that are certain to keep their locks for those that wait in these queues.
    fn enclosed(&self, queues: &[Queue]) -> Enclosed {
        let waiting = queues.iter().flat_map(|queue| &queue.waiters).map(|waiter| waiter.session);
        let certain = |session| {
            let mut enclosing = self.enclosing(session);
            enclosing.retain(|outer| outer.is_certain);
            (!enclosing.is_empty()).then_some((session, enclosing))
        };
        waiting.filter_map(certain).collect()
    }

    /// Decides what has lasted. Returns whether a session may still be part of a cycle.
    fn judge(&self, lasting: &mut Lasting, boards: &dyn Fn() -> Arc<RemoteLocks>, page: Option<usize>) -> bool {
        let (own, now_ms) = (Waits::read(&self.locks, page), now_ms());
        let entangled = || own.sessions.iter().filter(|party| party.is_entangled());
        // Short waits cost no reading, unless an enclosing session may be at another daemon.
        let needs_boards = |party: &Party| {
            party.waits.iter().any(|wait| wait.since_ms + BOARD_AFTER_MS <= now_ms)
                || party.job.as_ref().is_some_and(|job| job.within.len() > self.enclosing(party.session).len())
        };
        // The thread of the boards waits until nobody has the previous reading.
        let remote = entangled().any(needs_boards).then(boards).map(|remote| (Arc::clone(&remote.waits), remote.read));
        let (boards, read) = remote.unwrap_or_default();
        let (access, identity) = (&*self.access, &|session| self.identity(session));
        let parties = boards.iter().flat_map(|board| &board.waits.sessions).chain(&own.sessions);
        let for_pools = parties.flat_map(|party| &party.waits).filter(|wait| wait.mode == Mode::POOL);
        let pools = &self.pools(for_pools.map(|wait| &wait.lock));
        for verdict in lasting.judge(&Evidence { own: &own, boards: &boards, pools, read, now_ms, access, identity }) {
            match verdict {
                Verdict::Refuse(asked, message) => self.withdraw(asked, message),
                Verdict::Promote(asked) => {
                    self.locks.submit(&asked.name.clone(), Input::Promote(asked), Source::Daemon)
                }
            }
        }
        entangled().next().is_some()
    }

    /// The pools among these names.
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

    fn withdraw(&self, asked: Asked, message: String) {
        if !self.ended.load(Ordering::SeqCst) {
            let why = Withdrawal::Deadlock(message.into());
            self.locks.submit(&asked.name.clone(), Input::Withdraw { asked, why }, Source::Daemon);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A look can last as long as the storage hangs, or as the process is stopped.
    #[test]
    fn a_stall_does_not_put_the_detector_to_sleep() {
        assert_eq!(DUTY_CYCLE.after(Duration::from_millis(100)), Duration::from_secs(1));
        assert!(DUTY_CYCLE.after(Duration::from_secs(3600)) <= Duration::from_millis(DEADLOCK_CALM_ROUND_MS));
    }
}
