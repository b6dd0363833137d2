//! Checks requests against the settings of their pool: when they come, and when those change.
//!
//! A waiter that the pool cannot serve is *parked* behind all others. If the cause is a pause, it
//! waits for its end. Otherwise it is refused after [`MISFIT_GRACE_MS`].

use std::sync::Arc;

use super::member_queue::MemberQueue;
use super::member_states::MemberStates;
use crate::context::Context;
use crate::limits::{MISFIT_GRACE_MS, POOL_STEP_MAX};
use crate::message::{Answer, Timer};
use crate::pool::Pool;
use crate::record::Record;
use crate::waiter::{Demand, Waiter};

impl<F> Record<F> {
    /// Takes what the settings say of the name. `idle` is what was known of its members when the
    /// last session left.
    pub(crate) fn set_pool(
        &mut self,
        cx: &mut Context<'_, F>,
        settings: Option<&Arc<Pool>>,
        idle: Option<MemberStates>,
    ) {
        let pool = self.waiters.pool.get_or_insert_default();
        let members = settings.and_then(|settings| settings.members());
        if pool.members.is_some() != members.is_some() {
            Vec::from_iter(pool.order.told()).into_iter().for_each(|queue| pool.order.tell(cx, queue, None));
        }
        pool.members = match (pool.members.take(), members) {
            (Some(queue), Some(members)) => Some(queue.with_members(members, pool.held())),
            (_, members) => members.map(|members| MemberQueue::new(MemberStates::new(members, pool.held(), idle))),
        };
        pool.set_settings(settings);
        self.recheck_all(cx);
    }

    pub(crate) fn recheck_all(&mut self, cx: &mut Context<'_, F>) {
        self.waiters.pool.get_or_insert_default().unchecked = self.waiters.tickets().into();
        self.recheck_some(cx);
    }

    /// Checks the next few requests, and arms a timer for the rest.
    pub(crate) fn recheck_some(&mut self, cx: &mut Context<'_, F>) {
        let Some(pool) = &mut self.waiters.pool else { return };
        let tickets: Vec<u64> = pool.unchecked.drain(..POOL_STEP_MAX.min(pool.unchecked.len())).collect();
        if !pool.unchecked.is_empty() {
            pool.arm(cx, 0);
        }
        for ticket in tickets {
            let Some(before) = self.waiters.at(ticket).cloned() else { continue };
            match self.checked(cx, before.clone()) {
                Some(waiter) if waiter.is_parked == before.is_parked => self.waiters.update(ticket, waiter),
                moved => {
                    self.waiters.remove(before.asker());
                    moved.into_iter().for_each(|waiter| self.enqueue(waiter));
                }
            }
        }
    }

    /// Adds a request of any mode, unless its pool refuses it.
    pub(crate) fn admit(&mut self, cx: &mut Context<'_, F>, waiter: Waiter) {
        if let Some(pool) = &mut self.waiters.pool {
            let forgotten = pool.order.forget_unwatched();
            pool.wake(&forgotten);
        }
        if let Some(waiter) = self.checked(cx, waiter) {
            self.enqueue(waiter);
        }
    }

    /// A request as the settings have it queue; `None` if it has been refused.
    fn checked(&mut self, cx: &mut Context<'_, F>, mut waiter: Waiter) -> Option<Waiter> {
        let (Some(pool), Some(wanted)) = (&mut self.waiters.pool, &mut waiter.wanted) else { return Some(waiter) };
        let settings = pool.settings.as_deref();
        let is_served = settings.is_some_and(|it| it.serves(&wanted.share, wanted.identity.as_deref()));
        let misfit = if is_served { None } else { Pool::misfit(settings, cx.name, &wanted.share) };
        let deadline_ms = misfit.as_ref().map(|_| wanted.deadline_ms.unwrap_or(cx.now_ms + MISFIT_GRACE_MS));
        if deadline_ms != wanted.deadline_ms {
            *wanted = Arc::new(Demand { deadline_ms, ..Demand::clone(wanted) });
        }
        match misfit.zip(deadline_ms) {
            Some((why, deadline_ms)) if !waiter.waits || deadline_ms <= cx.now_ms => {
                cx.answer(waiter.asker(), Answer::Misfit(why.into()));
                return None;
            }
            Some((_, deadline_ms)) if pool.deadline_ms.is_none_or(|armed_ms| deadline_ms < armed_ms) => {
                pool.deadline_ms = Some(deadline_ms);
                cx.arm(Timer::Misfit(cx.name.clone()), deadline_ms - cx.now_ms + 1);
            }
            _ => {}
        }
        Some(Waiter { is_parked: waiter.waits && !is_served, by_member: pool.members.is_some(), ..waiter })
    }
}
