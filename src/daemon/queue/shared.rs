//! [`Queue`]: puts the queue's [`State`] behind a mutex, so that two sides can share it. The
//! threads that run the engine report first waiters and releases, and ask who waits at other
//! daemons. The queue's thread sleeps here until a round is due, and brings back what it has read.
//! The parent module defines *round*, *reading*, *head* and *key*.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::state::{Reading, Round, State, key_of};
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::QUEUE_FRESH_MS;
use distrilock_engine::{QueueHead, RemoteWaiter};
use distrilock_protocol::name::LockName;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    /// Usually nobody waits elsewhere, and then a grant or a release has nothing more to do.
    has_remote_waiters: AtomicBool,
    /// Whether daemons of other hosts are woken by UDP. Their waiters may not be known yet, so
    /// every release has to be reported to the rounds.
    pub(super) wakes_hosts: AtomicBool,
    /// Whether this daemon has no page or cannot use the file, so that others cannot see its
    /// waiters.
    pub(super) competes: AtomicBool,
    /// Wakes the queue's thread.
    due: Condvar,
    /// Wakes the threads that wait for a reading.
    read: Condvar,
}

/// The side of the engine.
impl Queue {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Changes the state, and wakes the thread if a round is due earlier for that.
    fn change<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = self.state();
        let due_ms = state.due_ms;
        let result = change(&mut state, now_ms());
        // The engine's side never postpones a round, so any difference means earlier.
        let is_earlier = state.due_ms != due_ms;
        drop(state);
        if is_earlier {
            self.due.notify_one();
        }
        result
    }

    /// Another process uses the directory, so the thread has to run from now on.
    pub(crate) fn activate(&self) {
        self.change(|state, now_ms| {
            if !state.is_active {
                state.ask(now_ms);
            }
        });
    }

    pub(crate) fn refresh(&self) {
        self.change(State::ask);
    }

    pub(crate) fn own_page(&self) -> Option<usize> {
        self.state().own_page
    }

    pub(crate) fn set_head(&self, name: LockName, head: Option<QueueHead>) {
        self.change(|state, now_ms| state.set_head(name, head, now_ms));
    }

    /// Reports that another process holds a name for which sessions wait. Returns whether it is
    /// time to ask the other daemons who holds it.
    pub(crate) fn contended(&self, name: &LockName) -> bool {
        self.change(|state, now_ms| {
            state.contended(name, now_ms);
            state.asks_for_holder(name, now_ms)
        })
    }

    /// Whether sessions here wait for a name that another process holds, and this daemon has a page
    /// by which that holder can wake it.
    pub(crate) fn awaits_holder(&self, name: &LockName) -> bool {
        !self.competes() && self.state().ask_holder_at_ms.contains_key(name)
    }

    pub(crate) fn has_remote_waiter(&self, name: &LockName) -> bool {
        if !self.has_remote_waiters.load(Ordering::Relaxed) {
            return false;
        }
        // The hash is computed before the mutex is taken.
        let key = key_of(name);
        self.state().is_awaited(key)
    }

    /// Returns what the engine has to know of the other daemons' waiters before it grants a name.
    /// `is_wanted` says whether a session here waits for it.
    pub(crate) fn remote_waiter(&self, name: &LockName, is_wanted: impl FnOnce() -> bool) -> Option<RemoteWaiter> {
        if !self.has_remote_waiters.load(Ordering::Relaxed) || !is_wanted() {
            return None;
        }
        let key = key_of(name);
        self.change(|state, now_ms| state.remote_waiter(name, key, now_ms))
    }

    /// Blocks until the queue's thread has read the file, unless the last reading is recent. It
    /// gives up at [`State::reading_awaited_until_ms`], which has already passed if that thread is
    /// late. The grant then goes by the last reading, and may pass an earlier waiter elsewhere.
    pub(crate) fn await_reading(&self) {
        let mut state = self.state();
        let now_ms = now_ms();
        let read_ms = state.read_ms;
        let is_outdated = now_ms > read_ms + QUEUE_FRESH_MS;
        if is_outdated {
            state.ask(now_ms);
            self.due.notify_one();
            let left = Duration::from_millis(state.reading_awaited_until_ms(now_ms).saturating_sub(now_ms));
            // A round that opens the file first forgets the last reading, which sets `read_ms`
            // back. Its own reading is still to come.
            drop(self.read.wait_timeout_while(state, left, |state| state.read_ms <= read_ms));
        }
    }

    /// Reports a release, so that a round wakes the daemons that are next.
    pub(crate) fn freed(&self, name: &LockName) {
        let wakes_hosts = self.wakes_hosts.load(Ordering::Relaxed);
        if !wakes_hosts && !self.has_remote_waiters.load(Ordering::Relaxed) {
            return;
        }
        let key = key_of(name);
        self.change(|state, now_ms| {
            let can_wake_known_waiter = state.config.is_woken && state.is_awaited(key);
            // With `wakes_hosts`, the round also has to look for waiters that are not known yet.
            if wakes_hosts || can_wake_known_waiter {
                state.freed(key, now_ms);
            }
        });
    }

    pub(crate) fn name_of(&self, key: u64) -> Option<LockName> {
        self.state().name_of(key)
    }

    pub(crate) fn competes(&self) -> bool {
        self.competes.load(Ordering::Relaxed)
    }
}

/// The side of the thread.
impl Queue {
    /// Waits until a round is due, and at least until `earliest`.
    pub(super) fn begin_round(&self, earliest: Instant) -> Round {
        let mut state = self.state();
        loop {
            state = match state.due_ms.map(|due_ms| due_ms.saturating_sub(now_ms())) {
                Some(0) => break,
                Some(ms) => {
                    self.due.wait_timeout(state, Duration::from_millis(ms)).unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.due.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
        drop(state);
        // The pause comes after the wait rather than before it, so that an idle daemon wakes only
        // once for each round.
        if let Some(pause) = earliest.checked_duration_since(Instant::now()) {
            std::thread::sleep(pause);
        }
        self.state().begin_round(now_ms())
    }

    /// Keeps what is known of other daemons. Returns what the engine has to learn.
    pub(super) fn learn(&self, reading: Reading) -> Vec<(LockName, Option<RemoteWaiter>)> {
        let mut state = self.state();
        let before = state.awaited();
        let learned = state.learn(reading);
        let awaited = state.awaited();
        self.has_remote_waiters.store(awaited > 0, Ordering::Relaxed);
        drop(state);
        self.read.notify_all();
        if awaited != before {
            tracing::trace!("names that other daemons wait for: {awaited}.");
        }
        learned
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use distrilock_engine::Ranks;

    use super::*;

    /// The file has failed, or has been replaced, and the round that a grant asks for opens it.
    #[test]
    fn a_grant_waits_for_the_reading_of_a_file_that_is_opened_again() {
        let queue = Queue::default();
        let name = LockName::parse(b"db").unwrap();
        queue.state().read_ms = 1;
        // The round is never late, however busy the machine is.
        queue.state().begin_round(now_ms() + 60_000);

        std::thread::scope(|scope| {
            let grant = scope.spawn(|| {
                queue.await_reading();
                queue.has_remote_waiter(&name)
            });
            queue.begin_round(Instant::now());
            let nothing = queue.state().nothing_read(0);
            queue.learn(nothing);
            // This only gives a grant that does not wait the time to go on.
            std::thread::sleep(Duration::from_millis(100));

            let remote_waiters = BTreeMap::from([(key_of(&name), Some(Ranks { first: 5, unshared: Some(5) }))]);
            queue.learn(Reading { remote_waiters, begun_ms: now_ms(), next_ms: now_ms(), own_page: None });
            assert!(grant.join().unwrap());
        });
    }
}
