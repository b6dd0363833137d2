//! Timers, and news from other daemons.

use std::collections::BTreeSet;

use distrilock_protocol::name::LockName;

use crate::admission::Admission;
use crate::context::Context;
use crate::engine::Engine;
use crate::message::{Asker, Effect, RemoteWaiter, Timer};
use crate::pool::Pool;
use crate::state::Contention;

/// Timers, and names that other processes hold.
impl<F> Engine<F> {
    pub(crate) fn elapsed(&mut self, timer: &Timer, effects: &mut Vec<Effect<F>>) {
        match timer {
            Timer::Retry => {
                let names = self.lists.contended.retry();
                self.sweep(names, effects);
            }
            Timer::Recheck => {
                let names = self.lists.contended.recheck();
                self.sweep(names, effects);
            }
            Timer::Fallback => {
                let names = self.lists.contended.fallback();
                self.sweep(names, effects);
            }
            Timer::Linger => self.linger(effects),
            Timer::Stopped => self.stopped(effects),
            Timer::RemoteWaiter(name) => {
                let cx = &mut self.about(name, effects);
                let Some(record) = self.records.get_mut(name) else { return };
                record.place.iter_mut().for_each(|place| place.elapsed(cx));
                record.waiters.pool.iter_mut().for_each(|pool| pool.expire_remote(cx));
                self.settle(cx);
            }
            Timer::Pool(name) | Timer::Misfit(name) => self.pool_timer(&mut self.about(name, effects), timer),
            &Timer::DeferredTry(ref name, session, request) => {
                self.end_try(&mut self.about(name, effects), Asker { session, request })
            }
            Timer::Quantum(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.turn.elapsed();
                self.settle(&mut self.about(name, effects));
            }
            Timer::Fence(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.fence_is_busy = false;
                self.settle(&mut self.about(name, effects));
            }
            Timer::Delete(name) => {
                let Some(record) = self.records.get_mut(name) else { return };
                record.leftover.due();
                self.settle(&mut self.about(name, effects));
            }
        }
    }

    /// Another try for these contended names.
    pub(crate) fn sweep(&mut self, names: BTreeSet<LockName>, effects: &mut Vec<Effect<F>>) {
        for name in names {
            if let Some(record) = self.records.get_mut(&name) {
                record.contention.due();
                record.poll_members(self.config.pace);
            }
            self.settle(&mut self.about(&name, effects));
        }
    }

    /// Word came that the name is free: if somebody waits for that, a try finds out.
    pub(crate) fn hint(&mut self, cx: &mut Context<'_, F>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        // Even during a try, which may have come before the release.
        record.place.iter_mut().for_each(|place| place.expects_hint = false);
        if record.contention == Contention::Refused {
            record.contention.due();
            // The wake-up of a member's own queue says where to look in a large pool.
            if !record.pool().is_some_and(Pool::is_large) {
                record.poll_members(self.config.pace);
            }
            self.settle(cx);
        }
    }

    pub(crate) fn expect_hint(&mut self, cx: &mut Context<'_, F>) {
        let Some(place) = self.records.get_mut(cx.name).and_then(|record| record.place.as_mut()) else { return };
        place.expects_hint = true;
        self.settle(cx);
    }

    /// Word came of who waits at other daemons.
    pub(crate) fn remote_waiter(&mut self, cx: &mut Context<'_, F>, remote_waiter: Option<RemoteWaiter>) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        let Some(head) = record.waiters.front() else { return };
        record.place.get_or_insert_default().learn(cx, head, remote_waiter);
        self.settle(cx);
    }

    /// The settings of a name may have changed.
    pub(crate) fn admission(&mut self, cx: &mut Context<'_, F>, admission: Admission) {
        let Some(record) = self.records.get_mut(cx.name) else { return };
        if std::mem::replace(&mut record.admission, admission) != admission {
            self.settle(cx);
        }
    }
}
