//! `std::sync`. A thread may be preempted before it takes a lock.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use kernel::thread::{WaitQueue, maybe_preempt, now_us};

use crate::thread::Thread;
use crate::time::deadline_us;
pub use std::sync::{Arc, LazyLock, LockResult, OnceLock, PoisonError, Weak, atomic};

/// A real lock that is only ever tried, and the threads that wait for it.
#[derive(Debug, Default)]
pub struct Lock<L: ?Sized>(WaitQueue, L);

#[derive(Debug)]
pub struct Guard<'a, L: ?Sized, G>(&'a Lock<L>, G);

pub type Mutex<T> = Lock<std::sync::Mutex<T>>;
pub type MutexGuard<'a, T> = Guard<'a, std::sync::Mutex<T>, std::sync::MutexGuard<'a, T>>;
pub type RwLock<T> = Lock<std::sync::RwLock<T>>;
pub type RwLockReadGuard<'a, T> = Guard<'a, std::sync::RwLock<T>, std::sync::RwLockReadGuard<'a, T>>;
pub type RwLockWriteGuard<'a, T> = Guard<'a, std::sync::RwLock<T>, std::sync::RwLockWriteGuard<'a, T>>;

impl<L: ?Sized> Lock<L> {
    fn acquire<G>(&self, attempt: impl Fn() -> Option<G>) -> Guard<'_, L, G> {
        maybe_preempt();
        Guard(self, attempt().unwrap_or_else(|| self.0.wait(attempt)))
    }
}

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(WaitQueue::new(), std::sync::Mutex::new(value))
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized> Mutex<T> {
    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        Ok(self.guard())
    }

    fn guard(&self) -> MutexGuard<'_, T> {
        self.acquire(|| self.1.try_lock().ok())
    }
}

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self(WaitQueue::new(), std::sync::RwLock::new(value))
    }

    pub fn read(&self) -> LockResult<RwLockReadGuard<'_, T>> {
        Ok(self.acquire(|| self.1.try_read().ok()))
    }

    pub fn write(&self) -> LockResult<RwLockWriteGuard<'_, T>> {
        Ok(self.acquire(|| self.1.try_write().ok()))
    }
}

impl<L: ?Sized, G: Deref> Deref for Guard<'_, L, G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.1
    }
}

impl<L: ?Sized, G: DerefMut> DerefMut for Guard<'_, L, G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.1
    }
}

impl<L: ?Sized, G> Drop for Guard<'_, L, G> {
    fn drop(&mut self) {
        self.0.0.wake_all();
    }
}

/// Each waiter has a token of its own.
#[derive(Debug, Default)]
pub struct Condvar(std::sync::Mutex<VecDeque<Thread>>);

pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

type Timed<'a, T> = LockResult<(MutexGuard<'a, T>, WaitTimeoutResult)>;

impl Condvar {
    pub fn new() -> Self {
        Self::default()
    }

    fn waiters(&self) -> std::sync::MutexGuard<'_, VecDeque<Thread>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn notify_one(&self) {
        self.waiters().pop_front().inspect(Thread::unpark);
    }

    pub fn notify_all(&self) {
        self.waiters().drain(..).for_each(|waiter| waiter.unpark());
    }

    fn wait_until<'a, T>(&self, guard: MutexGuard<'a, T>, deadline_us: u64) -> MutexGuard<'a, T> {
        let (mutex, own) = (guard.0, Thread::default());
        self.waiters().push_back(own.clone());
        drop(guard);
        own.park_until(deadline_us);
        self.waiters().retain(|waiter| !waiter.is(&own));
        mutex.guard()
    }

    pub fn wait<'a, T>(&self, guard: MutexGuard<'a, T>) -> LockResult<MutexGuard<'a, T>> {
        Ok(self.wait_until(guard, kernel::thread::NEVER))
    }

    pub fn wait_while<'a, T>(
        &self,
        guard: MutexGuard<'a, T>,
        waits: impl FnMut(&mut T) -> bool,
    ) -> LockResult<MutexGuard<'a, T>> {
        Ok(self.wait_timeout_while(guard, Duration::MAX, waits).unwrap_or_else(PoisonError::into_inner).0)
    }

    pub fn wait_timeout<'a, T>(&self, guard: MutexGuard<'a, T>, limit: Duration) -> Timed<'a, T> {
        let deadline_us = deadline_us(limit);
        Ok((self.wait_until(guard, deadline_us), WaitTimeoutResult(now_us() >= deadline_us)))
    }

    pub fn wait_timeout_while<'a, T>(
        &self,
        mut guard: MutexGuard<'a, T>,
        limit: Duration,
        mut waits: impl FnMut(&mut T) -> bool,
    ) -> Timed<'a, T> {
        let deadline_us = deadline_us(limit);
        while waits(&mut guard) {
            if now_us() >= deadline_us {
                return Ok((guard, WaitTimeoutResult(true)));
            }
            guard = self.wait_until(guard, deadline_us);
        }
        Ok((guard, WaitTimeoutResult(false)))
    }
}

pub mod mpsc {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use kernel::thread::WaitQueue;
    pub use std::sync::mpsc::{RecvTimeoutError, TrySendError};

    #[derive(Debug)]
    pub struct SyncSender<T>(mpsc::SyncSender<T>, Arc<WaitQueue>);

    #[derive(Debug)]
    pub struct Receiver<T>(mpsc::Receiver<T>, Arc<WaitQueue>);

    pub fn sync_channel<T>(bound: usize) -> (SyncSender<T>, Receiver<T>) {
        let ((sender, receiver), changed) = (mpsc::sync_channel(bound), Arc::default());
        (SyncSender(sender, Arc::clone(&changed)), Receiver(receiver, changed))
    }

    impl<T> SyncSender<T> {
        pub fn send(&self, value: T) -> Result<(), TrySendError<T>> {
            let sent = self.try_send(value);
            assert!(!matches!(sent, Err(TrySendError::Full(_))), "a wait for room is not simulated");
            sent
        }

        pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
            self.1.wake_all();
            self.0.try_send(value)
        }
    }

    impl<T> Receiver<T> {
        pub fn recv(&self) -> Result<T, RecvTimeoutError> {
            self.recv_timeout(Duration::MAX)
        }

        pub fn recv_timeout(&self, limit: Duration) -> Result<T, RecvTimeoutError> {
            let received = self.1.wait_until(crate::time::deadline_us(limit), || match self.0.try_recv() {
                Err(mpsc::TryRecvError::Empty) => None,
                received => Some(received.or(Err(RecvTimeoutError::Disconnected))),
            });
            received.unwrap_or(Err(RecvTimeoutError::Timeout))
        }
    }
}
