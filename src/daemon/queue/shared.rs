//! [`Queue`]: the queue's [`State`], as the engine's threads and the thread of the queue share it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::state::{Reading, Round, State, key_of};
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::limits::QUEUE_FRESH_MS;
use distrilock_engine::{QueueHead, RemoteWaiter};
use distrilock_protocol::name::LockName;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    /// Usually nobody waits elsewhere, and then a grant or a release has nothing more to do.
    has_remote_waiters: AtomicBool,
    /// Whether daemons of other hosts are woken: nobody announces their waiters.
    pub(super) wakes_hosts: AtomicBool,
    /// Whether the waiters here have no place in the queue.
    pub(super) competes: AtomicBool,
    /// Wakes the thread.
    due: Condvar,
    /// Wakes those who wait for a reading.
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
        let is_earlier = state.due_ms != due_ms;
        drop(state);
        if is_earlier {
            self.due.notify_one();
        }
        result
    }

    /// Another process uses the directory, so the thread has to run from now on.
    pub(crate) fn activate(&self) {
        self.change(|state, now_ms| (!state.is_active).then(|| state.ask(now_ms)));
    }

    /// Requests a round, with a reading, at once.
    pub(crate) fn refresh(&self) {
        self.change(State::ask);
    }

    pub(crate) fn own_page(&self) -> Option<usize> {
        self.state().own_page
    }

    pub(crate) fn set_head(&self, name: LockName, head: Option<QueueHead>) {
        self.change(|state, now_ms| state.set_head(name, head, now_ms));
    }

    /// Returns whether it is time to ask who holds the name.
    pub(crate) fn contended(&self, name: &LockName) -> bool {
        self.change(|state, now_ms| {
            state.contended(name, now_ms);
            state.asks_for_holder(name, now_ms)
        })
    }

    /// Whether this daemon polls a name, and has a page by which its holder can wake it.
    pub(crate) fn awaits_holder(&self, name: &LockName) -> bool {
        !self.competes() && self.state().ask_ms.contains_key(name)
    }

    pub(crate) fn has_remote_waiter(&self, name: &LockName) -> bool {
        self.has_remote_waiters.load(Ordering::Relaxed) && {
            let key = key_of(name);
            self.state().is_awaited(key)
        }
    }

    pub(crate) fn remote_waiter(&self, name: &LockName, is_wanted: impl FnOnce() -> bool) -> Option<RemoteWaiter> {
        if !self.has_remote_waiters.load(Ordering::Relaxed) || !is_wanted() {
            return None;
        }
        let key = key_of(name);
        self.change(|state, now_ms| state.remote_waiter(name, key, now_ms))
    }

    /// Waits for a reading unless the last one is recent, or the thread is late already.
    pub(crate) fn await_reading(&self) {
        let mut state = self.state();
        let (now_ms, read_ms) = (now_ms(), state.read_ms);
        if now_ms > read_ms + QUEUE_FRESH_MS {
            state.ask(now_ms);
            self.due.notify_one();
            let left = Duration::from_millis(state.reading_awaited_until_ms(now_ms).saturating_sub(now_ms));
            drop(self.read.wait_timeout_while(state, left, |state| state.read_ms == read_ms));
        }
    }

    pub(crate) fn freed(&self, name: &LockName) {
        let wakes_hosts = self.wakes_hosts.load(Ordering::Relaxed);
        if wakes_hosts || self.has_remote_waiters.load(Ordering::Relaxed) {
            let key = key_of(name);
            self.change(|state, now_ms| {
                if wakes_hosts || state.config.is_woken && state.is_awaited(key) {
                    state.freed(key, now_ms);
                }
            });
        }
    }

    pub(crate) fn name_of(&self, key: u64) -> Option<LockName> {
        self.state().name_of(key)
    }

    /// Whether the waiters here compete with those of other daemons, instead of queueing with them.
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
        // Only now, so that an idle daemon wakes once for each round.
        earliest.checked_duration_since(Instant::now()).into_iter().for_each(std::thread::sleep);
        self.state().begin_round(now_ms())
    }

    /// Keeps what is known of other daemons. Returns what the engine has to learn.
    pub(super) fn learn(&self, reading: Reading) -> Vec<(LockName, Option<RemoteWaiter>)> {
        let mut state = self.state();
        let (before, learned, awaited) = (state.awaited(), state.learn(reading), state.awaited());
        self.has_remote_waiters.store(awaited > 0, Ordering::Relaxed);
        drop(state);
        self.read.notify_all();
        if awaited != before {
            tracing::trace!("names that other daemons wait for: {awaited}.");
        }
        learned
    }
}
