//! `std::thread`.

use std::cell::{Cell, RefCell};
use std::io;
use std::marker::PhantomData;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kernel::thread::WaitQueue;

use crate::time::{deadline_us, micros};

#[doc(hidden)]
#[macro_export]
macro_rules! thread_local {
    ($($(#[$attribute:meta])* static $name:ident: $type:ty = $initial:expr;)*) => {
        $(static $name: $crate::thread::LocalKey<$type> = $crate::thread::LocalKey(|| $initial);)*
    };
}

pub struct LocalKey<T>(pub fn() -> T);

impl<T> LocalKey<T> {
    pub fn with<R>(&'static self, work: impl FnOnce(&T) -> R) -> R {
        work(&kernel::thread::local(std::ptr::from_ref(self).addr(), self.0))
    }
}

impl<T> LocalKey<Cell<T>> {
    pub fn get(&'static self) -> T
    where
        T: Copy,
    {
        self.with(Cell::get)
    }

    pub fn take(&'static self) -> T
    where
        T: Default,
    {
        self.with(Cell::take)
    }

    pub fn replace(&'static self, value: T) -> T {
        self.with(|cell| cell.replace(value))
    }

    pub fn set(&'static self, value: T) {
        self.replace(value);
    }
}

impl<T> LocalKey<RefCell<T>> {
    pub fn with_borrow_mut<R>(&'static self, work: impl FnOnce(&mut T) -> R) -> R {
        self.with(|cell| work(&mut cell.borrow_mut()))
    }

    pub fn take(&'static self) -> T
    where
        T: Default,
    {
        self.with(RefCell::take)
    }

    pub fn set(&'static self, value: T) {
        self.with(|cell| cell.replace(value));
    }
}

static CURRENT: LocalKey<RefCell<Thread>> = LocalKey(RefCell::default);

#[derive(Clone, Debug, Default)]
pub struct Thread(Arc<(AtomicBool, WaitQueue)>);

impl Thread {
    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn park_until(&self, deadline_us: u64) {
        let (token, parked) = &*self.0;
        parked.wait_until(deadline_us, || token.swap(false, Ordering::Relaxed).then_some(()));
    }

    pub fn unpark(&self) {
        let (token, parked) = &*self.0;
        token.store(true, Ordering::Relaxed);
        parked.wake_all();
    }
}

#[derive(Debug)]
pub struct JoinHandle<T>(Thread, PhantomData<T>);

impl<T> JoinHandle<T> {
    pub fn thread(&self) -> &Thread {
        &self.0
    }
}

#[derive(Default)]
pub struct Builder(String);

impl Builder {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn name(self, name: String) -> Self {
        Self(name)
    }

    pub fn spawn<T>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<JoinHandle<T>> {
        let thread = Thread::default();
        let handle = JoinHandle(thread.clone(), PhantomData);
        kernel::thread::spawn(kernel::thread::pid(), &self.0, move || {
            CURRENT.set(thread);
            work();
        });
        Ok(handle)
    }
}

pub fn current() -> Thread {
    CURRENT.with(|thread| thread.borrow().clone())
}

pub fn park() {
    park_timeout(Duration::MAX);
}

pub fn park_timeout(limit: Duration) {
    current().park_until(deadline_us(limit));
}

pub fn sleep(time: Duration) {
    kernel::thread::sleep(micros(time));
}

pub fn yield_now() {
    kernel::thread::sleep(kernel::random::within(1..50));
}

pub fn available_parallelism() -> io::Result<NonZero<usize>> {
    Ok(NonZero::<usize>::MIN)
}
