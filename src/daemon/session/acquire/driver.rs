//! Connects each [`Acquire`] with the engine, the lock directory and the client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::machine::{Acquire, Effect, Input, Part};
use super::replace::Precedence;
use crate::base::clock::now_ms;
use crate::base::time_slice::TimeSlice;
use crate::daemon::session::job::Nesting;
use crate::daemon::session::pending::{Pending, PendingAcquire, ReplyTo, RequestKind};
use crate::daemon::session::{Reading, Session};
use crate::limits::FEW_REQUESTS_MAX;
use distrilock_engine::{Answer, Input as EngineInput, RequestId, Want, Withdrawal};
use distrilock_protocol::name::LockName;
use distrilock_protocol::v1::{Id, Op, Wait};

impl Session {
    /// Handles the op `acquire`, in either form.
    pub(in crate::daemon::session) fn acquire(&mut self, id: Option<Id>, op: Op, out: &mut Vec<u8>) {
        let (mut machine, wait, precedence) = match op {
            Op::Acquire { lock, want, wait, replacing, sequence, labels } => {
                // Many waits share the memory of their names with the engine.
                let is_one_of_many = wait != Wait::No && self.requests.len() >= FEW_REQUESTS_MAX;
                let lock = is_one_of_many.then(|| self.shared.locks.shards.own_name(&lock)).flatten().unwrap_or(lock);
                let precedence = Precedence { replacing, sequence, resources: Vec::new() };
                (Acquire::single(lock, want, labels, wait != Wait::No), wait, precedence)
            }
            Op::AcquireAll { wants, wait, replacing, sequence, resources, labels } => {
                let parts = wants.into_iter().enumerate().map(|(position, (lock, want))| {
                    let labels = labels.iter().find(|(name, _)| *name == lock).map(|(_, labels)| labels.clone());
                    Part::new(position, lock, want, labels.unwrap_or_default())
                });
                let precedence = Precedence { replacing, sequence, resources };
                (Acquire::batch(parts.collect(), wait != Wait::No, Some(now_ms())), wait, precedence)
            }
            op => unreachable!("{} is not an acquire", op.word()),
        };
        if let Err(refusal) = self.admit(&machine) {
            return self.send_refusal(id.as_ref(), refusal, out);
        }
        let deadline = match wait {
            Wait::No | Wait::NoLimit => None,
            // A time beyond the clock's range is as good as no limit.
            Wait::Millis(millis) => Instant::now().checked_add(Duration::from_millis(millis)),
        };
        let number = self.number();
        machine.check = self.newest_check(number, &machine, &precedence);
        if machine.check.is_some() {
            machine.since_ms.get_or_insert_with(now_ms);
        }
        self.start_acquire(ReplyTo::V1(id), PendingAcquire::new(number, machine, deadline, &self.held), out);
    }

    /// Starts an acquire that has been admitted.
    pub(in crate::daemon::session) fn start_acquire(
        &mut self,
        to: ReplyTo,
        acquire: Box<PendingAcquire>,
        out: &mut Vec<u8>,
    ) {
        let (number, is_checked) = (acquire.number, acquire.machine.check.is_some());
        self.requests.add(Pending::of_acquire(to, acquire));
        self.drive(number, Input::Start, out);
        if is_checked {
            let may_deadlock = self.shared.deadlocks.is_looking();
            // An immediate refusal is the last notice in the mailbox.
            self.read_notices(&mut TimeSlice::endless(), out);
            self.drive(number, Input::Queued { may_deadlock }, out);
        }
    }

    /// Gives an acquire an input and runs the effects. Does nothing if the acquire has ended.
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
        self.requests.restore(acquire, has_asked);
        if was_idle {
            self.reading = Reading::Idle;
            self.read_notices(&mut TimeSlice::begin(), out);
        }
    }

    /// Notifies the acquire that wants a lock, if any does, that the lock is lost or released.
    pub(in crate::daemon::session) fn part_gone(&mut self, lock: &LockName, why: Answer, out: &mut Vec<u8>) {
        if let Some(acquire) = self.requests.acquire_of(lock) {
            self.drive(acquire.number, Input::Gone(lock.clone(), why), out);
        }
    }

    /// Whether the engine may count the session as a holder of a lock that the client has not been
    /// granted. The client must not release, verify or stamp it.
    pub(in crate::daemon::session) fn may_be_reserved(&self, lock: &LockName) -> bool {
        let may_have = |it: &PendingAcquire| it.machine.is_batch || it.machine.is_verifying(lock);
        self.requests.acquire_of(lock).is_some_and(may_have) && !self.held.contains(lock)
    }

    /// Whether an acquire has a lock of which the client does not know yet.
    pub(in crate::daemon::session) fn is_reserved(&self, lock: &LockName) -> bool {
        self.requests.acquire_of(lock).is_some_and(|PendingAcquire { machine, .. }| {
            machine.reserved().any(|part| part.lock == *lock) || machine.is_verifying(lock) && !self.held.contains(lock)
        })
    }

    /// Undoes [`Effect::WatchSequence`].
    pub(in crate::daemon::session) fn unwatch_sequence(&self, acquire: &PendingAcquire) {
        if let Some(check) = &acquire.machine.check {
            self.shared.newest.unwatch((self.id, acquire.number), &check.candidate);
        }
    }

    fn run_effect(&mut self, acquire: &mut PendingAcquire, effect: Effect, out: &mut Vec<u8>) {
        let (asker, asked) = ((self.id, acquire.number), acquire.asked(self.id));
        match (effect, &mut acquire.machine.check) {
            (Effect::Ask(want), _) => self.ask_for_part(acquire, want, out),
            (Effect::Advance(since_ms), _) => {
                self.submit(&asked.name.clone(), EngineInput::Advance { asked, since_ms }, out);
            }
            (Effect::Withdraw, _) => self.withdraw(asked, Withdrawal::Cancelled, out),
            (Effect::Abandon, _) => {
                self.requests.add(Pending::new(asked.request, &asked.name, RequestKind::Abandoned, ReplyTo::Nobody));
                self.withdraw(asked, Withdrawal::Cancelled, out);
            }
            (Effect::Release(lock), _) => self.release_silently(&lock, out),
            (Effect::Publish, _) => acquire.publish(self.id, &self.shared.locks.gatherings),
            (Effect::Grant, _) => self.grant(acquire, out),
            (Effect::Refuse(lock, reason), _) => {
                // The session has one wait less that could end.
                self.needs_deadlock_check |= acquire.machine.waits;
                acquire.machine.locks().for_each(|lock| self.end_consent(lock, acquire.number));
                self.reply_refused(acquire, &lock, reason, out);
            }
            (Effect::CheckArrival, Some(check)) => {
                let (shared, replaces) = (Arc::clone(&self.shared), check.is_due_to_replace);
                let is_undecided = move || {
                    replaces && (shared.locks.shards.is_in_flight(&asked.name) || shared.deadlocks.is_looking())
                };
                self.shared.newest.check_arrival(asker, check.candidate.clone(), is_undecided);
            }
            (Effect::WatchSequence, Some(check)) => self.shared.newest.watch(asker, &check.candidate),
            (Effect::CheckGrant, Some(check)) => self.shared.newest.check_grant(asker, check.candidate.clone()),
            (Effect::ReplaceOlder, Some(check)) => {
                let consents = self.consents_of(acquire.number, &check.candidate.own);
                check.place_ms = self.shared.locks.replace_by(asker, Some(asked), consents);
            }
            (effect, None) => unreachable!("only an acquire with a check has the effect {effect:?}"),
        }
    }

    fn ask_for_part(&mut self, acquire: &mut PendingAcquire, want: Want, out: &mut Vec<u8>) {
        let (machine, part) = (&acquire.machine, acquire.machine.current());
        if machine.is_batch {
            acquire.engine_request = self.number();
            acquire.gathering.iter().for_each(|gathering| gathering.set_granted(machine.granted));
        }
        let waits = machine.waits_for(part);
        // Others may wait for what the session has, or an enclosing one.
        self.needs_deadlock_check |= machine.granted > 0
            || waits && (!self.held.is_empty() || self.requests.any_reserved() || self.nesting == Nesting::Inner);
        if waits && acquire.deadline.is_some() {
            self.mailbox.facts.set_has_deadline(true);
        }
        let want = Want { priority: self.priority_in_job(&part.lock, want), ..want };
        self.submit(&part.lock, EngineInput::acquire(acquire.asked(self.id), want, waits, part.labels.clone()), out);
    }

    fn grant(&mut self, acquire: &mut PendingAcquire, out: &mut Vec<u8>) {
        acquire.gathering = None;
        let machine = &acquire.machine;
        self.needs_deadlock_check |= machine.waits || machine.reserved().next().is_some();
        if let Some(check) = &machine.check {
            for (_, newer) in self.consents_of(acquire.number, &check.candidate.own) {
                self.shared.locks.replacements.granted(self.id, newer);
            }
        }
        for Part { lock, already, .. } in &machine.parts {
            if *already {
                self.end_consent(lock, acquire.number);
                continue;
            }
            self.held.insert(lock.clone());
            if machine.is_batch && machine.waits {
                self.submit(lock, EngineInput::Confirm { name: lock.clone(), session: self.id }, out);
            }
            if self.bye.is_some() {
                self.release_silently(lock, out);
            }
        }
        self.reply_granted(acquire, out);
        self.has_new_losses();
    }
}
