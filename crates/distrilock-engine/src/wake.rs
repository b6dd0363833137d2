//! The inputs that change when a name is tried next: timers, news from other daemons, and pauses.
//!
//! They can cause or delay a try. None of them grants a lock by itself (I3).

use std::collections::BTreeSet;

use distrilock_protocol::name::LockName;

use crate::admission::Admission;
use crate::asker::Asker;
use crate::context::Context;
use crate::engine::Engine;
use crate::file::File;
use crate::limits::TURN_MS;
use crate::message::{Effect, RemoteWaiter, Timer};
use crate::pool::Pool;
use crate::state::{Contention, Quantum};
use crate::time::Millis;

impl<F> Engine<F> {
    /// The engine never cancels a timer, so the name's record may have changed or gone since the
    /// timer was armed.
    pub(crate) fn timer_expired(&mut self, timer: &Timer, effects: &mut Vec<Effect<F>>) {
        match timer {
            Timer::Retry => {
                let names = self.lists.contended.take_polled();
                self.try_again(names, effects);
            }
            Timer::Recheck => {
                let names = self.lists.contended.take_backed_off();
                self.try_again(names, effects);
            }
            Timer::Fallback => {
                let names = self.lists.contended.take_expecting();
                self.try_again(names, effects);
            }
            Timer::Linger => self.age_lingering_files(effects),
            Timer::Stopped => self.free_stopped_locks(effects),
            Timer::RemoteWaiter(name) => self.expire_remote_waiters(&mut self.about(name, effects)),
            Timer::Pool(name) | Timer::Misfit(name) => self.pool_timer(&mut self.about(name, effects), timer),
            Timer::DeferredTry(name, session, request) => {
                let asker = Asker { session: *session, request: *request };
                self.refuse_deferred_try(&mut self.about(name, effects), asker);
            }
            Timer::Give(name) => self.retry_give(&mut self.about(name, effects)),
            Timer::Quantum(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.turn.timer_expired();
                self.settle(&mut self.about(name, effects));
            }
            Timer::Fence(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.fence_is_busy = false;
                self.settle(&mut self.about(name, effects));
            }
            Timer::Delete(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.leftover.make_due();
                self.settle(&mut self.about(name, effects));
            }
        }
    }

    /// Lets this daemon's turn with a name go on when [`Timer::Quantum`] has expired, if no other
    /// process has a use for a pause. If this returns false, the caller has to report the timer as
    /// [`Input::Elapsed`](crate::Input::Elapsed).
    ///
    /// `is_private` is called with the locked file, and returns whether only this daemon uses it. A
    /// wrong answer only delays other processes, since a turn has a limited number of extensions.
    pub fn try_extend_turn(
        &mut self,
        name: &LockName,
        effects: &mut Vec<Effect<F>>,
        is_private: impl FnOnce(&mut F) -> bool,
    ) -> bool {
        let Some(record) = self.records.get_mut(name) else { return false };
        let Quantum::Running { .. } = record.turn else { return false };
        let File::Locked(file, _) = &mut record.file else { return false };
        if !is_private(file) {
            return false;
        }
        let is_extended = record.turn.extend();
        if is_extended {
            self.about(name, effects).arm_turn(Millis(TURN_MS));
        }
        is_extended
    }

    /// The kernel does not report when another process's lock becomes free, so these names are
    /// polled.
    fn try_again(&mut self, names: BTreeSet<LockName>, effects: &mut Vec<Effect<F>>) {
        for name in names {
            if let Some(record) = self.records.get_mut(&name) {
                record.contention.due();
                record.poll_members(self.config.pace, self.now);
            }
            self.settle(&mut self.about(&name, effects));
        }
    }

    /// Forgets the waiters at other daemons whose news has not been renewed in time, both for the
    /// whole name and for the members of its pool. Waiters here then stop deferring to them (I7).
    /// Without this, a daemon that died while it was first in the queue would block them for ever.
    fn expire_remote_waiters(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        if let Some(order) = &mut record.queue_order {
            order.timer_expired(cx);
        }
        if let Some(pool) = &mut record.waiters.pool {
            pool.expire_remote(cx);
        }
        self.settle(cx);
    }

    /// Handles another daemon's message that the name may be free. The message is not believed: if
    /// sessions here wait because their last try was refused, it only causes another try.
    pub(crate) fn wake_up(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        // This applies during a try as well. That try may have come before the release, and then
        // no second wake-up follows, so the name has to be polled at the usual rate.
        if let Some(order) = &mut record.queue_order {
            order.expects_wake_up = false;
        }
        record.sweep_members();
        if record.contention != Contention::Refused {
            return;
        }
        record.contention.due();
        // In a large pool, the wake-up for a member's own queue says which members to check.
        let is_large_pool = record.pool().is_some_and(Pool::is_large);
        if !is_large_pool {
            record.poll_members(self.config.pace, self.now);
        }
        self.settle(cx);
    }

    /// Handles the end of another daemon, which sends no more wake-ups for what it has held.
    pub(crate) fn wake_up_all(&mut self, effects: &mut Vec<Effect<F>>) {
        // A pool with a take in flight is in none of the lists.
        for record in self.records.values_mut() {
            record.sweep_members();
        }
        for name in self.lists.contended.rarely_tried() {
            self.wake_up(&mut self.about(&name, effects));
        }
    }

    pub(crate) fn expect_wake_up(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(order) = &mut record.queue_order else { return };
        order.expects_wake_up = true;
        self.settle(cx);
    }

    /// The news is dropped if nobody waits here, since there is nobody who could defer.
    pub(crate) fn set_remote_waiter(&mut self, cx: &mut Context<'_, F>, remote_waiter: Option<RemoteWaiter>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(head) = record.waiters.front() else { return };
        let order = record.queue_order.get_or_insert_default();
        order.set_remote_waiter(cx, head, remote_waiter);
        self.settle(cx);
    }

    pub(crate) fn set_admission(&mut self, cx: &mut Context<'_, F>, admission: Admission) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        if record.admission != admission {
            record.admission = admission;
            self.settle(cx);
        }
    }
}
