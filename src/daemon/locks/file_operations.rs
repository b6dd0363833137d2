//! Runs the file operations that the engine asks for: decides which thread makes the calls, repeats
//! calls that failed for lack of resources, and wakes other daemons when a lock has become free.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use super::storage_threads::{StorageThreads, Task};
use super::{LockInput, Locks, Source};
use crate::base::clock;
use crate::base::omit::is_omitted;
use crate::base::spawn;
use crate::daemon::scheduled::records::once::locked_step::LockedStep;
use crate::daemon::scheduled::records::run_end::keep_end;
use crate::daemon::scheduled::records::run_files::Runner;
use crate::daemon::storage::roster;
use crate::daemon::storage::{OpenFile, Performed, Search};
use crate::limits::SHEDS_PER_CALL_MAX;
use distrilock_engine::fault::Fault;
use distrilock_engine::pool::{PLACES, Plan};
use distrilock_engine::{FileOp, Input, Mode, Outcome, Run, SessionId, Taken};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::OnceStep;
use distrilock_protocol::want::RunState;

/// Slots that an operation has locked, but for which it could not get the requested fence.
struct UnfencedSlots {
    slots: Taken,
    fault: Fault,
}

impl UnfencedSlots {
    /// Returns the outcome of an operation that has locked slots but failed to get their fence,
    /// given the outcome of another attempt for the token alone. Unless that attempt has found the
    /// lock lost, the result has the slots, since they are locked and the engine must know of them.
    /// If it has no result for the token, the earlier fault stands.
    fn after_retry(self, retried: Outcome) -> Outcome {
        let fence = match retried {
            Outcome::Fenced(fence) => fence,
            // The slots must not be granted (I3), and the file's other holders have lost theirs.
            Outcome::Lost(reason) => return Outcome::Lost(reason),
            _ => Err(self.fault),
        };
        Outcome::Taken { slots: self.slots, fence: Some(fence) }
    }
}

impl Locks {
    /// Returns the [`Input::Done`] that the caller has to give the engine at once, or `None` if the
    /// operation may block and was queued for a storage thread instead.
    #[inline]
    pub(super) fn run_or_enqueue(self: &Arc<Self>, mut task: Task) -> Option<LockInput> {
        if let Some(fence) = self.try_with_reserved_fence(&mut task) {
            let outcome = Outcome::Fenced(Ok(fence));
            return Some(Input::Done { name: task.name, file: task.file, outcome, leaves_file: false });
        }
        let task = self.enqueue_if_blocking(task)?;
        Some(self.run_file_operation(task))
    }

    /// Runs an exclusive try with a fence without blocking, and so without a storage thread. That
    /// is possible if the open file has a *block* of fences that were reserved in advance, so that
    /// nothing has to be written (decision 38). Returns the fence of the locked file, or `None` if
    /// the task has to be run in the usual way.
    fn try_with_reserved_fence(&self, task: &mut Task) -> Option<u64> {
        if task.op != FileOp::TryFence(Mode::Exclusive) {
            return None;
        }
        let file = task.file.as_mut()?;
        let fence = file.try_fast_fence(clock::now())?;
        // The file lock alone does not allow a grant. If storage does not admit the file, it
        // unlocks it again, and the usual operation finds out why.
        if !roster::try_fast_admit(&self.storage.lock_dir, &task.name, file) {
            return None;
        }
        Some(fence)
    }

    /// Returns the task if the caller has to run it: it cannot block, the caller is a storage
    /// thread itself, or no such thread can be started.
    fn enqueue_if_blocking(self: &Arc<Self>, task: Task) -> Option<Task> {
        if !self.storage.may_wait(task.op) {
            return Some(task);
        }
        let left_to_caller = if StorageThreads::is_current() {
            self.storage.threads.started(&task.name);
            Some(task)
        } else {
            self.storage.threads.enqueue(task, |number| self.start_storage_thread(number))
        };
        self.watch_local_calls();
        left_to_caller
    }

    /// Starts the first storage thread if the lock directory is on a network file system, where
    /// every file call needs one. On a local file system, threads are started on demand.
    ///
    /// # Errors
    /// If the system refuses a thread.
    pub(crate) fn start_storage(self: &Arc<Self>) -> io::Result<()> {
        if self.storage.lock_dir.network().is_none() {
            return Ok(());
        }
        self.storage.threads.start_first(|number| self.start_storage_thread(number))
    }

    fn start_storage_thread(self: &Arc<Self>, number: usize) -> io::Result<()> {
        let locks = Arc::clone(self);
        let serve = move || {
            locks.storage.threads.serve(|task| {
                let shard = task.shard;
                let done = locks.run_file_operation(task);
                locks.submit_to_shard(shard, done, Source::Daemon);
            })
        };
        spawn::thread(&format!("storage-{number}"), serve)?;
        Ok(())
    }

    /// Makes the file calls of an operation on this thread, and wakes other daemons if it has
    /// unlocked anything.
    ///
    /// The caller has to give the returned [`Input::Done`] to the engine at once: until then,
    /// nobody can start another operation on the name (I4).
    pub(super) fn run_file_operation(self: &Arc<Self>, task: Task) -> LockInput {
        let Task { name, op, file, .. } = task;
        let mode_before = file.as_ref().and_then(OpenFile::locked);
        if mode_before == Some(Mode::POOL) || matches!(op, FileOp::TakeFromPool { .. }) {
            self.exchange_last_uses(&name, op, mode_before);
        }
        // This wait precedes the calls, because nothing may come between the proof of a lock and
        // its grant (I3).
        let knows_queue = self.needs_recent_remote_waiters(&name, op);
        if knows_queue {
            self.peers.await_reading();
        }
        // Only calls that may block are timed. The others take microseconds, and reading the clock
        // would add to that.
        let started_at = if self.storage.may_wait(op) { Some(Instant::now()) } else { None };
        let mut performed = self.call_files(&name, op, file);
        // A request that has begun to wait during the calls would be granted with their result,
        // ahead of earlier waiters elsewhere. So the reading is made up for, and the proof renewed.
        let can_grant = matches!(performed.outcome, Outcome::Locked | Outcome::Fenced(Ok(_)));
        if !knows_queue && can_grant && self.needs_recent_remote_waiters(&name, op) && !is_omitted("late-waiter") {
            self.peers.await_reading();
            performed = self.call_files(&name, op, performed.file);
        }
        let Performed { file, outcome, leaves_file, .. } = performed;
        if let FileOp::Stamp(_, session, run) = op
            && let Outcome::Stamped(Ok(_)) = outcome
        {
            match run {
                Some(run) => self.record_run_end(&name, session, &run),
                None => self.take_once_step(&name, session),
            }
        }
        if let Outcome::Stamped(Err(fault)) = &outcome {
            self.telemetry.unwritten_records.failed(&name, fault);
        }
        if let Some(started_at) = started_at {
            self.storage.threads.completed(&name);
            self.telemetry.counts.called(started_at.elapsed());
        }

        // Modes are ordered by strength, and `None` is the lowest. A lower mode thus means that the
        // file has no lock left, or for example a shared one in place of an exclusive one.
        let mode_after = file.as_ref().and_then(OpenFile::locked);
        let has_weaker_lock = mode_after < mode_before;
        let has_fewer_slots = matches!(op, FileOp::Give { .. });
        if has_weaker_lock || has_fewer_slots {
            self.wake_remote_waiters(&name);
        }
        if mode_before == Some(Mode::POOL) {
            self.wake_remote_member_waiters(&name, op);
        }
        if let Outcome::Taken { slots, .. } = &outcome {
            self.member_queues.record_taken(&name, slots);
        }
        Input::Done { name, file, outcome, leaves_file }
    }

    /// Lets a pool's members take turns across daemons: records which ones were released here, and
    /// gives the engine those that were released elsewhere. `mode` is how the file is locked.
    ///
    /// This precedes the operation's calls. A release is thus recorded before its member is free,
    /// even for an immediate retry, and nothing comes between a lock's proof and its grant (I3).
    fn exchange_last_uses(&self, pool: &LockName, op: FileOp, mode: Option<Mode>) {
        let mut released = self.shards.engine_for(pool).take_released_members(pool);
        // These were lost with the file's lock, perhaps long ago, and must not count as the latest.
        if mode != Some(Mode::POOL) {
            released.clear();
        }
        let chooses_members = matches!(op, FileOp::TakeFromPool { .. })
            && self.shards.engine_for(pool).plan(pool).is_some_and(|plan| plan.depends_on_last_use());
        if released.is_empty() && !chooses_members {
            return;
        }
        let lock_dir = &self.storage.lock_dir;
        let used = lock_dir.last_used.exchange(&lock_dir.dir, pool, &released);
        if !used.is_empty() {
            self.shards.engine_for(pool).record_used_members(pool, &used);
        }
    }

    /// Returns whether this daemon needs a recent reading of the other daemons' queue before it
    /// runs an operation. It does on a network file system, where that knowledge lags, if the
    /// operation could grant the name to a request that should let an earlier one at another daemon
    /// go first.
    fn needs_recent_remote_waiters(&self, name: &LockName, op: FileOp) -> bool {
        // A probe of a shared lock lets further shared requests join the holders.
        let may_grant = op.tries() || matches!(op, FileOp::Probe(Mode::Shared) | FileOp::ProbeFence(Mode::Shared));
        if !may_grant || self.storage.lock_dir.network().is_none() {
            return false;
        }
        // Waiting requests defer to other daemons. In a pool, requests that only try do so as well.
        matches!(op, FileOp::TakeFromPool { .. }) || self.shards.is_wanted(name)
    }

    /// Wakes the daemons that wait for the members of a pool that an operation has unlocked, so
    /// that they need not wait for their next poll. The pool's file was locked before the
    /// operation. Each member is one byte of it, a *place*. Operations that only add to the held
    /// places or verify them free nothing.
    fn wake_remote_member_waiters(&self, pool: &LockName, op: FileOp) {
        let keeps_all_places = op.joins() || matches!(op, FileOp::Probe(_) | FileOp::ProbeFence(_) | FileOp::Stamp(..));
        if keeps_all_places {
            return;
        }
        let unlocked_places = match op {
            FileOp::Give { first, count, .. } => first..first + count,
            _ => PLACES,
        };
        self.member_queues.freed(self.consulted_peers(), pool, unlocked_places);
    }

    /// The kernel does not tell other daemons of an unlock, so they would otherwise notice only at
    /// their next poll.
    pub(super) fn wake_remote_waiters(&self, name: &LockName) {
        if let Some(peers) = self.consulted_peers() {
            peers.freed(name, &[]);
        }
    }

    /// Records the state of a scheduled run, and who runs it, so that listings and the history can
    /// show where the job ran and how it ended. Its stamp has been written already. That alone
    /// keeps the job from running twice, so a failure here is only reported.
    fn record_run_end(&self, name: &LockName, session: SessionId, run: &Run) {
        if let Some(RunState::Ended { status, .. }) = run.state {
            self.telemetry.history.backlog.add_status(name, session, status);
        }
        let introduction = self.mailboxes.description(session).introduction;
        let runner = match &introduction {
            Some(introduction) => Runner { session, host: introduction.host.as_deref(), pid: introduction.pid },
            None => Runner { session, host: None, pid: None },
        };
        if let Err(fault) = keep_end(&self.storage.lock_dir, name, run, runner) {
            self.telemetry.log.fault(name, &fault);
            self.telemetry.unwritten_records.failed(name, &fault);
        } else if run.counts || run.state.is_some() {
            self.telemetry.unwritten_records.clear(name);
        }
    }

    /// Takes the step of the op `once` for which a session has asked for the stamp, if that is why.
    /// Its lock has just been proved, and stays until the operation is done (I4).
    fn take_once_step(self: &Arc<Self>, name: &LockName, session: SessionId) {
        let Some(mailbox) = self.mailboxes.find(session) else { return };
        let Some(call) = mailbox.once_call(name) else { return };
        if let OnceStep::End { status, .. } = call.request.step {
            self.telemetry.history.backlog.add_status(name, session, status);
        }
        let introduction = mailbox.introduction().unwrap_or_default();
        let runner = Runner { session, host: introduction.host.as_deref(), pid: introduction.pid };
        if matches!(call.request.step, OnceStep::Begin) {
            // If the earlier failure has not been repaired, this run meets it again.
            self.telemetry.unwritten_records.clear(name);
            // A start that is refused in the queue writes nothing. From here on it would count
            // although its job does not run, so each of its three files gets another timeout.
            if self.storage.lock_dir.network().is_none() {
                self.storage.threads.allow_more_time(name, clock::span(self.storage.timeout * 3));
            }
        }
        let log = |fault: &Fault| {
            self.telemetry.log.fault(name, fault);
            self.telemetry.unwritten_records.failed(name, fault);
        };
        let step = LockedStep { call: &call, lock_dir: &self.storage.lock_dir, runner, log: &log };
        let mut result = step.take();
        for _ in 0..SHEDS_PER_CALL_MAX {
            if !result.as_ref().is_err_and(|fault| self.shed_for(fault.errno())) {
                break;
            }
            result = step.take();
        }
        call.result.get_or_init(|| result.inspect_err(log));
    }

    /// Makes the file calls of an operation. If they fail for lack of descriptors, space or a file
    /// server's locks, this evicts a released file and tries again, up to [`SHEDS_PER_CALL_MAX`]
    /// times. A failure that remains is logged and returned in the outcome.
    fn call_files(self: &Arc<Self>, name: &LockName, mut op: FileOp, mut file: Option<OpenFile>) -> Performed {
        // A take costs a file server many calls. A poll that is going to be repeated anyway is
        // refused without them if too few slots look free.
        if let Some(open_file) = &file
            && self.storage.lock_dir.lacks_slots(op, open_file, || self.shards.is_backed_off(name))
        {
            return Performed { file, outcome: Outcome::Refused, gone_while_held: false, leaves_file: false };
        }
        // These come from the original operation, which a retry may replace.
        let joins_holders = op.joins();
        let slots_mode = op.slots().map(|(of, _)| Mode::Slots(of));
        let plan = match op {
            FileOp::TakeFromPool { .. } => self.shards.engine_for(name).plan(name),
            _ => None,
        };
        let mut sheds_left = SHEDS_PER_CALL_MAX;
        let mut unfenced: Option<UnfencedSlots> = None;
        loop {
            let mut performed = self.call_files_once(name, op, file, plan.as_deref());
            if let Some(unfenced) = unfenced.take() {
                performed.outcome = unfenced.after_retry(performed.outcome);
                if !joins_holders && matches!(performed.outcome, Outcome::Lost(_)) {
                    return self.undo_lost_take(name, performed.file);
                }
            }
            let Some(fault) = fault_of(&performed.outcome) else { return performed };
            let has_made_room = sheds_left > 0 && self.shed_for(fault.errno());
            if !has_made_room {
                self.telemetry.log.fault(name, fault);
                return performed;
            }
            sheds_left -= 1;
            file = performed.file;
            // If only the fence has failed, the slots are locked already and must not be taken
            // again. The next round asks only for the fence.
            if let Some(mode) = slots_mode
                && let Outcome::Taken { slots, fence: Some(Err(fault)) } = performed.outcome
            {
                op = FileOp::ProbeFence(mode);
                unfenced = Some(UnfencedSlots { slots, fault });
            }
        }
    }

    /// Unlocks a file whose lock was lost before anybody was granted the slots taken in it. There
    /// is no holder to notify, so the outcome makes the engine try again.
    fn undo_lost_take(&self, name: &LockName, file: Option<OpenFile>) -> Performed {
        let unlocked = self.call_files_once(name, FileOp::Unlock, file, None);
        Performed { outcome: Outcome::Disturbed, ..unlocked }
    }

    /// `plan` says which parts of a pool the operation may choose. The engine learns which members
    /// it found held by other processes, so that the next operations skip those. A lock file that
    /// somebody has deleted while it was locked is logged, since its lock excluded nobody from then
    /// on.
    #[inline]
    fn call_files_once(&self, name: &LockName, op: FileOp, file: Option<OpenFile>, plan: Option<&Plan>) -> Performed {
        let search = plan.map(Search::new);
        let performed = self.storage.lock_dir.perform_with_details(name, op, file, search.as_ref());
        if let Some(search) = search {
            let busy_places = search.into_busy();
            if !busy_places.is_empty() {
                // The engine only records this input, so no effects are lost.
                self.shards.engine_for(name).input(Input::HeldElsewhere(name.clone(), busy_places), &mut Vec::new());
            }
        }
        if performed.gone_while_held {
            self.telemetry.log.deleted(name);
        }
        performed
    }
}

fn fault_of(outcome: &Outcome) -> Option<&Fault> {
    match outcome {
        Outcome::Failed(fault)
        | Outcome::Fenced(Err(fault))
        | Outcome::Stamped(Err(fault))
        | Outcome::Taken { fence: Some(Err(fault)), .. } => Some(fault),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use distrilock_engine::fault::Operation;
    use nix::libc::ENOSPC;

    /// A take has its slots but no fence, and the second attempt for the fence finds the lock gone.
    #[test]
    fn a_loss_found_while_retrying_a_fence_is_reported() {
        let unfenced = UnfencedSlots { slots: Taken::default(), fault: Fault::system(Operation::Open, "a", ENOSPC) };
        assert_eq!(unfenced.after_retry(Outcome::Lost("gone")), Outcome::Lost("gone"));
    }
}
