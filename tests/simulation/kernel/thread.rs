//! Threads as coroutines, and the clock that orders them.
//!
//! A thread runs until it waits. The clock then jumps to the next wake-up, so waiting is free.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Wake, Waker};

use generator::{Generator, Gn};

use crate::process::Pid;
use crate::random;

/// A millisecond, in the clock's microseconds.
pub const MS: u64 = 1000;
/// A second, in the clock's microseconds.
pub const SECOND: u64 = 1000 * MS;
/// The deadline of a wait without limit.
pub const NEVER: u64 = u64::MAX;

/// The 2 MiB of a real thread.
const STACK_WORDS: usize = 256 << 10;
const WAKE_UP_US_MAX: u64 = 60;

struct Thread {
    pid: Pid,
    name: String,
    /// Absent while it runs, and after its end.
    coroutine: Option<Generator<'static, (), ()>>,
    due_us: u64,
    is_woken: bool,
    waker: Waker,
    locals: BTreeMap<usize, Rc<dyn Any>>,
}

#[derive(Default)]
struct Scheduler {
    threads: Vec<Thread>,
    /// When each thread runs next.
    queue: BTreeSet<(u64, usize)>,
    current: usize,
}

thread_local! {
    static SCHEDULER: &'static RefCell<Scheduler> = Box::leak(Box::default());
    static NOW_US: Cell<u64> = const { Cell::new(0) };
    static PREEMPT_ONE_IN: Cell<u64> = const { Cell::new(0) };
}

fn scheduler<T>(work: impl FnOnce(&mut Scheduler) -> T) -> T {
    SCHEDULER.with(|scheduler| work(&mut scheduler.borrow_mut()))
}

fn current<T>(work: impl FnOnce(&mut Thread) -> T) -> T {
    scheduler(|scheduler| work(&mut scheduler.threads[scheduler.current]))
}

impl Scheduler {
    fn run_by(&mut self, index: usize, due_us: u64) {
        let thread = &mut self.threads[index];
        if due_us < thread.due_us {
            self.queue.remove(&(thread.due_us, index));
            self.queue.insert((due_us, index));
            thread.due_us = due_us;
        }
    }

    fn next(&mut self) -> Generator<'static, (), ()> {
        loop {
            let (due_us, index) = self.queue.pop_first().expect("the first thread always has a deadline");
            let thread = &mut self.threads[index];
            thread.due_us = NEVER;
            let stopped_until_us = thread.pid.stopped_until_us();
            if stopped_until_us > due_us {
                self.run_by(index, stopped_until_us.saturating_add(random::within(0..WAKE_UP_US_MAX)));
            } else if let Some(coroutine) = thread.coroutine.take() {
                NOW_US.set(now_us().max(due_us));
                self.current = index;
                return coroutine;
            }
        }
    }
}

struct ThreadWaker(usize);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        scheduler(|scheduler| {
            scheduler.threads[self.0].is_woken = true;
            if scheduler.threads[self.0].coroutine.is_some() {
                scheduler.run_by(self.0, now_us() + random::within(1..WAKE_UP_US_MAX));
            }
        });
    }
}

/// Runs all threads, until the one that was spawned first ends. The others are never unwound,
/// like those of a process that is killed.
pub fn run() {
    loop {
        let mut coroutine = scheduler(Scheduler::next);
        coroutine.resume();
        if !coroutine.is_done() {
            current(|thread| thread.coroutine = Some(coroutine));
        } else if scheduler(|scheduler| scheduler.current == 0) {
            return;
        }
    }
}

/// Starts a thread in a process.
pub fn spawn(pid: Pid, name: &str, work: impl FnOnce() + Send + 'static) {
    let coroutine = Some(Gn::<()>::new_opt(STACK_WORDS, work));
    let waker = Waker::from(Arc::new(ThreadWaker(scheduler(|scheduler| scheduler.threads.len()))));
    let (name, locals) = (name.to_owned(), BTreeMap::new());
    let thread = Thread { pid, name, coroutine, due_us: NEVER, is_woken: false, waker: waker.clone(), locals };
    scheduler(|scheduler| scheduler.threads.push(thread));
    waker.wake();
}

/// Microseconds since the simulation began.
pub fn now_us() -> u64 {
    NOW_US.get()
}

/// Reads the clock for a program. That takes time, so that loops which watch the clock end.
pub(crate) fn tick() -> u64 {
    NOW_US.replace(now_us() + 1)
}

/// The process of the running thread.
pub fn pid() -> Pid {
    current(|thread| thread.pid)
}

/// The name of the running thread.
pub fn name() -> String {
    current(|thread| thread.name.clone())
}

/// Ends the running thread's next [`park`].
pub fn waker() -> Waker {
    current(|thread| thread.waker.clone())
}

/// The running thread's value for this key.
pub fn local<T: Any>(key: usize, initial: fn() -> T) -> Rc<T> {
    let value = current(|thread| thread.locals.get(&key).cloned()).unwrap_or_else(|| {
        let value = Rc::new(initial());
        current(|thread| thread.locals.insert(key, value.clone()));
        value
    });
    value.downcast().expect("a key has one type")
}

/// Waits for the thread's waker, or for the deadline. It may return sooner.
pub fn park(deadline_us: u64) {
    let must_switch = scheduler(|scheduler| {
        if scheduler.threads[scheduler.current].is_woken {
            return false;
        }
        if scheduler.queue.first().is_some_and(|(due_us, _)| deadline_us < *due_us) {
            NOW_US.set(now_us().max(deadline_us));
            return false;
        }
        scheduler.run_by(scheduler.current, deadline_us);
        true
    });
    if must_switch {
        #[expect(deprecated, reason = "its replacement has to be passed down through all callers")]
        generator::yield_with(());
    }
    current(|thread| thread.is_woken = false);
}

/// Lets time pass.
pub fn sleep(us: u64) {
    let deadline_us = now_us().saturating_add(us);
    while now_us() < deadline_us {
        park(deadline_us);
    }
}

/// Sets how often [`maybe_preempt`] does.
pub fn preempt_one_in(count: u64) {
    PREEMPT_ONE_IN.set(count);
}

/// Now and then lets other threads overtake this one.
pub fn maybe_preempt() {
    if random::one_in(PREEMPT_ONE_IN.get()) {
        sleep(1 << random::within(0..11));
    }
}

/// Threads and tasks that wait for something to change.
#[derive(Debug, Default)]
pub struct WaitQueue(std::sync::Mutex<Vec<Waker>>);

impl WaitQueue {
    /// An empty queue.
    pub const fn new() -> Self {
        Self(std::sync::Mutex::new(Vec::new()))
    }

    fn wakers(&self) -> std::sync::MutexGuard<'_, Vec<Waker>> {
        self.0.lock().expect("a panic ends the simulation")
    }

    /// Has the next change wake this waker.
    pub fn register(&self, waker: &Waker) {
        let mut wakers = self.wakers();
        if !wakers.iter().any(|known| known.data() == waker.data()) {
            wakers.push(waker.clone());
        }
    }

    /// Announces a change.
    pub fn wake_all(&self) {
        self.wakers().drain(..).for_each(Waker::wake);
    }

    /// Waits until `poll` returns something, or until the deadline.
    pub fn wait_until<T>(&self, deadline_us: u64, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
        loop {
            let found = poll();
            if found.is_some() || now_us() >= deadline_us {
                return found;
            }
            self.register(&waker());
            park(deadline_us);
        }
    }

    /// Waits until `poll` returns something.
    pub fn wait<T>(&self, poll: impl FnMut() -> Option<T>) -> T {
        self.wait_until(NEVER, poll).expect("there is no deadline")
    }
}
