//! [`StorageThreads`]: threads that make the calls that may take long. On a network file system,
//! any call takes as long as the server does not answer; on a local one, a fence waits for the disk
//! and for other processes, and a stamp for the disk. At most one call for a name is under way (the
//! engine's I4), and a bounded number in all: a hung server or disk stalls what touches it, and
//! nothing else.
//!
//! A thread is started when a task finds none that is free, so a daemon on a local file system that
//! is asked for neither fences nor stamps has none. The queue has at most one task for each name,
//! and sessions can only hold, and ask for, so many names.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::shards::ShardIndex;
use crate::base::clock::now_ms;
use crate::base::sync::locked;
use crate::daemon::storage::OpenFile;
use crate::limits::{RETIRING_THREADS_MAX, STORAGE_THREADS_MAX};
use distrilock_engine::FileOp;
use distrilock_protocol::name::LockName;

thread_local! {
    /// Whether this is one of the threads. It makes the calls that follow from its own calls
    /// itself.
    static CURRENT: Cell<bool> = const { Cell::new(false) };
}

/// A file operation to be carried out.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) shard: ShardIndex,
    pub(super) name: LockName,
    pub(super) op: FileOp,
    pub(super) file: Option<OpenFile>,
}

/// The pool.
#[derive(Debug, Default)]
pub(super) struct StorageThreads {
    queue: Mutex<CallQueue>,
    more: Condvar,
    idle: Condvar,
    under_way: Mutex<InFlight>,
}

#[derive(Debug, Default)]
struct InFlight {
    /// By name: each has one at most.
    calls: HashMap<LockName, Call>,
    /// Whether somebody looks from time to time for operations that do not come back.
    is_watched: bool,
}

/// A file operation that is under way or in the queue.
#[derive(Debug)]
struct Call {
    since_ms: u64,
    /// It was found to take too long.
    is_stalled: bool,
}

#[derive(Debug, Default)]
struct CallQueue {
    tasks: VecDeque<Task>,
    /// Released files that retire. When the linger of thousands ends at once, requests do not wait
    /// for their deletion.
    retiring: VecDeque<Task>,
    /// Threads that delete such a file.
    deleting: usize,
    threads: usize,
    /// Threads that wait for a task.
    waiting: usize,
}

impl CallQueue {
    /// One thread deletes files as long as there are any, and others help if they have nothing else
    /// to do. Returns a task, and whether it is one of these deletions.
    fn pop(&mut self) -> Option<(Task, bool)> {
        let deletes = match self.deleting {
            0 => self.threads > 1 || self.tasks.is_empty(),
            deleting => self.tasks.is_empty() && deleting < RETIRING_THREADS_MAX,
        };
        if deletes && let Some(task) = self.retiring.pop_front() {
            self.deleting += 1;
            return Some((task, true));
        }
        self.tasks.pop_front().map(|task| (task, false))
    }

    fn is_empty(&self) -> bool {
        self.tasks.is_empty() && self.retiring.is_empty()
    }
}

impl StorageThreads {
    /// Whether the caller may make a call that blocks.
    pub(super) fn is_current() -> bool {
        CURRENT.get()
    }

    /// Starts the first thread, where every call needs one: that comes before any session. `start`
    /// starts the thread of a number, which has to [serve](Self::serve).
    pub(super) fn start_first(&self, start: impl Fn(usize) -> io::Result<()>) -> io::Result<()> {
        locked(&self.queue).threads += 1;
        start(1).inspect_err(|_| locked(&self.queue).threads -= 1)
    }

    /// Queues a task until one of the threads is free. Returns it if there is no thread at all, and
    /// none can be started: the caller has to carry it out, as nobody else ever would.
    pub(super) fn enqueue(&self, task: Task, start: impl Fn(usize) -> io::Result<()>) -> Option<Task> {
        self.started(&task.name);
        let mut queue = locked(&self.queue);
        if queue.waiting <= queue.tasks.len() + queue.retiring.len() && queue.threads < STORAGE_THREADS_MAX {
            // The queue stays locked meanwhile: a thread that fails to start must not count as one
            // that will carry out somebody else's task.
            match start(queue.threads + 1) {
                Ok(()) => queue.threads += 1,
                Err(_) if queue.threads == 0 => return Some(task),
                // Those that run carry it out later.
                Err(_) => {}
            }
        }
        // One that is still locked is about to be free.
        let was_released = task.file.as_ref().and_then(OpenFile::locked).is_none();
        if task.op == FileOp::Retire && was_released {
            queue.retiring.push_back(task)
        } else {
            queue.tasks.push_back(task)
        }
        self.more.notify_one();
        None
    }

    /// An operation on this name has started.
    pub(super) fn started(&self, name: &LockName) {
        let call = Call { since_ms: now_ms(), is_stalled: false };
        locked(&self.under_way).calls.insert(name.clone(), call);
    }

    /// The operation on this name is complete.
    pub(super) fn completed(&self, name: &LockName) {
        locked(&self.under_way).calls.remove(name);
    }

    /// The caller is going to look for operations that do not come back, unless somebody does so
    /// already: then returns false.
    pub(super) fn begin_watch(&self) -> bool {
        !std::mem::replace(&mut locked(&self.under_way).is_watched, true)
    }

    /// Whether the one who looks has to go on: there is an operation under way.
    pub(super) fn continue_watch(&self) -> bool {
        let mut under_way = locked(&self.under_way);
        under_way.is_watched = !under_way.calls.is_empty();
        under_way.is_watched
    }

    /// How many operations are under way or in the queue, and for how many milliseconds the oldest
    /// of them has been.
    pub(super) fn pending(&self) -> (usize, u64) {
        let now_ms = now_ms();
        let under_way = locked(&self.under_way);
        let oldest = under_way.calls.values().map(|call| call.since_ms).min();
        (under_way.calls.len(), oldest.map_or(0, |since_ms| now_ms.saturating_sub(since_ms)))
    }

    /// The names whose operations have been under way for `after_ms` or longer, and whether each
    /// operation is found so for the first time.
    pub(super) fn stalled(&self, after_ms: u64) -> Vec<(LockName, bool)> {
        let now_ms = now_ms();
        let mut under_way = locked(&self.under_way);
        under_way
            .calls
            .iter_mut()
            .filter(|(_, call)| now_ms.saturating_sub(call.since_ms) >= after_ms)
            .map(|(name, call)| (name.clone(), !std::mem::replace(&mut call.is_stalled, true)))
            .collect()
    }

    /// Waits until nothing is under way, for `within` at most. Returns whether that came about.
    pub(super) fn rest(&self, within: Duration) -> bool {
        let queue = locked(&self.queue);
        let busy = |queue: &mut CallQueue| !queue.is_empty() || queue.waiting < queue.threads;
        let waited = self.idle.wait_timeout_while(queue, within, busy).unwrap_or_else(PoisonError::into_inner);
        !waited.1.timed_out()
    }

    /// The caller is one of the threads from now on, and carries out one task after the other.
    pub(super) fn serve(&self, run_task: impl Fn(Task)) {
        CURRENT.set(true);
        let mut deletes = false;
        loop {
            let task;
            (task, deletes) = self.next(deletes);
            run_task(task);
        }
    }

    /// The next task for a thread, and whether it is a deletion; `deleted` says that of the
    /// thread's last one.
    fn next(&self, deleted: bool) -> (Task, bool) {
        let mut queue = locked(&self.queue);
        queue.deleting -= usize::from(deleted);
        queue.waiting += 1;
        loop {
            if let Some(next) = queue.pop() {
                queue.waiting -= 1;
                return next;
            }
            self.idle.notify_all();
            queue = self.more.wait(queue).unwrap_or_else(PoisonError::into_inner);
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
            let found = [(); 3].map(|()| threads.stalled(0));
            assert_eq!(found, [true, false, false].map(|is_new| vec![(name.clone(), is_new)]));
            threads.completed(&name);
            assert!(threads.stalled(0).is_empty());
        }
    }
}
