//! Connects each [`Acquire`] with the engine, the lock directory and the client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::machine::{Acquire, Effect, Input, Part, Waiting};
use super::replace::Precedence;
use crate::base::clock;
use crate::base::time_slice::TimeSlice;
use crate::daemon::session::job::Nesting;
use crate::daemon::session::pending::{EngineRequest, Pending, PendingAcquire, ReplyTo, RequestKind};
use crate::daemon::session::{Reading, Session};
use crate::limits::FEW_REQUESTS_MAX;
use distrilock_engine::{Answer, IfBusy, Input as EngineInput, RequestId, Want, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Id, Op, Wait};

fn waiting_of(wait: Wait) -> Waiting {
    if wait == Wait::No { Waiting::No } else { Waiting::Yes }
}

impl Session {
    /// A request for one lock and one for a list become the same machine, so that they share all
    /// checks and replies.
    pub(in crate::daemon::session) fn acquire(&mut self, id: Option<Id>, op: Op, out: &mut Vec<u8>) {
        match op {
            Op::Acquire { mut lock, want, wait, replacing, sequence, labels } => {
                // A session with many waits shares the memory of their names with the engine.
                let is_one_of_many = wait != Wait::No && self.requests.len() >= FEW_REQUESTS_MAX;
                if is_one_of_many && let Some(shared_name) = self.shared.locks.shards.own_name(&lock) {
                    lock = shared_name;
                }
                let machine = Acquire::single(lock, want, labels, waiting_of(wait));
                let precedence = Precedence { replacing, sequence, resources: Vec::new() };
                self.admit_and_start(id, machine, wait, &precedence, out);
            }
            Op::AcquireAll { wants, wait, replacing, sequence, resources, labels } => {
                let mut parts = Vec::with_capacity(wants.len());
                for (position, (lock, want)) in wants.into_iter().enumerate() {
                    let own_labels = labels.iter().find(|(name, _)| *name == lock).map(|(_, labels)| labels.clone());
                    parts.push(Part::new(position, lock, want, own_labels.unwrap_or_default()));
                }
                let machine = Acquire::batch(parts.into(), waiting_of(wait), Some(clock::now()));
                let precedence = Precedence { replacing, sequence, resources };
                self.admit_and_start(id, machine, wait, &precedence, out);
            }
            op => unreachable!("{} is not an acquire", op.word()),
        }
    }

    fn admit_and_start(
        &mut self,
        id: Option<Id>,
        mut machine: Acquire,
        wait: Wait,
        precedence: &Precedence,
        out: &mut Vec<u8>,
    ) {
        if let Err(refused) = self.admit(&machine) {
            return self.send_refused(id.as_ref(), refused, out);
        }
        for lock in machine.locks().filter(|lock| !self.held.contains(lock)) {
            self.shared.telemetry.history.marks.arrives(lock, self.id);
        }
        let deadline = match wait {
            Wait::No | Wait::NoLimit => None,
            // A time beyond the clock's range is as good as no limit.
            Wait::Millis(millis) => Instant::now().checked_add(Duration::from_millis(millis)),
        };
        let number = self.new_request_id();
        machine.check = self.newest_check(number, &machine, precedence);
        // A request with a check may have to ask again, and then needs its place in the queue.
        if machine.check.is_some() && machine.since.is_none() {
            machine.since = Some(clock::now());
        }
        self.start_acquire(ReplyTo::V1(id), PendingAcquire::new(number, machine, deadline, &self.held), out);
    }

    /// Records an admitted acquire, and asks the engine for its first part. One with `replace` or
    /// `sequence` is checked against the lock directory's records of newer requests only after the
    /// engine's immediate answers, so that a request which is refused at once replaces nobody.
    pub(in crate::daemon::session) fn start_acquire(
        &mut self,
        to: ReplyTo,
        acquire: Box<PendingAcquire>,
        out: &mut Vec<u8>,
    ) {
        let number = acquire.number;
        let is_checked = acquire.machine.check.is_some();
        self.requests.add(Pending::of_acquire(to, acquire));
        self.drive(number, Input::Start, out);
        if is_checked {
            let may_deadlock = self.shared.deadlocks.is_searching();
            // An immediate refusal is the last notice in the mailbox.
            self.read_notices(&mut TimeSlice::endless(), out);
            self.drive(number, Input::Queued { may_deadlock }, out);
        }
    }

    /// Advances an acquire's state machine by one input, and runs the effects. Does nothing if the
    /// acquire has already ended, as can happen before a late notice about it is read.
    pub(in crate::daemon::session) fn drive(&mut self, number: RequestId, input: Input, out: &mut Vec<u8>) {
        let Some(mut acquire) = self.requests.lend(number) else { return };
        let mut effects = Vec::new();
        acquire.machine.step(input, self, &mut effects);
        // Notices wait until all effects have run, so that steps never nest.
        let was_idle = self.reading == Reading::Idle;
        if was_idle {
            self.reading = Reading::Taken;
        }
        let has_asked = effects.iter().any(|effect| matches!(effect, Effect::Ask(_)));
        for effect in effects {
            self.run_effect(&mut acquire, effect, out);
        }
        if acquire.machine.is_done() {
            self.unwatch_sequence(&acquire);
        }
        let request = if has_asked { EngineRequest::New } else { EngineRequest::Unchanged };
        self.requests.restore(acquire, request);
        if was_idle {
            self.reading = Reading::Idle;
            self.read_notices(&mut TimeSlice::begin(), out);
        }
    }

    /// Notifies the acquire that wants a lock, if any does, that the lock is lost or released. If
    /// that acquire has already been granted the lock, it is refused with `why`, so that its reply
    /// never claims a lock that is gone.
    pub(in crate::daemon::session) fn part_gone(&mut self, lock: &LockName, why: Answer, out: &mut Vec<u8>) {
        if let Some(acquire) = self.requests.acquire_of(lock) {
            self.drive(acquire.number, Input::Gone(lock.clone(), why), out);
        }
    }

    /// Passes on the result of a recount. A request that would have to take its slots again is
    /// refused if its time is over: while counts fail, the engine would grant them at once each
    /// time, and so never get to time it out.
    pub(in crate::daemon::session) fn on_recounted(
        &mut self,
        number: RequestId,
        overfull: Option<LockName>,
        out: &mut Vec<u8>,
    ) {
        if let Some(pool) = &overfull
            && let Some(acquire) = self.requests.acquire_of(pool)
            && acquire.number == number
            && acquire.deadline.is_some_and(|deadline| deadline <= Instant::now())
        {
            return self.part_gone(pool, Answer::TimedOut, out);
        }
        self.drive(number, Input::Recounted { overfull }, out);
    }

    /// Whether the engine may count the session as a holder of a lock that the client has not been
    /// granted. The client must not release, verify or stamp it.
    pub(in crate::daemon::session) fn may_be_reserved(&self, lock: &LockName) -> bool {
        let Some(acquire) = self.requests.acquire_of(lock) else { return false };
        // Any other acquire replies as soon as the session reads the engine's grant.
        let delays_reply = acquire.machine.is_batch || acquire.machine.is_verifying(lock);
        delays_reply && !self.held.contains(lock)
    }

    /// Whether an acquire has been granted a lock of which the client does not know yet. If such a
    /// lock is lost, the acquire's refusal is enough, and the client gets no `lost` event.
    pub(in crate::daemon::session) fn is_reserved(&self, lock: &LockName) -> bool {
        let Some(acquire) = self.requests.acquire_of(lock) else { return false };
        if acquire.machine.reserved().any(|part| part.lock == *lock) {
            return true;
        }
        acquire.machine.is_verifying(lock) && !self.held.contains(lock)
    }

    /// Undoes [`Effect::WatchSequence`] for an acquire that has ended.
    pub(in crate::daemon::session) fn unwatch_sequence(&self, acquire: &PendingAcquire) {
        if let Some(check) = &acquire.machine.check {
            self.shared.newest.unwatch((self.id, acquire.number), &check.candidate);
        }
    }

    fn run_effect(&mut self, acquire: &mut PendingAcquire, effect: Effect, out: &mut Vec<u8>) {
        let asker = (self.id, acquire.number);
        let asked = acquire.asked(self.id);
        match (effect, &mut acquire.machine.check) {
            (Effect::Ask(want), _) => self.ask_for_part(acquire, want, out),
            (Effect::Advance(since), _) => {
                self.submit(&asked.name.clone(), EngineInput::Advance { asked, since }, out);
            }
            (Effect::Withdraw, _) => self.withdraw(asked, Withdrawal::Cancelled, out),
            (Effect::Abandon, _) => {
                // This entry outlives the acquire, and releases the lock if it is still granted.
                self.requests.add(Pending::new(asked.request, &asked.name, RequestKind::Abandoned, ReplyTo::Nobody));
                self.withdraw(asked, Withdrawal::Cancelled, out);
            }
            (Effect::Release(lock), _) => self.release_silently(&lock, out),
            (Effect::Publish, _) => acquire.publish(self.id, &self.shared.locks.multi_acquires),
            (Effect::Recount, _) => self.recount(acquire),
            (Effect::Grant, _) => self.grant(acquire, out),
            (Effect::Refuse(lock, reason), _) => {
                // The session has one wait less that could end, so its others may be deadlocked.
                if acquire.machine.waits {
                    self.needs_deadlock_check = true;
                }
                for wanted in acquire.machine.locks() {
                    self.remove_preemptible(wanted, acquire.number);
                }
                self.reply_refused(acquire, &lock, reason, out);
            }
            (Effect::CheckArrival, Some(check)) => {
                // The verdict lets the request replace older ones. It is held back for a moment
                // while a file operation or a search for deadlocks may still refuse the request.
                let shared = Arc::clone(&self.shared);
                let replaces = check.is_due_to_replace;
                let is_undecided = move || {
                    replaces && (shared.locks.shards.is_in_flight(&asked.name) || shared.deadlocks.is_searching())
                };
                self.shared.newest.check_arrival(asker, check.candidate.clone(), is_undecided);
            }
            (Effect::WatchSequence, Some(check)) => self.shared.newest.watch(asker, &check.candidate),
            (Effect::CheckGrant, Some(check)) => self.shared.newest.check_grant(asker, check.candidate.clone()),
            (Effect::ReplaceOlder, Some(check)) => {
                let preemptibles = self.preemptible_locks_of(acquire.number, &check.candidate.own);
                check.place = self.shared.locks.replace_by(asker, Some(asked), preemptibles);
            }
            (effect, None) => unreachable!("only an acquire with a check has the effect {effect:?}"),
        }
    }

    /// Notes whether the request could close a cycle of waiting sessions. If so, the search for
    /// deadlocks runs once the engine's immediate answers are read. A time limit is published
    /// because such a wait ends by itself.
    fn ask_for_part(&mut self, acquire: &mut PendingAcquire, want: Want, out: &mut Vec<u8>) {
        let machine = &acquire.machine;
        let part = machine.current();
        if machine.is_batch {
            acquire.engine_request = self.new_request_id();
            if let Some(multi_acquire) = &acquire.multi_acquire {
                multi_acquire.set_granted(machine.granted);
            }
        }
        let waits = machine.waiting_for(part) == Waiting::Yes;
        if machine.granted > 0 || (waits && self.may_be_waited_for()) {
            self.needs_deadlock_check = true;
        }
        if waits && acquire.deadline.is_some() {
            self.mailbox.facts.set_has_deadline(true);
        }
        let want = Want { priority: self.priority_in_job(&part.lock, want), ..want };
        let if_busy = if waits { IfBusy::Wait } else { IfBusy::Refuse };
        let input = EngineInput::acquire(acquire.asked(self.id), want, if_busy, part.labels.clone());
        self.shared.telemetry.history.marks.asks(&part.lock, self.id);
        self.submit(&part.lock, input, out);
    }

    fn recount(&self, acquire: &PendingAcquire) {
        let mut sizes = Vec::new();
        for part in acquire.machine.uncertain_parts() {
            // A pool that has lost its size has room for no slots.
            sizes.push((part.lock.clone(), part.pool_size.unwrap_or(0)));
        }
        self.shared.recounts.start(self.id, acquire.number, sizes);
    }

    /// Whether others may be waiting for this session: for a lock that it holds or has reserved, or
    /// for a session that encloses it.
    fn may_be_waited_for(&self) -> bool {
        !self.held.is_empty() || self.requests.any_reserved() || self.nesting == Nesting::Inner
    }

    /// Records all parts as held, and sends the grant. From here on, it is the hold that newer
    /// requests may replace.
    fn grant(&mut self, acquire: &mut PendingAcquire, out: &mut Vec<u8>) {
        acquire.multi_acquire = None;
        let machine = &acquire.machine;
        // With one wait less or new locks, the session's other waits may be deadlocked.
        if machine.waits || machine.reserved().next().is_some() {
            self.needs_deadlock_check = true;
        }
        if let Some(check) = &machine.check {
            for (_, newer) in self.preemptible_locks_of(acquire.number, &check.candidate.own) {
                self.shared.locks.replacements.granted(self.id, newer);
            }
        }
        for Part { lock, already, .. } in &machine.parts {
            if *already {
                // This request did not start the hold, so it does not make that preemptible.
                self.remove_preemptible(lock, acquire.number);
                continue;
            }
            self.held.insert(lock.clone());
            // Turn the engine's reservation into an ordinary hold.
            if machine.is_waiting_batch() {
                self.submit(lock, EngineInput::Confirm { name: lock.clone(), session: self.id }, out);
            }
            // A goodbye's walk over the held locks may already have passed this name.
            if self.bye.is_some() {
                self.release_silently(lock, out);
            }
        }
        self.reply_granted(acquire, out);
        self.queue_losses_if_revoked();
    }
}
