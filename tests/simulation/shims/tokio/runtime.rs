//! `tokio::runtime`: an executor with timers, on one simulated thread.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::{fmt, io};

use kernel::thread::{NEVER, now_us};
use sim_std::thread::LocalKey;
use tokio::sync::oneshot;

/// The id of the future in `block_on`.
const MAIN: u64 = 0;

static CURRENT: LocalKey<RefCell<Option<Handle>>> = LocalKey(RefCell::default);

type Task = (Pin<Box<dyn Future<Output = ()> + Send>>, Waker);

#[derive(Default)]
pub(crate) struct State {
    last_id: u64,
    tasks: BTreeMap<u64, Task>,
    ready: VecDeque<u64>,
    aborted: BTreeSet<u64>,
    /// By deadline and id.
    pub(crate) timers: BTreeMap<(u64, u64), Waker>,
    parked: Option<Waker>,
}

impl State {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn next_timer_us(&self) -> u64 {
        self.timers.first_key_value().map_or(NEVER, |((due_us, _), _)| *due_us)
    }

    fn due_timer(&mut self) -> Option<Waker> {
        (self.next_timer_us() <= now_us()).then(|| self.timers.pop_first())?.map(|(_, waker)| waker)
    }

    fn schedule(&mut self, id: u64) {
        if !self.ready.contains(&id) {
            self.ready.push_back(id);
        }
        self.parked.take().inspect(Waker::wake_by_ref);
    }
}

#[derive(Clone, Default)]
pub struct Handle(Arc<Mutex<State>>);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handle")
    }
}

/// Returns the thread to its previous runtime when it is dropped.
pub struct EnterGuard(Option<Handle>);

impl Drop for EnterGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

struct TaskWaker(Handle, u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.state().schedule(self.1);
    }
}

impl Handle {
    pub fn current() -> Self {
        CURRENT.with(|current| current.borrow().clone()).expect("this thread has a runtime")
    }

    pub fn enter(&self) -> EnterGuard {
        let previous = CURRENT.with(|current| current.borrow().clone());
        CURRENT.set(Some(self.clone()));
        EnterGuard(previous)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn schedule_new(&self, id: u64) -> Waker {
        self.state().schedule(id);
        Arc::new(TaskWaker(self.clone(), id)).into()
    }

    pub fn spawn<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let ((done, result), id) = (oneshot::channel(), self.state().next_id());
        let task: Task = (Box::pin(async { drop(done.send(future.await)) }), self.schedule_new(id));
        self.state().tasks.insert(id, task);
        JoinHandle { runtime: self.clone(), id, result }
    }

    fn poll_task(&self, id: u64) {
        let Some((mut future, waker)) = self.state().tasks.remove(&id) else { return };
        let is_aborted = self.state().aborted.remove(&id);
        if !is_aborted && future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            self.state().tasks.insert(id, (future, waker));
        }
    }
}

pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    Handle::current().spawn(future)
}

#[derive(Debug)]
pub struct JoinHandle<T> {
    runtime: Handle,
    id: u64,
    result: oneshot::Receiver<T>,
}

impl<T> JoinHandle<T> {
    pub fn abort(&self) {
        self.runtime.state().aborted.insert(self.id);
        self.runtime.state().schedule(self.id);
    }

    pub fn is_finished(&self) -> bool {
        !self.result.is_empty()
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, oneshot::error::RecvError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.result).poll(context)
    }
}

pub struct Runtime {
    handle: Handle,
    on_park: fn(),
    on_unpark: fn(),
}

pub type Builder = Runtime;

impl Runtime {
    pub fn new_current_thread() -> Self {
        Self { handle: Handle::default(), on_park: || (), on_unpark: || () }
    }

    pub fn enable_all(self) -> Self {
        self
    }

    pub fn event_interval(self, _: u32) -> Self {
        self
    }

    pub fn on_thread_park(self, on_park: fn()) -> Self {
        Self { on_park, ..self }
    }

    pub fn on_thread_unpark(self, on_unpark: fn()) -> Self {
        Self { on_unpark, ..self }
    }

    pub fn build(self) -> io::Result<Self> {
        Ok(self)
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    pub fn enter(&self) -> EnterGuard {
        self.handle.enter()
    }

    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        // The thread never leaves the runtime again.
        std::mem::forget(self.enter());
        let (mut future, waker) = (pin!(future), self.handle.schedule_new(MAIN));
        loop {
            let id = self.next_task();
            if id != MAIN {
                self.handle.poll_task(id);
            } else if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return result;
            }
        }
    }

    fn next_task(&self) -> u64 {
        // Each poll takes time, so that a busy task does not stop the clock.
        kernel::thread::sleep(1);
        loop {
            std::iter::from_fn(|| self.handle.state().due_timer()).for_each(Waker::wake);
            if let Some(id) = self.handle.state().ready.pop_front() {
                return id;
            }
            (self.on_park)();
            if self.handle.state().ready.is_empty() {
                self.handle.state().parked = Some(kernel::thread::waker());
                let deadline_us = self.handle.state().next_timer_us();
                kernel::thread::park(deadline_us);
                self.handle.state().parked = None;
            }
            (self.on_unpark)();
        }
    }
}
