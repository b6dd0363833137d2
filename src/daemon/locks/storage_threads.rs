//! [`StorageThreads`]: the threads that make the file calls that may block. On a network file
//! system, any call blocks for as long as the server does not answer. On a local one, a fence waits
//! for the disk and for other processes, and a stamp for the disk. At most one call for each name
//! is under way (I4), and a bounded number in all, so a hung server or disk stalls only what
//! touches it.
//!
//! A thread is started when a task finds none that is free, up to 32. A daemon on a local file
//! system thus has none until it needs such a call. When all are busy, tasks queue, and other
//! requests continue. The queue is bounded: it has at most one task for each name, and a session
//! can hold or ask for only a limited number of names.
//!
//! On a local file system, the thread that serves a session makes all other file calls itself: they
//! take microseconds. That includes an exclusive grant with a fence from a reserved block, which
//! needs no write.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::shards::ShardIndex;
use crate::base::clock;
use crate::base::sync::locked;
use crate::daemon::storage::OpenFile;
use crate::limits::{RETIRING_THREADS_MAX, STORAGE_THREADS_MAX};
use distrilock_engine::FileOp;
use distrilock_engine::time::{Millis, Moment};
use distrilock_protocol::name::LockName;

thread_local! {
    /// Whether this is a storage thread. Such a thread does not queue the operations that follow
    /// from its own, but runs them itself.
    static CURRENT: Cell<bool> = const { Cell::new(false) };
}

/// A file operation that the engine has asked for.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) shard: ShardIndex,
    pub(super) name: LockName,
    pub(super) op: FileOp,
    pub(super) file: Option<OpenFile>,
}

/// An operation that has exceeded the storage timeout.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StalledCall {
    pub(super) name: LockName,
    /// Whether this is the first time that it is reported.
    pub(super) is_new: bool,
}

/// The file operations that may block, and are running or queued.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingCalls {
    pub(crate) count: usize,
    /// The age of the oldest one, or zero if there is none.
    pub(crate) oldest_age: Millis,
}

#[derive(Debug, Default)]
pub(super) struct StorageThreads {
    queue: Mutex<CallQueue>,
    task_queued: Condvar,
    /// Is notified when a thread has found nothing to do.
    idle: Condvar,
    under_way: Mutex<InFlight>,
}

#[derive(Debug, Default)]
struct InFlight {
    /// The operations by their names, each of which has at most one (I4).
    calls: HashMap<LockName, Call>,
    /// Whether a task checks regularly for stalled operations.
    is_watched: bool,
}

/// A file operation that is under way or in the queue.
#[derive(Debug)]
struct Call {
    /// The moment at which it was queued or started.
    since: Moment,
    /// The time that it may take beyond the storage timeout.
    extra_time: Millis,
    /// Whether it has already been reported as stalled.
    is_stalled: bool,
}

#[derive(Debug, Default)]
struct CallQueue {
    /// All tasks except those in `retiring`.
    tasks: VecDeque<Task>,
    /// The deletions of released files. They have a queue of their own, so that requests do not
    /// wait behind them when thousands of files stop lingering at once.
    retiring: VecDeque<Task>,
    /// How many threads are deleting such a file.
    deleting: usize,
    threads: usize,
    waiting: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskKind {
    Ordinary,
    Deletion,
}

impl CallQueue {
    /// Thousands of released files can be due for deletion at once, and must neither delay requests
    /// nor be put off for ever. So one thread deletes them as long as there are any, and others
    /// help only if they have nothing else to do.
    fn pop(&mut self) -> Option<(Task, TaskKind)> {
        let has_nothing_else = self.tasks.is_empty();
        let may_delete = if self.deleting == 0 {
            // If this is the only thread, requests come first.
            self.threads > 1 || has_nothing_else
        } else {
            has_nothing_else && self.deleting < RETIRING_THREADS_MAX
        };
        if may_delete && let Some(task) = self.retiring.pop_front() {
            self.deleting += 1;
            return Some((task, TaskKind::Deletion));
        }
        let task = self.tasks.pop_front()?;
        Some((task, TaskKind::Ordinary))
    }

    fn is_busy(&self) -> bool {
        let has_queued_tasks = !self.tasks.is_empty() || !self.retiring.is_empty();
        let has_working_threads = self.waiting < self.threads;
        has_queued_tasks || has_working_threads
    }
}

impl StorageThreads {
    pub(super) fn is_current() -> bool {
        CURRENT.get()
    }

    /// Starts the first thread before there is any session, on a file system where every call needs
    /// a thread. If the system refuses, the daemon's start fails, and no session's thread ever has
    /// to make a call that may block. `start` spawns the thread of a given number, which has to
    /// call [`serve`](Self::serve).
    pub(super) fn start_first(&self, start: impl Fn(usize) -> io::Result<()>) -> io::Result<()> {
        locked(&self.queue).threads += 1;
        let started = start(1);
        if started.is_err() {
            locked(&self.queue).threads -= 1;
        }
        started
    }

    /// Queues a task for the storage threads, and spawns another thread with `start` if none is
    /// free for it.
    ///
    /// Returns the task if there is no thread at all and none can be started. The caller then has
    /// to run it, because nobody else ever would.
    pub(super) fn enqueue(&self, task: Task, start: impl Fn(usize) -> io::Result<()>) -> Option<Task> {
        self.started(&task.name);
        let mut queue = locked(&self.queue);
        let has_free_thread = queue.waiting > queue.tasks.len() + queue.retiring.len();
        if !has_free_thread && queue.threads < STORAGE_THREADS_MAX {
            // The queue stays locked meanwhile, so that nobody else counts on a thread that then
            // fails to start.
            match start(queue.threads + 1) {
                Ok(()) => queue.threads += 1,
                Err(_) if queue.threads == 0 => return Some(task),
                // One of the existing threads runs the task later.
                Err(_) => {}
            }
        }
        // Retiring a file that is still locked frees the lock, so that must not wait among the
        // deletions.
        let is_locked = task.file.as_ref().and_then(OpenFile::locked).is_some();
        if task.op == FileOp::Retire && !is_locked {
            queue.retiring.push_back(task);
        } else {
            queue.tasks.push_back(task);
        }
        self.task_queued.notify_one();
        None
    }

    pub(super) fn started(&self, name: &LockName) {
        let call = Call { since: clock::now(), extra_time: Millis::ZERO, is_stalled: false };
        locked(&self.under_way).calls.insert(name.clone(), call);
    }

    /// Makes the timeout of a name's operation count from the end of `time` from now.
    pub(super) fn allow_more_time(&self, name: &LockName, time: Millis) {
        if let Some(call) = locked(&self.under_way).calls.get_mut(name) {
            call.extra_time = clock::now().since(call.since) + time;
        }
    }

    pub(super) fn completed(&self, name: &LockName) {
        locked(&self.under_way).calls.remove(name);
    }

    /// Makes the caller the one task that checks for stalled operations, and refuses the requests
    /// that wait for them. Returns false if another task does that already, so that not every file
    /// call starts a task of its own.
    pub(super) fn begin_watch(&self) -> bool {
        let mut under_way = locked(&self.under_way);
        if under_way.is_watched {
            return false;
        }
        under_way.is_watched = true;
        true
    }

    /// Returns whether the task that checks for stalled operations has to go on, because some
    /// operation is under way. If not, the watch ends under the same mutex, so that the next
    /// operation starts a new one.
    pub(super) fn continue_watch(&self) -> bool {
        let mut under_way = locked(&self.under_way);
        under_way.is_watched = !under_way.calls.is_empty();
        under_way.is_watched
    }

    pub(super) fn pending(&self) -> PendingCalls {
        let now = clock::now();
        let under_way = locked(&self.under_way);
        let oldest_age = under_way.calls.values().map(|call| now.since(call.since)).max();
        PendingCalls { count: under_way.calls.len(), oldest_age: oldest_age.unwrap_or(Millis::ZERO) }
    }

    /// Returns the operations that have been running or queued for `timeout` or longer. It marks
    /// them as reported, so that each is logged only once.
    pub(super) fn stalled(&self, timeout: Millis) -> Vec<StalledCall> {
        let now = clock::now();
        let mut under_way = locked(&self.under_way);
        let mut stalled = Vec::new();
        for (name, call) in &mut under_way.calls {
            if now.since(call.since) >= timeout + call.extra_time {
                stalled.push(StalledCall { name: name.clone(), is_new: !call.is_stalled });
                call.is_stalled = true;
            }
        }
        stalled
    }

    /// Returns whether the call that [`Self::stalled`] has found for a name is still under way. A
    /// call ends here before the engine learns of that. So while the name's shard is locked, true
    /// means that the engine still has the same operation in flight.
    pub(super) fn is_stalled(&self, name: &LockName) -> bool {
        locked(&self.under_way).calls.get(name).is_some_and(|call| call.is_stalled)
    }

    /// Returns whether the threads became idle `within` that time. A daemon that stops uses this to
    /// decide whether to warn that the storage has not answered.
    pub(super) fn wait_until_idle(&self, within: Duration) -> bool {
        let queue = locked(&self.queue);
        let is_busy = |queue: &mut CallQueue| queue.is_busy();
        let (_queue, wait) =
            self.idle.wait_timeout_while(queue, within, is_busy).unwrap_or_else(PoisonError::into_inner);
        !wait.timed_out()
    }

    /// Makes the calling thread a storage thread. This never returns.
    pub(super) fn serve(&self, run_task: impl Fn(Task)) {
        CURRENT.set(true);
        let mut finished = None;
        loop {
            let (task, kind) = self.wait_for_task(finished);
            run_task(task);
            finished = Some(kind);
        }
    }

    /// `finished` is the kind of this thread's previous task. While the thread counts as `waiting`,
    /// `enqueue` need not start another one.
    fn wait_for_task(&self, finished: Option<TaskKind>) -> (Task, TaskKind) {
        let mut queue = locked(&self.queue);
        if finished == Some(TaskKind::Deletion) {
            queue.deleting -= 1;
        }
        queue.waiting += 1;
        loop {
            if let Some(next) = queue.pop() {
                queue.waiting -= 1;
                return next;
            }
            self.idle.notify_all();
            queue = self.task_queued.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::locks::shards::Shards;

    /// Thousands of files retire at once: one thread deletes them, and others once no request waits
    /// for a thread.
    #[test]
    fn requests_come_before_deletions() {
        let shard = Shards::all().next().unwrap();
        let task = |op| Task { shard, name: LockName::parse(b"n").unwrap(), op, file: None };
        let mut queue = CallQueue { threads: STORAGE_THREADS_MAX, ..CallQueue::default() };
        queue.retiring.extend((0..1000).map(|_| task(FileOp::Retire)));
        queue.tasks.extend((0..10).map(|_| task(FileOp::Peek)));
        let taken: Vec<FileOp> = std::iter::from_fn(|| queue.pop()).map(|(task, _)| task.op).collect();
        let peeks: Vec<usize> = (0..taken.len()).filter(|place| taken[*place] == FileOp::Peek).collect();
        assert_eq!((taken.len(), peeks), (10 + RETIRING_THREADS_MAX, (1..11).collect()));
    }

    /// A call that does not come back is found at every look, but is new only once. The next call
    /// for its name is another one.
    #[test]
    fn a_stalled_call_is_new_once() {
        let (threads, name) = (StorageThreads::default(), LockName::parse(b"n").unwrap());
        for _ in 0..2 {
            threads.started(&name);
            let found = [(); 3].map(|()| threads.stalled(Millis::ZERO));
            assert_eq!(found, [true, false, false].map(|is_new| vec![StalledCall { name: name.clone(), is_new }]));
            threads.completed(&name);
            assert!(threads.stalled(Millis::ZERO).is_empty());
        }
    }
}
